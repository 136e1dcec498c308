// SPDX-License-Identifier: Apache-2.0
// Protobuf for the messages of proto/lockstep/v1/. They are few and flat, and their field numbers are final, so they are encoded by hand.
// Records are JSON inside the messages. No whole number in them is rounded.
'use strict';

const { Invalid } = require('./errors');

const VARINT = 0,
  I64 = 1,
  LEN = 2; // protobuf's wire types

/** @type {(value: number) => number[]} */
const varint = (value) => (value < 128 ? [value] : [(value & 127) | 128, ...varint(value >>> 7)]);

/** The message with these values in the fields 1, 2 and so on. A bigint is a fixed64. Nothing, false and 0 are left out.
 * @param {(string | Uint8Array | number | bigint | boolean | null | undefined)[]} values */
function encode(...values) {
  return Buffer.concat(
    values.flatMap((value, index) => {
      const tag = (index + 1) << 3;
      if (!value && value !== '') return [];
      if (typeof value === 'number' || value === true)
        return [Buffer.from([tag | VARINT, ...varint(Math.min(Number(value), 2 ** 32 - 1) >>> 0)])];
      if (typeof value === 'bigint')
        return [Buffer.from([tag | I64]), Buffer.from(value.toString(16).padStart(16, '0'), 'hex').reverse()];
      if (typeof value === 'string' && /\p{Surrogate}/u.test(value))
        throw new Invalid('a text is not valid Unicode: it has a lone surrogate');
      const bytes = Buffer.from(value);
      return [Buffer.from([tag | LEN, ...varint(bytes.length)]), bytes];
    }),
  );
}

/** A decoded message. A field that is absent is 0 or empty. */
class Message {
  #numbers = /** @type {bigint[]} */ ([]);
  #bytes = /** @type {Buffer[][]} */ ([]);

  /** Throws a RangeError if the message is truncated. @param {Buffer} bytes */
  constructor(bytes) {
    let at = 0;
    const take = (/** @type {number} */ count) => {
      if (at + count > bytes.length) throw new RangeError('the message is truncated');
      return bytes.subarray(at, (at += count));
    };
    /** @type {() => bigint} */
    const whole = () => (bytes.readUInt8(at) < 128 ? BigInt(bytes[at++]) : BigInt(bytes[at++] & 127) | (whole() << 7n));
    while (at < bytes.length) {
      const tag = Number(whole()),
        field = tag >> 3,
        type = tag & 7;
      if (type === LEN) (this.#bytes[field] ??= []).push(take(Number(whole())));
      else
        this.#numbers[field] =
          type === VARINT ? whole() : type === I64 ? take(8).readBigUInt64LE() : BigInt(take(4).readUInt32LE());
    }
  }

  big(/** @type {number} */ field) {
    return this.#numbers[field] ?? 0n;
  }
  number(/** @type {number} */ field) {
    return Number(BigInt.asIntN(64, this.big(field)));
  }
  data(/** @type {number} */ field) {
    return this.#bytes[field]?.at(-1) ?? Buffer.alloc(0);
  }
  text(/** @type {number} */ field) {
    return String(this.data(field));
  }
  messages(/** @type {number} */ field) {
    return this.#bytes[field]?.map((bytes) => new Message(bytes)) ?? [];
  }
}

/** Like JSON.stringify(), but takes a bigint, and throws for a value that would arrive as something else.
 * @param {unknown} value @param {string} name @returns {string} */
function json(value, name) {
  if (typeof value === 'bigint' || typeof value === 'boolean') return String(value);
  if (typeof value === 'string') return JSON.stringify(value);
  if (typeof value === 'number') {
    if (!Number.isFinite(value)) throw new Invalid(`${name} is ${value}`);
    if (Math.abs(value) <= Number.MAX_SAFE_INTEGER) return String(value);
    if (Math.abs(value) > 2 ** 64) return value.toExponential(); // only a double takes such a number
    throw new Invalid(`${name} is beyond 2^53, so it may have been rounded; pass a bigint`);
  }
  if (Array.isArray(value)) return `[${Array.from(value, (item, index) => json(item, `${name}[${index}]`))}]`;
  return record(value, name);
}

/** @param {unknown} fields @returns {string} */
function record(fields, name = 'fields') {
  const kind = Object.prototype.toString.call(fields).slice('[object '.length, -1);
  if (kind !== 'Object') throw new Invalid(`${name} cannot be sent: it is of the type ${kind}`);
  const present = Object.entries(/** @type {object} */ (fields)).filter(([, value]) => value !== undefined);
  return `{${present.map(([field, value]) => `${JSON.stringify(field)}:${json(value, `${name}.${field}`)}`)}}`;
}

/** Like JSON.parse(), but a whole number beyond 2^53 becomes a bigint. Such a number passes the parser as {"":"DIGITS"}, which
 * cannot be a record, because every field has a name. @param {string} text @returns {any} */
function parse(text) {
  if (!/\d{16}/.test(text)) return JSON.parse(text || '{}');
  const marked = text.replace(/"(?:[^"\\]|\\.)*"|-?\d[\d.eE+-]*/g, (token) =>
    /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token)) ? `{"":"${token}"}` : token,
  );
  return JSON.parse(marked, (_, value) => (value?.[''] ? BigInt(value['']) : value));
}

module.exports = { Message, encode, parse, record };
