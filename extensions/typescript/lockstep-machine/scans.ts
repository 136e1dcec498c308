// SPDX-License-Identifier: Apache-2.0
// Keeps a scan from meeting its own writes. A scan finds no row that its call has created since the scan began, and no
// row again because the call has moved it. A row that was moved ahead before its turn comes once. A row that is deleted
// and put again counts as moved. The pages that one call reads of a range count as one scan (pages.ts).
//
// Once a call has scanned an index, put() and delete() append to that index's change log. The log is a linked list of
// which the call holds only the end, so a change is freed when no scan can read it any more. A loop that only reads, or
// that deletes the rows that it finds, uses no memory for them.
import { native, present } from './host.js';

/** @internal A row has left the entry `before`, or has been created if there is none. */
export interface Change {
  key: string;
  before: string | undefined;
  isDeletion: boolean;
  next: Change | undefined;
}

/** @internal The entries of the index `name` in from <= entry < to that come after `after`, which may be empty. */
export interface Bounds {
  name: string;
  from: string;
  to: string;
  after: string;
  isReverse: boolean;
}

type Mark = 'created' | 'found' | 'pending';

/** @internal What a scan knew at some moment. Any number of pages can continue from it. */
export interface Checkpoint {
  /** What all pages of the scan share. The bounds are those of the first page. */
  readonly scan: { readonly bounds: Bounds; hasReported: boolean };
  /** By key, the rows that have changed since the scan began. Marks are only added, so that pages can share the map. */
  readonly marks: Map<string, Mark>;
  /** How many of the marks existed at that moment. */
  readonly markCount: number;
  readonly lastChange: Change;
}

// A pending row that has had its turn gets a second mark, under its key with this suffix. No key ends with a space.
const HAD_TURN = ' ';

/** @internal Tell the scans of an index about a change. The table itself counts as an index. */
export function recordChange(index: string, key: string, before: string | undefined, isDeletion: boolean): void {
  const last = present.scans?.get(index);
  if (!last) return;

  last.next = { key, before, isDeletion, next: undefined };
  present.scans?.set(index, last.next);
}

/** @internal The checkpoint of a scan that begins now. */
export function beginScan(bounds: Bounds): Checkpoint {
  present.scans ??= new Map();
  const lastChange = present.scans.get(bounds.name) ?? { key: '', before: '', isDeletion: false, next: undefined };
  present.scans.set(bounds.name, lastChange);

  return { scan: { bounds, hasReported: false }, marks: new Map(), markCount: 0, lastChange };
}

/** The marks of a checkpoint, without those that another page has added since. */
function marksOf({ marks, markCount }: Checkpoint): Map<string, Mark> {
  return marks.size === markCount ? marks : new Map([...marks].slice(0, markCount));
}

// Keys have no surrogates (keys.ts), so `<` compares them as the map does.
function hasPassed({ from, to, after, isReverse }: Bounds, entry: string, cursor: string): boolean {
  if (isReverse) return entry >= cursor && entry < to && (after === '' || entry < after);
  return entry <= cursor && entry >= from && entry > after;
}

/** @internal Take note of what the call has changed while the scan was at the entry `cursor`. */
export function catchUp(checkpoint: Checkpoint, cursor: string): Checkpoint {
  let { lastChange } = checkpoint;
  if (!lastChange.next) return checkpoint;

  const { scan } = checkpoint;
  const marks = marksOf(checkpoint);

  // A found row that is deleted needs no lasting mark: if it returns later, it is hidden as a new row.
  let deleted: Set<string> | undefined;

  while (lastChange.next) {
    lastChange = lastChange.next;
    const { key, before, isDeletion } = lastChange;
    if (marks.has(key)) continue;

    if (before === undefined) marks.set(key, deleted?.has(key) ? 'found' : 'created');
    else if (!hasPassed(scan.bounds, before, cursor)) marks.set(key, 'pending');
    else if (!isDeletion) marks.set(key, 'found');
    else if (lastChange.next) (deleted ??= new Set()).add(key);
  }
  return { scan, marks, markCount: marks.size, lastChange };
}

/** @internal The scan has reached a row. Returns the next checkpoint, or undefined if the scan must skip the row. */
export function admit(checkpoint: Checkpoint, key: string): Checkpoint | undefined {
  if (!checkpoint.marks.has(key)) return checkpoint;

  const marks = marksOf(checkpoint);
  const mark = marks.get(key);
  if (mark === 'created') reportHiddenRow(checkpoint.scan);
  if (mark === 'created' || mark === 'found' || marks.has(key + HAD_TURN)) return undefined;

  if (mark === 'pending') marks.set(key + HAD_TURN, 'found');
  return { ...checkpoint, marks, markCount: marks.size };
}

/** @internal The same checkpoint, for a page that is about to start, so that admit() need not copy the marks. */
export function reopen(checkpoint: Checkpoint): Checkpoint {
  return { ...checkpoint, marks: marksOf(checkpoint) };
}

// A loop that uses a scan as its work list ends early, so tell the author. Without the engine, this is a unit test.
function reportHiddenRow(scan: Checkpoint['scan']): void {
  if (scan.hasReported) return;
  scan.hasReported = true;

  const line =
    `a scan of ${scan.bounds.name} has skipped a row that its call created after the scan began. ` +
    'To use a table as a work list, call list() in a loop, with a limit of 1 and without `after`';
  if (native) native.advise(line);
  else console.log(line);
}
