// SPDX-License-Identifier: Apache-2.0
// The two workers. If a handler throws, or this process dies, the job is retried.
import { Client, Worker } from 'lockstep-client';
import { bank, printer } from './outside.js';

const LOCK_TIMEOUT_MS = 70_000; // longer than the minute for which the lock keeps a waiter

const client = new Client();

// A job can run twice. The bank deduplicates by the job's id, so the card is charged once.
async function chargeCard({ id, fields }) {
  const { payment, why } = await bank.charge(id, fields.card, fields.cents);
  return payment ? ['charged', { payment }] : ['declined', { why }];
}

// The printer handles one ticket at a time, so a lock guards it. The lock is a lease, which a stalled holder loses
// without noticing. So the printer checks the fencing token, and rejects a holder once it has seen a later one.
async function printTicket({ id, key: seat }) {
  const grant = await client.ask('lock/printer', 'acquire', {}, { timeoutMs: LOCK_TIMEOUT_MS });
  const { token } = grant.answer;

  try {
    await printer.print(token, id, seat);
    return ['printed', { token }];
  } finally {
    // If releasing fails, the lease simply expires.
    await client.ask('lock/printer', 'release', { token }).catch(() => {});
  }
}

const payments = new Worker(client, 'payments', chargeCard);
const printing = new Worker(client, 'printing', printTicket, { concurrency: 4 });

process.once('SIGTERM', () => [payments, printing].forEach((worker) => worker.stop()));
await Promise.all([payments.run(), printing.run()]);
await client.close();
