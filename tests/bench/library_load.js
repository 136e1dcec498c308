// SPDX-License-Identifier: Apache-2.0
// library_load.js query|call|work COUNT CONCURRENCY - the Node.js library's load for features_clients.py.
// $LOCKSTEP_PACKAGE is the library's directory.
'use strict';

const { Client, Worker } = require(process.env.LOCKSTEP_PACKAGE);

const ROW = Buffer.from(`\x0a\x03key\x12\x40${'x'.repeat(64)}`); // a catalog.v1.Row

async function repeat(request, count, concurrency) {
  const takeTurns = async () => {
    while (count-- > 0) await request();
  };
  await Promise.all(Array.from({ length: concurrency }, takeTurns));
}

async function work(client, count, concurrency) {
  const handle = () => {
    count--;
    if (count === 0) worker.stop();
    return 'done';
  };
  const worker = new Worker(client, 'mail', handle, { concurrency });
  await worker.run();
}

async function main(mode, count, concurrency) {
  const client = new Client();
  if (mode === 'query') await repeat(() => client.query('get key'), count, concurrency);
  else if (mode === 'call') await repeat(() => client.call('catalog.v1.Catalog/Put', ROW), count, concurrency);
  else await work(client, count, concurrency);
  await client.close();
}

main(process.argv[2], Number(process.argv[3]), Number(process.argv[4]));
