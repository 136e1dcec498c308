// SPDX-License-Identifier: Apache-2.0
// Runs the whole shop in a temporary directory, which is removed on exit. Arguments are passed to `lockstep local`.
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { createInterface } from 'node:readline';
import { fileURLToPath } from 'node:url';
import { Client } from 'lockstep-client';

const PRICES = { A: 8900, B: 8900, C: 6400, D: 6400, E: 3900 }; // in cents, by row
const SEATS_PER_ROW = 12;

const here = fileURLToPath(new URL('.', import.meta.url));
const directory = mkdtempSync(`${tmpdir()}/lockstep-tickets-`);
const children = [];
const nodes = new Map();
let isStopping = false;

function start(program, args, output = 'inherit') {
  // A detached child does not receive Ctrl-C, so stop() controls the order of the shutdown.
  const child = spawn(program, args, { cwd: here, stdio: ['ignore', output, 'inherit'], detached: true });
  child.on('exit', () => stop(1));
  children.push(child);
  return child;
}

// The cluster stops last, so that the workers can submit their answers.
async function stop(exitCode) {
  if (isStopping) return;
  isStopping = true;

  for (const child of children.reverse()) {
    const wasRunning = child.kill();
    if (wasRunning) await once(child, 'exit');
  }

  rmSync(directory, { recursive: true, force: true });
  process.exit(exitCode);
}

async function stockSeats(endpoints) {
  const client = new Client(endpoints);
  const requests = [];

  for (const [row, cents] of Object.entries(PRICES)) {
    for (let number = 1; number <= SEATS_PER_ROW; number++) {
      requests.push(client.ask(`ticket/${row}${number}`, 'stock', { cents, hold_seconds: 30 }));
    }
  }

  await Promise.all(requests);
  await client.close();
}

async function openShop({ endpoints, page, leader }) {
  await stockSeats(endpoints);
  if (isStopping) return;

  console.log(`Three nodes are running, and ${leader} is the leader. Dashboard: ${page}
Press Enter to kill the leader, or run: kill -9 ${nodes.get(leader).pid}
Each tab of your browser is a visitor. Ctrl-C stops everything, and removes ${directory}.\n`);

  process.env.LOCKSTEP_ENDPOINTS = endpoints;
  for (const program of ['workers.js', 'server.js']) start(process.execPath, [program]);
  createInterface({ input: process.stdin }).on('line', () =>
    killLeader().catch(() => console.log('There is no leader yet.')),
  );
}

// Asks all nodes in parallel, because some may be down, and kills the one that says it is the leader.
async function killLeader() {
  await Promise.any(
    [...nodes.values()].map(async ({ node, client, pid }) => {
      const response = await fetch(`http://${client}/status.json`);
      const { cluster } = await response.json();
      if (cluster.leader !== node) throw new Error(`${node} does not lead`);

      process.kill(pid, 'SIGKILL');
    }),
  );
}

for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP']) process.on(signal, () => stop(0));
process.on('uncaughtException', (error) => {
  console.error(error.message);
  stop(1);
});

execFileSync('lockstep', ['machine', 'build', '--native', `${here}tickets.c`], {
  cwd: directory,
  stdio: ['ignore', 'ignore', 'inherit'],
});

// `lockstep local` prints one JSON event per line, and restarts a node that dies.
const flags = ['--dir', `${directory}/data`, '--machine', `${directory}/tickets.so`, '--output', 'json'];
const local = start('lockstep', ['local', ...flags, ...process.argv.slice(2)], 'pipe');

for await (const line of createInterface({ input: local.stdout })) {
  const event = JSON.parse(line);
  if (event.event === 'writable') await openShop(event);
  else if (nodes.has(event.node) && !isStopping) console.log(`${event.node} is ${event.pid ? 'back' : 'dead'}`);
  if (event.pid) nodes.set(event.node, event);
}
