// SPDX-License-Identifier: Apache-2.0
// `deposit.mjs ENDPOINTS` has the input and output of the clients in examples/service, with the Node.js library.
import readline from 'node:readline';
import loader from '@grpc/proto-loader';
import { Client } from 'lockstep-client';

const { Deposit } = loader.loadSync('bank.proto', { longs: String })['bank.v1.Bank'];
const client = new Client(process.argv[2], { timeoutMs: 30_000 });

for await (const line of readline.createInterface({ input: process.stdin })) {
  const [name, idempotencyKey] = line.split(' ');
  try {
    const { reply } = await client.call(Deposit.path, Deposit.requestSerialize({ name, cents: 5 }), { idempotencyKey });
    console.log(`${name} has ${Deposit.responseDeserialize(reply).cents} cents`);
  } catch (error) {
    console.log(`${error.name}: ${error.message}`);
  }
}
