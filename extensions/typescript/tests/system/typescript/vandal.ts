// SPDX-License-Identifier: Apache-2.0
// Mistakes that must fail only one command, on every replica. vandal.txt has the results, with these line numbers.
import { command, query, queue, table, timer } from 'lockstep-machine';
import { nanoid } from 'nanoid';
import * as v from 'valibot';

export const notes = table<{ id: string; value: unknown }>().watchable();
const note = (id: string, value: unknown) => notes.put({ id, value }).value;
const vandalise = (act: () => unknown) => command(() => note('vandal', note('vandal', 'begun') && act()));
let count = 0;
const atStart = Date.now();

function inner(row: any) {
  return row.absent.field;
}
export const exception = vandalise(() => inner({}));
export const loop = vandalise(() => {
  for (;;);
});
export const stubborn = vandalise(() => {
  for (;;)
    try {
      new Promise(() => {
        for (;;);
      });
    } catch {
      continue;
    }
});
export const recursion = vandalise(function deeper(): number {
  return deeper() + 1;
});
export const caught = vandalise(function deeper(): unknown {
  try {
    return deeper();
  } catch {
    return deeper();
  }
});
export const memory = vandalise(() => {
  for (const all = []; ;)
    try {
      all.push(new ArrayBuffer(4e6));
    } catch {
      continue;
    }
});
export const regex = vandalise(() => /(a+)+b/.test('a'.repeat(60)));
export const search = vandalise(() => {
  for (const list = new Array(1e4).fill(0); !list.includes(1););
});
export const sparse = vandalise(() => new Array(2 ** 32 - 1).indexOf(1));
export const rows = vandalise(() => {
  for (;;) note(String(count++), 1);
});
export const later = vandalise(() => void Promise.resolve().then(() => count++));
export const evil = vandalise(() => {
  throw {
    toString() {
      for (;;);
    },
  };
});
export const compile = vandalise(() => Function('return 1')());
export const unexported = vandalise(() => table<{ id: 1 }>().get(1));
export const write = query(() => note('query', 1));

export const variable = command(() => [
  ++count,
  ((Array.prototype as any).mark = ((Array.prototype as any).mark ?? 0) + 1),
]);
export const peek = query(() => ++count);
export const clock = command(() => [new Date().getHours(), Date.now(), atStart]);
export const random = command(() => note('random', [Math.random(), Math.random(), crypto.randomUUID(), nanoid()]));
export const math = command(() =>
  note('math', [Math.sin(1e22), Math.exp(1), 1.1 ** 7.3, Math.log(10), Math.tanh(0.5)]),
);
export const who = command((_, { client }) => client);
export const get = query(v.string(), (id) => notes.get(id)?.value);
export const spin = command(v.number(), (steps) => {
  while (steps-- > 0);
});
export const echo = command(v.unknown(), (value) => note('echo', value) && notes.get('echo')!.value);
export const text = command(() => new TextDecoder().decode(new TextEncoder().encode('é\u{1f600}\ud800')));

export const dice = timer((key: string) => {
  note(key, key === 'bad' ? inner({}) : Math.random());
});
export const roll = command(v.array(v.string()), (keys) => keys.forEach((key) => dice.set(key, 0)));
export const distinct = query(v.array(v.string()), (keys) => new Set(keys.map((key) => notes.get(key)!.value)).size);

export const sums = queue<bigint[], { sum: bigint }>({
  onAnswer: (request, { sum }, { client }) => note('sum', [request, sum, client]),
  onFailure: (request, why) => note('sum', [request, why]),
});
export const add = command(v.array(v.bigint()), (numbers) => void sums.add(numbers));
export const init = () => note('init', Math.random());
export const swallowed = vandalise(() =>
  [1].forEach(async () => {
    throw new Error('lost');
  }),
);
export const holes = vandalise(() => new Array(2 ** 32 - 1).forEach(() => {}));
export const dirty = query(() => new Uint8Array(2e6).fill(255).length);
const huge = String(2n ** 511n - 1n);
export const digits = query(() =>
  [...new Set(Array.from({ length: 100 }, () => BigInt(huge)).map((big) => big.toString(32).slice(0, 3)))].join(),
);
export const clean = query(() => !new Uint8Array(2e6).includes(255));
export const longSearch = query(() => {
  const zeros = new Array(100_000).fill(0);
  return Array.from({ length: 200 }, (_, number) => zeros.includes(number)).filter(Boolean).length;
});
export const token = query(() => [crypto.randomUUID(), Math.random()]);
export const slowToken = query(() => {
  for (const zeros = new Array(100_000).fill(0); count < 200; count++) zeros.includes(1);
  return [crypto.randomUUID(), Math.random()];
});
export const leak = query(() => inner({}));
export const workList = command(() => {
  let visits = 0;
  note('work', 0);
  for (const { id } of notes.scan({ from: 'work' })) note(`${id}+`, ++visits);
  return visits;
});
