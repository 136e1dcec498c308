// SPDX-License-Identifier: Apache-2.0
// Tables on top of the ordered map. A row is stored as JSON under the key `TABLE ID`. An index entry has the key
// `TABLE:FIELDS VALUES... ID`, and the row's key as its value. Entries always describe the row as it is stored, even
// if it still needs a migration (backfill.ts).
//
// Every command runs this code in an interpreter, so index names are built once, and the hottest loops avoid iterators.
import { Backfill, Budget, decodeStored, pairsOf, withoutStamp } from './backfill.js';
import { FAULTED, Part, Refused, native, present, refuse } from './host.js';
import type { Host } from './host.js';
import type { Schema } from './index.js';
import { DEPTH_MAX, decode, encode, revive } from './json.js';
import { boundsOfType, keyOf } from './keys.js';
import type { Ordered } from './keys.js';
import { continuePage, endPage } from './pages.js';
import { admit, beginScan, catchUp, recordChange } from './scans.js';
import type { Bounds, Checkpoint } from './scans.js';
import { findMismatch } from './schema.js';

export type Id = string | number | bigint;

/** The fields that can be indexed. */
export type Field<Row> = { [Name in keyof Row]-?: Row[Name] extends Ordered ? Name : never }[keyof Row] & string;

/** Rows in the order of an index. The index must begin with the fields of `where`, and continue with `orderBy`. */
export interface Range<Row, Order extends keyof Row> {
  /** The exact values of fields. `null` also finds rows that lack the field. `undefined` is an error. */
  where?: { [Name in Field<Row>]?: Row[Name] | (undefined extends Row[Name] ? null : never) } | undefined;
  orderBy?: Order | undefined;
  /** from <= row[orderBy] < to. A row that lacks the field matches neither bound. */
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

// As in lockstep/state.h.
const KEY_BYTES_MAX = 4096;
const VALUE_BYTES_MAX = 2 ** 21;
const PAIR_OVERHEAD_BYTES = 64;

const SAMPLE_LENGTH_MAX = 120;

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

function describeValues({ fields }: Index, row: object): string {
  const values = fields.map((field) => encode((row as Fields)[field]));
  return `the same ${fields.join(' and ')}: ${values.join(', ')}`;
}

/** How to read a range. `checkpoint` is set if the range continues an earlier page of this call. */
interface Plan extends Bounds {
  sortedBy: string[];
  checkpoint: Checkpoint | undefined;
}

/** @internal Rejects a call that reads an index, or adds a key to a unique one, before the end of its backfill. */
export class IncompleteIndex extends Refused {
  constructor(index: string) {
    super(FAULTED, `the index ${index} is still being built; 'lockstep status' shows the progress`);
  }
}

/** The result of Table.migrate(), for the export `migrations`. */
export class RowMigration {
  /** @internal Its key in `migrations`. */
  number: number | undefined;
  /** @internal */
  readonly table: Table<any>;
  /** @internal */
  readonly convert: (row: any) => any;

  constructor(table: Table<any>, convert: (row: any) => any) {
    this.table = table;
    this.convert = convert;
  }

  /** @internal A row may be converted many times before it is stored, and must come out the same each time. */
  run(row: unknown): any {
    const { host } = present;
    const reads = native?.volatileReads();

    present.host = undefined;
    try {
      const converted = this.convert(row);
      if (converted === undefined) throw new TypeError('a row migration must return the new row');
      if (native?.volatileReads() === reads) return converted;
      throw new TypeError('a row migration cannot use the current time or random numbers');
    } finally {
      present.host = host;
    }
  }
}

// A UTF-16 code unit takes at most 3 bytes, so most texts need not be encoded.
const exceeds = (text: string, bytes: number) =>
  3 * text.length > bytes && new TextEncoder().encode(text).length > bytes;

const shorten = (text: string) => (text.length > SAMPLE_LENGTH_MAX ? `${text.slice(0, SAMPLE_LENGTH_MAX)}...` : text);

function valuesOf(row: object, fields: string[], count = fields.length): string {
  let key = '';
  for (let at = 0; at < count; at++) key += keyOf((row as Fields)[fields[at]!], fields[at]);
  return key;
}

// The keys for `from` and `to`, which follow `start`. A range with one bound ends where the values of that bound's type
// end. Otherwise `to: new Date()` would match the rows that lack the field, and `to: Date.now()` every Date.
function keysOfBounds(start: string, from: Ordered, to: Ordered): [from: string, to: string] {
  const bound = from ?? to;
  if (bound === undefined) return [start, `${start}!`];
  if (bound === null) return [start, start]; // nothing is below an absent value

  const [lowest, highest] = boundsOfType(bound);
  return [
    start + (from === undefined || from === null ? lowest : keyOf(from)),
    start + (to === undefined ? highest : keyOf(to)),
  ];
}

/** A row that lacks one of the fields of a unique index cannot violate it. */
const isExempt = (index: Index, row: object) =>
  index.fields.some((field) => (row as Fields)[field] === undefined || (row as Fields)[field] === null);

export class Table<Row extends { id: Id }> extends Part {
  readonly kind = 'table';
  declare readonly '~types'?: { row: Row };
  /** @internal */
  readonly indexes: Index[] = [];
  /** @internal */
  readonly migrations: RowMigration[] = [];
  /** @internal */
  readonly schema: Schema | undefined;
  readonly isWatchable: boolean = false;

  constructor(schema?: Schema) {
    super();
    if (schema && !schema['~standard'])
      throw new TypeError('the argument of table() must be a Standard Schema, such as z.object({ ... })');
    this.schema = schema;
  }

  /**
   * Publish every change, with the whole row, to all clients that may query. Without this, the table is private:
   * clients see only what your handlers return.
   */
  watchable(): this & { readonly isWatchable: true } {
    return Object.assign(this, { isWatchable: true as const });
  }

  /** Declare an index. After an upgrade, a new index of a large table is unreadable until its backfill ends. */
  index(...fields: [Field<Row>, ...Field<Row>[]]): this {
    return this.#declare(indexOf(fields, false));
  }

  /**
   * Declare an index in which no two rows may agree: put() rejects the second. A row that lacks one of the fields is
   * exempt. While an upgrade builds the index, a put() that adds a key to it must wait.
   */
  unique(...fields: [Field<Row>, ...Field<Row>[]]): this {
    return this.#declare(indexOf(fields, true));
  }

  /**
   * Declare a migration that does not pause commands: `export const migrations = { 2: seats.migrate(...) }`. Rows are
   * converted when they are read, and rewritten in the background. The function must depend only on the row, and must
   * keep the id and the fields of existing indexes.
   */
  migrate<Old = Row>(convert: (row: Old) => Row): RowMigration {
    if (present.host)
      throw new TypeError(
        `migrate() cannot be called in a function; write migrations = { 2: ${this.name}.migrate(...) }`,
      );

    const migration = new RowMigration(this, convert);
    this.migrations.push(migration);
    return migration;
  }

  /** A copy of the row. A change of that copy counts only after put(). */
  get(id: Row['id']): Row | undefined {
    const key = this.name + keyOf(id);
    const text = this.reader.get(key);
    return text === undefined ? undefined : this.#read(this.#migrating(), key, text);
  }

  /** Insert the row, or replace the row with its id. Returns the row. */
  put(row: Row): Row {
    const { stored, text } = this.#encode(row);
    const { id } = stored;
    if (this.schema) this.#checkSchema(stored);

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
    if (highest) id = Math.floor(decodeStored(highest[1]).id) + 1;
    if (!Number.isSafeInteger(id)) throw new RangeError(`${this.name} has no id left`);

    host.put(key, String(id));
    return id;
  }

  /** The pages that one call reads of a range count as one scan(). */
  list<Order extends Field<Row> | 'id' = 'id'>(range: Range<Row, Order> = {}): Row[] {
    void this.reader; // throws outside a handler
    const plan = this.#plan(range);
    const { name, from, to, after, isReverse, checkpoint } = plan;
    const limit = range.limit ?? Infinity;
    const isPage = !present.isReadOnly && (limit !== Infinity || checkpoint !== undefined);
    if (!native || checkpoint?.markCount || this.#migrating()) return [...this.#rows(plan, limit, isPage)];

    const rows = native.rows(from, to, after, isReverse, limit, name !== this.name, revive);
    if (isPage && rows.length > 0) {
      const known = checkpoint ?? beginScan(plan);
      for (let at = Math.max(rows.length - 2, 0); at < rows.length; at++)
        endPage(rows[at], name + valuesOf(rows[at], plan.sortedBy), known);
    }
    return rows;
  }

  /**
   * As list(), but reads one row at a time. The loop may change the table, and may end early. It finds no row twice,
   * and no row that was created after the loop began.
   */
  scan<Order extends Field<Row> | 'id' = 'id'>(range: Range<Row, Order> = {}): Generator<Row, void> {
    return this.#rows(() => this.#plan(range), range?.limit ?? Infinity, true);
  }

  /** The length of list(), without reading a row. */
  count<Order extends Field<Row> | 'id' = 'id'>(range: Range<Row, Order> = {}): number {
    const host = this.reader;
    const { name, from, to, after, isReverse, checkpoint } = this.#plan(range);
    const limit = range.limit ?? Infinity;
    if (!checkpoint?.markCount) return Math.min(host.count(from, to, after, isReverse), limit);

    let count = 0;
    let known = checkpoint;
    let pair = host.next(from, to, after, isReverse);
    for (; pair && count < limit; pair = host.next(from, to, pair[0], isReverse)) {
      const admitted = admit(known, name === this.name ? pair[0] : pair[1]);
      if (admitted) count++;
      known = admitted ?? known;
    }
    return count;
  }

  /** @internal */
  nameOf(index: Index): string {
    return this.name + index.suffix;
  }

  /**
   * @internal Convert a row, and add it to the new indexes.
   * @param mayStop whether to throw if the row violates a unique index, instead of leaving that to a second pass
   */
  backfillRow(backfill: Backfill, key: string, storedText: string, mayStop: boolean): void {
    const host = this.writer;
    const { row, text } = this.#convert(backfill, key, storedText);

    if (text !== storedText) host.put(key, text);
    if (this.isWatchable && text !== withoutStamp(storedText)) this.#publish(host, row.id, text);

    for (const index of this.indexes) {
      const name = this.nameOf(index);
      const isNew = backfill.building.includes(name);
      const isUnverified = backfill.unverified.includes(name);
      if (!isNew && !isUnverified) continue;

      const entry = mayStop || !isUnverified ? this.#requireEntry(index, row, key) : this.#oldEntryOf(index, row, key);
      if (entry && isNew) host.put(entry, key);

      if (isUnverified && mayStop) this.#verifyUnique(index, row);
      else if (isUnverified) backfill.hasViolation ||= !entry || this.#findDuplicate(index, row, 1) !== undefined;
    }
  }

  /** @internal Throw if this version cannot use a stored row. `bytes` is about what backfillRow() would add. */
  checkRow(backfill: Backfill | undefined, key: string, storedText: string): { row: Row; bytes: number } {
    const { row, text, isChecked } = this.#convert(backfill, key, storedText);
    const mismatch = this.schema && !isChecked && findMismatch(this.schema, row);
    if (mismatch)
      refuse(`a row of ${this.name} does not match its schema, so add a migration. ${mismatch}, in ${shorten(text)}`);

    let bytes = text.length - storedText.length;
    for (const index of this.indexes)
      if (backfill?.building.includes(this.nameOf(index)))
        bytes += this.#requireEntry(index, row, key).length + key.length + PAIR_OVERHEAD_BYTES;
    return { row, bytes };
  }

  /** @internal The part of a row's entry that no other row may share; undefined if the row is exempt or has none. */
  uniqueKeyOf(index: Index, row: Row, key: string): string | undefined {
    const entry = isExempt(index, row) ? undefined : this.#oldEntryOf(index, row, key);
    return entry?.slice(0, this.name.length - key.length);
  }

  /** @internal */
  describeDuplicate(index: Index, firstId: Id, secondId: Id, row: Row): string {
    const ids = [firstId, secondId].map((id) => shorten(encode(id)));
    return `the rows ${ids.join(' and ')} of ${this.name} have ${describeValues(index, row)}`;
  }

  /** @internal Variables are reset after each call, so a migration with a counter would give many rows one number. */
  checkRepeatable(backfill: Backfill, key: string, storedText: string): void {
    const first = this.#convert(backfill, key, storedText);
    const second = this.#convert(backfill, key, storedText);
    if (first.text !== second.text)
      throw this.#blame(first.row.id, 'migrated', 'a row migration must depend only on the row, but two runs differ');
  }

  /**
   * @param planned a function if the range is to be planned only when the loop begins
   * @param isPage whether the call may write while it reads these rows, or continue after them
   */
  *#rows(planned: Plan | (() => Plan), limit: number, isPage: boolean): Generator<Row, void> {
    const host = this.reader;
    const plan = typeof planned === 'function' ? planned() : planned;
    const isIndex = plan.name !== this.name;
    let checkpoint = isPage && !present.isReadOnly ? (plan.checkpoint ?? beginScan(plan)) : undefined;
    let last: Parameters<typeof endPage> | undefined;
    let secondToLast: typeof last;

    try {
      let backfill = this.#migrating();
      let cursor = plan.after;
      for (let left = limit; left > 0;) {
        const pair = host.next(plan.from, plan.to, cursor, plan.isReverse);
        if (!pair) return;

        cursor = pair[0];
        const key = isIndex ? pair[1] : pair[0];
        if (checkpoint?.markCount) {
          const admitted = admit(checkpoint, key);
          if (!admitted) continue;
          checkpoint = admitted;
        }

        const row = this.#read(backfill, key, isIndex ? host.get(key)! : pair[1]);
        secondToLast = last;
        last = checkpoint && [row, cursor, checkpoint];

        left--;
        yield row;
        if (checkpoint?.lastChange.next) checkpoint = catchUp(checkpoint, cursor);

        // In a blocking migration, the loop's body can complete the backfill.
        if (backfill && present.isMigrating) backfill = this.#migrating();
      }
    } finally {
      if (secondToLast) endPage(...secondToLast);
      if (last) endPage(...last);
    }
  }

  // Read the row back. The keys must be those that delete() will compute, whatever the row's getters do. And a
  // migration, which has more steps, must not write a row that no command can read.
  #encode(row: Row): { stored: Row; text: string } {
    const stepsBefore = native?.stepsLeft() ?? 0;
    const text = encode(row, ROW_DEPTH_MAX);
    const stored = decode(text);
    if (native && stepsBefore - native.stepsLeft() > ROW_STEP_SHARE_MAX)
      throw new RangeError(`this row of ${this.name} would take too many steps to read; split it into several rows`);

    const id = stored?.id;
    if (typeof id !== 'string' && typeof id !== 'number' && typeof id !== 'bigint')
      throw new TypeError(`a row of ${this.name} needs an id, which is a string, a number or a bigint`);
    return { stored, text };
  }

  // The schema describes the rows after the last migration, so it does not apply within a blocking one.
  #checkSchema(row: Row): void {
    const mismatch = this.schema && !present.isMigrating && findMismatch(this.schema, row);
    if (mismatch) throw new TypeError(`the row does not match the schema of ${this.name}. ${mismatch}`);
  }

  /** The backfill, if some rows may still need a migration. */
  #migrating(): Backfill | undefined {
    const backfill = this.migrations.length > 0 ? Backfill.load(this.reader, this.name) : undefined;
    return backfill?.migrations.length ? backfill : undefined;
  }

  #read(backfill: Backfill | undefined, key: string, text: string): Row {
    return backfill ? this.#convert(backfill, key, text).row : decode(text);
  }

  /** Apply the migrations that a stored row still needs. If there are any, this also checks the schema. */
  #convert(
    backfill: Backfill | undefined,
    key: string,
    storedText: string,
  ): { row: Row; text: string; isChecked: boolean } {
    const needed = backfill?.migrationsOf(key, storedText) ?? [];
    let text = withoutStamp(storedText);
    let row: Row = decode(text);
    if (!backfill || needed.length === 0) return { row, text, isChecked: false };

    const { id } = row;
    try {
      // Each migration gets the row as it would have been stored, however far the backfill was at the next upgrade.
      for (const { number, olderIndexes } of needed) {
        const migration = this.migrations.find((other) => other.number === number)!;
        const fixed = this.#fixedFields(backfill, olderIndexes);
        const before = fixed.map((field) => keyOf((row as Fields)[field], field));
        ({ stored: row, text } = this.#encode(migration.run(row)));

        const changed = fixed.find((field, at) => keyOf((row as Fields)[field], field) !== before[at]);
        if (changed !== undefined)
          throw new TypeError(`a row migration cannot change the id or an indexed field, but changes ${changed}`);
      }

      if (exceeds(text, VALUE_BYTES_MAX)) throw new RangeError('the new row is larger than 2 MiB');
      this.#checkSchema(row);
    } catch (error) {
      throw this.#blame(id, 'migrated', error);
    }
    return { row, text, isChecked: true };
  }

  // The fields that a migration must keep (BG6). An older index counts even while it is incomplete. It may become
  // complete between the dry run and the switch, and the migration would then fail on every row.
  #fixedFields(backfill: Backfill, olderIndexes: string[]): string[] {
    const fields = ['id'];
    for (const index of this.indexes) {
      const name = this.nameOf(index);
      if (!backfill.building.includes(name) || olderIndexes.includes(name)) fields.push(...index.fields);
    }
    return fields;
  }

  /** The entry of a stored row. Throws an error that names the row if it is unfit for the index. */
  #requireEntry(index: Index, row: Row, key: string): string {
    try {
      const entry = this.#entryOf(index, row, key);
      if (exceeds(entry, KEY_BYTES_MAX))
        throw new RangeError(`an index entry would have more than ${KEY_BYTES_MAX} bytes`);
      return entry;
    } catch (error) {
      throw this.#blame(row.id, 'indexed', error);
    }
  }

  /** An error that names the row, with the stack of its cause. */
  #blame(id: Id, verb: string, cause: unknown): Error {
    const why = cause instanceof Error ? cause.message : String(cause);
    const error = new Error(`row ${shorten(encode(id))} of ${this.name} cannot be ${verb}: ${why}`, { cause });
    if (native && cause instanceof Error && cause.stack) error.stack = cause.stack;
    return error;
  }

  // An incomplete index would give a wrong answer (BG6). A blocking migration cannot wait, so it completes the index.
  // It may be about to remove duplicates, so those are looked for afterwards.
  #requireComplete(index: string): void {
    const backfill = Backfill.load(this.reader, this.name);
    if (!backfill?.building.includes(index)) return;
    if (!present.isMigrating) throw new IncompleteIndex(index);

    const { unverified } = backfill;
    backfill.unverified = [];
    try {
      backfill.step(new Budget(Infinity, Infinity), (key, text) => this.backfillRow(backfill, key, text, true));
    } catch (error) {
      // If the migration caught this error, the rows so far would be converted again.
      native?.stop(String(error));
      throw error;
    }

    for (const name of unverified) backfill.setUnique(name, true);
    backfill.save();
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

  // A row may be older than an index, and unfit for it. It then has no entry, and must remain writable.
  #oldEntryOf(index: Index, row: Row, key: string): string | undefined {
    try {
      const entry = this.#entryOf(index, row, key);
      return exceeds(entry, KEY_BYTES_MAX) ? undefined : entry;
    } catch (error) {
      if (error instanceof TypeError) return undefined;
      throw error;
    }
  }

  /** Describes the row's values if more than `allowed` entries of a unique index have them. */
  #findDuplicate(index: Index, row: Row, allowed: number): string | undefined {
    const start = this.nameOf(index) + valuesOf(row, index.fields);
    if (this.reader.count(start, `${start}!`, '', false) <= allowed) return undefined;

    return isExempt(index, row) ? undefined : describeValues(index, row);
  }

  /** For a row that is not in the index yet. */
  #checkUnique(index: Index, row: Row): void {
    const duplicate = this.#findDuplicate(index, row, 0);
    if (duplicate) refuse(`another row of ${this.name} has ${duplicate}`);
  }

  // An incomplete index cannot tell whether a key is free, so a write that adds one must wait (TS8). A blocking
  // migration cannot wait. The backfill verifies its rows afterwards.
  #checkIncompleteUnique(backfill: Backfill, index: Index, row: Row, key: string, oldText: string | undefined): void {
    if (present.isMigrating || isExempt(index, row)) return;

    const old = oldText === undefined ? undefined : this.#readIfPossible(backfill, key, oldText);
    if (old && this.#oldEntryOf(index, old, key) === this.#entryOf(index, row, key)) return;

    present.postponement = new IncompleteIndex(this.nameOf(index));
    throw present.postponement;
  }

  // A row whose migration throws can still be replaced. Until then, it has the keys with which it was stored.
  #readIfPossible(backfill: Backfill, key: string, text: string): Row {
    try {
      return this.#read(backfill, key, text);
    } catch {
      return decodeStored(text);
    }
  }

  /** For a row that is in the index. */
  #verifyUnique(index: Index, row: Row): void {
    if (!this.#findDuplicate(index, row, 1)) return;

    const [first, second] = pairsOf(this.reader, this.nameOf(index) + valuesOf(row, index.fields));
    const [firstId, secondId] = [first!, second!].map(([, key]) => decodeStored(this.reader.get(key)).id);
    refuse(this.describeDuplicate(index, firstId, secondId, row));
  }

  // All that can throw comes before the first change, because a handler may catch the error and continue.
  #change(id: Id, row: Row | undefined, text: string): boolean {
    const host = this.writer;
    const key = this.name + keyOf(id);

    const oldText = this.indexes.length > 0 || present.scans?.has(this.name) ? host.get(key) : undefined;
    if (this.indexes.length > 0) this.#changeEntries(host, key, oldText, row);
    if (present.scans && row && oldText === undefined) recordChange(this.name, key, undefined, false);
    if (present.scans && !row && oldText !== undefined) recordChange(this.name, key, key, true);

    if (row) host.put(key, this.#migrating()?.stamp(key, text) ?? text);
    else if (!host.delete(key)) return false;

    if (this.isWatchable) this.#publish(host, id, text);
    return true;
  }

  /** An empty text is a deletion. */
  #publish(host: Host, id: Id, text: string): void {
    host.emit(`${this.name}/${id}`, `{"id":${encode(id)}${text ? `,"row":${text}` : ''}}`);
  }

  #changeEntries(host: Host, key: string, oldText: string | undefined, row: Row | undefined): void {
    const old: Row | undefined = decodeStored(oldText);

    // Check all unique indexes before changing any entry.
    const moves = [];
    let backfill: Backfill | undefined;
    for (let at = 0; at < this.indexes.length; at++) {
      const index = this.indexes[at]!;
      const before = old && this.#oldEntryOf(index, old, key);
      const after = row && this.#entryOf(index, row, key);

      // A pending migration may give the old row another key than the one that is stored.
      if (row && index.isUnique && (before !== after || this.migrations.length > 0)) {
        backfill ??= Backfill.load(host, this.name);
        if (backfill?.building.includes(this.nameOf(index)))
          this.#checkIncompleteUnique(backfill, index, row, key, oldText);
        else if (before !== after) this.#checkUnique(index, row);
      }
      if (before !== after) moves.push({ index, before, after });
    }

    for (let at = 0; at < moves.length; at++) {
      const { index, before, after } = moves[at]!;
      if (before) host.delete(before);
      if (after) host.put(after, key);
      if (present.scans) recordChange(this.nameOf(index), key, before, !after);
    }
  }

  // Choose the first index that serves the range, and compute the bounds of its keys. The table itself counts as an
  // index without fields, and every index ends with the id.
  #plan(range: Range<Row, any>): Plan {
    const { where = {}, from, to, after } = range;

    // A number or an empty string has no fields, and would select every row.
    if (typeof range !== 'object' || typeof where !== 'object')
      throw new TypeError('a range and its `where` must be objects, as in { where: { id: 7 } }');

    // A missing argument would otherwise find every row that lacks the field, such as all users without a token.
    const equal = Object.keys(where);
    for (let at = 0; at < equal.length; at++)
      if ((where as Fields)[equal[at]!] === undefined)
        throw new TypeError(`where.${equal[at]} is undefined; to find the rows that lack this field, pass null`);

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
      if (index !== BY_ID) this.#requireComplete(name);

      const start = name + valuesOf(where, sortedBy, equal.length);
      const keys = keysOfBounds(start, from as Ordered, to as Ordered);
      const plan: Plan = {
        name,
        from: keys[0],
        to: keys[1],
        after: after ? name + valuesOf(after, sortedBy) : '',
        isReverse: range.reverse ?? false,
        sortedBy,
        checkpoint: undefined,
      };

      const earlier = after && continuePage(plan, after);
      return earlier ? { ...plan, after: earlier.cursor, checkpoint: earlier.checkpoint } : plan;
    }

    const wanted = order === undefined || order === 'id' ? equal : [...equal, order];
    throw new TypeError(
      `${this.name} has no index for this range; declare .index(${wanted.map((field) => `'${field}'`).join(', ')})`,
    );
  }
}
