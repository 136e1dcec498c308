// SPDX-License-Identifier: Apache-2.0
// A worker for the queue `payments`: node worker.js [HOST:PORT,...]
'use strict';

const { randomInt } = require('node:crypto');
const fs = require('node:fs/promises');
const { Client, Worker } = require('lockstep-client');

// Processes one job. Resolves to the answer as [message, fields], or to nothing. If it throws, the job is retried.
async function pay(job) {
  // The ledger simulates a payment service. If a job runs twice, the link exists, and the first payment is reused.
  await fs.mkdir('ledger', { recursive: true });
  await fs.symlink(String(randomInt(1, 1e9)), `ledger/${job.id}`).catch((error) => {
    if (error.code !== 'EEXIST') throw error;
  });

  const payment = Number(await fs.readlink(`ledger/${job.id}`));
  return job.message === 'charge' ? ['charged', { payment }] : undefined;
}

module.exports = { pay };

if (require.main === module) {
  const client = new Client(process.argv[2]);
  const worker = new Worker(client, 'payments', pay);
  for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, () => worker.stop());

  worker
    .run()
    .catch((error) => {
      console.error(error.message);
      process.exitCode = 1;
    })
    .finally(() => client.close());
}
