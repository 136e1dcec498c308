// SPDX-License-Identifier: Apache-2.0
// The driver of clients/node for test_clients.py. README.md has the protocol.
import { subscribe } from 'node:diagnostics_channel';
import { EventEmitter, on, once } from 'node:events';
import readline from 'node:readline';
import { Client, Worker } from 'lockstep-client';
import wire from '../../../clients/node/lib/wire.js';

const named = new Map();
const workers = [];
const ms = (seconds) => (seconds == null ? undefined : Math.round(1000 * seconds));
const options = (request) => ({ timeoutMs: ms(request.timeout), idempotencyKey: request.idempotency_key });
const entity = (found) =>
  found && {
    address: found.address,
    phase: found.phase,
    record: found.record,
    stopped: found.stopped,
    ended: found.ended,
    epoch: found.epoch ?? 0,
  };
const event = ({ name, data, position }) => ({ name: String(name), data: String(data), position });
const outcome = (found) => (found instanceof Error ? found.name : String(found.reply));
const keepWatch = (name, watch, convert) =>
  void named.set(name, { watch, items: watch[Symbol.asyncIterator](), convert });

let grpcCalls = 0;
subscribe('http2.client.stream.created', () => grpcCalls++);

const operations = {
  grpc_calls: () => grpcCalls,
  open: ({ name, endpoints, timeout, cluster_id: clusterId }) =>
    void named.set(name, new Client(endpoints, { timeoutMs: ms(timeout), clusterId })),
  close: ({ client }) => client.close(),
  async propose({ client, command, ...request }) {
    const { reply, index, position, clusterId } = await client.propose(command, options(request));
    return { reply: String(reply), index, position, cluster_id: clusterId };
  },
  async call({ client, method, request, ...rest }) {
    const { reply, position } = await client.call(method, Buffer.from(request, 'hex'), options(rest));
    return { reply: reply.toString('hex'), position };
  },
  async propose_many({ client, commands, timeout }) {
    const outcomes = await client.proposeMany(commands, { timeoutMs: ms(timeout) }).catch((error) => error.outcomes);
    return outcomes.map(outcome);
  },
  propose_together: ({ client, calls }) =>
    Promise.all(calls.map((call) => client.propose(call.command, options(call)).then(outcome, outcome))),
  query_together: ({ client, calls }) =>
    Promise.all(
      calls.map(({ query, consistency, ...call }) =>
        client.query(query, { ...options(call), consistency }).then(outcome, outcome),
      ),
    ),
  call_together: ({ client, method, requests }) =>
    Promise.all(requests.map((request) => client.call(method, Buffer.from(request, 'hex')).then(outcome, outcome))),
  ask_together: ({ client, address, messages }) =>
    Promise.all(messages.map((message) => client.ask(address, message).then(({ answer }) => answer, outcome))),
  async query({ client, query, consistency, max_staleness: staleness, after, ...request }) {
    const { reply, index, clusterId } = await client.query(query, {
      ...options(request),
      consistency,
      maxStalenessMs: ms(staleness),
      after: after && { index: BigInt(after.index), clusterId: BigInt(after.cluster_id) },
    });
    return { reply: String(reply), index, cluster_id: clusterId };
  },
  ask: ({ client, address, message, fields, ...request }) => client.ask(address, message, fields, options(request)),
  read: ({ client, address, query, fields }) => client.read(address, query, fields),
  show: async ({ client, address, consistency, ...request }) =>
    entity(await client.show(address, { ...options(request), consistency })),
  async list({ client, type, limit, page_size: pageSize, ...selection }) {
    const entities = [];
    for await (const found of client.list(type, { ...selection, pageSize }))
      if (entities.push(entity(found)) === limit) break;
    return entities;
  },
  watch: async ({ client, name, target, resume }) =>
    keepWatch(name, await client.watch(target, { start: named.get(resume)?.watch.bookmark }), entity),
  async watch_events({ client, name, prefix, exact, position }) {
    const start = position == null ? undefined : { clusterId: 0n, position: BigInt(position), number: 0 };
    keepWatch(name, await client.watchEvents(prefix, { exact, start }), event);
  },
  async next({ watch }) {
    const { done, value } = await watch.items.next();
    return done ? null : watch.convert(value);
  },
  unwatch: ({ watch }) => watch.watch.close(),
  work({ client, name, queue, concurrency, lease }) {
    const running = new Map();
    const begun = new EventEmitter();
    const worker = new Worker(
      client,
      queue,
      ({ id, attempt, address, message, fields, data, signal }) =>
        new Promise((resolve, reject) => {
          running.set(id, { resolve, reject, signal });
          begun.emit('job', { id, attempt, address, message, fields, data: String(data) });
        }),
      { concurrency, leaseMs: ms(lease), onError() {} },
    );
    named.set(name, { worker, running, jobs: on(begun, 'job') });
    workers.push(worker);
    return worker.run();
  },
  next_job: async ({ worker }) => (await worker.jobs.next()).value[0],
  finish: ({ worker, job, answer, crash }) =>
    crash ? worker.running.get(job).reject(new Error(crash)) : worker.running.get(job).resolve(answer),
  finish_together: ({ worker, answers }) =>
    Object.entries(answers).forEach(([job, answer]) => worker.running.get(job).resolve(answer)),
  async lost({ worker, job }) {
    const { signal } = worker.running.get(job);
    if (!signal.aborted) await once(signal, 'abort');
  },
  stop: ({ worker, grace }) => void worker.worker.stop(ms(grace)),
};

async function serve({ id, op, ...request }) {
  try {
    for (const kind of ['client', 'watch', 'worker']) request[kind] &&= named.get(request[kind]);
    return { id, result: (await operations[op](request)) ?? null };
  } catch (error) {
    const { name, message, code, status, oldest, idempotencyKey, retryable } = error;
    return { id, error: name, text: message, code, status, oldest, idempotency_key: idempotencyKey, retryable };
  }
}

const exact = (value) =>
  JSON.stringify(value, (_, item) => (typeof item === 'bigint' ? { '': String(item) } : item)).replace(
    /\{"":"(-?\d+)"\}/g,
    '$1',
  );

process.on('SIGTERM', () => workers.forEach((worker) => worker.stop()));
for await (const line of readline.createInterface({ input: process.stdin }))
  serve(wire.parse(line)).then((answer) => console.log(exact(answer)));
process.exit();
