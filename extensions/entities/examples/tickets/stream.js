// SPDX-License-Identifier: Apache-2.0
// A shared worker that passes one stream of events to all tabs of a browser. Over HTTP/1.1, a browser opens at most six
// connections to a host. With a stream for each tab, six tabs would leave none for a payment.
const RECONNECT_MS = 1000;

/** @type {Map<MessagePort, string>} the visitor of each tab */
const tabs = new Map();
/** @type {EventSource | undefined} */
let events;

/** @param {{ type: string, data?: string }} event */
function tellTabs({ type, data }) {
  for (const tab of tabs.keys()) tab.postMessage({ type, data: data && JSON.parse(data) });
}

// A new stream begins with the current state, so this also brings all tabs up to date.
function openStream() {
  const query = new URLSearchParams([...new Set(tabs.values())].map((visitor) => ['visitor', visitor]));
  const stream = new EventSource(`events?${query}`);
  events?.close();
  events = stream;

  for (const type of ['seat', 'cart', 'error']) stream.addEventListener(type, tellTabs);

  // EventSource would reconnect by itself, but gives up after an error status, such as the 502 of a proxy.
  stream.onerror = () => {
    stream.close();
    setTimeout(() => events === stream && openStream(), RECONNECT_MS);
  };
}

// A tab sends its visitor to get the current state, and null when it closes.
self.addEventListener('connect', (event) => {
  const [tab] = /** @type {MessageEvent} */ (event).ports;

  tab.onmessage = ({ data: visitor }) => {
    if (visitor) tabs.set(tab, visitor);
    else tabs.delete(tab);
    openStream();
  };
});
