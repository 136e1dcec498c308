// SPDX-License-Identifier: Apache-2.0
// Expressions with random operands, for which the engine must give the same results as V8. engine.test.ts runs them
// in both. Only the class of an exception is compared, because the standard does not define messages.
import { command } from 'lockstep-machine';
import * as v from 'valibot';
import { decode, encode } from './node_modules/lockstep-machine/json.js';
import { keyOf } from './node_modules/lockstep-machine/keys.js';

// --- operands ---

let seed = 1;
function below(count: number): number {
  seed = (seed * 48271) % 0x7fffffff;
  return seed % count;
}

const pick = <T>(list: readonly T[]) => list[below(list.length)]!;
const oneOf = (texts: string) => pick(texts.split('|'));
const several = <T>(countMax: number, make: () => T) => Array.from({ length: below(countMax + 1) }, make);
const digits = (limit: number, width: number) => String(below(limit)).padStart(width, '0');
const small = () => pick([below(4), below(24) - 4, below(70)]);

/** Sometimes replace, insert or delete a character. */
function mutated(text: string, characters: string): string {
  const at = below(text.length + 1);
  return below(3) > 0 ? text : text.slice(0, at) + pick(['', ...characters]) + text.slice(at + below(2));
}

function bigint(): bigint {
  const edge = (1n << BigInt(pick([0, 7, 31, 32, 53, 63, 64, 127, 128, below(300)]))) + BigInt(below(3) - 1);
  const arbitrary = BigInt(several(6, () => below(1e7)).join(''));
  return pick([1n, -1n]) * pick([edge, arbitrary]);
}

function number(): number {
  const special = pick([0, 0.5, 1.005, 0.49999999999999994, 5e-324, 1e-7, 1e21, Number.MAX_VALUE, Infinity, NaN]);
  const arbitrary = Number(`${below(1e9)}.${below(1e9)}e${below(640) - 330}`);
  return pick([1, -1]) * pick([special, arbitrary, below(1e7) / 1000, below(99) / 8, small(), Number(bigint())]);
}

function numeral(): string {
  const prefixed = oneOf('|0x|0b|0o|-0x|+|.|0| |\u00a0') + below(200) + oneOf('||.|e|e3|e400|n|_0|\n');
  return mutated(pick([String(number()), String(bigint()), prefixed]), ' +-.0e');
}

// These characters have had the same properties in all recent versions of Unicode.
const CHARACTERS = [
  ...'aabAZ09 !"$&%/\\.,\0\b\t\n\x1f\x7f\x85\xa0éÃ©ßÿµİıΣςǅﬁ한\u0301\u0316\u2028\ud7ff\ufeff\uffff😀𐐀',
  '\ud800',
  '\udfff',
];
const string = () => several(pick([1, 8]), () => pick(CHARACTERS)).join('');

const BYTES = [0, 0x41, 0x80, 0x90, 0xa0, 0xbb, 0xbf, 0xc0, 0xc3, 0xe0, 0xed, 0xef, 0xf0, 0xf4, 0xff];
const bytes = () => pick([Uint8Array.from(several(6, () => pick(BYTES))), new TextEncoder().encode(string())]);

function date(): Date {
  const edge = pick([0, 951782400000, 4107542400000, 253402300800000, -62167219200000, 8.64e15, -8.64e15]);
  return new Date(pick([edge + below(3) - 1, below(2e9) * 2003, (below(2e9) - 1e9) * pick([250_007, 8_000_009])]));
}

function dateText(): string {
  const year = oneOf('2030|2024|1969|0001|0099|+012345|-000001');
  const [month, day] = [digits(14, 2), digits(33, 2)];
  const name = oneOf('Jan|feb|March|DEC');
  const calendar = pick([
    `${year}-${month}-${day}`,
    `${year}-${month}-${day}`,
    `${year}-${month}`,
    `${year}/${month}/${day}`,
    `${month}/${day}/${oneOf('30|75|2030')}`,
    `${day}.${month}.${year}`,
    `${name} ${day}, ${year}`,
    `Mon, ${day} ${name} ${year}`,
  ]);
  const time = `${oneOf('T| ')}${digits(26, 2)}:${oneOf('00|30|59|60')}${oneOf('|:00|:60|:07.5|:07.123456| PM| am')}`;
  const zone = oneOf('||Z|-05:00|+0530|+01| -05:00| UTC| GMT+2| GMT-0330| EST| CET| (note)');

  const composed = mutated(calendar + pick([time + zone, time + zone, zone]), ' -:.,1T');
  return pick([composed, composed, composed, String(date()), date().toUTCString(), String(date().toJSON())]);
}

function value(): unknown {
  const name = () => pick([string(), oneOf('a|b|7|1|é|Ã©|__proto__|constructor|toJSON|$ref|$date')]);
  const array = () => several(4, value);
  const object = () => Object.fromEntries(several(4, () => [name(), value()]));
  return pick<() => unknown>([
    number,
    string,
    bigint,
    date,
    bytes,
    array,
    object,
    object,
    () => pick([true, false, null, undefined]),
  ])();
}

function json(): string {
  try {
    return mutated(encode(value()), ' \t\f\n"\\,:[]{}0-+.eu\'/');
  } catch {
    return pick([numeral(), '{"\\u0024bigint":"1"}', '{"$bigint":1}', '{"$bytes":"","a":1}', '{"a":1,"a":2}', '[1,]']);
  }
}

const pattern = () =>
  several(3, () => oneOf('a|.|\\w|\\W|\\s|\\d|[^a]|(.)|(?<n>\\S)|é|Σ|😀') + oneOf('||*|+?|?|{2}')).join('');

// --- expressions ---

/** Unlike JSON, this tells all values apart. */
function show(value: any): string {
  if (typeof value === 'string') return `"${escape(value)}"`;
  if (typeof value === 'bigint') return `${value}n`;
  if (value instanceof Date) return `Date(${value.getTime()})`;
  if (typeof value !== 'object' || value === null) return Object.is(value, -0) ? '-0' : String(value);

  const fields = Object.entries(value).map(([name, field]) => `${escape(name)}: ${show(field)}`);
  return `${Object.getPrototypeOf(value)?.constructor.name}{${fields.join(', ')}}`;
}

type Operand = () => unknown;
const expressions: { name: string; operands: Operand[]; evaluate: (...values: any[]) => unknown }[] = [];

function add(name: string, operands: Operand[], evaluate: (...values: any[]) => unknown): void {
  expressions.push({ name, operands, evaluate });
}

function addMethods(names: string, ...operands: Operand[]): void {
  for (const name of names.split(' ')) add(name, operands, (self, ...values) => self[name](...values));
}

function addFunctions(owner: any, names: string, ...operands: Operand[]): void {
  for (const name of names.split(' ')) add(name, operands, (...values) => owner[name](...values));
}

const compare = (a: any, b: any) => [a < b, a <= b, a > b, a >= b, b < a, a === b];
const calculate = (a: any, b: any) => [a + b, a - b, a * b, a & b, a | b, a ^ b, -a, ~a, b && a / b, b && a % b];

addFunctions(Date, 'parse parse parse parse', dateText);
addFunctions(Date, 'UTC', () => pick([small(), 2030, NaN]), small, small, small);
addMethods('toISOString toJSON toString toUTCString toDateString toTimeString getTimezoneOffset', date);
addMethods('getFullYear getMonth getDate getDay getHours getUTCSeconds getMilliseconds', date);
addMethods('setMonth setUTCDate setHours setMinutes setFullYear', date, small, small);
add('new Date', [number], (time) => new Date(time));
add('new Date', [small, small, small], (year, month, day) => new Date(year, month, day));

add('calculate', [number, number], calculate);
add('shift', [number, number], (a, b) => [a << b, a >> b, a >>> b]);
add('power of ten', [() => below(23)], (exponent) => 10 ** exponent);
add('typed arrays', [number], (a) => [Int8Array.of(a), Uint8ClampedArray.of(a), Uint32Array.of(a), Float32Array.of(a)]);
addMethods('toFixed toPrecision toExponential', number, () => pick([small(), 2, undefined]));
addMethods('toString', number, () => pick([2, 10, 16]));
addMethods('toString', () => below(2e9) - 1e9, small);
addFunctions(Math, 'round floor ceil trunc fround sign abs sqrt clz32 min max imul', number, number);
addFunctions(globalThis, 'Number parseFloat parseInt BigInt', numeral);

add('calculate', [bigint, bigint], calculate);
add('shift', [bigint, small], (a, bits) => [a << BigInt(bits), a >> BigInt(bits)]);
add('power', [bigint, () => below(6) - 1], (a, exponent) => a ** BigInt(exponent));
add('convert', [bigint], (a) => [Number(a), compare(a, Number(a)), BigInt64Array.of(a), BigUint64Array.of(a)]);
add('as a key', [bigint, bigint], (a, b) => [new Set([a]).has(a + b - b), [a].includes(a + b - b)]);
for (const other of [bigint, number, numeral]) add('compare', [bigint, other], compare);
addMethods('toString', bigint, small);
addFunctions(BigInt, 'asIntN asUintN', () => pick([small(), 32, 64, 128]), bigint);
addFunctions(globalThis, 'BigInt', number);

add('compare', [string, string], compare);
add('sort', [() => several(5, string)], (strings) => strings.sort());
add('sort with ties', [() => several(pick([5, 80]), small)], (numbers: number[]) => [
  [...numbers].sort((a, b) => (a % 3 < b % 3 ? -1 : 1)),
  [...numbers].sort((a, b) => (a % 3 > b % 3 ? 1 : -1)),
  Int32Array.from(numbers).sort((a, b) => (a % 3 < b % 3 ? -1 : 1)),
]);
add('replace', [string, pattern, () => oneOf('|g|i|gu|s|y')], (text, source, flags) =>
  text.replace(new RegExp(source, flags), '<$&$1>'),
);
addMethods('toLowerCase toUpperCase toLocaleLowerCase trim trimEnd', string);
addMethods('normalize', string, () => oneOf('NFC|NFD|NFKC|NFKD'));
addMethods('slice substring substr at codePointAt', string, small, small);
addMethods('indexOf lastIndexOf includes startsWith endsWith split', string, string, small);
addMethods('replace replaceAll', string, string, string);
addMethods('padStart padEnd', string, small, string);
addFunctions(globalThis, 'encodeURI encodeURIComponent btoa', string);
addFunctions(globalThis, 'decodeURIComponent', () => escape(String.fromCharCode(...bytes())));
add('atob', [bytes], (data) => atob(btoa(String.fromCharCode(...data))));
add('TextDecoder', [bytes, () => ({ fatal: !below(3), ignoreBOM: !below(2) })], (data, options) =>
  new TextDecoder('utf-8', options).decode(data),
);

addFunctions(JSON, 'parse parse', json);
addFunctions(JSON, 'stringify', value, () => null, small);

// The engine has these in C, and V8 in TypeScript.
addFunctions({ encode, keyOf }, 'encode encode keyOf keyOf', value);
addFunctions({ decode }, 'decode decode decode decode', json);

/** Evaluate each expression once. */
export const evaluate = command(v.number(), (first) => {
  return expressions.map(({ name, operands, evaluate }, at) => {
    seed = 1 + (Math.imul(first * expressions.length + at, 0x9e3779b1) >>> 2);
    const values = operands.map((make) => make());
    const call = `${name}(${values.map(show).join(', ')})`;

    try {
      return `${call} = ${show(evaluate(...values))}`;
    } catch (error) {
      return `${call} throws ${(error as Error).name}`;
    }
  });
});
