// SPDX-License-Identifier: Apache-2.0
// A shared worker that passes one stream of events to all tabs of a browser. Over HTTP/1.1, a browser opens at most six
// connections to a host. With a stream for each tab, six tabs would leave none for a booking.
const RECONNECT_MS = 1000;

const tabs = new BroadcastChannel('events');
/** @type {EventSource | undefined} */
let events;

/** @param {{ type: string, data?: string }} event */
function tellTabs({ type, data }) {
  tabs.postMessage({ type, data: data && JSON.parse(data) });
}

function openStream() {
  const stream = new EventSource('events');
  events?.close();
  events = stream;

  for (const type of ['all', 'change', 'error']) stream.addEventListener(type, tellTabs);

  // EventSource would reconnect by itself, but gives up after an error status, such as the 502 of a proxy.
  stream.onerror = () => {
    stream.close();
    setTimeout(() => events === stream && openStream(), RECONNECT_MS);
  };
}

// A new tab needs all bookings, with which a new stream begins.
self.addEventListener('connect', openStream);
