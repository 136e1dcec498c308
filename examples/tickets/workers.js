// SPDX-License-Identifier: Apache-2.0
// The two workers. If a handler throws, or this process dies, the job is offered again.
import { Client, Worker } from 'lockstep-client';
import { bank, printer } from './outside.js';

const client = new Client();

// A job can run twice. The bank knows a repetition by the job's id, so the card is charged once.
const payments = new Worker(client, 'payments', async ({ id, fields }) => {
  const { payment, why } = await bank.charge(id, fields.card, fields.cents);
  return payment ? ['charged', { payment }] : ['declined', { why }];
});

// The printer takes one ticket at a time, so a lock guards it. The lock is a lease: a holder that stalls loses the lock, and
// cannot know that. So the printer gets the fencing token, and refuses a holder once it has seen a later holder.
const printing = new Worker(
  client,
  'printing',
  async ({ id, key: seat }) => {
    const {
      answer: { token },
    } = await client.ask('lock/printer', 'acquire', {}, { timeoutMs: 70000 });
    try {
      await printer.print(token, id, seat);
      return ['printed', { token }];
    } finally {
      await client.ask('lock/printer', 'release', { token }).catch(() => {}); // or the lease ends
    }
  },
  { concurrency: 4 },
);

process.once('SIGTERM', () => [payments, printing].forEach((worker) => worker.stop()));
await Promise.all([payments.run(), printing.run()]);
await client.close();
