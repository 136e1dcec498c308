// SPDX-License-Identifier: Apache-2.0
// Tables on top of the ordered map. A row is stored as JSON under the key `TABLE ID`. An index entry has the key
// `TABLE:FIELDS VALUES... ID`, and the row's key as its value.
//
// Every command runs this code in an interpreter, so index names are built once, and the hottest loops avoid iterators.
import { Part, native, refuse } from './host.js';
import type { Host } from './host.js';
import { DEPTH_MAX, decode, encode, revive } from './json.js';
import { keyOf } from './keys.js';
import type { Ordered } from './keys.js';

export type Id = string | number | bigint;

/** The fields that can be indexed. */
export type Field<Row> = { [Name in keyof Row]-?: Row[Name] extends Ordered ? Name : never }[keyof Row] & string;

/** Rows in the order of an index. The index must begin with the fields of `where`, and continue with `orderBy`. */
export interface Range<Row, Order extends keyof Row> {
  /** Fields that must have exactly these values. */
  where?: Partial<Pick<Row, Field<Row>>> | undefined;
  orderBy?: Order | undefined;
  /** from <= row[orderBy] < to */
  from?: Row[Order] | undefined;
  to?: Row[Order] | undefined;
  reverse?: boolean | undefined;
  /** Continue after this row, the last of the previous page. */
  after?: Row | undefined;
  limit?: number | undefined;
}

/** @internal The name of an index is that of its table, and the suffix. `sortedBy` has the fields, and then the id. */
export interface Index {
  suffix: string;
  fields: string[];
  sortedBy: string[];
  isUnique: boolean;
}

// A reply may wrap a row in further arrays and objects.
const ROW_DEPTH_MAX = DEPTH_MAX / 2;

// The share of a command's steps that encoding and decoding a row may take. An update decodes it three times.
const ROW_STEP_SHARE_MAX = 1 / 3;

const RANGE = new Set(['where', 'orderBy', 'from', 'to', 'reverse', 'after', 'limit']);
const AFTER_ALL_NUMBERS = keyOf(Infinity);
const indexOf = (fields: string[], isUnique: boolean): Index => ({
  suffix: `:${fields}`,
  fields,
  sortedBy: [...fields, 'id'],
  isUnique,
});
const BY_ID = { ...indexOf([], false), suffix: '' };

type Fields = Record<string, unknown>;

/** @internal The pairs whose keys begin with this name. */
export function* pairsOf(host: Host, name: string): Generator<[key: string, value: string]> {
  let pair = host.next(name, `${name}!`, '', false);
  while (pair) {
    yield pair;
    pair = host.next(name, `${name}!`, pair[0], false);
  }
}

function valuesOf(row: object, fields: string[], count = fields.length): string {
  let key = '';
  for (let at = 0; at < count; at++) key += keyOf((row as Fields)[fields[at]!], fields[at]);
  return key;
}

export class Table<Row extends { id: Id }> extends Part {
  readonly kind = 'table';
  declare readonly '~types'?: { row: Row };
  /** @internal */
  readonly indexes: Index[] = [];
  readonly isWatchable: boolean = false;

  /**
   * Publish every change, with the whole row, to all clients that may query. Without this, the table is private:
   * clients see only what your handlers return.
   */
  watchable(): this & { readonly isWatchable: true } {
    return Object.assign(this, { isWatchable: true as const });
  }

  /** Declare an index. An upgrade builds new indexes, and drops those that are gone. */
  index(...fields: [Field<Row>, ...Field<Row>[]]): this {
    return this.#declare(indexOf(fields, false));
  }

  /**
   * Declare an index in which no two rows may agree: put() rejects the second. A row that lacks one of the fields is
   * exempt.
   */
  unique(...fields: [Field<Row>, ...Field<Row>[]]): this {
    return this.#declare(indexOf(fields, true));
  }

  /** A copy of the row. A change of that copy counts only after put(). */
  get(id: Row['id']): Row | undefined {
    return decode(this.reader.get(this.name + keyOf(id)) ?? '');
  }

  /** Insert the row, or replace the row with its id. Returns the row. */
  put(row: Row): Row {
    // Read the row back. The keys must be those that delete() will compute, whatever the row's getters do. And a
    // migration, which has more steps, must not write a row that no command can read.
    const stepsBefore = native?.stepsLeft() ?? 0;
    const text = encode(row, ROW_DEPTH_MAX);
    const stored: Row | undefined = decode(text);
    if (native && stepsBefore - native.stepsLeft() > ROW_STEP_SHARE_MAX)
      throw new RangeError(`this row of ${this.name} would take too many steps to read; split it into several rows`);

    const id = stored?.id;
    if (typeof id !== 'string' && typeof id !== 'number' && typeof id !== 'bigint')
      throw new TypeError(`a row of ${this.name} needs an id, which is a string, a number or a bigint`);

    this.#change(id, stored, text);
    return row;
  }

  /** Returns whether the row existed. */
  delete(id: Row['id']): boolean {
    return this.#change(id, undefined, '');
  }

  /**
   * 1, 2, 3 and so on: a number above all that it has given, and above every id. A number is used up only if its
   * command succeeds.
   */
  nextId(): number {
    const host = this.writer;
    const key = `${this.name}#id`;
    let id = Number(host.get(key) ?? 0) + 1;

    // The application may have chosen higher ids itself.
    const highest = host.next(this.name + keyOf(id), this.name + AFTER_ALL_NUMBERS, '', true);
    if (highest) id = Math.floor(decode(highest[1]).id) + 1;
    if (!Number.isSafeInteger(id)) throw new RangeError(`${this.name} has no id left`);

    host.put(key, String(id));
    return id;
  }

  list<Order extends Field<Row> | 'id' = 'id'>(range: Range<Row, Order> = {}): Row[] {
    if (!native) return [...this.scan(range)];

    void this.reader; // throws outside a handler
    const { from, to, after, isIndex } = this.#plan(range);
    return native.rows(from, to, after, range.reverse ?? false, range.limit ?? Infinity, isIndex, revive);
  }

  /**
   * As list(), but reads one row at a time. The loop may change the table, and may end early. A row that the loop moves
   * ahead in the order comes again.
   */
  *scan<Order extends Field<Row> | 'id' = 'id'>(range: Range<Row, Order> = {}): Generator<Row, void> {
    const host = this.reader;
    const { from, to, after, isIndex } = this.#plan(range);

    let cursor = after;
    for (let left = range.limit ?? Infinity; left > 0; left--) {
      const pair = host.next(from, to, cursor, range.reverse ?? false);
      if (!pair) return;

      cursor = pair[0];
      yield decode(isIndex ? host.get(pair[1])! : pair[1]);
    }
  }

  /** The length of list(), without reading a row. */
  count<Order extends Field<Row> | 'id' = 'id'>(range: Range<Row, Order> = {}): number {
    const host = this.reader;
    const { from, to, after } = this.#plan(range);
    return Math.min(host.count(from, to, after, range.reverse ?? false), range.limit ?? Infinity);
  }

  /** @internal */
  nameOf(index: Index): string {
    return this.name + index.suffix;
  }

  /** @internal Give every row its entry. checkUnique() must follow. */
  build(index: Index): void {
    for (const [key, text] of pairsOf(this.writer, this.name))
      this.writer.put(this.#entryOf(index, decode(text), key), key);
  }

  /** @internal */
  checkUnique(index: Index): void {
    if (!index.isUnique) return;
    for (const row of this.scan()) this.#checkUnique(index, row, 1);
  }

  // A space ends the name of an index in a key, and a comma separates its fields. Both can occur in a field's name.
  #declare(index: Index): this {
    for (const other of this.indexes) {
      const [shorter, longer] = [index.suffix, other.suffix].sort();
      const sharesKeys = `${longer} `.startsWith(`${shorter} `);
      const isRepeated = encode(index.fields) === encode(other.fields);
      if (sharesKeys && !isRepeated)
        throw new TypeError(
          `the indexes ${encode(other.fields)} and ${encode(index.fields)} would share their keys; rename a field`,
        );
    }

    this.indexes.push(index);
    return this;
  }

  #entryOf(index: Index, row: Row, key: string): string {
    return this.nameOf(index) + valuesOf(row, index.fields) + key.slice(this.name.length);
  }

  /** `allowed` is 1 if the row's own entry is already in the index, and otherwise 0. */
  #checkUnique(index: Index, row: Row, allowed: number): void {
    const start = this.nameOf(index) + valuesOf(row, index.fields);
    const values = index.fields.map((field) => (row as Fields)[field]);
    if (this.reader.count(start, `${start}!`, '', false) <= allowed) return;
    if (values.some((value) => value === undefined || value === null)) return;

    const texts = values.map((value) => encode(value));
    refuse(`another row of ${this.name} has the same ${index.fields.join(' and ')}: ${texts.join(', ')}`);
  }

  // All that can throw comes before the first change, because a handler may catch the error and continue.
  #change(id: Id, row: Row | undefined, text: string): boolean {
    const host = this.writer;
    const key = this.name + keyOf(id);

    if (this.indexes.length > 0) this.#changeEntries(host, key, decode(host.get(key) ?? ''), row);
    if (row) host.put(key, text);
    else if (!host.delete(key)) return false;

    if (this.isWatchable) host.emit(`${this.name}/${id}`, `{"id":${encode(id)}${row ? `,"row":${text}` : ''}}`);
    return true;
  }

  #changeEntries(host: Host, key: string, old: Row | undefined, row: Row | undefined): void {
    // Check all unique indexes before changing any entry.
    const stale = [];
    const fresh = [];
    for (let at = 0; at < this.indexes.length; at++) {
      const index = this.indexes[at]!;
      const before = old && this.#entryOf(index, old, key);
      const after = row && this.#entryOf(index, row, key);
      if (before === after) continue;
      if (row && index.isUnique) this.#checkUnique(index, row, 0);
      if (before) stale.push(before);
      if (after) fresh.push(after);
    }

    for (let at = 0; at < stale.length; at++) host.delete(stale[at]!);
    for (let at = 0; at < fresh.length; at++) host.put(fresh[at]!, key);
  }

  // Choose the first index that serves the range, and compute the bounds of its keys. The table itself counts as an
  // index without fields, and every index ends with the id.
  #plan(range: Range<Row, any>): { from: string; to: string; after: string; isIndex: boolean } {
    const { where = {}, from, to, after } = range;
    const equal = Object.keys(where);

    for (const part in range)
      if (!RANGE.has(part)) throw new TypeError(`a range has no '${part}'; it has ${[...RANGE].join(', ')}`);
    if (after !== undefined && after?.id === undefined)
      throw new TypeError('`after` must be a row: the last of the previous page');

    const order: string | undefined = range.orderBy ?? (from === undefined && to === undefined ? undefined : 'id');
    for (let at = 0, index: Index | undefined = BY_ID; index; index = this.indexes[at++]) {
      const { sortedBy } = index;

      // The index must start with the fields of `where`, in any order, followed by the field to sort by.
      if (order !== undefined && order !== sortedBy[equal.length]) continue;
      if (!equal.every((field) => sortedBy.lastIndexOf(field, equal.length - 1) >= 0)) continue;

      const name = this.nameOf(index);
      const start = name + valuesOf(where, sortedBy, equal.length);
      return {
        from: from === undefined ? start : start + keyOf(from),
        to: to === undefined ? `${start}!` : start + keyOf(to),
        after: after ? name + valuesOf(after, sortedBy) : '',
        isIndex: index !== BY_ID,
      };
    }

    const wanted = order === undefined || order === 'id' ? equal : [...equal, order];
    throw new TypeError(
      `${this.name} has no index for this range; declare .index(${wanted.map((field) => `'${field}'`).join(', ')})`,
    );
  }
}
