// SPDX-License-Identifier: Apache-2.0
// The catalog says which migrations the state has had, and which indexes it has. An upgrade brings the state to the new
// file's catalog, and leaves the work on large tables to backfills.
import { BACKFILL, Backfill, Budget, STEP_SHARE, countOf } from './backfill.js';
import { native, present, refuse } from './host.js';
import type { Checks } from './check.js';
import type { Host } from './host.js';
import { checked } from './index.js';
import { RowMigration } from './table.js';
import type { Table } from './table.js';

const KEY = '.catalog';

// This precedes the catalog while a backfill runs. It is stored in users' clusters, so the text never changes.
const UNFINISHED = 'wait_until_the_backfill_is_complete_or_rebuild_this_plugin_with_the_new_library ';

// The backfills of small tables end within the upgrade, up to this many rows and this many times a command's steps.
const IMMEDIATE_ROWS_MAX = 10_000;
const IMMEDIATE_STEPS_MAX = 3;

const UNCHANGED = '=';
const CHANGED = '!';

type Migration = RowMigration | (() => void);

interface Catalog {
  version: number;
  /** By table, and by the name of the index: whether the index is unique. */
  tables: [name: string, indexes: Record<string, boolean>][];
  /** By table: the fingerprint of its schema. Absent if no table has one. */
  schemas?: [table: string, fingerprint: string][];
}

/** An index may be declared twice. It is unique if either declaration says so. */
function indexesOf(table: Table<any>): Record<string, boolean> {
  const indexes: Record<string, boolean> = {};
  for (const index of table.indexes) indexes[table.nameOf(index)] ||= index.isUnique;
  return indexes;
}

const uniqueIndexesOf = ({ tables }: Catalog) =>
  tables.flatMap(([, indexes]) => Object.keys(indexes).filter((index) => indexes[index]));

export class Upgrade {
  #tables: Table<any>[];
  #migrations: Record<string, Migration>;
  #catalog: Catalog;
  #text: string;

  constructor(tables: Table<any>[], migrations: Record<string, Migration>, fingerprints: Record<string, string>) {
    const numbers = Object.keys(migrations);
    const version = numbers.length > 0 ? Number(numbers.at(-1)) : 1;

    // Old migrations may be deleted, so the numbers need not start at 2, but they must be consecutive.
    const first = version - numbers.length + 1;
    const areConsecutive = numbers.every((number, at) => Number(number) === first + at);
    if (!Number.isInteger(version) || first < 2 || !areConsecutive) {
      throw new TypeError(`the migrations must have the numbers 2, 3, 4 and so on, but have ${numbers.join(', ')}`);
    }

    this.#tables = tables;
    this.#migrations = migrations;
    this.#catalog = { version, tables: tables.map((table) => [table.name, indexesOf(table)]) };

    const known = tables.filter(({ name, schema }) => schema && Object.hasOwn(fingerprints, name));
    if (known.length > 0) this.#catalog.schemas = known.map(({ name }) => [name, fingerprints[name]!]);

    this.#text = JSON.stringify(this.#catalog);
    this.#numberMigrations();
  }

  /**
   * lockstep calls convert() only if this text changes. So the text has a hash (FNV-1a) of the catalog, and of the row
   * migrations that a backfill may need.
   */
  get version(): string {
    const numbers = this.#tables.map(({ migrations }) => migrations.map(({ number }) => number));
    const hash = [...(this.#text + JSON.stringify(numbers))].reduce(
      (sum, letter) => Math.imul(sum ^ letter.charCodeAt(0), 0x01000193),
      0x811c9dc5,
    );
    return `${this.#catalog.version}+${(hash >>> 0).toString(16).padStart(8, '0')}`;
  }

  begin(host: Host): void {
    host.put(KEY, countOf(host, BACKFILL) > 0 ? UNFINISHED + this.#text : this.#text);
  }

  /**
   * Blocking migrations can use the new indexes, and remove the duplicates that a new unique index would reject.
   * @returns the changes, for checksFor()
   */
  convert(host: Host): string {
    const stored = host.get(KEY) ?? refuse('the state was not written by a machine in TypeScript');
    const text = stored.startsWith(UNFINISHED) ? stored.slice(UNFINISHED.length) : stored;
    const old: Catalog = JSON.parse(text);
    const { version } = this.#catalog;
    if (old.version > version)
      refuse(
        `the data has had migration ${old.version}, which this file lacks. ` +
          `To go back, undo it in a new migration ${old.version + 1}`,
      );

    this.#checkUnfinished(host);
    if (text === this.#text) return '';

    this.#changeIndexes(host, old);
    for (let number = old.version + 1; number <= version; number++) this.#migrate(host, old, number);

    this.#startBackfills(host, old);
    this.#checkNames(host, old);
    this.begin(host);
    return this.#describeChanges(old);
  }

  /**
   * What the dry run must look for. Every put() checks the schema, so an unchanged one needs no pass. Duplicates are no
   * reason to hold up a rollback, nor an upgrade that has inherited them.
   * @param changes from convert(); empty if the catalog has not changed
   */
  checksFor(changes: string, isRollback: boolean): Checks {
    const fingerprints = new Map(this.#catalog.schemas);
    const isUnchanged = (name: string, at: number) => fingerprints.has(name) && (!changes || changes[at] === UNCHANGED);
    const isNew = (_: string, at: number) => changes[this.#tables.length + at] === CHANGED;

    return {
      changedTables: this.#tables.filter(({ name, schema }, at) => schema && !isUnchanged(name, at)),
      newUniqueIndexes: isRollback ? [] : uniqueIndexesOf(this.#catalog).filter(isNew),
    };
  }

  /** The handler of a backfill's timer. An old dead letter may arrive after the end. */
  continueBackfill(host: Host, table: string): void {
    const backfill = Backfill.load(host, table);
    if (backfill) this.#step(backfill, new Budget(), !backfill.buildsUniqueIndex);
    if (countOf(host, BACKFILL) === 0) this.begin(host);
  }

  report(host: Host): void {
    for (const { table, done, left, isRunning } of Backfill.all(host))
      native?.reportBackfill(table, done, done + left, isRunning);
  }

  /**
   * A character for each table, and then one for each unique index. A blocking migration can write any table, and does
   * so without the schema.
   */
  #describeChanges(old: Catalog): string {
    const hasBlocked = Object.entries(this.#migrations).some(
      ([number, migration]) => Number(number) > old.version && !(migration instanceof RowMigration),
    );
    const before = new Map(old.schemas);
    const after = new Map(this.#catalog.schemas);

    const isUnchanged = (name: string) => !hasBlocked && before.get(name) === after.get(name);
    const oldUnique = uniqueIndexesOf(old);

    const tables = this.#tables.map(({ name }) => isUnchanged(name));
    const indexes = uniqueIndexesOf(this.#catalog).map((index) => oldUnique.includes(index));
    return [...tables, ...indexes].map((isSame) => (isSame ? UNCHANGED : CHANGED)).join('');
  }

  #numberMigrations(): void {
    const declared = this.#tables.flatMap(({ migrations }) => migrations);
    for (const migration of declared) migration.number = undefined;

    for (const [number, migration] of Object.entries(this.#migrations)) {
      checked(migration instanceof RowMigration ? migration.convert : migration);
      if (!(migration instanceof RowMigration)) continue;

      if (!declared.includes(migration)) throw new TypeError(`the table of migration ${number} is not exported`);
      if (migration.number) throw new TypeError(`migration ${number} needs its own call of migrate()`);
      migration.number = Number(number);
    }

    // In Node.js, several versions of a state machine may share a table.
    const unused = native && declared.find(({ number }) => !number);
    if (unused)
      throw new TypeError(
        `a migration has no number; write: export const migrations = { 2: ${unused.table.name}.migrate(...) }`,
      );
  }

  #checkUnfinished(host: Host): void {
    for (const { table, migrations } of Backfill.all(host)) {
      for (const { number } of migrations) {
        const migration = this.#migrations[number];
        if (migration instanceof RowMigration && migration.table.name === table) continue;
        refuse(`the backfill of ${table} still needs row migration ${number}, which this file no longer has`);
      }
    }
  }

  #changeIndexes(host: Host, old: Catalog): void {
    const oldTables = new Map(old.tables);
    const newTables = new Map(this.#catalog.tables);

    for (const table of new Set([...oldTables.keys(), ...newTables.keys()])) {
      const before = oldTables.get(table) ?? {};
      const after = newTables.get(table) ?? {};
      const backfill = Backfill.load(host, table) ?? new Backfill(host, table);

      for (const index in before) if (!(index in after)) backfill.dropIndex(index);
      for (const [index, isUnique] of Object.entries(after)) {
        if (!(index in before)) backfill.addIndex(index);
        if (before[index] !== isUnique) backfill.setUnique(index, isUnique);
      }
      backfill.save();
    }
  }

  #migrate(host: Host, old: Catalog, number: number): void {
    const migration =
      this.#migrations[number] ?? refuse(`the data needs migration ${number}, which this file no longer has`);

    if (migration instanceof RowMigration) {
      const { name } = migration.table;
      const backfill = Backfill.load(host, name) ?? new Backfill(host, name);
      const oldIndexes = new Map(old.tables).get(name) ?? {};
      backfill.addMigration(number, Object.keys(oldIndexes));
      backfill.save();
    } else {
      present.isMigrating = true;
      migration();
      present.isMigrating = false;
    }
  }

  /** Complete the small backfills, the smallest first, and schedule the others, even those that had stopped. */
  #startBackfills(host: Host, old: Catalog): void {
    // A row may begin only while it has as many steps as in the background.
    const spareSteps = (native?.stepsLeft() ?? Infinity) - (1 - STEP_SHARE);
    const budget = new Budget(IMMEDIATE_ROWS_MAX, Math.min(IMMEDIATE_STEPS_MAX, spareSteps));
    const oldUnique = uniqueIndexesOf(old);

    for (const backfill of Backfill.all(host).sort((a, b) => a.left - b.left)) {
      // A duplicate that the previous version already has would reject this upgrade.
      const mayInheritDuplicates = backfill.unverified.some((index) => oldUnique.includes(index));
      if (backfill.left <= budget.rows && !mayInheritDuplicates) this.#step(backfill, budget, true);
      else backfill.save();
    }
  }

  // The backfill of a table that is gone only drops entries, and visits no row.
  #step(backfill: Backfill, budget: Budget, mayStop: boolean): void {
    const table = this.#tables.find(({ name }) => name === backfill.table);
    backfill.step(budget, (key, text) => table!.backfillRow(backfill, key, text, mayStop));
  }

  // A table that is gone keeps its rows, as a rollback needs. But if another table comes in its place, an export was
  // probably renamed.
  #checkNames(host: Host, old: Catalog): void {
    const lacks = ({ tables }: Catalog, name: string) => !tables.some(([other]) => other === name);
    const [gone] = old.tables.find(([name]) => lacks(this.#catalog, name) && countOf(host, name) > 0) ?? [];
    const [added] = this.#catalog.tables.find(([name]) => lacks(old, name)) ?? [];
    if (gone && added)
      refuse(
        `the table ${gone} has rows, but is gone, and ${added} is new. ` +
          `To rename a table, export both, and move the rows in a migration`,
      );
  }
}
