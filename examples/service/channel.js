// SPDX-License-Identifier: Apache-2.0
// A gRPC channel that keeps working when a lockstep node fails. It suits any service.
'use strict';

const { randomBytes } = require('crypto');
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
  // A new channel must not inherit the dials of the one that it replaces.
  'grpc.use_local_subchannel_pool': 1,
};

// A cluster remembers your own idempotency key for at least a minute, so stop well before that.
const RETRY_MS = 30_000;
const ATTEMPT_MS = 10_000;
const PAUSE_MS = 100;
const BACKOFF_MS_MAX = 1000;
const DIAL_MS = 5000;

const DATED_KEY = /^lockstep-\d{13}-/;
const KEEP_THE_KEY = ' (only this call was not applied; keep the idempotency key for a retry)';

let clockOffsetMs = 0; // the cluster's time minus this host's

// A call has no response. The subclass says what became of the command.
class CallError extends Error {
  constructor(key, { code, details, metadata }, cause) {
    super(`${code} ${grpc.status[code]}: ${details}`, { cause });
    Object.assign(this, { name: this.constructor.name, key, code, details, metadata });
  }
}

// Your handler has rejected the call. The status is the handler's.
class Refused extends CallError {}

// This call was not applied, and never will be. An earlier call with your own key may have been.
class NotApplied extends CallError {}

// The command may have been applied. Retry it only with the same `key`, while the status is transient.
class OutcomeUnknown extends CallError {}

// The command was applied, but the cluster no longer has the response.
class ReplyGone extends CallError {}

// Counts its calls, because closing a channel would fail those that still wait for a connection.
class CountingChannel extends grpc.Channel {
  callCount = 0;

  createCall(...options) {
    const running = super.createCall(...options);
    const start = running.start.bind(running);

    running.start = (metadata, listener) => {
      const onReceiveStatus = (status) => {
        this.callCount--;
        listener.onReceiveStatus(status);
      };
      this.callCount++;
      start(metadata, { ...listener, onReceiveStatus });
    };
    return running;
  }
}

// grpc-js never gives up a dial, and the kernel waits up to a minute between its packets to a silent host. This channel
// therefore starts over whenever it has been without a connection for two checks in a row. Calls that are waiting stay
// with the old channel until their deadline.
function openRedialingChannel(target, credentials, options) {
  const { IDLE, READY, SHUTDOWN } = grpc.connectivityState;
  const replaced = new Set();
  let channel = new CountingChannel(target, credentials, options);
  let wasDialing = false;

  const timer = setInterval(() => {
    const state = channel.getConnectivityState(false);
    const isDialing = ![IDLE, READY, SHUTDOWN].includes(state);
    if (state === SHUTDOWN) clearInterval(timer);

    if (isDialing && wasDialing) {
      replaced.add(channel);
      channel = new CountingChannel(target, credentials, options);
    }
    wasDialing = isDialing && !wasDialing;

    for (const old of replaced) {
      if (old.callCount > 0 && state !== SHUTDOWN) continue;
      old.close();
      replaced.delete(old);
    }
  }, DIAL_MS).unref();

  return new Proxy(channel, { get: (_, name) => channel[name]?.bind?.(channel) ?? channel[name] });
}

// Returns an interceptor that names the cluster in every call, so that the nodes of any other cluster reject it.
function requireCluster(clusterId) {
  if (!/^[0-9a-f]{16}$/i.test(clusterId)) throw new Error('LOCKSTEP_CLUSTER_ID must have 16 hexadecimal digits');

  const start = (given, listener, proceed) => {
    const metadata = given.clone();
    metadata.add('lockstep-cluster-id', clusterId);
    proceed(metadata, listener);
  };
  return (options, nextCall) => new grpc.InterceptingCall(nextCall(options), { start });
}

// Returns a stub of the class Service. If LOCKSTEP_CLUSTER_ID is set, only that cluster serves it.
// endpoints: "NAME:PORT" for a name with the addresses of all nodes, or "IPV4:PORT,IPV4:PORT,...".
// credentials, authority: for TLS; the authority is a name in every node's certificate.
function connect(Service, endpoints, credentials = grpc.credentials.createInsecure(), authority = undefined) {
  endpoints = (endpoints.match(/[^,\s]+/g) ?? []).join(',');
  const isList = endpoints.includes(',');
  if (isList && !/^[0-9.:,]+$/.test(endpoints)) {
    throw new Error('list IPv4 addresses, or give one name that resolves to all nodes');
  }

  const options = { ...OPTIONS, channelFactoryOverride: openRedialingChannel };
  if (process.env.LOCKSTEP_CLUSTER_ID) options.interceptors = [requireCluster(process.env.LOCKSTEP_CLUSTER_ID)];
  if (authority) {
    options['grpc.default_authority'] = authority;
    options['grpc.ssl_target_name_override'] = authority;
  }
  return new Service(isList ? `ipv4:${endpoints}` : `dns:${endpoints}`, credentials, options);
}

// The date in a key lets the cluster reject a copy that is too old to be recognized.
function generateKey() {
  return `lockstep-${String(Date.now() + clockOffsetMs).padStart(13, '0')}-${randomBytes(16).toString('hex')}`;
}

// A node sends its time if the date of a key is wrong.
function learnTime(trailers) {
  const [time] = trailers.get('lockstep-time');
  if (time) clockOffsetMs = Number(time) - Date.now();
}

// Whether another attempt may succeed. With a code, ABORTED is the final answer of an entity.
function isTransient(code, trailers) {
  if (code === grpc.status.ABORTED) return !('lockstep-code' in trailers);
  if (code === grpc.status.UNAVAILABLE || code === grpc.status.DEADLINE_EXCEEDED) return true;
  return 'lockstep-retry-after-ms' in trailers;
}

// Resolves to the error or the response.
function attempt(stub, method, request, key, extraMetadata) {
  const metadata = extraMetadata.clone();
  metadata.set('idempotency-key', key);

  // grpc-js ignores healthCheckConfig, so ask an isolated node to fail immediately instead of waiting for a leader.
  metadata.set('lockstep-retry', 'no');

  const options = { deadline: Date.now() + ATTEMPT_MS };
  return new Promise((resolve) => {
    const running = stub[method](request, metadata, options, (error, response) => resolve({ error, response }));
    running.on('status', (status) => learnTime(status.metadata));
  });
}

// Calls a unary method of a stub, and retries until a node answers. All attempts have the same idempotency key, so the
// cluster applies a command only once. Throws a CallError.
async function call(stub, method, request, ownKey = undefined, extraMetadata = new grpc.Metadata()) {
  const began = Date.now();
  let key = ownKey || generateKey();
  let backoffMs = 0;

  // A dated key from the caller continues an earlier call, which may have been applied.
  const isResumed = DATED_KEY.test(ownKey ?? '');
  let mayBeApplied = isResumed;

  for (;;) {
    const { error, response } = await attempt(stub, method, request, key, extraMetadata);
    if (!error) return response;

    const trailers = error.metadata.getMap();
    const retryAfter = trailers['lockstep-retry-after-ms'];
    let outcome = trailers['lockstep-outcome'];
    let mayRetry = isTransient(error.code, trailers);

    // A fenced shard of entities rejects an attempt without looking at its key.
    if (outcome === 'refused' && mayRetry && 'lockstep-error-bin' in trailers) outcome = 'not-appended';

    // These answers hold for every attempt, because the cluster stores them with the key.
    if (outcome === 'refused') throw new Refused(key, error, error);
    if (outcome === 'skipped') throw new NotApplied(key, error, error);
    if (error.code === grpc.status.ALREADY_EXISTS && !outcome) throw new ReplyGone(key, error, error);

    // The key is too old because this host's clock is slow. If the cluster still has all keys that it has applied since
    // this call began, no copy was applied, and a new key is safe.
    const ageMs = Date.now() - began;
    if (!ownKey && !mayBeApplied && ageMs >= 0 && ageMs < Number(trailers['lockstep-key-window-ms'] ?? 0) / 2) {
      key = generateKey();
      outcome = 'not-appended';
      mayRetry = true;
    }

    // A rejection describes one attempt, and says nothing about earlier ones.
    if (outcome !== 'not-appended') mayBeApplied = true;

    // Under overload, wait longer each time, and spread the retries of different calls.
    let pauseMs = PAUSE_MS;
    if (retryAfter) {
      backoffMs = Math.max(Number(retryAfter), Math.min(2 * backoffMs, BACKOFF_MS_MAX));
      pauseMs = backoffMs * (1 + Math.random() / 2);
    }

    // Check the time again after the pause, in case this host was suspended.
    if (mayRetry && ageMs + pauseMs <= RETRY_MS) {
      await sleep(pauseMs);
      if (Date.now() - began <= RETRY_MS) continue;
    }
    if (!mayBeApplied) {
      const details = ownKey ? error.details + KEEP_THE_KEY : error.details;
      throw new NotApplied(key, { ...error, details }, error);
    }

    // The status and the trailers of a rejection would suggest that nothing was applied. A resumed call keeps a
    // permanent status, so that its caller knows when to stop.
    const isRejection = outcome === 'not-appended' || retryAfter;
    const isPermanent = isResumed && !mayRetry;
    const code = isRejection && !isPermanent ? grpc.status.UNAVAILABLE : error.code;
    const metadata = isRejection ? new grpc.Metadata() : error.metadata;
    const details = `${error.details} (the outcome is unknown; the idempotency key is ${key})`;
    throw new OutcomeUnknown(key, { code, details, metadata }, error);
  }
}

module.exports = { connect, call, CallError, Refused, NotApplied, OutcomeUnknown, ReplyGone };
