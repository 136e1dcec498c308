// SPDX-License-Identifier: Apache-2.0
// The web service. It is stateless: you can run any number of copies, and kill them at any time.
import { readFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { json } from 'node:stream/consumers';
import { Client, Invalid, OutcomeUnknown, Refused, Unavailable } from 'lockstep-client';

const BODY_BYTES_MAX = 1000;
const HEARTBEAT_MS = 2000;
const VISITORS_MAX = 100; // of one browser

const endpoints = (process.env.LOCKSTEP_ENDPOINTS ?? '127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403').split(',');
const client = new Client(endpoints);
const page = readFileSync(new URL('page.html', import.meta.url));
const streamScript = readFileSync(new URL('stream.js', import.meta.url));

// Reserves, pays or cancels. The reply may depend on a ticket, the bank or a leader election; ask() waits for them all.
async function tellCart(request, visitor, message) {
  const length = Number(request.headers['content-length'] ?? Infinity);
  if (length > BODY_BYTES_MAX) throw new Invalid(`Content-Length is required, and must be at most ${BODY_BYTES_MAX}`);

  const fields = await json(request).catch(() => {
    throw new Invalid('the body is not valid JSON');
  });

  // The browser chooses the idempotency key, so its retries are safe even if they reach another copy of this service.
  const { answer } = await client.ask(`cart/${visitor}`, message, fields, {
    idempotencyKey: request.headers['idempotency-key'],
  });
  return answer;
}

// Server-sent events: all seats and the visitors' carts as they are now, and then each change. All tabs of a browser
// share one stream.
async function sendEvents(response, visitors) {
  if (visitors.length > VISITORS_MAX) throw new Invalid(`a stream has at most ${VISITORS_MAX} visitors`);
  if (!visitors.every((visitor) => /^\w{1,32}$/.test(visitor))) throw new Invalid("a visitor's name is not valid");

  const disconnected = new AbortController();
  const { signal } = disconnected;
  response.on('close', () => disconnected.abort());
  response.setHeader('content-type', 'text/event-stream');

  // Waiting for each write lets a slow browser slow down the watch, instead of filling this process's memory.
  const send = (event, data) =>
    new Promise((sent) => response.write(`event: ${event}\ndata: ${toJson(data)}\n\n`, sent));

  // The browser tells a quiet stream from a dead one by these events.
  const heartbeat = setInterval(send, HEARTBEAT_MS, 'heartbeat', null);
  response.on('close', () => clearInterval(heartbeat));

  // A visitor's name gives access to the cart, so other browsers must not learn it.
  const sendSeat = ({ key, phase, record: { cents, token, visitor } }) =>
    send('seat', { seat: key, phase, cents, token, holder: visitors.includes(visitor) ? visitor : null });

  async function sendSeats() {
    // Open the watch before listing, so that no change is missed in between.
    const changes = await client.watch('ticket', { signal });
    for await (const ticket of client.list('ticket', { signal })) await sendSeat(ticket);
    for await (const ticket of changes) await sendSeat(ticket);
  }

  async function sendCart(visitor) {
    // A watch of a single entity begins with its current state.
    const changes = await client.watch(`cart/${visitor}`, { signal });
    for await (const { phase, record, timerNs } of changes) {
      const leftMs = timerNs && Number(timerNs / 1_000_000n) - Date.now();
      await send('cart', { ...record, visitor, phase, leftMs });
    }
  }

  await Promise.all([sendSeats(), ...visitors.map(sendCart)]);
}

async function fetchStatus(endpoint) {
  const response = await fetch(`http://${endpoint}/status.json`, { signal: AbortSignal.timeout(1000) });
  return response.json();
}

// Asks each node for its role. Only the demo's display needs this: the client finds the leader automatically.
async function describeCluster() {
  const answers = await Promise.all(endpoints.map((endpoint) => fetchStatus(endpoint).catch(() => null)));
  const views = answers.filter((view) => view !== null);
  if (views.length === 0) return [];

  return views[0].nodes.map(({ name }) => {
    const ownView = views.find((view) => view.node === name);
    const self = ownView?.nodes.find((node) => node.name === name);
    return { name, role: self?.role ?? 'down' };
  });
}

const toJson = (value) => JSON.stringify(value, (_, item) => (typeof item === 'bigint' ? String(item) : item));
const reply = (response, status, value) =>
  response.writeHead(status, { 'content-type': 'application/json' }).end(toJson(value));

// After a status of 500 or more, the page does not know the outcome, and retries.
const statuses = new Map([
  [Invalid, 400],
  [Refused, 409],
  [Unavailable, 503],
  [OutcomeUnknown, 504],
]);

async function route(request, response) {
  const [path, query] = request.url.split('?');
  const [, visitor, action] = path.match(/^\/carts\/(\w{1,32})\/(reserve|pay|cancel)$/) ?? [];

  switch (`${request.method} ${action ?? path}`) {
    case 'GET /':
      return response.setHeader('content-type', 'text/html; charset=utf-8').end(page);
    case 'GET /stream.js':
      return response.setHeader('content-type', 'text/javascript').end(streamScript);
    case 'GET /cluster':
      return reply(response, 200, await describeCluster());
    case 'GET /events':
      return sendEvents(response, new URLSearchParams(query).getAll('visitor'));
    case 'POST reserve':
    case 'POST pay':
    case 'POST cancel':
      return reply(response, 200, await tellCart(request, visitor, action));
    default:
      return reply(response, 404, { reason: 'there is no such page' });
  }
}

function replyWithError(response, error) {
  // An event stream can no longer change its status. Close it, and the browser reconnects.
  if (response.hasHeader('content-type')) return response.destroy();

  const status = statuses.get(error.constructor) ?? 500;
  return reply(response, status, { code: error.code, reason: error.reason ?? error.message });
}

const server = createServer((request, response) => {
  route(request, response).catch((error) => replyWithError(response, error));
});
server.listen(process.env.PORT ?? 3000, '127.0.0.1', () =>
  console.log(`The shop is open: http://127.0.0.1:${server.address().port}/`),
);
