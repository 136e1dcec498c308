// SPDX-License-Identifier: Apache-2.0
// Prints the events whose names begin with a prefix.
'use strict';

const { Client } = require('./client');

async function main(endpoints, prefix, position, clusterId = '0') {
  if (prefix === undefined) throw new Error('usage: node watch.js ENDPOINTS PREFIX [POSITION CLUSTER_ID]');
  const start = position ? { position, clusterId: String(BigInt(`0x${clusterId}`)) } : null;
  const client = new Client(endpoints.split(','));
  try {
    for await (const event of await client.watch(prefix, start))
      console.log(`${event.position}.${event.number} ${event.name} ${event.data}`);
  } finally {
    await client.close();
  }
}

main(...process.argv.slice(2)).catch((error) => {
  console.error(error.message);
  process.exitCode = 1;
});
