// SPDX-License-Identifier: Apache-2.0
// Runs a state machine in a unit test, on an in-memory map, and with a clock that the test controls.
//
// The handlers run in the production engine (plugin.ts). For a debugger, they can run in Node.js itself. There, module
// variables keep their values, calls have no limits, and methods such as localeCompare() work.
import inspector from 'node:inspector';
import { BACKFILL } from './backfill.js';
import { Refused } from './host.js';
import type { Host } from './host.js';
import { decode, encodeInput } from './json.js';
import { Plugin } from './plugin.js';
import { serve } from './serve.js';
import type { Kind, Served } from './serve.js';

export { Refused };

type Names<Machine, Kind> = {
  [Name in keyof Machine]: Machine[Name] extends { kind: Kind } ? Name : never;
}[keyof Machine] &
  string;
type Type<Export, Which extends string> = Export extends { '~types'?: Record<Which, infer Found> } ? Found : never;
type Arguments<Input> = undefined extends Input
  ? [argument?: Input, options?: CallOptions]
  : [argument: Input, options?: CallOptions];

/** `client`: the name that the handler sees. */
export interface CallOptions {
  client?: string;
}

interface Timer {
  text: string;
  timeMs: number;
}

interface Job {
  queue: string;
  request: string;
  /** The version that added the job had an onAnswer() for it. */
  isAwaited: boolean;
}

/** A map whose changes can be undone. */
class Store<Value> {
  #values = new Map<string, Value>();
  readonly keys: string[] = [];

  get(key: string) {
    return this.#values.get(key);
  }

  /** How many keys are lower. */
  rank(key: string): number {
    let low = 0;
    let high = this.keys.length;
    while (low < high) {
      const middle = (low + high) >> 1;
      if (this.keys[middle]! < key) low = middle + 1;
      else high = middle;
    }
    return low;
  }

  /** `undefined` deletes. Returns whether the key existed. */
  set(key: string, value: Value | undefined, undo: (() => void)[] = []): boolean {
    const old = this.get(key);
    if (value === undefined) {
      if (old !== undefined) this.keys.splice(this.rank(key), 1);
      this.#values.delete(key);
    } else {
      if (old === undefined) this.keys.splice(this.rank(key), 0, key);
      this.#values.set(key, value);
    }

    undo.push(() => this.set(key, old));
    return old !== undefined;
  }
}

/** @internal */
export class State implements Host {
  readonly map = new Store<string>();
  readonly timers = new Store<Timer>();
  readonly jobs = new Store<Job>();
  /** The module of the active version. */
  exports: Record<string, any> = {};
  nowMs = 0;
  undo: (() => void)[] = [];
  #jobCount = 0;

  /** The range of positions in map.keys that remain to be visited. */
  #span(from: string, to: string, after: string, reverse: boolean): [number, number] {
    const lower = !reverse && after >= from ? `${after}\0` : from; // appending \0 gives the next possible key
    const upper = reverse && after && after < to ? after : to;
    return [this.map.rank(lower), this.map.rank(upper)];
  }

  get(key: string) {
    return this.map.get(key);
  }

  put(key: string, value: string) {
    this.map.set(key, value, this.undo);
  }

  delete(key: string) {
    return this.map.set(key, undefined, this.undo);
  }

  next(from: string, to: string, after: string, reverse: boolean): [string, string] | undefined {
    const [first, end] = this.#span(from, to, after, reverse);
    const key = this.map.keys[reverse ? end - 1 : first]!;
    return first < end ? [key, this.get(key)!] : undefined;
  }

  count(from: string, to: string, after: string, reverse: boolean) {
    const [first, end] = this.#span(from, to, after, reverse);
    return Math.max(end - first, 0);
  }

  emit() {}

  setTimer(name: string, text: string, timeMs: number) {
    this.timers.set(name, { text, timeMs: Math.max(Math.ceil(timeMs), this.nowMs) }, this.undo);
  }

  getTimer(name: string) {
    return this.timers.get(name)?.timeMs;
  }

  cancelTimer(name: string) {
    return this.timers.set(name, undefined, this.undo);
  }

  addJob(queue: string, request: string) {
    const id = String(++this.#jobCount).padStart(9, '0');
    const isAwaited = Boolean(this.exports[queue].handlers.onAnswer);
    this.jobs.set(id, { queue, request, isAwaited }, this.undo);
    return id;
  }

  /** Throw if the active version lacks a handler for pending work, as the dry run of an upgrade does. */
  checkPendingWork(): void {
    const lacks = (work: string) => new Error(`the new version has no handler for ${work}`);

    for (const key of this.timers.keys) {
      const name = key.split('/')[0]!;
      if (this.exports[name]?.kind !== 'timer') throw lacks(`the pending timer ${name}`);
    }

    for (const id of this.jobs.keys) {
      const { queue, isAwaited } = this.jobs.get(id)!;
      if (this.exports[queue]?.kind !== 'queue') throw lacks(`the open jobs of the queue ${queue}`);
      if (isAwaited && !this.exports[queue].handlers.onAnswer) throw lacks(`the answers of the queue ${queue}`);
    }
  }
}

const requestOf = (name: string, argument: unknown) =>
  argument === undefined ? name : encodeInput({ [name]: argument });

const MISSING = ['Buffer', 'Intl', 'URL', 'URLSearchParams', 'fetch', 'setInterval', 'setTimeout', 'structuredClone'];

/**
 * Run the function with log time as `Date`, in UTC, with these random numbers, and without the globals that a node
 * lacks.
 */
function asInANode<Result>(nowMs: number, random: () => number, run: () => Result): Result {
  const global: any = globalThis;
  const realRandom = Math.random;
  const real = ['Date', ...MISSING].map((name) => [name, Object.getOwnPropertyDescriptor(global, name)!] as const);

  global.process.env.TZ = 'UTC';
  Math.random = random;
  for (const name of MISSING) delete global[name];
  global.Date = new Proxy(Date, {
    construct: (target, values, subclass) => Reflect.construct(target, values.length > 0 ? values : [nowMs], subclass),
    get: (target, name) => (name === 'now' ? () => nowMs : Reflect.get(target, name)),
  });

  try {
    return run();
  } finally {
    for (const [name, property] of real) Object.defineProperty(global, name, property);
    Math.random = realRandom;
  }
}

let hasWarned = false;

function warnAboutV8(): void {
  const isDebugging = inspector.url() !== undefined;
  if (hasWarned || isDebugging) return;

  hasWarned = true;
  process.emitWarning(
    'this Simulation runs in V8, without the limits of the production engine. Start Node.js with ' +
      '`--import tsx --import lockstep-machine/register`, and pass a whole module, as from `import * as machine`',
  );
}

/**
 * Every method throws what a handler throws, after the call is undone; a rejection is a `Refused`. The invariant is
 * checked after each change.
 */
export class Simulation<Machine extends object> {
  #state = new State();
  #served!: Served;
  #seed = 1;
  #position = 0;

  /**
   * @param machine the module: `import * as machine from './machine.js'`
   * @param now where the clock begins, as in `lockstep machine run`
   */
  constructor(machine: Machine, now: Date | string = '2025-01-01T00:00Z') {
    this.#state.nowMs = new Date(now).getTime();
    this.#start(machine, 'init');
    this.advance(0);
  }

  get now(): Date {
    return new Date(this.#state.nowMs);
  }

  command<Name extends Names<Machine, 'command'>>(
    name: Name,
    ...[argument, options]: Arguments<Type<Machine[Name], 'input'>>
  ): Type<Machine[Name], 'result'> {
    return decode(this.#call('command', options?.client ?? '', requestOf(name, argument)));
  }

  query<Name extends Names<Machine, 'query'>>(
    name: Name,
    ...[argument, options]: Arguments<Type<Machine[Name], 'input'>>
  ): Type<Machine[Name], 'result'> {
    return decode(this.#call('query', options?.client ?? '', requestOf(name, argument)));
  }

  /** All rows of a table, by their ids. */
  rows<Name extends Names<Machine, 'table'>>(table: Name): Type<Machine[Name], 'row'>[] {
    const { map } = this.#state;
    return map.keys.slice(map.rank(table), map.rank(`${table}!`)).map((key) => decode(map.get(key)!));
  }

  /** Advance the clock by some milliseconds, or up to a Date. Each timer fires at its due time. */
  advance(time: number | Date): void {
    const state = this.#state;
    const { timers } = state;
    const endMs = time instanceof Date ? time.getTime() : state.nowMs + time;
    if (!(endMs >= state.nowMs)) throw new RangeError('the clock moves only forward');

    for (;;) {
      // Search again each time, because a handler may set timers. As in a node, ties go to the lower name.
      const name = timers.keys.reduce(
        (first, other) => (timers.get(other)!.timeMs < timers.get(first)!.timeMs ? other : first),
        timers.keys[0] ?? '',
      );
      const timer = timers.get(name);
      if (!timer || timer.timeMs > endMs) break;

      state.nowMs = Math.max(state.nowMs, timer.timeMs);
      timers.set(name, undefined);
      this.#call('timer', '', name, timer.text);
    }
    state.nowMs = endMs;
  }

  /**
   * Play the worker for each job that waits in the queue, and return the requests. If `worker` throws, that was the
   * job's last attempt.
   */
  work<Name extends Names<Machine, 'queue'>>(
    queue: Name,
    worker?: (request: Type<Machine[Name], 'request'>) => Type<Machine[Name], 'answer'>,
  ): Type<Machine[Name], 'request'>[] {
    const { jobs } = this.#state;
    const waiting = jobs.keys.filter((id) => jobs.get(id)!.queue === queue);
    const requests = [];

    for (const id of waiting) {
      const { request } = jobs.get(id)!;
      let kind: Kind = 'answer';
      let text;
      try {
        text = encodeInput(worker?.(decode(request)));
      } catch (error) {
        kind = 'failure';
        text = error instanceof Error ? error.message : String(error);
      }

      jobs.set(id, undefined);
      this.#call(kind, '', id, queue, request, text);
      requests.push(decode(request));
    }
    return requests;
  }

  /**
   * Continue with another version of the state machine, whose migrations and backfills run now. This version stays if
   * they throw, if a row does not match its schema, or if pending timers or jobs would lose their handlers.
   */
  upgrade<Next extends object>(next: Next): Simulation<Next> {
    const { exports } = this.#state;
    try {
      this.#start(next as any, 'convert');
    } catch (error) {
      this.#state.exports = exports;
      this.#served = serve(exports, this.#state);
      throw error;
    }
    return this as any;
  }

  #start(machine: Machine, kind: Kind): void {
    this.#state.exports = machine;
    this.#served = serve(machine, this.#state);
    this.#call(kind, '');
  }

  /** The MINSTD generator, so that tests are repeatable. */
  #random(): number {
    this.#seed = (this.#seed * 48271) % 0x7fffffff;
    return this.#seed / 0x7fffffff;
  }

  #run(kind: Kind, client: string, texts: string[]): [code: number, reply: string] {
    const { exports, nowMs } = this.#state;
    const plugin = Plugin.of(exports);
    if (plugin) return plugin.call(this.#state, { kind, client, nowMs, position: this.#position, texts });

    warnAboutV8();
    const random = () => this.#random();
    return asInANode(nowMs, random, () => this.#served.call(kind, client, ...texts));
  }

  #runOrThrow(kind: Kind, client: string, texts: string[]): string {
    const [code, reply] = this.#run(kind, client, texts);
    if (code !== 0) throw new Refused(code, reply);
    return reply;
  }

  /** Make the checks of a dry run, and complete the backfills. */
  #finishUpgrade(): void {
    const state = this.#state;
    this.#runOrThrow('check', '', []);

    for (const name of state.timers.keys.filter((key) => key.startsWith(BACKFILL)))
      while (state.cancelTimer(name)) this.#runOrThrow('timer', '', [name]);
    state.checkPendingWork();
  }

  #call(kind: Kind, client: string, ...texts: string[]): string {
    const state = this.#state;
    if (kind !== 'query') this.#position++;

    state.undo = [];
    try {
      const reply = this.#runOrThrow(kind, client, texts);
      if (kind === 'convert') this.#finishUpgrade();
      if (kind === 'query') return reply;

      const [broken, why] = this.#run('invariant', client, []);
      if (broken !== 0) throw new Error(`the invariant is broken: ${why}`);
      return reply;
    } catch (error) {
      for (const step of state.undo.reverse()) step();
      throw error;
    }
  }
}
