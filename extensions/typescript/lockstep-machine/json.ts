// SPDX-License-Identifier: Apache-2.0
// The JSON of rows, arguments, results and events. Three more types have tags: {"$bigint":"1"},
// {"$date":"2030-01-07T09:00:00.000Z"} and {"$bytes":"BASE64"}. A value that would come back as something else is an
// error, except that -0 becomes 0.
//
// This file defines the format, and runs in Node.js. The production engine handles the common values in C.
import { native } from './host.js';

/** How deeply arrays and objects may be nested. */
export const DEPTH_MAX = 1000;

const PRECISION_MAX = 100; // of toPrecision()

// The engine has toBase64() and fromBase64(), but Node.js only since version 25.
function toBase64(bytes: Uint8Array & { toBase64?(): string }): string {
  return bytes.toBase64?.() ?? btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(''));
}

function fromBase64(text: string): Uint8Array {
  try {
    return (Uint8Array as any).fromBase64?.(text) ?? Uint8Array.from(atob(text), (byte) => byte.charCodeAt(0));
  } catch {
    throw new SyntaxError('$bytes needs base64');
  }
}

function describe(value: any): string {
  if (value instanceof Date) return 'an invalid Date';
  if (Object(value) === value) return `a ${value.constructor?.name || value[Symbol.toStringTag]}`;
  return String(value);
}

const isTag = (name: string) => name === '$bigint' || name === '$date' || name === '$bytes';

/** `name` is the innermost field, for an error. `depth` counts the enclosing arrays and objects. */
function encodeInScript(value: any, name: string, depth: number, depthMax: number): string {
  if (typeof value === 'string' || typeof value === 'boolean' || Number.isFinite(value) || value === null)
    return JSON.stringify(value);
  if (typeof value === 'bigint') return `{"$bigint":"${value}"}`;
  if (value instanceof Uint8Array) return `{"$bytes":"${toBase64(value)}"}`;
  if (value instanceof Date && !Number.isNaN(value.getTime())) return `{"$date":"${new Date(value).toISOString()}"}`;

  const place = name ? `the field ${name}` : 'the value';
  const prototype = typeof value === 'object' && Object.getPrototypeOf(value);
  if (!Array.isArray(value) && prototype !== Object.prototype && prototype !== null)
    throw new TypeError(
      `${place} has ${describe(value)}, but only JSON, bigint, Date and Uint8Array can be stored or sent`,
    );
  if (depth >= depthMax)
    throw new RangeError(`${place} contains itself, or is nested more than ${depthMax} levels deep`);

  const parts = [];
  if (Array.isArray(value)) {
    for (const element of value) parts.push(encodeInScript(element, name, depth + 1, depthMax));
    return `[${parts.join(',')}]`;
  }

  for (const [field, content] of Object.entries(value)) {
    if (isTag(field)) throw new TypeError('a field cannot have the name $bigint, $date or $bytes');
    if (content === undefined) continue;
    parts.push(`${JSON.stringify(field)}:${encodeInScript(content, field, depth + 1, depthMax)}`);
  }
  return `{${parts.join(',')}}`;
}

const ISO_DATE = /^((?:\d{4}|[+-]\d{6})-\d\d-(\d\d))(?:[T ]\d\d:\d\d(?::\d\d(?:\.\d+)?)?(?:Z|[+-]\d\d:?\d\d)?)?$/;

/** Date.parse() alone finds a date in "order 7", and reads February 30 as a day in March. */
function isIsoDate(text: string): boolean {
  const [, date, day] = ISO_DATE.exec(text) ?? [];
  return date !== undefined && new Date(date).getUTCDate() === Number(day) && !Number.isNaN(Date.parse(text));
}

/** Convert an object with a tag to its bigint, Date or Uint8Array. */
export function revive(object: object): unknown {
  const fields = Object.entries(object);
  const [tag, text] = fields.find(([name]) => isTag(name))!;
  if (fields.length > 1 || typeof text !== 'string')
    throw new SyntaxError(`${tag} must be the only field, and a string`);

  if (tag === '$bytes') return fromBase64(text);
  if (tag === '$bigint' && /^-?\d+$/.test(text)) return BigInt(text);
  if (tag === '$date' && isIsoDate(text)) return new Date(text);
  throw new SyntaxError(`${JSON.stringify(text.slice(0, 100))} is not a valid ${tag}`);
}

function decodeInScript(text: string): any {
  return JSON.parse(text, (_, value) => {
    const hasTag = typeof value === 'object' && value !== null && Object.keys(value).some(isTag);
    return hasTag ? revive(value) : value;
  });
}

/** `undefined` is the empty text. */
export function encode(value: unknown, depthMax = DEPTH_MAX): string {
  if (value === undefined) return '';
  return native ? native.encodeJson(value, depthMax, encodeInScript) : encodeInScript(value, '', 0, depthMax);
}

export function decode(text: string): any {
  if (!text) return undefined;
  return native ? native.decodeJson(text, revive) : decodeInScript(text);
}

const digitsOf = (numeral: string) => numeral.replace(/e.*|\D/gi, '').replace(/^0+/, '');

/** Whether a number has every digit of its numeral. */
function isIntact(number: number, numeral: string): boolean {
  // Plain digits may be an id, which a handler could turn into a string or into a bigint.
  if (/^-?\d+$/.test(numeral)) return String(number) === numeral && BigInt(number) === BigInt(numeral);

  // Programs print a double with a fixed precision, or with the fewest digits that identify it.
  const digits = digitsOf(numeral);
  if (!Number.isFinite(number) || digits.length > PRECISION_MAX) return false;
  return [number.toPrecision(digits.length), number.toExponential()].map(digitsOf).includes(digits);
}

/** The engine calls this for each numeral beyond the safe integers. */
function checkNumber(numeral: string): number {
  const number = Number(numeral);
  if (isIntact(number, numeral)) return number;
  throw new SyntaxError(`${numeral.slice(0, 100)} would be rounded; send it as a string, or as {"$bigint":"DIGITS"}`);
}

/**
 * Like decode(), for the text of a client or a worker. It must not repeat a field, or have a number that would be
 * rounded. Only the engine checks that, because a test's input always comes from encodeInput().
 */
export function decodeInput(text: string): any {
  return native && text ? native.decodeJson(text, revive, checkNumber) : decode(text);
}

/** Like encode(), for decodeInput(). An exponent shows that a large number is not meant as an exact integer. */
export function encodeInput(value: unknown): string {
  return encode(value).replace(/"[^"\\]*(?:\\.[^"\\]*)*"|[\d.]{16,}/g, (token) =>
    /^\d+$/.test(token) && !Number.isSafeInteger(Number(token)) ? Number(token).toExponential() : token,
  );
}
