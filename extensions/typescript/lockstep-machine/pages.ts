// SPDX-License-Identifier: Apache-2.0
// Lets a page continue the scan of an earlier page of the same call, so that it skips what that scan would (scans.ts).
//
// A page is continued by the same range with one of its last two rows as `after`. The second to last counts because
// many loops read one row more than they use, to learn whether another page follows.
import { present } from './host.js';
import { catchUp, reopen } from './scans.js';
import type { Bounds, Checkpoint } from './scans.js';

/** Where a page has ended: the entry that its row had, and what the scan knew there. */
interface PageEnd {
  range: string;
  cursor: string;
  checkpoint: Checkpoint;
}

/** @internal The ends of the pages that a call has read. */
export interface PageEnds {
  /** Finds the row that was returned, even if the application has changed its fields since. */
  byRow: WeakMap<object, PageEnd>;
  /** Finds a copy of the row, by the range and the entry. */
  byPosition: Map<string, PageEnd>;
}

const rangeOf = ({ from, to, isReverse }: Bounds) => `${from}\n${to}\n${isReverse}\n`;

/** @internal Remember that a later page may continue after this row, which was found at the entry `cursor`. */
export function endPage(row: object, cursor: string, checkpoint: Checkpoint): void {
  const end = { range: rangeOf(checkpoint.scan.bounds), cursor, checkpoint };
  present.pageEnds ??= { byRow: new WeakMap(), byPosition: new Map() };
  present.pageEnds.byRow.set(row, end);

  // A blocking migration may look up millions of rows, so it remembers only those that the application still holds.
  if (!present.isMigrating) present.pageEnds.byPosition.set(end.range + cursor, end);
}

/** @internal If `after` is the end of an earlier page of this range, returns where and how its scan continues. */
export function continuePage(bounds: Bounds, after: object | undefined): Omit<PageEnd, 'range'> | undefined {
  if (!after || !present.pageEnds) return undefined;

  const range = rangeOf(bounds);
  const { byRow, byPosition } = present.pageEnds;
  const own = byRow.get(after);
  const end = own?.range === range ? own : byPosition.get(range + bounds.after);
  if (!end) return undefined;

  end.checkpoint = reopen(catchUp(end.checkpoint, end.cursor));
  return end;
}
