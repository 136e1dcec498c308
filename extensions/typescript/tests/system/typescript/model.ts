// SPDX-License-Identifier: Apache-2.0
// A table beside an array, under random changes and ranges. library.test.ts runs this in Node.js, and
// test_typescript.py in QuickJS.
import { command, table } from 'lockstep-machine';
import * as v from 'valibot';

const VALUES = {
  text: ['', '!', 'a', 'a\0', 'a ', 'a b', 'a!', 'ab', 'é', '\ud7ff', '\ud800', '\u{1f600}', '\ue000', '\uffff'],
  number: [-1e300, -2, -1.5, -5e-324, 0, 5e-324, 0.1, 1, 2, 10, 2 ** 53, 1e300],
  big: [-(2n ** 70n), -256n, -255n, -16n, -15n, -1n, 0n, 1n, 15n, 16n, 2n ** 70n],
  date: [-8.64e15, -1, 0, 1, 1.9e12].map((ms) => new Date(ms)),
  bytes: [[], [0], [0, 0], [0, 255], [1], [255, 254, 253]].map((bytes) => new Uint8Array(bytes)),
  flag: [false, true],
};
type Field = keyof typeof VALUES;
type Row = { id: number } & { [Name in Field]?: (typeof VALUES)[Name][number] };
const FIELDS = Object.keys(VALUES) as Field[];

export const rows = table<Row>();
for (const first of FIELDS) rows.index(first, FIELDS[(FIELDS.indexOf(first) + 1) % FIELDS.length]!);

// Each list of VALUES is in the expected order, and an absent value comes first.
const rank = (field: Field, value: unknown) => (VALUES[field] as unknown[]).indexOf(value);
const show = (value: unknown) => JSON.stringify(value, (_, part) => (typeof part === 'bigint' ? `${part}n` : part));

export const compare = command(v.object({ seed: v.number() }), ({ seed }) => {
  const below = (count: number) => (seed = (seed * 48271 + 1) % 0x7fffffff) % count;
  const pick = <T>(list: T[]) => list[below(list.length)]!;
  const model = new Map<number, Row>();
  for (const { id } of rows.scan()) rows.delete(id);
  for (let step = 0; step < 60; step++) {
    const id = below(40) - 20;
    const row: any = { id };
    for (const field of FIELDS) if (below(5) > 0) row[field] = pick<unknown>(VALUES[field].slice(0, below(2) ? 2 : 99));
    if (below(4) > 0) model.set(id, rows.put(row));
    else if (rows.delete(id) !== model.delete(id)) throw new Error(`delete(${id}) is wrong`);
  }
  for (let step = 0; step < 30; step++) {
    const [first, second] = rows.indexes[below(FIELDS.length)]!.fields as [Field, Field];
    const isNarrow = below(2) > 0;
    const orderBy = isNarrow ? second : first;
    const equal = pick<unknown>([undefined, ...VALUES[first].slice(0, 2)]);
    const reverse = below(2) > 0;
    const [from, to] = [0, 1].map(() => (below(2) ? pick<any>(VALUES[orderBy]) : undefined));
    const expected = [...model.values()]
      .filter(
        (row) =>
          (!isNarrow || row[first] === equal) &&
          (row[orderBy] !== undefined || (from ?? to) === undefined) &&
          rank(orderBy, row[orderBy]) >= rank(orderBy, from) &&
          (to === undefined || rank(orderBy, row[orderBy]) < rank(orderBy, to)),
      )
      .sort(
        (a, b) =>
          (reverse ? -1 : 1) *
          (rank(first, a[first]) - rank(first, b[first]) ||
            rank(second, a[second]) - rank(second, b[second]) ||
            a.id - b.id),
      );
    const range = { where: isNarrow ? { [first]: equal ?? null } : {}, orderBy, from, to, reverse };
    const page = rows.list({ ...range, limit: 3 });
    const found = [...page, ...(page.length === 3 ? rows.list({ ...range, after: page[2] }) : [])];
    if (show(found) !== show(expected) || rows.count(range) !== expected.length)
      throw new Error(`${show(range)} gives ${show(found.map(({ id }) => id))}`);
  }
  return 'equal';
});

interface Item {
  id: number;
  price: number;
}

export const items = table<Item>().index('price');
export const plain = table<Item>();

/**
 * Nested scans and loops over pages that create, move and delete rows. The model remembers every row that a scan must
 * not yield.
 */
export const scanAndWrite = command(v.object({ seed: v.number() }), ({ seed }) => {
  const below = (count: number) => (seed = (seed * 48271 + 1) % 0x7fffffff) % count;
  const chosen = below(4) > 0 ? items : plain;
  const model = new Map(chosen.list().map((item) => [item.id, item]));

  function write(id: number): void {
    if (below(5) === 0) {
      chosen.delete(id);
      model.delete(id);
      return;
    }

    model.set(id, chosen.put({ id, price: below(12) }));
  }

  function scan(depth: number): void {
    const orderBy = chosen === items && below(4) > 0 ? 'price' : 'id';
    const reverse = below(2) > 0;
    const after = below(3) === 0 ? { id: below(12) + 0.5, price: below(12) } : undefined;
    const range = { orderBy, from: below(4), to: 8 + below(5), reverse } as const;
    const order = (a: Item, b: Item) => (reverse ? -1 : 1) * (a[orderBy] - b[orderBy] || a.id - b.id);

    // The ids of the rows that existed when the scan began, and that it has not found yet.
    const awaited = new Set(model.keys());
    let last = after;

    const remaining = () =>
      [...model.values()]
        .filter((item) => item[orderBy] >= range.from && item[orderBy] < range.to)
        .filter((item) => awaited.has(item.id) && (!last || order(last, item) < 0))
        .sort(order);

    function expect(actual: unknown, expected: unknown): void {
      if (show(actual) !== show(expected))
        throw new Error(`${show(range)} gives ${show(actual)}, not ${show(expected)}`);
    }

    function visit(item: Item): void {
      for (let writes = below(4); writes > 0; writes--) write(below(2) ? item.id : below(12));
      if (depth < 2 && below(8) === 0) scan(depth + 1);
    }

    function readWithList(limit: number): boolean {
      const page = chosen.list({ ...range, after: last, limit });
      expect(page, remaining().slice(0, limit));
      if (page.length > 1 && below(2)) page.pop();

      for (const item of page) awaited.delete(item.id);
      last = page.at(-1);
      page.forEach(visit);
      return page.length > 0;
    }

    function readWithScan(limit: number): boolean {
      const found = chosen.scan({ ...range, after: last, limit });
      for (let count = 0; depth === 0 || below(8) > 0; count++) {
        const item = found.next().value;
        expect(item, count < limit ? remaining()[0] : undefined);
        if (!item) return count > 0;

        last = item;
        awaited.delete(item.id);
        visit(item);
      }

      // Some inner scans are abandoned without being closed.
      if (below(2)) found.return();
      return false;
    }

    for (let hasMore = true; hasMore;) {
      // Looking ahead must not take a row from the next page.
      if (below(3) === 0) expect(chosen.list({ ...range, after: last, limit: 2 }), remaining().slice(0, 2));
      if (below(3) === 0) expect(chosen.count({ ...range, after: last }), remaining().length);

      hasMore = below(2) ? readWithList(1 + below(4)) : readWithScan(1 + below(12));
    }
  }

  for (let count = 0; count < 12; count++) write(below(12));
  for (let count = 0; count < 3; count++) scan(0);
  return 'equal';
});
