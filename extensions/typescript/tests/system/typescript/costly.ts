// SPDX-License-Identifier: Apache-2.0
// Operations that spend their time inside the engine. An endless loop around each must reach the step limit soon.
import { command, query, queue, table } from 'lockstep-machine';
import * as v from 'valibot';

export const rows = table<{ id: number; text: string }>();
export const jobs = queue<number>();

const range = (length: number) => Array.from({ length }, (_, at) => at);
const nest = (depth: number, wrap: (inner: any) => unknown, core: unknown = {}): any => range(depth).reduce(wrap, core);

/** The input is made once for each call, and only the operation is repeated. */
function on<Input>(make: () => Input, operate: (input: Input) => unknown) {
  return (times: number) => {
    const input = make();
    while (times-- > 0) operate(input);
  };
}

const nothing = () => {};
const text = () => 'a'.repeat(1e6);
const texts = () => [text(), text()];
const bytes = () => new Uint8Array(16e6);
const huge = () => (1n << 100_000n) - 1n;
const numbers = () => range(10_000);
const objects = () => range(100_000).map((id) => ({ id }));
const records = () => range(100).map((id) => ({ id, name: `name ${id}`, price: id / 7 }));
const accents = () => 'a' + '\u0301'.repeat(3000) + '\u0316'.repeat(3000);
const prototypes = () => nest(100_000, (inner) => Object.create(inner));
const rope = () => nest(28, (inner) => inner + inner, 'a');
const longNumber = () => `0.${'3'.repeat(100_000)}`;
const extremeNumbers = () => JSON.stringify(range(1000).fill(2.2250738585072014e-308));

const operations: Record<string, (times: number) => void> = {
  call: on(nothing, nothing),
  search: on(text, (text) => text.indexOf('aaaab')),
  compare: on(texts, ([one, other]) => one === other),
  upperCase: on(text, (text) => text.toUpperCase()),
  regex: on(text, (text) => /a*b/y.test(text)),
  compileRegex: on(nothing, () => new RegExp('\\p{L}', 'iu')),
  normalize: on(accents, (text) => text.normalize()),
  hashRope: on(rope, (rope) => new Set([rope])),
  move: on(bytes, (bytes) => bytes.copyWithin(1, 0)),
  fill: on(bytes, (bytes) => bytes.fill(1)),
  find: on(bytes, (bytes) => bytes.indexOf(1)),
  allocate: on(nothing, bytes),
  multiply: on(huge, (huge) => huge * huge),
  printBigint: on(huge, String),
  remainder: on(nothing, () => Number.MAX_VALUE % Number.EPSILON),
  sine: on(nothing, () => Math.sin(1e300)),
  printNumber: on(nothing, () => String(Number.MAX_VALUE)),
  longNumber: on(longNumber, JSON.parse),
  extremeNumbers: on(extremeNumbers, JSON.parse),
  json: on(records, (records) => JSON.parse(JSON.stringify(records))),
  date: on(nothing, () => new Date(new Date().toISOString())),
  sort: on(numbers, (numbers) => numbers.slice().sort((a, b) => b - a)),
  set: on(numbers, (numbers) => new Set(numbers)),
  setOfObjects: on(objects, (objects) => new Set(objects)),
  inherit: on(prototypes, (object) => object.absent),
  instanceOf: on(prototypes, (object) => object instanceof Map),
  error: on(nothing, () => new Error()),
  random: on(nothing, Math.random),
  read: on(nothing, () => rows.get(1) ?? rows.put({ id: 1, text: 'a' })),
  write: on(nothing, () => rows.put({ id: rows.nextId(), text: 'a' })),
  addJob: on(nothing, () => jobs.add(1)),
  collect: on(objects, () => {
    const cycle: unknown[] = [new ArrayBuffer(1000)];
    cycle.push(cycle);
  }),
};

export const names = query(() => Object.keys(operations));
export const repeat = command(v.tuple([v.string(), v.number()]), ([name, times]) => operations[name]!(times));

/** Never ends. Its stack is a binary counter, so the lines of a fault show where exactly the call was stopped. */
function count(digits: number) {
  if (digits === 0) return;
  count(digits - 1);
  count(digits - 1);
}

/** Hashes the addresses of many objects and prototypes first. */
export const hash = command(() => {
  new Set(range(30_000).map(() => Object.create({})));
  count(60);
});
