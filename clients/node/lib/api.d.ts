// SPDX-License-Identifier: Apache-2.0
// The interface of the package, with its contracts. README.md is the guide. `npm test` compares this file with the code.

/** A client of one cluster, and of all its shards. It connects when it is first used, finds the leader, and serves any number of concurrent calls. */
export class Client {
  /** @param endpoints `HOST:PORT` of some nodes, as a list or with commas. Default: `$LOCKSTEP_ENDPOINTS`, or the nodes of `lockstep local`. */
  constructor(endpoints?: string | string[], options?: ClientOptions);

  /** The numbers of the shards that this client has heard of; empty if the cluster is no shard. */
  readonly shards: number[];

  /** Send a message to an entity, such as `order/42`. The message is handled once. A deferred reply is awaited, also across a
   * change of leader. Throws `Refused`, a kind of `NotApplied`, `OutcomeUnknown` or `ReplyGone`. */
  ask<A = Fields>(address: string, message: string, fields?: object, options?: CommandOptions): Promise<Reply<A>>;

  /** Run a query rule of an entity. Nothing is written to the log. */
  read<A = Fields>(address: string, query: string, fields?: object, options?: QueryOptions): Promise<Reply<A>>;

  /** The entity; null if it does not exist. */
  show<R = Fields>(address: string, options?: QueryOptions): Promise<Entity<R> | null>;

  /** The entities of `TYPE`, or those of `TYPE/PREFIX` whose keys begin so. Each page is a read of its own, with its own timeout. */
  list<R = Fields>(type: string, options?: ListOptions): AsyncIterableIterator<Entity<R>>;

  /** One page of `list()`. */
  page<R = Fields>(type: string, options?: ListOptions): Promise<Page<R>>;

  /** Follow an entity, `TYPE/KEY`: first its present state if it exists, then each change. Or follow the changes of all entities
   * of `TYPE`. With `start`, only the changes after that bookmark come. Resolves once no later change can be missed. */
  watch<R = Fields>(target: string, options?: WatchOptions): Promise<Watch<Entity<R>>>;

  /** Apply a command of any machine, once. Concurrent commands are applied in any order. Throws as `ask()` does. */
  propose(command: string | Uint8Array, options?: CommandOptions): Promise<Applied>;

  /** Read the state of any machine. Throws `Refused` or a kind of `NotApplied`. */
  query(query: string | Uint8Array, options?: QueryOptions): Promise<Result>;

  /** Follow the events of any machine whose names begin with the prefix. */
  watchEvents(prefix?: string | Uint8Array, options?: EventOptions): Promise<Watch<Event>>;

  /** End all calls and watches, and close the session and the connections. Stop the client's workers first. */
  close(): Promise<void>;
}

export interface ClientOptions {
  /** The time for one call, with all its attempts. Default: 10,000. `Infinity` is allowed. */
  timeoutMs?: number;
  /** The files for TLS, which are read again when they are renewed. Default: `$LOCKSTEP_CA`, `$LOCKSTEP_CERTIFICATE`, `$LOCKSTEP_KEY`. */
  ca?: string;
  certificate?: string;
  key?: string;
  /** `URI,...` for nodes whose certificates name no host. Default: `$LOCKSTEP_NODE_URIS`. */
  nodeUris?: string;
}

export interface CallOptions {
  /** In place of the client's timeout. For a watch: the time in which it must begin. */
  timeoutMs?: number;
  /** Ends a call as its timeout would: with `Unavailable` or `OutcomeUnknown`, whose `cause` is the signal's reason. Closes a watch. */
  signal?: AbortSignal;
}

export interface CommandOptions extends CallOptions {
  /** 1 to 128 ASCII characters. For an hour, the same command with this key gets the first result again, also from another process. */
  idempotencyKey?: string;
  /** Send as an operator, as `.resume` and `.retry` must be sent. This needs the permission `operate`. */
  operator?: boolean;
  /** With shards: send it to this one of `Client.shards`, and throw `Unavailable` in place of following a redirect. */
  shard?: number;
}

export interface QueryOptions extends CallOptions {
  /** Default: `linearizable`. `follower` is linearizable too, but any node reads. `local` may be arbitrarily old. */
  consistency?: 'linearizable' | 'follower' | 'bounded-stale' | 'local';
  /** For `bounded-stale`. */
  maxStalenessMs?: number;
  /** An earlier result. The query sees a state that is at least as new. Throws `Invalid` if the cluster was restored since. */
  after?: Pick<Result, 'index' | 'clusterId'>;
  operator?: boolean;
  /** As for a command. */
  shard?: number;
}

export interface ListOptions extends QueryOptions {
  /** `key`, or a field for which the type has an index. */
  by?: string;
  /** Values of `by`: `from` <= value < `to`. */
  equal?: Scalar;
  from?: Scalar;
  to?: Scalar;
  reverse?: boolean;
  phase?: string;
  /** Only the entities that are stopped after a fault. */
  stopped?: boolean;
  pageSize?: number;
  /** The `next` of the previous page. */
  cursor?: string | null;
}

export interface WatchOptions extends CallOptions {
  /** The bookmark of an earlier watch. Default: from now on. */
  start?: Bookmark;
}

export interface EventOptions extends WatchOptions {
  /** The prefix is a whole name. */
  exact?: boolean;
  /** Follow the commands of the log in place of the events. This needs the permission `tail`. */
  commands?: boolean;
}

// --- values ---

/** A whole number of a record. It is a bigint only beyond `Number.MAX_SAFE_INTEGER`. Requests take both. */
export type Whole = number | bigint;
export type Scalar = Whole | string | boolean;
export type Value = Scalar | Value[] | Fields;
export interface Fields {
  [name: string]: Value;
}

export interface Reply<A = Fields> {
  phase: string;
  /** `{}` if the entity gave no answer. */
  answer: A;
}

export interface Entity<R = Fields> {
  /** `TYPE/KEY` */
  address: string;
  type: string;
  key: string;
  phase: string;
  /** Only in a watch, of an entity that has moved between shards: the higher epoch tells the later of two events. */
  epoch?: number;
  record: R;
  /** The entity is stopped after a fault. */
  stopped: boolean;
  /** Only in a watch: this change has removed the entity. */
  ended: boolean;
  /** When the timer fires, in nanoseconds since 1970; null without a timer. */
  timerNs: bigint | null;
}

export interface Page<R = Fields> {
  /** Without an index, a page before the last may be empty. */
  entities: Entity<R>[];
  /** The `cursor` of the next page, which is safe in a URL; null after the last page. */
  next: string | null;
}

export interface Result {
  reply: Buffer;
  index: bigint;
  /** An index or a position has a meaning only in this cluster. A restored or recovered cluster has another id. */
  clusterId: bigint;
}

export interface Applied extends Result {
  position: bigint;
}

export interface Bookmark {
  clusterId: bigint;
  position: bigint;
  number: number;
  /** With shards: the place in each further shard. */
  others?: Bookmark[];
  /** In a watch of one entity that has moved: the epoch of the last item. */
  epoch?: number;
}

export interface Event {
  name: Buffer;
  data: Buffer;
  /** The position of the command that caused the event, and the event's number among those of that command. */
  position: bigint;
  number: number;
  /** With the option `commands`: the message `Command` of lockstep.proto. `data` is then the command itself. */
  command?: Record<'index' | 'term' | 'timeNs' | 'session' | 'seq' | 'entity', bigint> & Record<'kind' | 'effect' | 'code', number>
    & { reply: Buffer; replyLeftOut: boolean; client: string };
}

/** Items for one `for await`, each once and in order, across all failures of nodes. The loop throws `Gap` rather than leave an
 * item out. It ends when the watch is closed, and leaving the loop closes the watch.
 * With shards, each shard's items are in order. A watch of one entity leaves out a change that a later change has overtaken. */
export interface Watch<T> extends AsyncIterable<T> {
  /** The place after the last item that was taken. */
  readonly bookmark: Bookmark;
  close(): void;
}

// --- workers ---

/** Does the jobs of a queue. It renews their leases, and goes on through changes of leader and outages. */
export class Worker<F = Fields> {
  constructor(client: Client, queue: string, handler: Handler<F>, options?: WorkerOptions);

  /** Work until `stop()`. Throws what no retry can mend: `Denied`, `HandshakeFailed`, `Refused` for a wrong name of the queue, and
   * `Invalid` if the client is closed. */
  run(): Promise<void>;

  /** Take no more jobs, and let the handlers finish. After `graceMs` (25,000), abort their signals and give their jobs back.
   * Resolves when `run()` has ended. */
  stop(graceMs?: number): Promise<void>;
}

/** Returns the message for the job's entity, or nothing. After an exception or another result, the job is offered again later. */
export type Handler<F = Fields> = (job: Job<F>) => Answer | void | Promise<Answer | void>;
export type Answer = [message: string, fields?: object];

export interface Job<F = Fields> {
  /** The same in every attempt. A job can run twice, so give this id to other services as idempotency key. */
  id: string;
  /** From 1. */
  attempt: number;
  /** The entity that has asked for the job. */
  address: string;
  type: string;
  key: string;
  message: string;
  fields: F;
  /** Aborts when the lease is lost, so that another worker may have the job. An answer still counts if it is the first,
   * but a handler that then returns nothing has given the job up. */
  signal: AbortSignal;
}

export interface WorkerOptions {
  /** How many handlers run at a time. Default: 16. */
  concurrency?: number;
  /** How long a job stays with this worker if the worker dies. Default: 30,000. */
  leaseMs?: number;
  /** Gets failed jobs, answers that became dead letters, and outages. Default: a line on standard error. */
  onError?: (error: Error) => void;
}

// --- errors ---

export class LockstepError extends Error {}

/** The machine has refused the request. The codes 1 to 999 are a handler's own, and `Code` has the others. */
export class Refused extends LockstepError {
  constructor(code: number, reply: Buffer);
  code: number;
  reason: string;
  /** The reason as bytes. */
  reply: Buffer;
}

/** The command was surely not applied, or the query was not answered. */
export class NotApplied extends LockstepError {}
/** No leader took the request in time. Try again later. */
export class Unavailable extends NotApplied {}
/** A repetition would fail too: the request cannot be written, is too large or broke the machine, or the client is closed. */
export class Invalid extends NotApplied {}
/** The command breaks the machine, so no node applies it. Do not send it again. */
export class Skipped extends NotApplied {}
/** The client's certificate lacks a permission. */
export class Denied extends NotApplied {}
/** No endpoint can be used, and TLS is a cause. */
export class HandshakeFailed extends NotApplied {}

/** The command may be applied, now or later; or it was applied, and its deferred reply has not come. Look at the state, or repeat
 * the command if it had an idempotency key. */
export class OutcomeUnknown extends LockstepError {}

/** The command was applied once, but the cluster no longer keeps its reply. */
export class ReplyGone extends LockstepError {}

/** No node keeps the next event of a watch. Begin a new watch, and read the state again. */
export class Gap extends LockstepError {
  constructor(oldest: bigint);
  /** The oldest position that a node keeps; 0 if the cluster was restored or recovered. */
  oldest: bigint;
}

/** The codes with which the entities machine refuses. docs/builtin-commands.md has their causes. */
export const Code: Readonly<{
  NO_RULE: 1000; MALFORMED: 1001; FAULTED: 1002; STOPPED: 1003; ABSENT: 1004; TOO_MANY: 1005; OVER_QUOTA: 1007;
  ENDED: 1011; KEY_REUSED: 1012; INTERNAL: 1013; NO_SUCH_NAME: 1014;
}>;
