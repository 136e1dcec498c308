// SPDX-License-Identifier: Apache-2.0
// The visit of test_entity_http_clients.py with fetch(). The stream of events comes by node:http.
import { once } from 'node:events';
import http from 'node:http';
import readline from 'node:readline';

const NOTE = '{"owner":7,"text":"nö"}';

async function show(url, options) {
  const response = await fetch(url, { duplex: 'half', ...options });
  console.log(response.status, response.headers.get('lockstep-repeated') ?? 'no', (await response.text()).trim());
}

for (const entity of process.argv.slice(2)) {
  const [events] = await once(http.get(entity.replace('/entities/', '/events/')), 'response');
  const lines = readline.createInterface({ input: events })[Symbol.asyncIterator]();
  async function showEvent() {
    let line;
    do line = (await lines.next()).value;
    while (!line.startsWith('data:'));
    console.log(line);
  }
  const headers = { 'Idempotency-Key': 'first' };
  await showEvent();
  await show(`${entity}/note`, { method: 'POST', headers, body: new Blob([' '.repeat(100_000), NOTE]).stream() });
  await showEvent();
  await show(`${entity}/note`, { method: 'POST', headers, body: NOTE });
  await show(`${entity}/note`, { method: 'PUT', body: NOTE });
  await show(entity);
  events.destroy();
}
