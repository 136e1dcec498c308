// SPDX-License-Identifier: Apache-2.0
// A worker for the queue `payments`: node worker.js [HOST:PORT,...]. Keep work(), and replace pay().
'use strict';

const { randomInt } = require('crypto');
const fs = require('fs/promises');
const { setTimeout: sleep } = require('timers/promises');
const { inspect } = require('util');
const { Client, Denied, HandshakeFailed, Refused, ReplyGone, Skipped } = require('./client');

const ABSENT = 1004, ANSWER_BYTES_MAX = 90000;

// Do a job. Resolves to the answer as [message, fields], or to null. After an exception the job is tried again later.
async function pay(job) {
  await fs.mkdir('ledger', { recursive: true });
  await fs.symlink(String(randomInt(1, 1e9)), `ledger/${job.id}`).catch((error) => {
    if (error.code !== 'EEXIST') throw error; // this stands for a payment service; see README.md
  });
  const payment = await fs.readlink(`ledger/${job.id}`);
  return job.message === 'charge' ? ['charged', { payment }] : null;
}

// JSON.parse would round a number above 2^53, so such a number becomes a string.
function readJob(line) {
  const [, id, attempt, entity, message, fields] = line.match(/^(\S+) (\d+) (\S+) (\S+) (.*)$/s);
  const exact = fields.replace(/"(?:[^"\\]|\\.)*"|-?\d+/g,
    (token) => (token[0] === '"' || Number.isSafeInteger(Number(token)) ? token : `"${token}"`));
  return { id, attempt: Number(attempt), entity, message, fields: JSON.parse(exact) };
}

async function take(client, queue, count, leaseMs) {
  const { waiting } = JSON.parse((await client.query(`.queue ${queue}`)).reply); // a query adds nothing to the log
  if (waiting === 0) return [];
  const { reply } = await client.propose(`.take ${queue} ${JSON.stringify({ count, lease_ms: leaseMs })}`);
  return reply.toString().split('\n').filter(Boolean).map((line) => ({ queue, ...readJob(line) }));
}

// Send a command until the cluster has answered. Resolves to false if the cluster cannot take the command.
async function tell(client, job, command) {
  while (Buffer.byteLength(command) <= ANSWER_BYTES_MAX) {
    try {
      console.log(job.entity, command, String((await client.propose(command)).reply));
      return true;
    } catch (error) {
      report(error);
      if (error instanceof ReplyGone || (error instanceof Refused && error.code === ABSENT)) return true;
      if (error instanceof Refused || error instanceof Skipped || error.message.includes('over the limit')) break;
      await sleep(200); // repeating is safe, because only the first answer to a job counts
    }
  }
  return false;
}

const printable = (text, length) => text.replace(/[^ -~]/g, '?').slice(0, length);

// Finished work is never reported as failed, because it would be done again.
async function attemptJob(client, job, handler) {
  let answer;
  try {
    answer = await handler(job);
  } catch (error) {
    const why = printable(String(error), 199);
    return tell(client, job, `.fail ${job.queue}/${job.id} ${JSON.stringify({ attempt: job.attempt, why })}`);
  }
  try {
    if (await tell(client, job, `.done ${job.queue}/${job.id}${answer ? ` ${answer[0]} ${JSON.stringify(answer[1])}` : ''}`)) return true;
  } catch (error) {
    report(error);
  }
  // No machine can read this text, so it is kept as a dead letter.
  return tell(client, job, `.done ${job.queue}/${job.id} (not taken) ${printable(inspect(answer, { breakLength: Infinity }), 900)}`);
}

// A job without an answer is offered again when its lease ends.
function report(error) {
  console.error(error.message);
  if (error instanceof Denied || error instanceof HandshakeFailed) process.exit(1); // only an operator can help
}

// Do jobs for ever, up to `count` at a time. A job that takes longer than leaseMs is offered to another worker, too.
async function work(client, queue, handler, { count = 64, leaseMs = 30000 } = {}) {
  for (;;) {
    const jobs = await take(client, queue, count, leaseMs).catch(report) ?? [];
    await Promise.all(jobs.map((job) => attemptJob(client, job, handler).catch(report)));
    if (jobs.length === 0) await sleep(200);
  }
}

module.exports = { pay, work };

if (require.main === module) {
  const endpoints = process.argv[2] ?? '127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403';
  work(new Client(endpoints.split(',')), 'payments', pay);
}
