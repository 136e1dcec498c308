// SPDX-License-Identifier: Apache-2.0
// Starts the whole shop in a temporary folder, and removes that folder at the end. Arguments go to `lockstep local`.
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { createInterface } from 'node:readline';
import { fileURLToPath } from 'node:url';
import { Client } from 'lockstep-client';

const PRICES = { A: 8900, B: 8900, C: 6400, D: 6400, E: 3900 },
  SEATS_IN_A_ROW = 12;
const here = fileURLToPath(new URL('.', import.meta.url)),
  folder = mkdtempSync(`${tmpdir()}/lockstep-tickets-`);
const children = [],
  nodes = new Map();
let isStopping = false;

function start(program, args, output = 'inherit') {
  const child = spawn(program, args, { cwd: here, stdio: ['ignore', output, 'inherit'], detached: true }); // Ctrl-C reaches only us
  children.push(child.on('exit', () => stop(1)));
  return child;
}

// The cluster stops last, so that the workers can hand in their answers.
async function stop(exitCode) {
  if (isStopping) return;
  isStopping = true;
  for (const child of children.reverse()) if (child.kill()) await once(child, 'exit');
  rmSync(folder, { recursive: true, force: true });
  process.exit(exitCode);
}

async function openShop({ endpoints, page, leader }) {
  const client = new Client(endpoints);
  await Promise.all(
    Object.entries(PRICES).flatMap(([row, cents]) =>
      Array.from({ length: SEATS_IN_A_ROW }, (_, index) =>
        client.ask(`ticket/${row}${index + 1}`, 'stock', { cents, hold_seconds: 30 }),
      ),
    ),
  );
  await client.close();
  if (isStopping) return;
  console.log(`Three nodes run, and ${leader} leads. Their own page: ${page}
Press Enter to kill the leader, or say: kill -9 ${nodes.get(leader).pid}
Each tab of your browser is a visitor. Ctrl-C stops everything, and removes ${folder}.\n`);
  process.env.LOCKSTEP_ENDPOINTS = endpoints;
  for (const program of ['workers.js', 'server.js']) start(process.execPath, [program]);
  createInterface({ input: process.stdin }).on('line', () =>
    killLeader().catch(() => console.log('No node leads yet.')),
  );
}

async function killLeader() {
  await Promise.any(
    [...nodes.values()].map(async ({ node, client, pid }) => {
      const { cluster } = await (await fetch(`http://${client}/status.json`)).json();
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
  cwd: folder,
  stdio: ['ignore', 'ignore', 'inherit'],
});
const local = [
  'local',
  '--dir',
  `${folder}/data`,
  '--machine',
  `${folder}/tickets.so`,
  '--output',
  'json',
  ...process.argv.slice(2),
];
for await (const line of createInterface({ input: start('lockstep', local, 'pipe').stdout })) {
  const event = JSON.parse(line);
  if (event.event === 'writable') await openShop(event);
  else if (nodes.has(event.node) && !isStopping) console.log(`${event.node} is ${event.pid ? 'back' : 'dead'}`);
  if (event.pid) nodes.set(event.node, event);
}
