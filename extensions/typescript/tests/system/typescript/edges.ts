// SPDX-License-Identifier: Apache-2.0
// Rows at the edge of what can be stored, and calls that the engine does not support, for engine.test.ts.
import { command, query, queue, table, timer } from 'lockstep-machine';
import * as v from 'valibot';

interface Row {
  id: string;
  tag?: string | number;
  value?: unknown;
}

export const rows = table<Row>().index('tag').watchable();

function nested(depth: number): unknown {
  let value: unknown = Uint8Array.of(1);
  while (depth-- > 0) value = [value];
  return value;
}

let reads = 0;
const ROWS = {
  deep: (size: number) => ({ id: 'a', value: nested(size) }),
  text: (size: number) => ({ id: 'a', value: '\ud800é\0'.repeat(size) }),
  bytes: (size: number) => ({ id: 'a', value: new Uint8Array(size) }),
  bigint: (size: number) => ({ id: 'a', value: 1n << BigInt(size) }),
  objects: (size: number) => ({ id: 'a', value: new Array(size).fill({}) }),
  id: (size: number) => ({ id: `\udc00${'é'.repeat(size)}` }),
  tag: (size: number) => ({ id: 'a', tag: ' '.repeat(size) }),
  hidden: () => Object.defineProperty({ id: 'a' }, 'tag', { value: 1 }),
  getter: () => Object.defineProperty({ id: 'a' }, 'tag', { get: () => reads++, enumerable: true }),
  proxy: () => new Proxy({ id: 'a', value: new Proxy([new Date(-1)], {}) }, {}),
};

export const write = command(v.tuple([v.string(), v.number()]), ([shape, size]) => {
  rows.put(ROWS[shape as keyof typeof ROWS](size));
});
export const read = query(() => ({ page: rows.list({ orderBy: 'tag' }) }));
export const update = command(() => rows.list().forEach((row) => rows.put(row)));
export const clear = command(() => {
  for (const { id } of rows.scan()) rows.delete(id);
  return rows.count() + rows.count({ orderBy: 'tag' });
});

export const UNSUPPORTED: Record<string, () => unknown> = {
  date: () => new Date().toLocaleDateString('en-US', { timeZone: 'Asia/Tokyo' }),
  time: () => new Date().toLocaleTimeString(),
  both: () => new Date().toLocaleString(),
  number: () => (1234.5).toLocaleString('de'),
  bigint: () => 1234n.toLocaleString(),
  array: () => [1234].toLocaleString(),
  typedArray: () => Int32Array.of(1234).toLocaleString(),
  compare: () => 'a'.localeCompare('B'),
  lower: () => 'I'.toLocaleLowerCase('tr'),
  upper: () => 'i'.toLocaleUpperCase('tr'),
  intl: () => new Intl.NumberFormat(),
  lastMatch: () => /(a)/.test('a') && RegExp.$1,
  stream: () => new TextDecoder().decode(Uint8Array.of(0xc3), { stream: true }),
  swallowed: () => v.is(v.pipe(v.string(), v.url()), 'https://example.org/'),
};
export const attempt = query(v.string(), (name) => UNSUPPORTED[name]!());

export const echo = query(v.unknown(), (value) => value);
export const variable = command((_, { client }) => [++reads, client, new Date()]);
export const random = command(() => Math.random());
export const logCycle = command(() => {
  const cycle: unknown[] = [];
  cycle.push(cycle);
  console.log(cycle);
});
export const fail = command(() => {
  rows.put({ id: 'undone' });
  throw new RangeError('too\nfar');
});
export const loop = command(() => {
  for (;;);
});

export const mail = queue<string>({ onFailure: (id, why) => void rows.put({ id, value: why }) });
export const ring = timer((key: string) => void mail.add(key));
export const copy = timer((key: string, value: unknown) => void copies.add([key, value]));
export const copies = queue<[string, unknown]>({ onAnswer: ([id]) => void rows.put({ id }) });
export const pass = command(v.tuple([v.string(), v.number()]), ([shape, size]) => {
  const { id, value = null } = ROWS[shape as keyof typeof ROWS](size) as Row;
  copy.set(id, 0, value);
});
export const schedule = command(v.string(), (key) => {
  ring.set(key, Date.now() + 10);
  return [ring.get(key), ring.cancel('other')];
});
