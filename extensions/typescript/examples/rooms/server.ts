// SPDX-License-Identifier: Apache-2.0
// The web service and the mail worker. Both are stateless: you can run any number of copies, and kill them at any time.
import { readFileSync } from 'node:fs';
import { createServer } from 'node:http';
import type { IncomingMessage, ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { json } from 'node:stream/consumers';
import { Client, Invalid, Machine, Refused } from 'lockstep-client';
import type * as Rooms from './rooms.js';

const BODY_BYTES_MAX = 1000;
const HEARTBEAT_MS = 2000;

const rooms = new Machine<typeof Rooms>(new Client());
const page = readFileSync(new URL('page.html', import.meta.url));
const streamScript = readFileSync(new URL('stream.js', import.meta.url));

// Passes the request's body to a command. The state machine validates it.
async function runCommand(request: IncomingMessage, name: 'book' | 'cancel') {
  const length = Number(request.headers['content-length'] ?? Infinity);
  if (length > BODY_BYTES_MAX) throw new Invalid(`Content-Length is required, and must be at most ${BODY_BYTES_MAX}`);

  const argument: any = await json(request).catch(() => {
    throw new Invalid('the body is not valid JSON');
  });

  // The browser chooses the idempotency key, so its retries are safe even if they reach another copy of this service.
  return rooms.command(name, argument, { idempotencyKey: request.headers['idempotency-key']?.toString() });
}

async function readUpcoming() {
  const all: Rooms.Booking[] = [];
  for (;;) {
    const next = await rooms.query('upcoming', all.at(-1));
    if (next.length === 0) return all;
    all.push(...next);
  }
}

// Server-sent events: the bookings as they are now, and then each change.
async function sendEvents(response: ServerResponse) {
  const disconnected = new AbortController();
  response.on('close', () => disconnected.abort());
  response.setHeader('content-type', 'text/event-stream');

  // Waiting for each write lets a slow browser slow down the watch, instead of filling this process's memory.
  const send = (event: string, data: unknown) =>
    new Promise((sent) => response.write(`event: ${event}\ndata: ${JSON.stringify(data)}\n\n`, sent));

  // The browser tells a quiet stream from a dead one by these events.
  const heartbeat = setInterval(send, HEARTBEAT_MS, 'heartbeat', null);
  response.on('close', () => clearInterval(heartbeat));

  // Open the watch before the query, so that no change is missed in between.
  const changes = await rooms.watch('bookings', { signal: disconnected.signal });
  await send('all', await readUpcoming());
  for await (const change of changes) await send('change', change);
}

const reply = (response: ServerResponse, status: number, value: unknown) =>
  response.writeHead(status, { 'content-type': 'application/json' }).end(JSON.stringify(value ?? {}));

async function route(request: IncomingMessage, response: ServerResponse) {
  const [path] = request.url!.split('?');

  switch (`${request.method} ${path}`) {
    case 'GET /':
      return response.setHeader('content-type', 'text/html; charset=utf-8').end(page);
    case 'GET /stream.js':
      return response.setHeader('content-type', 'text/javascript').end(streamScript);
    case 'GET /events':
      return sendEvents(response);
    case 'POST /book':
      return reply(response, 200, await runCommand(request, 'book'));
    case 'POST /cancel':
      return reply(response, 200, await runCommand(request, 'cancel'));
    default:
      return reply(response, 404, { reason: 'there is no such page' });
  }
}

function replyWithError(response: ServerResponse, error: Error) {
  // An event stream can no longer change its status. Close it, and the browser reconnects.
  if (response.hasHeader('content-type')) return response.destroy();

  if (error instanceof Refused && error.issues) {
    const problems = error.issues.map(({ path, message }) => [...path, message].join(': '));
    return reply(response, 400, { reason: problems.join('; ') });
  }
  if (error instanceof Refused) return reply(response, 409, { code: error.code, reason: error.reason });

  const status = error instanceof Invalid ? 400 : 503;
  return reply(response, status, { reason: error.message });
}

const server = createServer((request, response) => {
  route(request, response).catch((error) => replyWithError(response, error));
});
server.listen(Number(process.env.PORT ?? 3000), '127.0.0.1', () =>
  console.log(`Book a room: http://127.0.0.1:${(server.address() as AddressInfo).port}/`),
);

// A job can run twice, so a real mail service gets the job's id as its idempotency key.
rooms.worker('mail', ({ to, text }, job) => console.log(`mail ${job.id} to ${to}: ${text}`)).run();
