// SPDX-License-Identifier: Apache-2.0
// The catalog says which migrations the state has had, and which indexes it has. An upgrade brings the state to the new
// file's catalog.
import { refuse } from './host.js';
import type { Host } from './host.js';
import { pairsOf } from './table.js';
import type { Index, Table } from './table.js';

const KEY = '.catalog';

interface Catalog {
  version: number;
  /** By table, and by the name of the index: whether the index is unique. */
  tables: [name: string, indexes: Record<string, boolean>][];
}

export class Upgrade {
  #tables: Table<any>[];
  #migrations: Record<string, () => void>;
  #catalog: Catalog;
  #text: string;

  constructor(tables: Table<any>[], migrations: Record<string, () => void>) {
    const numbers = Object.keys(migrations);
    const version = numbers.length > 0 ? Number(numbers.at(-1)) : 1;

    // Old migrations may be deleted, so the numbers need not start at 2, but they must be consecutive.
    const first = version - numbers.length + 1;
    const areConsecutive = numbers.every((number, at) => Number(number) === first + at);
    if (!Number.isInteger(version) || first < 2 || !areConsecutive) {
      throw new TypeError(`the migrations must have the numbers 2, 3, 4 and so on, but have ${numbers.join(', ')}`);
    }

    const indexesOf = (table: Table<any>) =>
      Object.fromEntries(table.indexes.map((index) => [table.nameOf(index), index.isUnique]));
    this.#tables = tables;
    this.#migrations = migrations;
    this.#catalog = { version, tables: tables.map((table) => [table.name, indexesOf(table)]) };
    this.#text = JSON.stringify(this.#catalog);
  }

  /** lockstep converts the state only if this text changes, so the text has a hash of the catalog (FNV-1a). */
  get version(): string {
    const hash = [...this.#text].reduce((sum, letter) => Math.imul(sum ^ letter.charCodeAt(0), 0x01000193), 0x811c9dc5);
    return `${this.#catalog.version}+${(hash >>> 0).toString(16).padStart(8, '0')}`;
  }

  begin(host: Host): void {
    host.put(KEY, this.#text);
  }

  /** Migrations can use the new indexes, and can remove the duplicates that a new unique index would reject. */
  convert(host: Host): void {
    const text = host.get(KEY) ?? refuse('the state was not written by a machine in TypeScript');
    if (text === this.#text) return;

    const old: Catalog = JSON.parse(text);
    const { version } = this.#catalog;
    if (old.version > version)
      refuse(
        `the data has had migration ${old.version}, which this file lacks. ` +
          `To go back, undo it in a new migration ${old.version + 1}`,
      );

    const added = this.#changeIndexes(host, old);
    for (let number = old.version + 1; number <= version; number++) {
      const migrate =
        this.#migrations[number] ?? refuse(`the data needs migration ${number}, which this file no longer has`);
      migrate();
    }

    for (const [table, index] of added) table.checkUnique(index);
    this.#checkNames(host, old);
    this.begin(host);
  }

  /** Drop obsolete indexes, and build and return those that are new or have changed their uniqueness. */
  #changeIndexes(host: Host, old: Catalog): [Table<any>, Index][] {
    const indexesOf = ({ tables }: Catalog) => new Map(tables.flatMap(([, indexes]) => Object.entries(indexes)));
    const before = indexesOf(old);
    const after = indexesOf(this.#catalog);

    for (const name of before.keys()) {
      if (after.has(name)) continue;
      for (const [key] of pairsOf(host, name)) host.delete(key);
    }

    const added: [Table<any>, Index][] = [];
    for (const table of this.#tables) {
      for (const index of table.indexes) {
        if (before.get(table.nameOf(index)) === index.isUnique) continue;
        table.build(index);
        added.push([table, index]);
      }
    }
    return added;
  }

  // A table that is gone keeps its rows, as a rollback needs. But if another table comes in its place, an export was
  // probably renamed.
  #checkNames(host: Host, old: Catalog): void {
    const lacks = ({ tables }: Catalog, name: string) => !tables.some(([other]) => other === name);
    const [gone] =
      old.tables.find(([name]) => lacks(this.#catalog, name) && host.count(name, `${name}!`, '', false) > 0) ?? [];
    const [added] = this.#catalog.tables.find(([name]) => lacks(old, name)) ?? [];
    if (gone && added)
      refuse(
        `the table ${gone} has rows, but is gone, and ${added} is new. ` +
          `To rename a table, export both, and move the rows in a migration`,
      );
  }
}
