// SPDX-License-Identifier: Apache-2.0
// The public API for writing a state machine. extensions/typescript/docs/typescript.md is the guide.
//
// A state machine is a module. Its tables, timers, queues, commands and queries are named after their exports. It may
// also export:
//   migrations   { 2: seats.migrate(...), 3() {...} }: each takes effect once, in the upgrade that brings it
//   init()       runs once in a new cluster
//   invariant()  throws if the state is wrong; only tests call it, after each command
import { Part } from './host.js';
import { encode } from './json.js';
import { Table } from './table.js';
import type { Id } from './table.js';

export { refuse } from './host.js';
export type { Id, Range, RowMigration, Table } from './table.js';

/** A schema of any library that follows https://standardschema.dev, such as Zod or Valibot. */
export interface Schema<Input = unknown, Output = Input> {
  readonly '~standard': {
    readonly validate: (value: unknown) => unknown;
    readonly types?: { readonly input: Input; readonly output: Output } | undefined;
  };
}

export interface Context {
  /** The name in the certificate of the client, or of the worker. Empty without TLS, and for a timer. */
  client: string;
}

export interface Method<Kind extends 'command' | 'query', Input, Result> {
  readonly kind: Kind;
  /** @internal */
  readonly schema: Schema | undefined;
  /** @internal */
  readonly handler: (argument: any, context: Context) => unknown;
  readonly '~types'?: { input: Input; result: Result };
}

export interface Declare<Kind extends 'command' | 'query'> {
  <Input, Output, Result>(
    schema: Schema<Input, Output>,
    handler: (argument: Output, context: Context) => Result,
  ): Method<Kind, Input, Result>;
  <Result>(handler: (argument: undefined, context: Context) => Result): Method<Kind, undefined, Result>;
}

/** @internal */
export function checked<Handler>(handler: Handler): Handler {
  if (typeof handler !== 'function') throw new TypeError('a handler must be a function');

  // Async functions and generators have other constructors.
  if (handler.constructor.name === 'Function') return handler;
  throw new TypeError(
    'a handler cannot be async, nor a generator: it is one transaction, and waits for nothing. ' +
      'For work outside, add a job to a queue',
  );
}

// Create command() or query(), which accept either (handler) or (schema, handler).
const declare = <Kind extends 'command' | 'query'>(kind: Kind) =>
  ((first: any, second: any) => {
    if (second && !first?.['~standard'])
      throw new TypeError(`the first argument of ${kind}() must be a Standard Schema, such as z.object({ ... })`);
    return { kind, schema: second && first, handler: checked(second ?? first) };
  }) as Declare<Kind>;

/** A transaction. Commands run one at a time, and an exception rolls back the command's changes. */
export const command = declare('command');

/** Like a command, but it only reads, and is not written to the log. */
export const query = declare('query');

/**
 * Rows by their `id`. A row holds JSON, `bigint`, `Date` and `Uint8Array`, at any depth. With a schema, put() checks
 * each row, and an upgrade checks the existing rows.
 */
export const table = <Row extends { id: Id }>(schema?: Schema<unknown, Row>) => new Table<Row>(schema);

export class Timer<Key extends Id, Data> extends Part {
  readonly kind = 'timer';
  /** @internal */
  readonly handler: (key: any, data: any) => void;

  constructor(handler: (key: Key, data: Data) => void) {
    super();
    this.handler = checked(handler);
  }

  /**
   * Call the handler once, at this time or later, as a transaction of its own. A timer with the same key is replaced.
   * @param time a Date, or milliseconds since 1970
   */
  set(key: Key, time: Date | number, ...[data]: undefined extends Data ? [data?: Data] : [data: Data]): void {
    if (Number.isNaN(Number(time))) throw new TypeError(`the time of the timer ${this.name} is invalid`);
    this.writer.setTimer(`${this.name}/${encode(key)}`, encode(data), Number(time));
  }

  /** When the timer is due. */
  get(key: Key): Date | undefined {
    const timeMs = this.reader.getTimer(`${this.name}/${encode(key)}`);
    return timeMs === undefined ? undefined : new Date(timeMs);
  }

  /** Returns whether the timer existed. */
  cancel(key: Key): boolean {
    return this.writer.cancelTimer(`${this.name}/${encode(key)}`);
  }
}

/** A function that runs later, once for each key. If it throws, the timer becomes a dead letter. */
export const timer = <Key extends Id, Data = undefined>(handler: (key: Key, data: Data) => void) =>
  new Timer<Key, Data>(handler);

/** Each handler is a transaction of its own. */
export interface JobHandlers<Request, Answer> {
  /** Checks a worker's answer, and gives onAnswer() its output. An invalid answer becomes a dead letter. */
  answer?: Schema<unknown, Answer>;
  /**
   * A worker has done the job. This runs once, even if the job has run twice. If it throws, the answer becomes a dead
   * letter.
   */
  onAnswer?(request: Request, answer: Answer, context: Context & { id: string }): void;
  /** The last attempt has failed. Without this function, or if it throws, the job stays for `lockstep jobs --retry`. */
  onFailure?(request: Request, why: string, context: Context & { id: string }): void;
}

export class Queue<Request, Answer> extends Part {
  readonly kind = 'queue';
  declare readonly '~types'?: { request: Request; answer: Answer };
  /** @internal */
  readonly handlers: JobHandlers<any, any>;

  constructor(handlers: JobHandlers<Request, Answer>) {
    super();
    const { answer, ...functions } = handlers;
    if (answer && !answer['~standard'])
      throw new TypeError('the `answer` of a queue must be a Standard Schema, such as z.object({ ... })');
    if (answer && !handlers.onAnswer) throw new TypeError('a queue with a schema for its answers needs onAnswer()');

    Object.values(functions).forEach(checked);
    this.handlers = handlers;
  }

  /**
   * Queue a job for a worker outside the cluster. It runs at least once if the current call succeeds. Returns the job's
   * id.
   */
  add(request: Request): string {
    return this.writer.addJob(this.name, encode(request));
  }
}

/** Jobs for workers, which do everything that needs I/O. */
export const queue = <Request, Answer = void>(handlers: JobHandlers<Request, Answer> = {}) =>
  new Queue<Request, Answer>(handlers);
