// SPDX-License-Identifier: Apache-2.0
// Keeps a scan from meeting its own writes. A scan finds no row that its call has created since the scan began, and no
// row again because the call has moved it. A row that was moved ahead before its turn comes once.
//
// While an index has open scans, put() appends to that index's change log. A scan reads the log when it resumes, so one
// that the application has abandoned costs nothing further. A loop that only reads uses no memory for its rows.
import { native, present } from './host.js';

/** @internal The changes of one index. The table itself counts as an index, whose entries never move. */
export interface ChangeLog {
  openScans: number;
  /** The key of a row, and its previous entry. A new row has none. */
  changes: [key: string, before: string | undefined][];
}

/** @internal The entries in from <= entry < to that come after `after`, which may be empty. */
export interface Bounds {
  from: string;
  to: string;
  after: string;
}

/** @internal Tell the open scans of an index that a row has been created, or has left the entry `before`. */
export function recordChange(index: string, key: string, before?: string): void {
  present.scans?.get(index)?.changes.push([key, before]);
}

/** @internal Decides which rows a scan in a call that may write must skip. */
export class ScanFilter {
  readonly #index: string;
  readonly #bounds: Bounds;
  readonly #isReverse: boolean;
  readonly #log: ChangeLog;
  #changesRead: number;
  #hasReported = false;

  /** By key, the rows that have changed since the scan began. */
  readonly #marks = new Map<string, 'created' | 'found' | 'pending'>();

  constructor(index: string, bounds: Bounds, isReverse: boolean) {
    present.scans ??= new Map();
    const log = present.scans.get(index) ?? { openScans: 0, changes: [] };
    present.scans.set(index, log);
    log.openScans++;

    this.#index = index;
    this.#bounds = bounds;
    this.#isReverse = isReverse;
    this.#log = log;
    this.#changesRead = log.changes.length;
  }

  /** Take note of what the loop's body has changed while the scan was at the entry `cursor`. */
  resume(cursor: string): void {
    const { changes, openScans } = this.#log;
    if (this.#changesRead === changes.length) return;

    for (let at = this.#changesRead; at < changes.length; at++) {
      const [key, before] = changes[at]!;
      if (before === undefined) this.#marks.set(key, 'created');
      else if (!this.#marks.has(key)) this.#marks.set(key, this.#hasPassed(before, cursor) ? 'found' : 'pending');
    }

    if (openScans === 1) changes.length = 0;
    this.#changesRead = changes.length;
  }

  /** Whether the scan yields the row that it has reached. */
  admits(key: string): boolean {
    const mark = this.#marks.get(key);
    if (mark === undefined) return true;

    if (mark === 'pending') this.#marks.set(key, 'found');
    if (mark === 'created') this.#reportHiddenRow();
    return mark === 'pending';
  }

  close(): void {
    if (--this.#log.openScans === 0) present.scans?.delete(this.#index);
  }

  // Keys have no surrogates (keys.ts), so `<` compares them as the map does.
  #hasPassed(entry: string, cursor: string): boolean {
    const { from, to, after } = this.#bounds;
    if (this.#isReverse) return entry >= cursor && entry < to && (after === '' || entry < after);
    return entry <= cursor && entry >= from && entry > after;
  }

  // A loop that uses a scan as its work list ends early, so tell the author. Without the engine, this is a unit test.
  #reportHiddenRow(): void {
    if (this.#hasReported) return;
    this.#hasReported = true;

    const line =
      `a scan of ${this.#index} has skipped a row that its call created after the scan began. ` +
      'To use a table as a work list, call list() with a limit of 1 in a loop';
    if (native) native.advise(line);
    else console.log(line);
  }
}
