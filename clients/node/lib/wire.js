// SPDX-License-Identifier: Apache-2.0
// The JSON of records, which travels inside the protobuf messages. Unlike the built-in JSON, it never rounds an
// integer.
'use strict';

const { Invalid } = require('./errors');

/**
 * Like JSON.stringify(), but takes a bigint, and throws for a value that would arrive as something else.
 * @param {unknown} value
 * @param {string} name
 * @returns {string}
 */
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

/**
 * @param {unknown} fields
 * @returns {string}
 */
function record(fields, name = 'fields') {
  const kind = Object.prototype.toString.call(fields).slice('[object '.length, -1);
  if (kind !== 'Object') throw new Invalid(`${name} cannot be sent: it is of the type ${kind}`);

  const present = Object.entries(/** @type {object} */ (fields)).filter(([, value]) => value !== undefined);
  return `{${present.map(([field, value]) => `${JSON.stringify(field)}:${json(value, `${name}.${field}`)}`)}}`;
}

/**
 * Like JSON.parse(), but an integer beyond 2^53 becomes a bigint. Such a number passes through the parser as
 * {"":"DIGITS"}, which cannot be a record, because every field has a name.
 * @param {string} text
 * @returns {any}
 */
function parse(text) {
  // An unsafe integer has at least 16 digits, so most records take the fast path.
  if (!/\d{16}/.test(text)) return JSON.parse(text || '{}');

  // Strings are matched as whole tokens, so that digits inside them stay untouched.
  const marked = text.replace(/"(?:[^"\\]|\\.)*"|-?\d[\d.eE+-]*/g, (token) =>
    /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token)) ? `{"":"${token}"}` : token,
  );
  return JSON.parse(marked, (_, value) => (value?.[''] ? BigInt(value['']) : value));
}

module.exports = { parse, record };
