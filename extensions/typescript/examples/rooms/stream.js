// SPDX-License-Identifier: Apache-2.0
// A shared worker that passes one stream of events to all tabs of a browser. Over HTTP/1.1, a browser opens at most six
// connections to a host. With a stream for each tab, six tabs would leave none for a booking.
const RECONNECT_MS = 1000;
const SILENCE_MS_MAX = 7000; // the server sends a heartbeat every 2 s

const tabs = new BroadcastChannel('events');
/** @type {EventSource | undefined} */
let events;
/** @type {ReturnType<typeof setTimeout> | undefined} while a stream is open, its deadline; else the next attempt */
let timer;

/** @param {{ type: string, data?: string }} event */
function tellTabs({ type, data }) {
  tabs.postMessage({ type, data: data && JSON.parse(data) });
}

// EventSource would reconnect by itself, but gives up after an error status, such as the 502 of a proxy.
function reconnect() {
  events?.close();
  tellTabs({ type: 'error' });

  clearTimeout(timer);
  timer = setTimeout(openStream, RECONNECT_MS);
}

// A connection can die without being closed, such as when a phone changes its network.
function expectSignOfLife() {
  clearTimeout(timer);
  timer = setTimeout(reconnect, SILENCE_MS_MAX);
}

function openStream() {
  events?.close();
  events = new EventSource('events');
  expectSignOfLife();

  events.onerror = reconnect;
  events.addEventListener('heartbeat', expectSignOfLife);
  for (const type of ['all', 'change']) {
    events.addEventListener(type, tellTabs);
    events.addEventListener(type, expectSignOfLife);
  }
}

// A new tab needs all bookings, with which a new stream begins.
self.addEventListener('connect', openStream);
