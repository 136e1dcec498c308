// SPDX-License-Identifier: Apache-2.0
// The interface to the managed state, with strings in place of bytes. host.c implements it in a node, and testing.ts
// in a unit test.
import type { PageEnds } from './pages.js';
import type { Change } from './scans.js';

/** A project has its own copy of this package, and is built with any later lockstep. So this interface only grows. */
export interface Host {
  get(key: string): string | undefined;
  put(key: string, value: string): void;
  delete(key: string): boolean;
  /** The first pair in from <= key < to that comes after the key `after`, which may be empty. */
  next(from: string, to: string, after: string, reverse: boolean): [key: string, value: string] | undefined;
  /** How many pairs next() would still find. */
  count(from: string, to: string, after: string, reverse: boolean): number;
  emit(name: string, text: string): void;
  setTimer(name: string, text: string, timeMs: number): void;
  getTimer(name: string): number | undefined;
  cancelTimer(name: string): boolean;
  /** Returns the job's id. */
  addJob(queue: string, request: string): string;
}

type Revive = (tag: object) => unknown;
type EncodeInScript = (value: unknown, name: string, depth: number, depthMax: number) => string;

/** The functions that only the production engine has; see ../runtime/codec.h. Like Host, this interface only grows. */
export interface Native {
  encodeJson(value: unknown, depthMax: number, encodeInScript: EncodeInScript): string;
  /** With `checkNumber`, the text comes from outside; see decodeInput(). */
  decodeJson(text: string, revive: Revive, checkNumber?: (numeral: string) => number): any;
  /** Returns undefined for the values that only keys.ts handles. */
  keyOf(value: unknown): string | undefined;
  /** Decode the rows in a range, whose bounds are as for Host.next(). With `isIndex`, the range has index entries. */
  rows(
    from: string,
    to: string,
    after: string,
    reverse: boolean,
    limit: number,
    isIndex: boolean,
    revive: Revive,
  ): any[];
  /** The steps that remain for this call, as a multiple of a command's limit. */
  stepsLeft(): number;
  /** lockstep_table() and lockstep_row() of lockstep/state.h. Only for a call of the kind 'tables'. */
  addTable(name: string, rowCount: number): boolean;
  addRow(id: string, json: string): boolean;
  /** End the call with a fault that no script can catch. */
  stop(why: string): void;
  /** How often this call has read the clock or a random number. */
  volatileReads(): number;
  /** By how many bytes the state may still grow. */
  quotaLeft(): number;
  /** In a call of the kind 'check': whether no key with this hash was noted earlier in the same check. */
  noteKey(key: string): boolean;
  /** In a call of the kind 'check': ask for another call, which gets this cursor. */
  continueCheck(cursor: string, done: number, total: number): void;
  /** In a call of the kind 'report': see lockstep_report_backfill(). */
  reportBackfill(name: string, done: number, total: number, isRunning: boolean): void;
  /** Log a line in the kit and in unit tests, but not in a cluster. */
  advise(line: string): void;
}

const engine = (globalThis as any).lockstep;
export const native: Native | undefined = engine?.encodeJson ? engine : undefined;

interface Call {
  host: Host | undefined;
  isReadOnly: boolean;
  /** Set during a blocking migration. */
  isMigrating: boolean;
  /** By name, the last change of each index that the call has scanned. */
  scans: Map<string, Change> | undefined;
  pageEnds: PageEnds | undefined;
  /** The rejection of a put() that must wait for a unique index. It ends the call even if the handler catches it. */
  postponement: Refused | undefined;
}

/** The call that is running. */
export const present: Call = {
  host: undefined,
  isReadOnly: true,
  isMigrating: false,
  scans: undefined,
  pageEnds: undefined,
  postponement: undefined,
};

/** A part of the state. Its name is that of its export. */
export abstract class Part {
  abstract readonly kind: 'table' | 'timer' | 'queue';
  /** @internal */
  name = '';

  protected get reader(): Host {
    if (!present.host) throw new TypeError(`only a handler can use a ${this.kind}`);
    if (!this.name) throw new TypeError(`this ${this.kind} has no name; export it from the machine's main file`);
    return present.host;
  }

  protected get writer(): Host {
    const host = this.reader;
    if (present.isReadOnly) throw new TypeError(`a query or an invariant cannot change the ${this.kind} ${this.name}`);
    return host;
  }
}

/** lockstep's code for a malformed request. */
export const MALFORMED = 1001;

/** lockstep's code for a call that has failed through no fault of its client. */
export const FAULTED = 1002;

/** lockstep's code with which the handler of a timer or a job asks to be called again later. */
export const PENDING = 1009;

/** lockstep's code for a command that needs an incomplete index, and can be sent again later. */
export const NOT_YET = 1019;

/** Ends a call, and undoes it. The client gets the code and the reason. */
export class Refused extends Error {
  override name = 'Refused';
  code: number;

  constructor(code: number, reason: string) {
    super(reason);
    this.code = code;
  }
}

/** Reject the command, and roll back its changes. `code` is 1 to 999, for clients that must tell rejections apart. */
export function refuse(reason: string, code = 1): never {
  if (!Number.isInteger(code) || code < 1 || code > 999)
    throw new RangeError(`the code of a refusal must be 1 to 999, but is ${code}`);
  throw new Refused(code, reason);
}
