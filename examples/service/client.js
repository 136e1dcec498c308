// SPDX-License-Identifier: Apache-2.0
// client.js ENDPOINTS [-] - deposits 5 cents exactly once for ann, or for each line NAME [KEY] of standard input.
'use strict';

const readline = require('readline');
const grpc = require('@grpc/grpc-js');
const loader = require('@grpc/proto-loader');
const channel = require('./channel');

const { Bank } = grpc.loadPackageDefinition(loader.loadSync(`${__dirname}/bank.proto`, { longs: String })).bank.v1;

function connect(endpoints) {
  return channel.connect(Bank, endpoints);
}

async function deposit(bank, name, cents, key) {
  const account = await channel.call(bank, 'Deposit', { name, cents }, key);
  return account.cents;
}

async function main(endpoints, input) {
  const bank = connect(endpoints);
  const lines = input === '-' ? readline.createInterface({ input: process.stdin }) : ['ann'];

  for await (const line of lines) {
    const [name, key] = line.split(' ');
    try {
      console.log(`${name} has ${await deposit(bank, name, 5, key)} cents`);
    } catch (error) {
      if (!(error instanceof channel.CallError)) throw error;
      console.log(`${error.name}, status ${error.code}, key ${error.key}: ${error.details}`);
      process.exitCode = 1;
    }
  }
  bank.close();
}

module.exports = { connect, deposit };

if (require.main === module) main(process.argv[2], process.argv[3]);
