// SPDX-License-Identifier: Apache-2.0
// An order-preserving encoding of values as map keys. A key is a name, followed by a space and a string for each value.
// These strings contain no spaces, and `!` is the character after the space, so all keys that begin with certain values
// lie between `start` and `${start}!`.
import { native } from './host.js';

/** A value that an index can hold. Absent values come first. */
export type Ordered = string | number | bigint | boolean | Date | Uint8Array | null | undefined;

const float = new DataView(new ArrayBuffer(8));
const hex = (value: number | bigint, digits: number) => value.toString(16).padStart(digits, '0');

// With the sign flipped, and all bits of a negative number, the bits of IEEE 754 sort as unsigned numbers.
function ofNumber(value: number): string {
  if (Number.isNaN(value)) throw new TypeError('NaN and an invalid Date have no order');
  float.setFloat64(0, value || 0); // -0 and 0 must have the same key

  const flipped = value < 0 ? -1 : 0;
  const high = (float.getInt32(0) ^ (flipped | (1 << 31))) >>> 0;
  const low = (float.getInt32(4) ^ flipped) >>> 0;
  return hex(high, 8) + hex(low, 8);
}

// The sign comes first (B sorts before b), then the number of digits, then the digits. For a negative number, the last
// two are complemented, so that a larger magnitude sorts first.
function ofBigint(value: bigint): string {
  const digits = (value < 0n ? -value : value).toString(16).length;
  return value < 0n
    ? `B${hex(0xfffff - digits, 5)}${hex(16n ** BigInt(digits) + value, digits)}`
    : `b${hex(digits, 5)}${hex(value, digits)}`;
}

// The map compares UTF-8. With the last code units escaped, that is the order of JavaScript's `<`.
const ESCAPED = /[\0-!\ud7ff-\uffff]/;
const ALL_ESCAPED = new RegExp(ESCAPED, 'g');
const escape = (unit: string) =>
  unit <= '!' ? `!${hex(unit.charCodeAt(0), 2)}` : `\ud7ff${hex(unit.charCodeAt(0), 4)}`;

/** The part of a key for this value. `field` is for an error. */
export const keyOf = (value: unknown, field?: string): string => native?.keyOf(value) ?? keyInScript(value, field);

/** The bounds of the key parts of all values that have the type of this one. */
export function boundsOfType(value: Exclude<Ordered, null | undefined>): [from: string, to: string] {
  if (typeof value === 'string') return [" '", ' ('];
  if (typeof value === 'number') return [' n', ' o'];
  if (typeof value === 'bigint') return [' B', ' c'];
  if (typeof value === 'boolean') return [' false', ' true!'];
  return value instanceof Date ? [' d', ' e'] : [' x', ' y'];
}

function keyInScript(value: unknown, field = 'id'): string {
  if (typeof value === 'string') return ` '${ESCAPED.test(value) ? value.replace(ALL_ESCAPED, escape) : value}`;
  if (typeof value === 'number') return ` n${ofNumber(value)}`;
  if (value instanceof Date) return ` d${ofNumber(value.getTime())}`;
  if (value === undefined || value === null) return ' #';
  if (typeof value === 'boolean') return ` ${value}`;
  if (typeof value === 'bigint') return ` ${ofBigint(value)}`;
  if (value instanceof Uint8Array) return ` x${Array.from(value, (byte) => hex(byte, 2)).join('')}`;
  throw new TypeError(`the field ${field} has an object or an array, and these have no order for an index`);
}
