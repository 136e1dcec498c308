// SPDX-License-Identifier: Apache-2.0
// Describes the tables to operators; see `tables` in lockstep/state.h. Rows are read as a handler reads them.
//
// An id is written as 7, 7n or ada. A table may mix these types, and the text of an id also says where the next page
// starts. So a string that could be taken for something else is put in single quotes.
import { native, present } from './host.js';
import { decode, encode } from './json.js';
import { keyOf } from './keys.js';
import type { Id, Table } from './table.js';

function parseId(text: string): Id {
  if (text.length >= 2 && text.startsWith("'") && text.endsWith("'")) return text.slice(1, -1);
  if (/^(0|-?[1-9]\d*)n$/.test(text)) return BigInt(text.slice(0, -1));

  const number = Number(text);
  return Number.isFinite(number) && String(number) === text ? number : text;
}

function formatId(id: Id): string {
  if (typeof id === 'number') return String(id);
  if (typeof id === 'bigint') return `${id}n`;
  return id !== '' && parseId(id) === id ? id : `'${id}'`;
}

/** A shell removes quotes, and people omit the n. So 7 also finds '7' and 7n, unless the table has the number. */
function lookUp(table: Table<any>, text: string): { id: Id } | undefined {
  const row = table.get(parseId(text)) ?? table.get(text);
  const bigint = parseId(`${text}n`);
  return row ?? (typeof bigint === 'bigint' ? table.get(bigint) : undefined);
}

/** Yields each row's JSON. If a row's migration throws, yields the exception's text instead, and continues. */
function* rowsOf(table: Table<any>, last: Id | undefined, reverse: boolean): Generator<[id: Id, text: string]> {
  for (;;) {
    try {
      for (const row of table.scan({ after: last === undefined ? undefined : { id: last }, reverse })) {
        yield [row.id, encode(row)];
        last = row.id;
      }
      return;
    } catch (error) {
      // A migration never changes an id, so take it from the stored JSON, which may follow a version number.
      const lastKey = last === undefined ? '' : table.name + keyOf(last);
      const [, stored] = present.host!.next(table.name, `${table.name}!`, lastKey, reverse)!;

      last = decode(stored.slice(stored.indexOf('{'))).id as Id;
      yield [last, String(error)];
    }
  }
}

/** The texts are those of struct lockstep_page. `wanted` is empty if only the tables' sizes are needed. */
export function browse(tables: Table<any>[], wanted: string, id: string, after: string, reverse: boolean): void {
  const table = tables.find((table) => native!.addTable(table.name, wanted ? 0 : table.count()));
  if (!table) return;

  if (id) {
    const row = lookUp(table, id);
    if (row) native!.addRow(formatId(row.id), encode(row));
    return;
  }

  for (const [rowId, text] of rowsOf(table, after ? parseId(after) : undefined, reverse)) {
    if (!native!.addRow(formatId(rowId), text)) return;
  }
}
