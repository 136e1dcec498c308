// SPDX-License-Identifier: Apache-2.0
// The web service and the worker for mail. They keep no state, so any number of copies may run, and each may die at any time.
import { readFileSync } from 'node:fs';
import { createServer } from 'node:http';
import type { IncomingMessage, ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { json } from 'node:stream/consumers';
import { Client, Invalid, Machine, Refused } from 'lockstep-client';
import type * as Rooms from './rooms.js';

const rooms = new Machine<typeof Rooms>(new Client());
const page = readFileSync(new URL('page.html', import.meta.url));

// The machine checks the argument.
async function pass(request: IncomingMessage, name: 'book' | 'cancel') {
  if (!(Number(request.headers['content-length']) <= 1000))
    throw new Invalid('the body needs a length of at most 1,000 bytes');
  const argument: any = await json(request).catch(() => {
    throw new Invalid('the body is no JSON');
  });
  return rooms.command(name, argument, { idempotencyKey: request.headers['idempotency-key']?.toString() });
}

// Server-sent events: the bookings as they are now, and then each change.
async function sendEvents(response: ServerResponse) {
  const left = new AbortController();
  response.on('close', () => left.abort()).setHeader('content-type', 'text/event-stream');
  const send = (event: string, data: unknown) =>
    new Promise((sent) => response.write(`event: ${event}\ndata: ${JSON.stringify(data)}\n\n`, sent));
  const changes = await rooms.watch('bookings', { signal: left.signal }); // before the query, so that no change is missed
  await send('all', await rooms.query('upcoming'));
  for await (const change of changes) await send('change', change);
}

const reply = (response: ServerResponse, status: number, value: unknown) =>
  response.writeHead(status, { 'content-type': 'application/json' }).end(JSON.stringify(value ?? {}));

async function route(request: IncomingMessage, response: ServerResponse) {
  switch (`${request.method} ${request.url}`) {
    case 'GET /':
      return response.setHeader('content-type', 'text/html; charset=utf-8').end(page);
    case 'GET /events':
      return sendEvents(response);
    case 'POST /book':
      return reply(response, 200, await pass(request, 'book'));
    case 'POST /cancel':
      return reply(response, 200, await pass(request, 'cancel'));
    default:
      return reply(response, 404, { reason: 'there is no such page' });
  }
}

const server = createServer((request, response) =>
  route(request, response).catch((error) => {
    if (response.hasHeader('content-type'))
      response.destroy(); // the browser opens the events again
    else if (!(error instanceof Refused))
      reply(response, error instanceof Invalid ? 400 : 503, { reason: error.message });
    else if (error.issues)
      reply(response, 400, {
        reason: error.issues.map(({ path, message }) => [...path, message].join(': ')).join('; '),
      });
    else reply(response, 409, { reason: error.reason });
  }),
);
server.listen(Number(process.env.PORT ?? 3000), '127.0.0.1', () =>
  console.log(`Book a room: http://127.0.0.1:${(server.address() as AddressInfo).port}/`),
);

// A job can run twice, so a real mail service gets the job's id as its idempotency key.
rooms.worker('mail', ({ to, text }, job) => console.log(`mail ${job.id} to ${to}: ${text}`)).run();
