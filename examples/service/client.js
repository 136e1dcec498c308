// SPDX-License-Identifier: Apache-2.0
// client.js ENDPOINTS - deposits 5 cents exactly once, with nothing but grpc-js and bank.proto.
'use strict';

const { randomUUID } = require('crypto');
const grpc = require('@grpc/grpc-js');
const loader = require('@grpc/proto-loader');

const { Bank } = grpc.loadPackageDefinition(loader.loadSync(`${__dirname}/bank.proto`, { longs: String })).bank.v1;

// gRPC picks any reachable node, and retries a call that fails with UNAVAILABLE.
function connect(endpoints) {
  const options = { 'grpc.service_config': JSON.stringify(require('./retries.json')) };
  return new Bank(`ipv4:${endpoints}`, grpc.credentials.createInsecure(), options);
}

// All attempts have the same key, so the cluster applies only one of them.
function deposit(bank, name, cents) {
  const metadata = new grpc.Metadata();
  metadata.set('idempotency-key', randomUUID());
  return new Promise((resolve, reject) => {
    bank.Deposit({ name, cents }, metadata, (error, account) => (error ? reject(error) : resolve(account.cents)));
  });
}

module.exports = { connect, deposit };

if (require.main === module) {
  deposit(connect(process.argv[2]), 'ann', 5).then((cents) => console.log(`ann has ${cents} cents`));
}
