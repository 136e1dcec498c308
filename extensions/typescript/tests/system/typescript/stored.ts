// SPDX-License-Identifier: Apache-2.0
// A row and an index entry for each kind of value. stored.txt has the bytes that releases write for them.
import { command, query, table, timer } from 'lockstep-machine';

const VALUES = [
  ...['', 'a b!"\\/\0\n\x7f', 'é\u2028\ud7ff', '\ud800', '😀\uffff', true, null],
  ...[0, -7, 0.1, 5e-324, 2 ** 53, 1e21, 0n, -255n, 2n ** 63n, -(2n ** 70n)],
  ...[0, -1, 1709210096789, 8.64e15, -8.64e15].map((ms) => new Date(ms)),
  Uint8Array.of(0, 251, 255, 1),
];

export const t = table<{ id: string | number; v?: (typeof VALUES)[number] }>().index('v');
export const ring = timer((_key: bigint, _data: Date) => {});

export const fill = command(() => {
  for (const v of VALUES) t.put({ id: t.nextId(), v });
  t.put(JSON.parse('{"id":"a b","é":[{}],"1":[],"__proto__":{"$ref":1}}'));
  ring.set(1n, 4e12, new Date(0));
});

const show = (value: unknown) => `${typeof value} ${value instanceof Date ? value.getTime() : value}`;

/** The values that the index does not find, or that are read back as something else. */
export const changed = query(() => VALUES.filter((v) => show(t.list({ where: { v } }).at(-1)?.v) !== show(v)));
