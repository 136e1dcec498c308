// SPDX-License-Identifier: Apache-2.0
// The package's public API and its contracts. `npm test` checks the code against this file.

/**
 * A client of one cluster, and of all its shards. It connects when it is first used, and serves any number of
 * concurrent calls.
 */
export class Client {
  /**
   * @param endpoints `HOST:PORT` of some nodes, as a list or with commas. Default: `$LOCKSTEP_ENDPOINTS`, or the nodes
   * of `lockstep local`.
   */
  constructor(endpoints?: string | string[], options?: ClientOptions);

  /**
   * Send a message to an entity, such as `order/42`. The message is handled once. A deferred reply is awaited, also
   * across a change of leader. Throws `Refused`, a subclass of `NotApplied`, `OutcomeUnknown` or `ReplyGone`.
   */
  ask<A = Fields>(address: string, message: string, fields?: object, options?: AskOptions): Promise<Reply<A>>;

  /** Run a query rule of an entity. Nothing is written to the log. */
  read<A = Fields>(address: string, query: string, fields?: object, options?: QueryOptions): Promise<Reply<A>>;

  /** The entity; null if it does not exist. */
  show<R = Fields>(address: string, options?: QueryOptions): Promise<Entity<R> | null>;

  /**
   * The entities of `TYPE`, or those of `TYPE/PREFIX` whose keys begin with the prefix. Each page is a separate read,
   * with its own timeout.
   */
  list<R = Fields>(type: string, options?: ListOptions): AsyncIterableIterator<Entity<R>>;

  /** One page of `list()`. Pass its `next` as `cursor` to get the following page. */
  page<R = Fields>(type: string, options?: ListOptions): Promise<Page<R>>;

  /**
   * Follow an entity, `TYPE/KEY`: first its current state if it exists, then each change. Or follow the changes of all
   * entities of `TYPE`. With `start`, only the changes after that bookmark come. Resolves once no later change can be
   * missed.
   */
  watch<R = Fields>(target: string, options?: WatchOptions): Promise<Watch<Entity<R>>>;

  /**
   * Apply a command to any state machine, once. Concurrent commands are batched automatically, and are applied in any
   * order. Throws as `ask()` does.
   */
  propose(command: string | Uint8Array, options?: CommandOptions): Promise<Applied>;

  /**
   * Call a unary method of the state machine's own service, such as `bank.v1.Bank/Deposit`. The request and the
   * result's `reply` are encoded protobuf messages, and its `index` is 0. A command is applied once. Throws as `ask()`
   * does.
   */
  call(method: string, request: Uint8Array, options?: CommandOptions): Promise<Applied>;

  /**
   * Apply many commands, each once and in order, and resolve to their results. This is not a transaction. The timeout
   * applies to each batch and each retried command, instead of the whole call.
   *
   * Throws `BulkError` if any command fails. The call continues after `Refused`, but sends no further batch after any
   * other error.
   */
  proposeMany(commands: Iterable<string | Uint8Array>, options?: CallOptions): Promise<Applied[]>;

  /** Query any state machine. Throws `Refused` or a subclass of `NotApplied`. */
  query(query: string | Uint8Array, options?: QueryOptions): Promise<Result>;

  /**
   * Follow the events of any state machine whose names begin with the prefix. Throws `Invalid` if there are shards,
   * unless `commands` is set.
   */
  watchEvents(prefix?: string | Uint8Array, options?: EventOptions): Promise<Watch<Event>>;

  /** End all calls and watches, and close the session and the connections. Stop the client's workers first. */
  close(): Promise<void>;
}

export interface ClientOptions {
  /** The timeout of a call, including retries. Default: 10,000. `Infinity` is allowed. */
  timeoutMs?: number;
  /**
   * The files for TLS, which are read again when they are renewed. Default: `$LOCKSTEP_CA`, `$LOCKSTEP_CERTIFICATE`,
   * `$LOCKSTEP_KEY`.
   */
  ca?: string;
  certificate?: string;
  key?: string;
  /** `URI,...` for nodes whose certificates name no host. Default: `$LOCKSTEP_NODE_URIS`. */
  nodeUris?: string;
  /**
   * Use only the cluster with this id: 16 hexadecimal digits, or a result's `clusterId`. `''` allows any cluster.
   * Default: `$LOCKSTEP_CLUSTER_ID`.
   */
  clusterId?: string | bigint;
}

export interface CallOptions {
  /** Overrides the client's timeout. For a watch: the time in which it must begin. */
  timeoutMs?: number;
  /**
   * Ends a call as its timeout would: with `Unavailable` or `OutcomeUnknown`, whose `cause` is the signal's reason.
   * Closes a watch.
   */
  signal?: AbortSignal;
}

/**
 * `idempotencyKey`: 1 to 128 ASCII characters. The same command with this key gets the first result, also in another
 * process, within the cluster's key retention. That is ten minutes by default.
 */
export interface CommandOptions extends CallOptions {
  idempotencyKey?: string;
}

/**
 * `operator`: send as an operator, which `.resume` requires. This needs the permission `operate`, and an endpoint of
 * the entity's shard.
 */
export interface AskOptions extends CommandOptions {
  operator?: boolean;
}

export interface QueryOptions extends CallOptions {
  /**
   * Default: `linearizable`. `follower` is linearizable too, but any node reads. `local` may be arbitrarily old.
   * `bounded-stale` takes `maxStalenessMs`.
   */
  consistency?: 'linearizable' | 'follower' | 'bounded-stale' | 'local';
  maxStalenessMs?: number;
  /**
   * An earlier result. The query sees a state that is at least as new. Throws `Invalid` if the cluster was restored
   * since.
   */
  after?: Pick<Result, 'index' | 'clusterId'>;
}

/**
 * `by` is `key`, or a field for which the type has an index. Its values are `equal`, or `from` <= value < `to`.
 * `stopped`: only the entities that are stopped after a fault. `cursor`: the `next` of the previous page.
 */
export interface ListOptions extends CallOptions {
  by?: string;
  equal?: Scalar;
  from?: Scalar;
  to?: Scalar;
  reverse?: boolean;
  phase?: string;
  stopped?: boolean;
  pageSize?: number;
  cursor?: string | null;
}

/** `start`: the bookmark of an earlier watch. Default: from now on. */
export interface WatchOptions extends CallOptions {
  start?: Bookmark;
}

/**
 * `exact`: the prefix is a whole name. `commands`: follow the commands of the log in place of the events; needs the
 * permission `tail`.
 */
export interface EventOptions extends WatchOptions {
  exact?: boolean;
  commands?: boolean;
}

/** An integer in a record. It is a bigint only beyond `Number.MAX_SAFE_INTEGER`. Requests take both. */
export type Whole = number | bigint;
export type Scalar = Whole | string | boolean;
export type Value = Scalar | Value[] | Fields;
export interface Fields {
  [name: string]: Value;
}

/** `answer` is `{}` if the entity gave no answer. */
export interface Reply<A = Fields> {
  phase: string;
  answer: A;
}

export interface Address {
  address: string;
  type: string;
  key: string;
}

export interface Entity<R = Fields> extends Address {
  phase: string;
  record: R;
  /** The entity is stopped after a fault. */
  stopped: boolean;
  /** When the timer fires, in nanoseconds since 1970; null without a timer. */
  timerNs: bigint | null;
  /** Only in a watch: this change has removed the entity. */
  ended: boolean;
  /** Only in a watch, of an entity that has moved between shards: the change with the higher epoch is the later one. */
  epoch?: number;
}

/** `next` is the `cursor` of the next page, which is safe in a URL; null after the last page. Any page may be empty. */
export interface Page<R = Fields> {
  entities: Entity<R>[];
  next: string | null;
}

/**
 * An index or a position has a meaning only in the cluster of `clusterId`. A restored or recovered cluster has another
 * id.
 */
export interface Result {
  reply: Buffer;
  index: bigint;
  clusterId: bigint;
}

export interface Applied extends Result {
  position: bigint;
}

/** A place among the events. A watch of entities has only `text`, which is the node's own bookmark. */
export interface Bookmark {
  clusterId: bigint;
  position: bigint;
  number: number;
  text?: string;
}

/**
 * `position` is that of the command that caused the event, and `number` counts the events of that command. With the
 * option `commands`, `data` is the command itself, and `command` the message `Command` of lockstep.proto.
 */
export interface Event {
  name: Buffer;
  data: Buffer;
  position: bigint;
  number: number;
  command?: Command;
}

export type Command = Record<'index' | 'term' | 'timeNs' | 'session' | 'seq', bigint> &
  Record<'kind' | 'effect' | 'code', number> & { reply: Buffer; replyLeftOut: boolean; client: string };

/**
 * Items for one `for await`, each once and in order, across all failures of nodes. The loop throws `Gap` rather than
 * leave an item out. It ends when the watch is closed, and leaving the loop closes the watch. With shards, each shard's
 * items are in order. After its entity has moved, a watch of one entity resumes with the current state.
 */
export interface Watch<T> extends AsyncIterable<T> {
  /** The place after the last item that was taken. */
  readonly bookmark: Bookmark;
  close(): void;
}

/** Runs the jobs of a queue. It renews their leases, and survives leader changes and outages. */
export class Worker<F = Fields> {
  constructor(client: Client, queue: string, handler: Handler<F>, options?: WorkerOptions);

  /**
   * Work until `stop()`. Throws permanent errors: `Denied`, `HandshakeFailed`, `Refused` for a wrong name of the queue,
   * and `Invalid` if the client is closed.
   */
  run(): Promise<void>;

  /**
   * Take no more jobs, and let the handlers finish. After `graceMs` (25,000), abort their signals and give their jobs
   * back. Resolves when `run()` has ended.
   */
  stop(graceMs?: number): Promise<void>;
}

/**
 * Returns the message for the job's entity, bytes or a string for a managed state machine, or nothing. After an
 * exception or another result, the job is offered again later.
 */
export type Handler<F = Fields> = (job: Job<F>) => Answer | void | Promise<Answer | void>;
export type Answer = [message: string, fields?: object] | Uint8Array | string;

/**
 * The address is that of the entity that has asked for the job. It is empty for a managed state machine, whose job has
 * only `data`.
 */
export interface Job<F = Fields> extends Address {
  data: Buffer;
  /** The same in every attempt. A job can run twice, so give this id to other services as idempotency key. */
  id: string;
  /** Counts from 1. */
  attempt: number;
  message: string;
  fields: F;
  /**
   * Aborts when the lease is lost, so that another worker may have the job. An answer still counts if it is the first,
   * but a handler that then returns nothing has given the job up.
   */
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

/**
 * A TypeScript state machine, with the types of its source: `import type * as Rooms from './rooms.js'`, then `new
 * Machine<typeof Rooms>(client)`. `bigint`, `Date` and `Uint8Array` arrive as they were sent. Each method throws as the
 * client's own does.
 */
export class Machine<M> {
  constructor(client: Client);

  /** Apply a command, once. */
  command<N extends Names<M, 'command'>>(
    name: N,
    ...rest: Arguments<M[N], CommandOptions>
  ): Promise<TypeOf<M[N], 'result'>>;

  /** Run a query. Nothing is written to the log. */
  query<N extends Names<M, 'query'>>(name: N, ...rest: Arguments<M[N], QueryOptions>): Promise<TypeOf<M[N], 'result'>>;

  /**
   * Follow the changes of a table, or with `id` those of one row. Resolves once no later change can be missed, so query
   * the present rows afterwards. The table must be declared `.watchable()`; a private table reports no changes.
   */
  watch<N extends Watchable<M>>(
    table: N,
    options?: WatchOptions & { id?: IdOf<TypeOf<M[N], 'row'>> },
  ): Promise<Watch<Change<TypeOf<M[N], 'row'>>>>;

  /**
   * A worker for the jobs of a queue. Call its `run()`. After an exception of the handler, the job is offered again
   * later.
   */
  worker<N extends Names<M, 'queue'>>(
    queue: N,
    handler: (
      request: TypeOf<M[N], 'request'>,
      job: Pick<Job, 'id' | 'attempt' | 'signal'>,
    ) => TypeOf<M[N], 'answer'> | Promise<TypeOf<M[N], 'answer'>>,
    options?: WorkerOptions,
  ): Worker;
}

/** `row` is absent if the row was deleted. */
export interface Change<Row> {
  id: IdOf<Row>;
  row?: Row;
}

/** `path` leads to the wrong part of an argument, such as `['guests', 0]`. */
export interface Issue {
  path: (string | number)[];
  message: string;
}

/** These types read the declarations of the package lockstep-machine. */
export type Names<M, Kind> = { [N in keyof M]: M[N] extends { kind: Kind } ? N : never }[keyof M] & string;
export type TypeOf<Export, Which extends string> = Export extends { '~types'?: Record<Which, infer T> } ? T : never;
export type Watchable<M> = {
  [N in Names<M, 'table'>]: M[N] extends { kind: 'table'; isWatchable: true } ? N : never;
}[Names<M, 'table'>];
export type IdOf<Row> = Row extends { id: infer Id } ? Id : never;
export type Arguments<Export, Options> =
  undefined extends TypeOf<Export, 'input'>
    ? [argument?: TypeOf<Export, 'input'>, options?: Options]
    : [argument: TypeOf<Export, 'input'>, options?: Options];

export class LockstepError extends Error {}

/**
 * The state machine has rejected the request. The codes 1 to 999 are a handler's own, and `Code` has the others.
 * `reply` is the reason as bytes. `issues`: what is wrong with the argument of a call through `Machine`.
 */
export class Refused extends LockstepError {
  constructor(code: number, reply: Buffer, status?: number);
  /** After `call()`: the handler's own code, or else its status. */
  code: number;
  /** After `call()`: the handler's gRPC status. Otherwise 0. */
  status: number;
  reason: string;
  reply: Buffer;
  issues: Issue[] | undefined;
}

/**
 * This call was certainly not applied, or the query was not answered. An earlier call with your own idempotency key may
 * have been applied, so keep that key for a retry.
 */
export class NotApplied extends LockstepError {}

/** No leader accepted the request in time. Try again later. */
export class Unavailable extends NotApplied {}

/**
 * A retry would also fail: the request cannot be encoded, is too large or broke the state machine, or the client is
 * closed.
 */
export class Invalid extends NotApplied {}

/** The command breaks the state machine, so no node applies it. Do not send it again. */
export class Skipped extends NotApplied {}

/** The client's certificate lacks a permission. */
export class Denied extends NotApplied {}

/** No endpoint can be used, and TLS is a cause. */
export class HandshakeFailed extends NotApplied {}

/**
 * The command may be applied, now or later; or it was applied, and its deferred reply has not come. Repeat it if the
 * error is `retryable`. Otherwise fix the cause, or read the state.
 */
export class OutcomeUnknown extends LockstepError {
  /** The key of `call()`, or the one that you have passed. Otherwise it is empty, and a call with it is rejected. */
  idempotencyKey: string;
  /** Whether repeating the call with `idempotencyKey` is safe, and can settle the outcome. */
  readonly retryable: boolean;
}

/** The command was applied once, but the cluster no longer keeps its reply. */
export class ReplyGone extends LockstepError {}

/**
 * A command of `proposeMany()` has failed. `outcomes` has the result or the error of each command, in order. If it is
 * shorter than the list of commands, the remaining ones were not applied.
 */
export class BulkError extends LockstepError {
  constructor(outcomes: (Applied | LockstepError)[]);
  outcomes: (Applied | LockstepError)[];
}

/**
 * No node keeps a watch's next event. `oldest` is the oldest position that is kept; 0 after a restore, or for another
 * shard.
 */
export class Gap extends LockstepError {
  constructor(oldest: bigint, why?: string);
  oldest: bigint;
}

/** The rejection codes of the entity runtime. `lockstep explain CODE` has their causes. */
export const Code: Readonly<{
  NO_RULE: 1000;
  MALFORMED: 1001;
  FAULTED: 1002;
  STOPPED: 1003;
  ABSENT: 1004;
  TOO_MANY: 1005;
  OVER_QUOTA: 1007;
  ENDED: 1011;
  KEY_REUSED: 1012;
  INTERNAL: 1013;
  NO_SUCH_NAME: 1014;
  NO_METHOD: 1017;
}>;
