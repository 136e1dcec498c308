// SPDX-License-Identifier: Apache-2.0
// Backfills in Node.js. The budget of a step is a few rows here, so that small tables behave like large ones.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { command, query, table, timer } from 'lockstep-machine';
import { Refused, Simulation, State } from 'lockstep-machine/testing';
import * as z from 'zod';

// The package does not export these files.
const importInternal = (name: string) => import(`./node_modules/lockstep-machine/${name}.js`);
const { Budget } = await importInternal('backfill');
const { serve } = await importInternal('serve');

interface Served {
  call(kind: string, client: string, text: string): [code: number, reply: string];
}

Error.stackTraceLimit = 0; // thousands of reads are rejected, and each stack trace would be mapped to the sources

let rowsLeft = 0;
Budget.prototype.take = function () {
  return this.rows === Infinity || rowsLeft-- > 0;
};

/** Unlike a Simulation, this runs a backfill only when asked. */
class Replica {
  readonly state = new State();
  /** The rows as a watcher has them. */
  readonly watched = new Map<number, unknown>();
  #served!: Served;
  #code = (): unknown => undefined;

  constructor(exports: object) {
    this.#start(exports, 'init');
  }

  get isBusy(): boolean {
    return this.state.timers.keys.length > 0;
  }

  upgrade(exports: object): void {
    this.#start(exports, 'convert');
  }

  run(code: () => unknown, kind: 'command' | 'query' | 'timer' = 'command'): any {
    let result;
    this.#code = () => void (result = code());
    this.#call(this.#served, kind, kind === 'timer' ? 'later/1' : kind === 'query' ? 'read' : 'run');
    return result;
  }

  check(kind: 'check' | 'invariant'): void {
    this.#call(this.#served, kind, '');
  }

  step(rows = 1000): void {
    rowsLeft = rows;
    this.#call(this.#served, 'timer', '.backfill/rows');
  }

  #start(exports: object, kind: string): void {
    const run = () => this.#code();
    const served = serve({ ...exports, run: command(run), read: query(run), later: timer(run) }, this.state);
    rowsLeft = 0;
    this.#call(served, kind, '');
    this.#served = served;
  }

  #call(served: Served, kind: string, text: string): void {
    const events: { id: number; row?: unknown }[] = [];
    Object.assign(this.state, { undo: [], emit: (_: string, data: string) => events.push(JSON.parse(data)) });
    try {
      const [code, reply] = served.call(kind, '', text);
      if (code !== 0) throw new Refused(code, reply);
    } catch (error) {
      for (const step of this.state.undo.reverse()) step();
      throw error;
    }

    for (const { id, row } of events) {
      if (row) this.watched.set(id, row);
      else this.watched.delete(id);
    }
  }
}

interface Row {
  id: number;
  a: number;
  b: number;
  /** The migrations that the row has had. */
  trail: string;
}
type Indexed = 'a' | 'b';

/** Mixes writes, steps and upgrades, beside a model in which each migration takes effect immediately. */
class Scenario {
  #seed: number;
  #model = new Map<number, Row>();
  #changes: { convert: (row: Row) => Row; blocks: boolean }[] = [];
  #indexes: Indexed[] = [];
  #isUnique = false;
  #rows = table<Row>().watchable();
  #replica = new Replica({ rows: this.#rows });

  constructor(seed: number) {
    this.#seed = seed;
  }

  play(): void {
    for (let round = 0; round < 120; round++) {
      const choice = this.#random(10);
      if (choice < 5) this.#write();
      else if (choice < 6) this.#scanAndWrite();
      else if (choice < 9) this.#replica.step(1 + this.#random(6));
      else this.#upgrade();
      this.#compare();
    }

    this.#replica.step();
    this.#compare();
    assert.deepEqual(this.#replica.watched, this.#model);

    // Nothing remains but the catalog, the rows and their entries.
    const { map } = this.#replica.state;
    assert.equal(map.keys.length, 1 + this.#model.size * (1 + this.#indexes.length));
    assert.match(map.get('.catalog')!, /^\{/);
  }

  #random(count: number): number {
    this.#seed = (this.#seed * 48271) % 0x7fffffff;
    return this.#seed % count;
  }

  #write(): void {
    const row = { id: this.#random(16), a: this.#random(3), b: this.#random(30), trail: '' };

    // Some writes keep the row's key, and some take the key that it had before the last migration.
    const old = this.#model.get(row.id);
    if (old && this.#random(2) === 0) row.b = old.b - this.#random(2);
    const hasTwin = [...this.#model.values()].some(({ id, b }) => b === row.b && id !== row.id);

    const put = () => this.#replica.run(() => this.#rows.put(row));
    const mustWait = this.#isUnique && this.#model.get(row.id)?.b !== row.b && this.#list('b') === undefined;

    // A unique index rejects every duplicate, however far its backfill is.
    if (mustWait) assert.throws(put, { code: 1019 });
    else if (hasTwin && this.#isUnique) assert.throws(put, /another row of rows has the same b/);

    if (hasTwin) {
      assert.equal(
        this.#replica.run(() => this.#rows.delete(row.id)),
        this.#model.delete(row.id),
      );
    } else if (!mustWait) {
      put();
      this.#model.set(row.id, row);
    }
  }

  /** Move every row ahead in the index of `a`, if that can be read. */
  #scanAndWrite(): void {
    const orderBy = this.#indexes.includes('a') && this.#list('a') ? 'a' : 'id';
    const raise = (row: Row) => ({ ...row, a: (row.a + 1) % 4 });

    this.#replica.run(() => {
      for (const row of this.#rows.scan({ orderBy })) this.#rows.put(raise(row));
    });
    for (const [id, row] of this.#model) this.#model.set(id, raise(row));
  }

  #upgrade(): void {
    const old = this.#indexes;
    this.#indexes = (['a', 'b'] as const).filter(() => this.#random(3) > 0);

    // A blocking migration completes the indexes, after which no row migration may change their fields.
    let mayChangeB = !old.includes('b');
    for (let count = this.#random(3); count > 0; count--) {
      const number = this.#changes.length + 2;
      const blocks = this.#random(8) === 0;
      mayChangeB &&= !blocks;

      const shift = mayChangeB ? 1 : 0;
      const convert = (row: Row) => ({ ...row, b: row.b + shift, trail: `${row.trail} ${number}` });
      this.#changes.push({ convert, blocks });
      for (const [id, row] of this.#model) this.#model.set(id, convert(row));
    }

    const rows = table<Row>().watchable();
    if (this.#indexes.includes('a')) rows.index('a');
    this.#isUnique = this.#indexes.includes('b') && this.#random(3) > 0;
    if (this.#indexes.includes('b')) rows[this.#isUnique ? 'unique' : 'index']('b');

    const rewrite = (convert: (row: Row) => Row) => () => {
      for (const row of rows.scan()) {
        if (this.#random(8) === 0) rows.count({ orderBy: this.#indexes[0] });
        rows.put(convert(row));
      }
    };
    const migrations = this.#changes.map(({ convert, blocks }, at) => [
      at + 2,
      blocks ? rewrite(convert) : rows.migrate(convert),
    ]);

    this.#rows = rows;
    this.#replica.upgrade({ rows, migrations: Object.fromEntries(migrations) });
  }

  /** Returns undefined while the index is incomplete. */
  #list(orderBy: Indexed | 'id'): Row[] | undefined {
    try {
      return this.#replica.run(() => this.#rows.list({ orderBy }));
    } catch (error) {
      if (this.#replica.isBusy && /still being built/.test(String(error))) return undefined;
      throw error;
    }
  }

  #compare(): void {
    for (const field of ['id', ...this.#indexes] as const) {
      const expected = [...this.#model.values()].sort((x, y) => x[field] - y[field] || x.id - y.id);
      assert.equal(JSON.stringify(this.#list(field) ?? expected), JSON.stringify(expected));
    }
  }
}

test('each migration takes effect once per row, and each readable index equals a scan', () => {
  const first = 1 + (Number(process.env.LOCKSTEP_SEED ?? 1) % 1e9);
  for (let seed = first; seed < first + Number(process.env.ROUNDS ?? 30); seed++) {
    try {
      new Scenario(seed).play();
    } catch (error) {
      console.log(`the seed is ${seed}`);
      throw error;
    }
  }
});

function replicaWith(...values: unknown[]): Replica {
  const rows = table<any>().index('kind');
  const replica = new Replica({ rows });
  replica.run(() => values.map((value) => rows.put({ id: rows.nextId(), kind: 1, value })));
  return replica;
}

test('a row that cannot be converted or indexed stops the backfill, and can be replaced or deleted', () => {
  const replica = replicaWith('a', {}, 'c'.repeat(5000));
  const rows = table<any>().index('value');
  replica.upgrade({ rows, migrations: { 2: rows.migrate((row) => ({ ...row, value: row.value.toUpperCase() })) } });

  assert.equal(replica.run(() => rows.get(1)).value, 'A');
  assert.throws(() => replica.run(() => rows.get(2)), /row 2 of rows cannot be migrated/);
  assert.throws(() => replica.step(), /row 2 of rows cannot be migrated/);

  replica.run(() => rows.put({ id: 2, value: 'b' }));
  assert.throws(() => replica.step(), /row 3 of rows cannot be indexed/);

  replica.run(() => rows.delete(3));
  replica.step();
  assert.equal(replica.run(() => rows.list({ orderBy: 'value' }).map(({ value }) => value)).join(), 'A,b');
});

test('a key for an incomplete unique index waits, even if the handler catches the error', () => {
  const replica = replicaWith('a', 'b');
  const rows = table<any>().unique('value');
  replica.upgrade({ rows });

  const signUp = () => {
    try {
      return rows.put({ id: 3, value: 'c' });
    } catch {
      return 'taken';
    }
  };
  assert.throws(() => replica.run(signUp), { code: 1019 });
  assert.throws(() => replica.run(signUp, 'timer'), { code: 1009 });

  const read = () => rows.count({ orderBy: 'value' });
  assert.throws(() => replica.run(read), { code: 1019 });
  assert.throws(() => replica.run(read, 'query'), { code: 1002 });

  replica.run(() => [rows.put({ id: 4 }), rows.put({ id: 1, value: 'a', kind: 2 }), rows.delete(2)]);
  replica.step();
  assert.equal(replica.run(signUp).id, 3);
});

test('a unique index is completed before an old duplicate or an unfit row stops its backfill', () => {
  for (const [second, reason] of [
    ['a', /the rows 1 and 2 of rows have the same value/],
    [{}, /row 2 of rows cannot be indexed/],
  ] as const) {
    const replica = replicaWith('a', second, 'c');
    const rows = table<any>().unique('value').index('value');
    replica.upgrade({ rows });
    replica.step();
    assert.throws(() => replica.step(), reason);

    assert.throws(() => replica.run(() => rows.put({ id: 2, value: 'c' })), /another row/);
    replica.run(() => rows.put({ id: 2, value: 'b' }));
    replica.step();
    assert.equal(replica.isBusy, false);
    assert.equal(replica.run(() => rows.list({ orderBy: 'value' }).map(({ value }) => value)).join(), 'a,b,c');
  }
});

test('an ordinary index that is made unique rejects duplicates without a wait', () => {
  const replica = replicaWith('a');
  replica.upgrade({ rows: table<any>().index('value') });
  replica.step();

  const rows = table<any>().unique('value');
  replica.upgrade({ rows });
  replica.run(() => rows.put({ id: 2, value: 'b' }));
  assert.throws(() => replica.run(() => rows.put({ id: 3, value: 'a' })), /another row/);
});

test('a row migration keeps the id and the indexed fields, and uses no table', () => {
  for (const [convert, reason] of [
    [(row: any) => ({ ...row, id: 7 }), /but changes id/],
    [(row: any) => Object.assign(row, { kind: 2 }), /but changes kind/],
    [() => ({}), /needs an id/],
    [() => undefined, /must return the new row/],
    [() => table().get(1), /only a handler can use a table/],
  ] as const) {
    const replica = replicaWith(1);
    const rows = table<any>().index('kind');
    replica.upgrade({ rows, migrations: { 2: rows.migrate(convert) } });
    assert.throws(() => replica.step(), reason);
  }
});

test('whether a migration may change a field does not depend on the progress of an older index', () => {
  for (const indexedRows of [1, 2]) {
    const replica = replicaWith(1, 2);
    replica.upgrade({ rows: table<any>().index('kind').index('size') });
    replica.step(indexedRows);

    const upgradeTo = (rows = table<any>()) =>
      replica.upgrade({ rows, migrations: { 2: rows.migrate((row) => ({ ...row, size: 7 })) } });
    upgradeTo(table<any>().index('size'));
    assert.throws(() => replica.check('check'), /but changes size/);

    // An index that is removed and added again is new.
    upgradeTo();
    upgradeTo(table<any>().index('size'));
    replica.check('check');
  }
});

test('the dry run rejects a row migration that counts in a variable', () => {
  const replica = replicaWith(1, 2);
  const rows = table<any>();
  let count = 0;

  replica.upgrade({ rows, migrations: { 2: rows.migrate((row) => ({ ...row, number: ++count })) } });
  assert.throws(() => replica.check('check'), /must depend only on the row/);
});

test('an invariant that reads a new index counts only when that index is complete', () => {
  const replica = replicaWith(1, 2);
  const rows = table<any>().index('value');
  replica.upgrade({ rows, invariant: () => assert.equal(rows.count({ orderBy: 'value' }), 0, 'violated') });
  replica.check('invariant');

  replica.step();
  assert.throws(() => replica.check('invariant'), /violated/);
});

test('a row migration can be removed only after its backfill, which inserts do not prolong', () => {
  const replica = replicaWith(1, 2);
  const rows = table<any>().index('kind');
  const without = { rows: table<any>().index('kind'), migrations: { 2() {} } };
  replica.upgrade({ rows, migrations: { 2: rows.migrate((row) => row) } });
  assert.throws(() => replica.upgrade(without), /still needs row migration 2/);

  replica.run(() => rows.put({ id: 3 }));
  replica.step(2);
  replica.upgrade(without);
});

test('a schema rejects a wrong row, and an upgrade that lacks a migration', () => {
  const versionOf = (cents: z.ZodType) => {
    const rows = table<any>(z.object({ id: z.number(), since: z.date(), cents }));
    return { rows, add: command(z.any(), (id) => rows.put({ id, since: new Date() })) };
  };
  rowsLeft = Infinity;

  const app = new Simulation(versionOf(z.number().optional()));
  app.command('add', 1);
  assert.throws(() => app.command('add', 'x'), /does not match the schema of rows. id: /);
  assert.throws(() => app.upgrade(versionOf(z.number())), /add a migration. cents: .*, in \{"id":1,/);
  assert.throws(() => app.upgrade(versionOf(z.number().default(0))), /cents: the schema would add/);

  const next = versionOf(z.number());
  const incomplete = { 2: () => next.rows.put({ ...next.rows.get(1), euros: 2 }), 3: next.rows.migrate((row) => row) };
  assert.throws(() => app.upgrade({ ...next, migrations: incomplete }), /row 1 of rows cannot be migrated.*cents/);

  const migrations = { ...incomplete, 4: next.rows.migrate((row) => ({ ...row, cents: 100 * row.euros })) };
  assert.equal(app.upgrade({ ...next, migrations }).rows('rows')[0].cents, 200);
});
