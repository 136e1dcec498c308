// SPDX-License-Identifier: Apache-2.0
// A gRPC channel that keeps working when a lockstep node fails. It suits any service.
'use strict';

const { randomUUID } = require('crypto');
const { setTimeout: sleep } = require('timers/promises');
const grpc = require('@grpc/grpc-js');

// Connect to all nodes, and use only those that report that they can serve.
const SERVICE_CONFIG = `{
  "loadBalancingConfig": [{"round_robin": {}}],
  "healthCheckConfig": {"serviceName": "lockstep.v1.Lockstep"},
  "methodConfig": [{"name": [{}], "waitForReady": true}]
}`;
const OPTIONS = {
  'grpc.service_config': SERVICE_CONFIG,
  // A host that loses power closes no connection. Only pings reveal that it is gone.
  'grpc.keepalive_time_ms': 2000,
  'grpc.keepalive_timeout_ms': 2000,
  'grpc.keepalive_permit_without_calls': 1,
  // By default, gRPC waits up to two minutes before it dials a node again.
  'grpc.max_reconnect_backoff_ms': 2000,
};

// Even a very busy cluster remembers an idempotency key for a minute, so stop well before that.
const RETRY_MS = 30_000;
const ATTEMPT_MS = 10_000;
const PAUSE_MS = 100;

// Returns a stub of the class Service.
// endpoints: "NAME:PORT" for a name with the addresses of all nodes, or "IPV4:PORT,IPV4:PORT,...".
// credentials, authority: for TLS; the authority is a name in every node's certificate.
function connect(Service, endpoints, credentials = grpc.credentials.createInsecure(), authority = undefined) {
  const isList = endpoints.includes(',');
  if (isList && !/^[0-9.:,]+$/.test(endpoints)) {
    throw new Error('list IPv4 addresses, or give one name that resolves to all nodes');
  }

  const options = { ...OPTIONS };
  if (authority) {
    options['grpc.default_authority'] = authority;
    options['grpc.ssl_target_name_override'] = authority;
  }
  return new Service(isList ? `ipv4:${endpoints}` : `dns:${endpoints}`, credentials, options);
}

function isTransient(error) {
  // An error that the state machine has returned is final, whatever its status.
  if (error.metadata?.get('lockstep-outcome').includes('refused')) return false;
  if (error.metadata?.get('lockstep-retry-after-ms').length > 0) return true;
  return error.code === grpc.status.UNAVAILABLE || error.code === grpc.status.DEADLINE_EXCEEDED;
}

function attempt(stub, method, request, metadata) {
  const options = { deadline: Date.now() + ATTEMPT_MS };
  return new Promise((resolve, reject) => {
    stub[method](request, metadata, options, (error, response) => (error ? reject(error) : resolve(response)));
  });
}

// Calls a unary method of a stub, and retries until a node answers. All attempts have the same idempotency key, so the
// cluster applies a command only once.
async function call(stub, method, request, key = randomUUID(), extraMetadata = new grpc.Metadata()) {
  const metadata = extraMetadata.clone();
  metadata.set('idempotency-key', key);

  // grpc-js ignores healthCheckConfig, so ask an isolated node to fail immediately instead of waiting for a leader.
  metadata.set('lockstep-retry', 'no');

  const deadline = Date.now() + RETRY_MS;
  for (;;) {
    try {
      return await attempt(stub, method, request, metadata);
    } catch (error) {
      if (!isTransient(error) || Date.now() > deadline) throw error;
    }
    await sleep(PAUSE_MS);
  }
}

module.exports = { connect, call };
