// SPDX-License-Identifier: Apache-2.0
// The dry run's check of the existing rows (BG5). It converts each row as a backfill would, and keeps nothing.
import { Backfill, Budget, countOf, pairsOf } from './backfill.js';
import { native } from './host.js';
import type { Host } from './host.js';
import type { Table } from './table.js';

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

/**
 * Check the next rows. The last call returns a warning for the operator, if there is one.
 * @param tables in the order of their names, which is also that of their keys
 * @param changed those of them whose rows may not match their schema
 * @param cursor empty, or the growth so far in bytes, a space, and the last key that was checked
 */
export function checkRows(host: Host, tables: Table<any>[], changed: Table<any>[], cursor: string): string {
  const chosen = tables.filter((table) => changed.includes(table) || Backfill.load(host, table.name)?.visitsRows);
  const countAfter = (key: string) => chosen.reduce((sum, { name }) => sum + countOf(host, name, key), 0);
  const budget = new Budget();

  let growthBytes = cursor ? parseInt(cursor) : 0;
  let after = cursor.slice(cursor.indexOf(' ') + 1);
  for (const table of chosen) {
    const backfill = Backfill.load(host, table.name);
    let hasSample = false;

    for (const [key, text] of pairsOf(host, table.name, after)) {
      if (native && !budget.take()) {
        const total = countAfter('');
        native.continueCheck(`${growthBytes} ${after}`, total - countAfter(after), total);
        return '';
      }

      growthBytes += table.checkRow(backfill, key, text);
      after = key;

      // One sample in each call is enough, and an expensive row must not use up the steps.
      if (backfill && !hasSample && budget.hasSteps) table.checkRepeatable(backfill, key, text);
      hasSample = true;
    }
  }
  return warningOf(host, growthBytes);
}
