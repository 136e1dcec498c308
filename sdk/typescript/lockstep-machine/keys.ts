// SPDX-License-Identifier: Apache-2.0
// Keys of the map that sort as their values do. A key is a name, and then a blank and a text for each value. No such text has a blank,
// so all keys that begin with some values lie between `start` and `${start}!`.

/** A value that an index can hold. Absent values come first. */
export type Ordered = string | number | bigint | boolean | Date | Uint8Array | null | undefined;

const float = new DataView(new ArrayBuffer(8));
const hex = (value: number | bigint, digits: number) => value.toString(16).padStart(digits, '0');

// With the sign flipped, and all bits of a negative number, the bits of IEEE 754 sort as unsigned numbers.
function ofNumber(value: number): string {
  if (Number.isNaN(value)) throw new TypeError('NaN and an invalid Date have no order');
  float.setFloat64(0, value || 0);
  const flipped = value < 0 ? -1 : 0;
  return hex((float.getInt32(0) ^ (flipped | (1 << 31))) >>> 0, 8) + hex((float.getInt32(4) ^ flipped) >>> 0, 8);
}

function ofBigint(value: bigint): string {
  const digits = (value < 0n ? -value : value).toString(16).length;
  return value < 0n
    ? `B${hex(0xfffff - digits, 5)}${hex(16n ** BigInt(digits) + value, digits)}`
    : `b${hex(digits, 5)}${hex(value, digits)}`;
}

// The map compares UTF-8. With the last code units escaped, that is the order of JavaScript's `<`.
const ESCAPED = /[\0-!\ud7ff-\uffff]/,
  ALL_ESCAPED = new RegExp(ESCAPED, 'g');
const escape = (unit: string) =>
  unit <= '!' ? `!${hex(unit.charCodeAt(0), 2)}` : `\ud7ff${hex(unit.charCodeAt(0), 4)}`;

/** The part of a key for this value. `field` is for an error. */
export function keyOf(value: unknown, field = 'id'): string {
  if (typeof value === 'string') return ` '${ESCAPED.test(value) ? value.replace(ALL_ESCAPED, escape) : value}`;
  if (typeof value === 'number') return ` n${ofNumber(value)}`;
  if (value instanceof Date) return ` d${ofNumber(value.getTime())}`;
  if (value === undefined || value === null) return ' #';
  if (typeof value === 'boolean') return ` ${value}`;
  if (typeof value === 'bigint') return ` ${ofBigint(value)}`;
  if (value instanceof Uint8Array) return ` x${Array.from(value, (byte) => hex(byte, 2)).join('')}`;
  throw new TypeError(`the field ${field} has an object or an array, and these have no order for an index`);
}
