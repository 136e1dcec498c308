// SPDX-License-Identifier: Apache-2.0
// Builds the state machine, starts three nodes in a temporary directory, and then runs server.ts. Arguments are passed
// to `lockstep local`.
import { execFileSync, spawn } from 'node:child_process';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { createInterface } from 'node:readline';
import { fileURLToPath } from 'node:url';

const nodes = new Map<string, { client: string; pid: number }>();
const directory = mkdtempSync(`${tmpdir()}/lockstep-rooms-`);
process.on('exit', () => rmSync(directory, { recursive: true, force: true }));

execFileSync('lockstep', ['machine', 'build', fileURLToPath(new URL('rooms.ts', import.meta.url))], {
  cwd: directory,
  stdio: 'inherit',
});

const local = spawn(
  'lockstep',
  ['local', '--dir', 'data', '--machine', './rooms.so', '--output', 'json', ...process.argv.slice(2)],
  { cwd: directory, stdio: ['ignore', 'pipe', 'inherit'] },
).on('exit', (code) => process.exit(code ?? 1));

// This process exits only after the cluster has, so that the directory is not removed under running nodes.
for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP']) process.on(signal, () => local.kill());
process.on('uncaughtException', (error) => {
  console.error(error.message);
  local.kill();
});

// Asks all nodes in parallel, because some may be down, and kills the one that says it is the leader.
async function killLeader() {
  const attempts = [...nodes].map(async ([name, { client, pid }]) => {
    const response = await fetch(`http://${client}/status.json`);
    const status: any = await response.json();
    if (status.cluster.leader !== name) throw new Error(`${name} is not the leader`);

    process.kill(pid, 'SIGKILL');
  });
  await Promise.any(attempts).catch(() => console.log('There is no leader yet.'));
}

// `lockstep local` prints one JSON event per line, and restarts a node that dies.
for await (const line of createInterface({ input: local.stdout })) {
  const event = JSON.parse(line);
  if (nodes.has(event.node)) console.log(`${event.node} is ${event.pid ? 'back' : 'dead'}`);
  if (event.pid) nodes.set(event.node, event);
  if (event.event !== 'writable') continue;

  console.log(`Three nodes are running. Dashboard: ${event.page}`);
  console.log(`Press Enter to kill the leader. Ctrl-C stops everything, and removes ${directory}.\n`);

  process.env.LOCKSTEP_ENDPOINTS = event.endpoints;
  createInterface({ input: process.stdin }).on('line', killLeader);
  await import('./server.js');
}
