// SPDX-License-Identifier: Apache-2.0
// A worker for the queue `payments`: node worker.js [HOST:PORT,...]. Keep work(), and replace pay().
'use strict';

const { randomInt } = require('crypto');
const fs = require('fs/promises');
const { setTimeout: sleep } = require('timers/promises');
const { Client, Denied, HandshakeFailed } = require('./client');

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
  return reply.toString().split('\n').filter(Boolean).map(readJob);
}

async function attemptJob(client, job, handler) {
  let command = `.done ${job.id}`;
  try {
    const answer = await handler(job);
    if (answer) command += ` ${answer[0]} ${JSON.stringify(answer[1])}`;
  } catch (error) {
    const why = String(error).replace(/[^ -~]/g, '?').slice(0, 199);
    command = `.fail ${job.id} ${JSON.stringify({ attempt: job.attempt, why })}`;
  }
  console.log(job.entity, command, String((await client.propose(command)).reply));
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
