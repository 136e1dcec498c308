// SPDX-License-Identifier: Apache-2.0
// Builds the machine, starts three nodes in a temporary folder, and then runs server.ts. Arguments go to `lockstep local`.
import { execFileSync, spawn } from 'node:child_process';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { createInterface } from 'node:readline';
import { fileURLToPath } from 'node:url';

const folder = mkdtempSync(`${tmpdir()}/lockstep-rooms-`),
  nodes = new Map<string, { client: string; pid: number }>();
process.on('exit', () => rmSync(folder, { recursive: true, force: true }));
execFileSync('lockstep', ['machine', 'build', fileURLToPath(new URL('rooms.ts', import.meta.url))], {
  cwd: folder,
  stdio: 'inherit',
});

const local = spawn(
  'lockstep',
  ['local', '--dir', 'data', '--machine', './rooms.so', '--output', 'json', ...process.argv.slice(2)],
  { cwd: folder, stdio: ['ignore', 'pipe', 'inherit'] },
).on('exit', (code) => process.exit(code ?? 1));
for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP']) process.on(signal, () => local.kill());
process.on('uncaughtException', (error) => {
  console.error(error.message);
  local.kill();
});

const killLeader = () =>
  Promise.any(
    [...nodes].map(async ([name, { client, pid }]) => {
      const status: any = await (await fetch(`http://${client}/status.json`)).json();
      return status.cluster.leader === name ? process.kill(pid, 'SIGKILL') : Promise.reject();
    }),
  ).catch(() => console.log('No node leads yet.'));

for await (const line of createInterface({ input: local.stdout })) {
  const event = JSON.parse(line);
  if (nodes.has(event.node)) console.log(`${event.node} is ${event.pid ? 'back' : 'dead'}`);
  if (event.pid) nodes.set(event.node, event);
  if (event.event !== 'writable') continue;
  console.log(
    `Three nodes run. Their own page: ${event.page}\nPress Enter to kill the leader. Ctrl-C stops everything, and removes ${folder}.\n`,
  );
  process.env.LOCKSTEP_ENDPOINTS = event.endpoints;
  createInterface({ input: process.stdin }).on('line', killLeader);
  await import('./server.js');
}
