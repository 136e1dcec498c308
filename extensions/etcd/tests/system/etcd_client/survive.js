// SPDX-License-Identifier: Apache-2.0
// survive.js ENDPOINT... - holds a lock, a lease and a watch with the npm package etcd3. It prints "ok" when it has
// them, and again for each line of standard input, after it has checked that all three still work.
import assert from 'node:assert/strict';
import readline from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';
import { Etcd3, EtcdLockFailedError, isRecoverableError } from 'etcd3';

// By default the package shuns a failed node for 5 s, and the test loses all three within that time.
const client = new Etcd3({
  hosts: process.argv.slice(2),
  faultHandling: { host: () => ({ execute: async (call) => call() }) },
});

// The package gives up after three attempts.
async function again(call) {
  for (;;) {
    try {
      return await call();
    } catch (error) {
      if (!isRecoverableError(error)) throw error;
      await sleep(20);
    }
  }
}

async function until(condition) {
  while (!condition()) await sleep(10);
}

const seen = [];
const written = [];
const watcher = await client.watch().prefix('node/').create();
watcher.on('put', (pair) => seen.push(`put ${pair.key}`));
watcher.on('delete', (pair) => seen.push(`delete ${pair.key}`));

const lock = await client.lock('lock').ttl(600).acquire();
const lease = client.lease(600);
let renewals = 0;
lease.on('keepaliveSucceeded', () => renewals++);
lease.on('lost', assert.ifError);
await lease.grant();

async function check() {
  const key = `node/${written.length}`;
  await again(() => client.if(key, 'Create', '==', 0).then(lease.put(key).value('here')).commit());
  written.push(key);
  await until(() => seen.length >= written.length);
  assert.deepEqual(
    seen,
    written.map((name) => `put ${name}`),
  );
  await assert.rejects(
    again(() => client.lock('lock').acquire()),
    EtcdLockFailedError,
  );
  console.log('ok');
}

await until(() => renewals === 1);
await check();
for await (const _ of readline.createInterface({ input: process.stdin })) await check();

await until(() => renewals > 1); // the package renews at once when it has moved to another node
await again(() => lease.revoke());
await until(() => seen.length >= 2 * written.length);
assert.deepEqual(
  seen.slice(written.length),
  written.map((name) => `delete ${name}`),
);
await again(() => lock.release());
await again(() => client.lock('lock').acquire());
process.exit(0);
