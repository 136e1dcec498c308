// SPDX-License-Identifier: Apache-2.0
// puts.mjs ENDPOINTS IN_FLIGHT SECONDS - sends the writes of load.c to kv through the Node.js client library.
// Prints the throughput, and the latencies in milliseconds, as JSON.
import { createHistogram } from 'node:perf_hooks';
import { Client } from 'lockstep-client';

const KEYS = 10_000;
const VALUE = 'v'.repeat(64);

const [endpoints, inFlight, seconds] = process.argv.slice(2);
const client = new Client(endpoints);
let sent = 0;

async function writeUntil(endMs, latencies) {
  while (performance.now() < endMs) {
    const key = String(sent++ % KEYS).padStart(8, '0');
    const startNs = process.hrtime.bigint();
    await client.propose(`put small/${key} ${VALUE}`);
    latencies.record(process.hrtime.bigint() - startNs);
  }
}

async function measure() {
  const latencies = createHistogram();
  const startMs = performance.now();
  const writers = [];
  for (let i = 0; i < Number(inFlight); i++) {
    writers.push(writeUntil(startMs + 1000 * Number(seconds), latencies));
  }
  await Promise.all(writers);

  return {
    rate: (1000 * latencies.count) / (performance.now() - startMs),
    p50: latencies.percentile(50) / 1e6,
    p99: latencies.percentile(99) / 1e6,
  };
}

await measure(); // warms up the JIT compiler
console.log(JSON.stringify(await measure()));
await client.close();
