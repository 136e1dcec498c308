// SPDX-License-Identifier: Apache-2.0
// A backfill is the unfinished work of upgrades on one table. Its timer first deletes the entries of obsolete indexes,
// and then makes one pass over the rows, which converts them and fills new indexes.
//
// Each row migration has a range of keys that it has not reached yet. A command that writes a row in such a range puts
// a *stamp* before the JSON: the number of the newest migration that the row has had. The pass removes the stamps, so
// a finished backfill leaves no trace (TS7).
//
// No write can add a key to an incomplete unique index, and that includes the repair of a row. So a pass that builds
// such an index does not stop at a duplicate. It completes the index, and a second pass then stops at the row (TS8).
import { native } from './host.js';
import type { Host } from './host.js';
import { decode } from './json.js';

/**
 * The beginning of a backfill's key and of its timer's name; ../runtime/engine.c has it too. The managed runtime lets a
 * timer with such a name overtake a backlog of other timers.
 */
export const BACKFILL = '.backfill';

/** @internal The pairs whose keys begin with this name, and come after the key `after`. */
export function* pairsOf(host: Host, name: string, after = ''): Generator<[key: string, value: string]> {
  let pair = host.next(name, `${name}!`, after, false);
  while (pair) {
    yield pair;
    pair = host.next(name, `${name}!`, pair[0], false);
  }
}

export const countOf = (host: Host, name: string, after = '') => host.count(name, `${name}!`, after, false);

export const withoutStamp = (text: string) => (text[0] === '{' ? text : text.slice(text.indexOf('{')));

/** A row as it was last written, without the migrations that it still needs. */
export const decodeStored = (text: string | undefined) => (text === undefined ? text : decode(withoutStamp(text)));

/** After this share of a command's steps, no further row begins. The rest is enough for the most expensive row. */
export const STEP_SHARE = 0.1;

/** Limits the work of one call, so that commands do not wait long. */
export class Budget {
  #rows: number;
  #stepsMin: number;

  /** @param steps as a multiple of a command's limit */
  constructor(rows = 1000, steps = STEP_SHARE) {
    this.#rows = rows;
    this.#stepsMin = (native?.stepsLeft() ?? 0) - steps;
  }

  get rows(): number {
    return this.#rows;
  }

  get hasSteps(): boolean {
    return (native?.stepsLeft() ?? 0) >= this.#stepsMin;
  }

  /** Returns whether another row may begin. */
  take(): boolean {
    return this.#rows-- > 0 && this.hasSteps;
  }
}

/** The rows in after < key <= last need this migration, unless their stamp says otherwise. */
export interface PendingMigration {
  number: number;
  after: string;
  last: string;
  /** The incomplete indexes of earlier upgrades, whose fields the migration may not change. */
  olderIndexes: string[];
}

/** The public fields are stored as JSON in users' clusters. Indexes have their full names. */
export class Backfill {
  /** In ascending order. */
  migrations: PendingMigration[] = [];
  /** Indexes that still have obsolete entries after a key. Such an index may also be in `building`. */
  dropping: { index: string; after: string }[] = [];
  /** Indexes that lack entries, and so cannot be read. */
  building: string[] = [];
  /** Unique indexes that may have duplicates. */
  unverified: string[] = [];
  /** The pass has gone past a row that violates a unique index. */
  hasViolation = false;
  /** The rows that the pass has yet to visit. Later rows are newer than the backfill, so inserts cannot outrun it. */
  after = '';
  last = '';
  /** For the operator: the rows and entries since the last upgrade. */
  done = 0;

  readonly #host: Host;
  readonly #table: string;

  constructor(host: Host, table: string) {
    this.#host = host;
    this.#table = table;
  }

  static load(host: Host, table: string): Backfill | undefined {
    const text = host.get(`${BACKFILL} ${table}`);
    return text === undefined ? undefined : Object.assign(new Backfill(host, table), JSON.parse(text));
  }

  static all(host: Host): Backfill[] {
    return Array.from(pairsOf(host, BACKFILL), ([key]) => Backfill.load(host, key.slice(BACKFILL.length + 1))!);
  }

  get table(): string {
    return this.#table;
  }

  /** False while the timer is a dead letter. */
  get isRunning(): boolean {
    return this.#host.getTimer(`${BACKFILL}/${this.#table}`) !== undefined;
  }

  get visitsRows(): boolean {
    return this.migrations.length + this.building.length + this.unverified.length > 0;
  }

  get buildsUniqueIndex(): boolean {
    return this.building.some((index) => this.unverified.includes(index));
  }

  /** How many rows and obsolete entries remain. */
  get left(): number {
    let count = this.visitsRows ? this.#host.count(this.#table, `${this.last}\0`, this.after, false) : 0;
    for (const { index, after } of this.dropping) count += countOf(this.#host, index, after);
    return count;
  }

  /** Store the backfill and schedule its next step, or remove it if it is complete. */
  save(): void {
    const key = `${BACKFILL} ${this.#table}`;
    const timer = `${BACKFILL}/${this.#table}`;

    if (this.visitsRows || this.dropping.length > 0) {
      this.#host.put(key, JSON.stringify(this));
      this.#host.setTimer(timer, '', 0);
    } else {
      this.#host.delete(key);
      this.#host.cancelTimer(timer);
    }
  }

  /** The migrations that a stored row still needs. */
  migrationsOf(key: string, text: string): PendingMigration[] {
    const stamp = text[0] === '{' ? 0 : parseInt(text);
    const needed = [];
    for (let at = 0; at < this.migrations.length; at++) {
      const migration = this.migrations[at]!;
      if (migration.number > stamp && key > migration.after && key <= migration.last) needed.push(migration);
    }
    return needed;
  }

  /** The text to store for a row that is up to date. */
  stamp(key: string, json: string): string {
    return `${this.migrationsOf(key, json).at(-1)?.number ?? ''}${json}`;
  }

  /** @param oldIndexes those that the table had before this upgrade */
  addMigration(number: number, oldIndexes: string[]): void {
    const olderIndexes = this.building.filter((index) => oldIndexes.includes(index));
    this.#restart();
    this.migrations.push({ number, after: '', last: this.last, olderIndexes });

    // The migration may change the fields of a new index, whose entries would then be wrong.
    for (const index of this.building) if (!olderIndexes.includes(index)) this.#clear(index);
  }

  addIndex(index: string): void {
    this.#restart();
    this.building.push(index);
  }

  setUnique(index: string, isUnique: boolean): void {
    this.unverified = this.unverified.filter((other) => other !== index);
    if (!isUnique) return;

    this.#restart();
    this.unverified.push(index);
  }

  dropIndex(index: string): void {
    this.building = this.building.filter((other) => other !== index);
    for (const migration of this.migrations)
      migration.olderIndexes = migration.olderIndexes.filter((other) => other !== index);

    this.setUnique(index, false);
    this.#clear(index);
  }

  /** Continue within the budget, and save the progress. `visit` brings one row and its index entries up to date. */
  step(budget: Budget, visit: (key: string, text: string) => void): void {
    const isComplete = this.#dropEntries(budget) && (!this.visitsRows || this.#visitRows(budget, visit));
    if (isComplete) {
      this.migrations = [];
      this.building = [];
      if (this.hasViolation) this.#restart();
      else this.unverified = [];
    }

    // After a restart, an older migration is ahead of the pass.
    for (const migration of this.migrations) if (migration.after < this.after) migration.after = this.after;
    this.save();
  }

  #clear(index: string): void {
    this.dropping = this.dropping.filter((other) => other.index !== index);
    if (countOf(this.#host, index) > 0) this.dropping.push({ index, after: '' });
  }

  #restart(): void {
    this.after = '';
    this.done = 0;
    this.hasViolation = false;
    this.#includeNewRows();
  }

  // The end never moves back, because the pass must reach every key that can get a stamp.
  #includeNewRows(): void {
    const [last = this.#table] = this.#host.next(this.#table, `${this.#table}!`, '', true) ?? [];
    if (last > this.last) this.last = last;
  }

  #dropEntries(budget: Budget): boolean {
    while (this.dropping.length > 0) {
      const drop = this.dropping[0]!;
      for (const [key] of pairsOf(this.#host, drop.index, drop.after)) {
        if (!budget.take()) return false;
        this.#host.delete(key);
        drop.after = key;
        this.done++;
      }

      // If the index is being built again, new rows may have lost their entries too.
      this.dropping.shift();
      this.#includeNewRows();
    }
    return true;
  }

  #visitRows(budget: Budget, visit: (key: string, text: string) => void): boolean {
    for (const [key, text] of pairsOf(this.#host, this.#table, this.after)) {
      if (key > this.last) break;
      if (!budget.take()) return false;

      visit(key, text);
      this.after = key;
      this.done++;
    }
    return true;
  }
}
