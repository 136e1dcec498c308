// SPDX-License-Identifier: Apache-2.0
// The dry run's check of the existing rows (BG5). It converts each row as a backfill would, and keeps nothing.
//
// The engine remembers the hashes of the keys in new unique indexes. If one repeats, a second pass looks for the
// earlier row, so that the operator learns both ids.
import { Backfill, Budget, countOf, pairsOf } from './backfill.js';
import { native, refuse } from './host.js';
import type { Host } from './host.js';
import type { Index, Table } from './table.js';

export interface Checks {
  /** The tables whose rows may not match their schema. */
  changedTables: Table<any>[];
  /** The full names of the indexes in which a duplicate rejects the upgrade. */
  newUniqueIndexes: string[];
}

/** The first row whose unique key an earlier row has too, and how many more there are in its table. */
interface Duplicate {
  key: string;
  indexSuffix: string;
  others: number;
}

/** What one call passes on to the next. */
interface Progress {
  /** The last key that was visited. */
  after: string;
  growthBytes: number;
  duplicate?: Duplicate | undefined;
  isSecondPass?: boolean;
}

// The key follows the JSON, because escapes could make it too long for a cursor.
const cursorOf = ({ after, ...rest }: Progress) => `${JSON.stringify(rest)}\n${after}`;

function progressOf(cursor: string): Progress {
  if (!cursor) return { after: '', growthBytes: 0 };

  const end = cursor.indexOf('\n');
  return { ...JSON.parse(cursor.slice(0, end)), after: cursor.slice(end + 1) };
}

function warningOf(host: Host, growthBytes: number): string {
  const warnings = [];
  if (growthBytes > 0 && growthBytes > (native?.quotaLeft() ?? Infinity))
    warnings.push(
      `the backfill adds about ${Math.ceil(growthBytes / 2 ** 20)} MiB, which exceeds the quota, so commands that ` +
        'add data will be rejected until you run `lockstep state quota SIZE`',
    );

  const indexes = Backfill.all(host).flatMap(({ building }) => building);
  if (indexes.length > 0)
    warnings.push(
      `calls that read a new index, or add a key to a new unique one, are rejected until its backfill is complete: ${indexes.join(' ')}. ` +
        'Such timers and answers wait until then',
    );
  return warnings.join('. Also, ');
}

function noteUniqueKey(progress: Progress, index: Index, key: string, uniqueKey: string | undefined): void {
  if (uniqueKey === undefined || !native || native.noteKey(uniqueKey)) return;

  if (progress.duplicate) progress.duplicate.others++;
  else progress.duplicate = { key, indexSuffix: index.suffix, others: 0 };
}

/** The first pass. Returns whether it has reached the end of the table. */
function checkTable(host: Host, table: Table<any>, checks: Checks, progress: Progress, budget: Budget): boolean {
  const backfill = Backfill.load(host, table.name);
  const searched = checks.newUniqueIndexes.flatMap(
    (name) => table.indexes.find((index) => table.nameOf(index) === name) ?? [],
  );
  let hasSample = false;

  for (const [key, text] of pairsOf(host, table.name, progress.after)) {
    if (native && !budget.take()) return false;

    const { row, bytes } = table.checkRow(backfill, key, text);
    for (const index of searched) noteUniqueKey(progress, index, key, table.uniqueKeyOf(index, row, key));
    progress.growthBytes += bytes;
    progress.after = key;

    // One sample in each call is enough, and an expensive row must not use up the steps.
    if (backfill && !hasSample && budget.hasSteps) table.checkRepeatable(backfill, key, text);
    hasSample = true;
  }
  return true;
}

/** The second pass, which normally ends by rejecting the upgrade. Returns whether it has ended. */
function nameDuplicate(host: Host, table: Table<any>, progress: Progress, budget: Budget): boolean {
  const { key: laterKey, indexSuffix, others } = progress.duplicate!;
  const backfill = Backfill.load(host, table.name);
  const index = table.indexes.find(({ suffix }) => suffix === indexSuffix)!;
  const later = table.checkRow(backfill, laterKey, host.get(laterKey)!).row;
  const uniqueKey = table.uniqueKeyOf(index, later, laterKey);

  for (const [key, text] of pairsOf(host, table.name, progress.after)) {
    // Only two hashes were equal. If real duplicates follow, the backfill reports them.
    if (key === laterKey) break;

    const { row } = table.checkRow(backfill, key, text);
    if (table.uniqueKeyOf(index, row, key) === uniqueKey) {
      const rest = others > 0 ? `, and the table has ${others} more ${others > 1 ? 'duplicates' : 'duplicate'}` : '';
      refuse(table.describeDuplicate(index, row.id, later.id, row) + rest);
    }

    progress.after = key;
    if (!budget.take()) return false;
  }
  return true;
}

/** Continue the passes over a table. Returns whether they are complete. */
function visitTable(host: Host, table: Table<any>, checks: Checks, progress: Progress, budget: Budget): boolean {
  const afterTable = `${table.name}!`;
  if (progress.after >= afterTable) return true;

  if (!progress.isSecondPass && !checkTable(host, table, checks, progress, budget)) return false;
  if (!progress.duplicate) return true;

  if (!progress.isSecondPass) progress.after = table.name;
  progress.isSecondPass = true;
  if (!nameDuplicate(host, table, progress, budget)) return false;

  progress.after = afterTable;
  progress.duplicate = undefined;
  progress.isSecondPass = false;
  return true;
}

/**
 * Check the next rows. The last call returns a warning for the operator, if there is one.
 * @param tables in the order of their names, which is also that of their keys
 * @param cursor empty in the first call
 */
export function checkRows(host: Host, tables: Table<any>[], checks: Checks, cursor: string): string {
  const chosen = tables.filter(
    (table) => checks.changedTables.includes(table) || Backfill.load(host, table.name)?.visitsRows,
  );
  const countAfter = (key: string) => chosen.reduce((sum, { name }) => sum + countOf(host, name, key), 0);
  const progress = progressOf(cursor);
  const budget = new Budget();

  if (chosen.every((table) => visitTable(host, table, checks, progress, budget)))
    return warningOf(host, progress.growthBytes);

  const total = countAfter('');
  native?.continueCheck(cursorOf(progress), total - countAfter(progress.after), total);
  return '';
}
