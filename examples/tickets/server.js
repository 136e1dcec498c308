// SPDX-License-Identifier: Apache-2.0
// The web service. It keeps no state, so any number of copies may run, and each may die at any time.
import { readFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { json } from 'node:stream/consumers';
import { Client, Invalid, OutcomeUnknown, Refused, Unavailable } from 'lockstep-client';

const endpoints = (process.env.LOCKSTEP_ENDPOINTS ?? '127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403').split(',');
const client = new Client(endpoints);
const page = readFileSync(new URL('page.html', import.meta.url));

// Reserve, pay or cancel. The reply may need a ticket's answer, the bank's answer and a new leader; ask() waits for all of them.
async function tellCart(request, visitor, message) {
  if (!(request.headers['content-length'] <= 1000)) throw new Invalid('the body needs a length of at most 1,000 bytes');
  const fields = await json(request).catch(() => {
    throw new Invalid('the body is no JSON');
  });
  const { answer } = await client.ask(`cart/${visitor}`, message, fields, {
    idempotencyKey: request.headers['idempotency-key'],
  });
  return answer;
}

// Server-sent events: all seats and the visitor's cart as they are now, and then each change.
async function sendEvents(response, visitor) {
  const left = new AbortController(),
    { signal } = left;
  response.on('close', () => left.abort()).setHeader('content-type', 'text/event-stream');
  const send = (event, data) =>
    new Promise((sent) => response.write(`event: ${event}\ndata: ${toJson(data)}\n\n`, sent));

  const sendSeat = ({ key, phase, record }) =>
    send('seat', { seat: key, phase, cents: record.cents, token: record.token, isMine: record.visitor === visitor });
  async function sendSeats() {
    const changes = await client.watch('ticket', { signal }); // before the list, so that no change is missed
    for await (const ticket of client.list('ticket', { signal })) await sendSeat(ticket);
    for await (const ticket of changes) await sendSeat(ticket);
  }
  async function sendCart() {
    for await (const { phase, record, timerNs } of await client.watch(`cart/${visitor}`, { signal })) {
      await send('cart', { phase, items: record.items, leftMs: timerNs && Number(timerNs / 1000000n) - Date.now() });
    }
  }
  await Promise.all([sendSeats(), sendCart()]);
}

// Each node says what it is. Only the demonstration needs this: the client finds the leader by itself.
async function describeCluster() {
  const ask = async (endpoint) =>
    (await fetch(`http://${endpoint}/status.json`, { signal: AbortSignal.timeout(1000) })).json();
  const views = await Promise.all(endpoints.map((endpoint) => ask(endpoint).catch(() => null)));
  const roleOf = (name) =>
    views.find((view) => view?.node === name)?.nodes.find((node) => node.name === name)?.role ?? 'down';
  return views.find(Boolean)?.nodes.map(({ name }) => ({ name, role: roleOf(name) })) ?? [];
}

const toJson = (value) => JSON.stringify(value, (_, item) => (typeof item === 'bigint' ? String(item) : item));
const reply = (response, status, value) =>
  response.writeHead(status, { 'content-type': 'application/json' }).end(toJson(value));
const statuses = new Map([
  [Invalid, 400],
  [Refused, 409],
  [Unavailable, 503],
  [OutcomeUnknown, 504],
]);

async function route(request, response) {
  const [, visitor, action] = request.url.match(/^\/carts\/(\w{1,32})\/(events|reserve|pay|cancel)$/) ?? [];
  switch (`${request.method} ${action ?? request.url}`) {
    case 'GET /':
      return response.setHeader('content-type', 'text/html; charset=utf-8').end(page);
    case 'GET /cluster':
      return reply(response, 200, await describeCluster());
    case 'GET events':
      return sendEvents(response, visitor);
    case 'POST reserve':
    case 'POST pay':
    case 'POST cancel':
      return reply(response, 200, await tellCart(request, visitor, action));
    default:
      return reply(response, 404, { reason: 'there is no such page' });
  }
}

const server = createServer((request, response) =>
  route(request, response).catch((error) => {
    if (response.hasHeader('content-type'))
      response.destroy(); // the browser opens the events again
    else
      reply(response, statuses.get(error.constructor) ?? 500, {
        code: error.code,
        reason: error.reason ?? error.message,
      });
  }),
);
server.listen(process.env.PORT ?? 3000, '127.0.0.1', () =>
  console.log(`The shop is open: http://127.0.0.1:${server.address().port}/`),
);
