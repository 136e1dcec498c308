// SPDX-License-Identifier: Apache-2.0
// What the package does without a cluster. tests/system/test_clients.py has the behaviours that need one.
'use strict';

const assert = require('node:assert/strict');
const http2 = require('node:http2');
const net = require('node:net');
const { once } = require('node:events');
const { test } = require('node:test');
const { Client, Invalid, Unavailable, Worker } = require('lockstep-client');
const { BatchQueue } = require('../lib/batch-queue');
const { Request } = require('../lib/cluster');
const pb = require('../lib/pb');
const { parse, record: write } = require('../lib/wire');

test('a whole number is a bigint only beyond 2^53, and no text or double is taken for one', () => {
  const record = {
    safe: 2 ** 53 - 1,
    list: [2n ** 53n, -(2n ** 63n), 2n ** 64n - 1n],
    text: '"\\ 18446744073709551615',
    double: 1e300,
    nested: { fraction: 0.12345678901234568, yes: true },
  };
  assert.deepEqual(parse(write(record)), record);
  // eslint-disable-next-line no-loss-of-precision -- the imprecise number is the subject
  assert.deepEqual(parse('[12345678901234567890.0,1e+16]'), [12345678901234567890, 1e16]);
});

test('a queue leaves out the requests that have ended, and keeps each batch within its limits', async () => {
  const lengths = /** @type {number[]} */ ([]);
  const queue = new BatchQueue((batch) => lengths.push(batch.length));
  const add = (/** @type {number} */ bytes, isOver = false) =>
    queue.add({ payload: Buffer.alloc(bytes), request: { isOver } });

  add(1, true);
  for (let count = 0; count < 258; count++) add(1);
  add(300000);
  add(1);
  await new Promise(setImmediate);
  assert.deepEqual(lengths, [256, 2, 1, 1]);
});

test('an idempotency key ages while the host is suspended', (t) => {
  const request = new Request(Infinity);
  request.generateKey();
  request.noteCommand();

  const resumedAt = Date.now() + 60000;
  t.mock.method(Date, 'now', () => resumedAt);
  assert.throws(() => request.noteCommand(), /may forget its key/);
});

test('a value that would arrive as something else is not sent, and the error names its field', () => {
  for (const value of [
    2 ** 53,
    -(2 ** 63),
    2 ** 64,
    NaN,
    Infinity,
    null,
    new Date(),
    new Set([1]),
    [undefined],
    () => 1,
  ]) {
    assert.throws(() => write({ lines: [{ cents: value }] }), /fields\.lines\[0\]\.cents/);
  }
  assert.equal(write({ cents: undefined }), '{}');
});

test('a response may have unknown fields and a negative code, but may not be truncated', () => {
  const response = Buffer.from(
    '0a026869' + '10ffffffffffffffffff01' + '19ffffffffffffffff' + '78ac02' + '7a0100' + '7d00000000',
    'hex',
  );
  const message = pb.decode('ProposeResponse', response);
  assert.deepEqual(
    [String(pb.bufferOf(message.reply)), message.code, message.index, message.position],
    ['hi', -1, 2n ** 64n - 1n, 0n],
  );
  assert.throws(() => pb.decode('ProposeResponse', response.subarray(0, 3)), RangeError);
});

test('a large reply is copied once, however many chunks it has', async (t) => {
  const response = pb.encode('QueryResponse', { reply: Buffer.alloc(1500000, 'x') });
  const prefix = Buffer.alloc(5);
  prefix.writeUInt32BE(response.length, 1);

  const server = http2.createServer((_, answer) => {
    answer.write(prefix.subarray(0, 2));
    answer.write(prefix.subarray(2));
    answer.end(response);
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  const client = new Client(`127.0.0.1:${/** @type {net.AddressInfo} */ (server.address()).port}`);
  t.after(() => client.close().then(() => void server.close()));

  const concat = t.mock.method(Buffer, 'concat');
  const { reply } = await client.query('get', { consistency: 'local' });
  const copied = concat.mock.calls.reduce((sum, call) => sum + (call.result?.length ?? 0), 0);
  assert.ok(reply.equals(Buffer.alloc(1500000, 'x')));
  assert.ok(copied < 1.5 * response.length, `${copied} bytes were copied`);
});

test('a signal or close() ends a call that waits for a silent node', async (t) => {
  const server = net.createServer((socket) => t.after(() => socket.destroy())).listen(0, '127.0.0.1');
  t.after(() => server.close());
  await once(server, 'listening');
  const client = new Client(`127.0.0.1:${/** @type {net.AddressInfo} */ (server.address()).port}`, {
    timeoutMs: Infinity,
  });
  const controller = new AbortController();
  const { signal } = controller;
  const aborted = [
    client.ask('a/1', 'b', {}, { signal }),
    client.show('a/1', { signal }),
    client.watch('a', { signal }),
  ];
  const closed = assert.rejects(client.ask('a/1', 'b'), Unavailable);
  await once(server, 'connection');
  controller.abort('enough');
  await Promise.all(aborted.map((call) => assert.rejects(call, { name: 'Unavailable', cause: 'enough' })));
  await client.close();
  await closed;
  await assert.rejects(client.show('a/1'), Invalid);
  await assert.rejects(new Worker(client, 'payments', () => {}).run(), Invalid);
});
