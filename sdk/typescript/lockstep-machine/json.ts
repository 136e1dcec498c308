// SPDX-License-Identifier: Apache-2.0
// The JSON of rows, arguments, results and events. Three more types have tags: {"$bigint":"1"},
// {"$date":"2030-01-07T09:00:00.000Z"} and {"$bytes":"BASE64"}. A value that would come back as something else is an
// error, except that -0 becomes 0.

const DIGITS = new TextEncoder().encode('ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/');
const VALUES = new Int8Array(256).fill(-1);
DIGITS.forEach((digit, value) => {
  VALUES[digit] = value;
});

// Neither loop calls a function, because each call would count as a step.
function toBase64(bytes: Uint8Array): string {
  const digits = new Uint8Array(4 * Math.ceil(bytes.length / 3));
  for (let from = 0, to = 0; from < bytes.length; from += 3, to += 4) {
    // Reading past the end gives undefined, which bitwise operators treat as 0.
    const bits = (bytes[from]! << 16) | (bytes[from + 1]! << 8) | bytes[from + 2]!;
    digits[to] = DIGITS[bits >> 18]!;
    digits[to + 1] = DIGITS[(bits >> 12) & 63]!;
    digits[to + 2] = DIGITS[(bits >> 6) & 63]!;
    digits[to + 3] = DIGITS[bits & 63]!;
  }

  return new TextDecoder().decode(digits.subarray(0, Math.ceil((4 * bytes.length) / 3))).padEnd(digits.length, '=');
}

function fromBase64(text: string): Uint8Array {
  let padding = 0;
  if (text.endsWith('==')) padding = 2;
  else if (text.endsWith('=')) padding = 1;

  // Decode the padding as zero digits. A typed array ignores the resulting writes past its end.
  const digits = new TextEncoder().encode(padding > 0 ? text.slice(0, -padding) + 'A'.repeat(padding) : text);
  const bytes = new Uint8Array(Math.floor((digits.length * 3) / 4) - padding);

  // An invalid digit has the value -1, which makes `all` negative. That saves a branch in the loop.
  let all = digits.length % 4 === 0 ? 0 : -1;
  for (let from = 0, to = 0; from < digits.length; from += 4, to += 3) {
    const bits =
      (VALUES[digits[from]!]! << 18) |
      (VALUES[digits[from + 1]!]! << 12) |
      (VALUES[digits[from + 2]!]! << 6) |
      VALUES[digits[from + 3]!]!;
    all |= bits;
    bytes[to] = bits >> 16;
    bytes[to + 1] = bits >> 8;
    bytes[to + 2] = bits;
  }

  if (all < 0) throw new SyntaxError('$bytes needs base64');
  return bytes;
}

function describe(value: any): string {
  if (value instanceof Date) return 'an invalid Date';
  if (Object(value) === value) return `a ${value.constructor?.name || value[Symbol.toStringTag]}`;
  return String(value);
}

/**
 * The value with its tags. Only the objects that need a tag are copied. `name`: the field that has the value, for an
 * error.
 */
function tagged(value: any, name: string): unknown {
  // `value - value === 0` is Number.isFinite() without the cost of a call.
  if (
    typeof value === 'string' ||
    (typeof value === 'number' && value - value === 0) ||
    typeof value === 'boolean' ||
    value === null
  )
    return value;
  if (typeof value === 'bigint') return { $bigint: String(value) };

  const prototype = typeof value === 'object' && Object.getPrototypeOf(value);
  if (prototype === Object.prototype || prototype === null) return taggedFields(value);
  if (value instanceof Date && !Number.isNaN(value.getTime())) return { $date: value.toISOString() };

  if (Array.isArray(value)) {
    const elements = [];
    for (let at = 0; at < value.length; at++) elements[at] = tagged(value[at], name);
    return elements;
  }
  if (value instanceof Uint8Array) return { $bytes: toBase64(value) };

  const place = name ? `the field ${name}` : 'the value';
  throw new TypeError(
    `${place} has ${describe(value)}, but only JSON, bigint, Date and Uint8Array can be stored or sent`,
  );
}

function taggedFields(fields: Record<string, unknown>): unknown {
  if ('$bigint' in fields || '$date' in fields || '$bytes' in fields)
    throw new TypeError('a field cannot have the name $bigint, $date or $bytes');

  let result = fields;
  for (const name in fields) {
    const value = fields[name];
    if (typeof value === 'string' || (typeof value === 'number' && value - value === 0) || value === undefined)
      continue; // saves most calls

    const other = tagged(value, name);
    if (other !== value) {
      if (result === fields) result = { ...fields }; // the caller's object must not change
      result[name] = other;
    }
  }
  return result;
}

function revive(_: string, value: any): unknown {
  if (typeof value !== 'object' || value === null) return value;
  const { $bigint, $date, $bytes } = value;
  if ($bigint === undefined && $date === undefined && $bytes === undefined) return value;

  if (Object.keys(value).length === 1) {
    if (typeof $bigint === 'string' && /^-?\d{1,10000}$/.test($bigint)) return BigInt($bigint);
    if (typeof $bytes === 'string') return fromBase64($bytes);
    const date = new Date(typeof $date === 'string' ? $date : NaN);
    if (!Number.isNaN(date.getTime())) return date;
  }
  throw new SyntaxError(`${JSON.stringify(value).slice(0, 100)} is no bigint, Date or bytes`);
}

/** `undefined` is the empty text. */
export const encode = (value: unknown): string => (value === undefined ? '' : JSON.stringify(tagged(value, '')));

export function decode(text: string): any {
  if (!text) return undefined;

  // The reviver is called for every value, so use it only if there may be a tag.
  return JSON.parse(text, text.includes('"$') ? revive : undefined);
}
