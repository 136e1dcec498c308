// SPDX-License-Identifier: Apache-2.0
// The texts of the entities machine (docs/builtin-commands.md): addresses, records as JSON, and the lines of replies.
// Nothing that an application passes can end a word early, and no whole number is rounded.
'use strict';

const { Invalid } = require('./errors');

/** @import * as api from './api' */

const LONE_SURROGATE = /\p{Surrogate}/u;

/** A type, a message or a queue. The machine checks the rest of the name.
 * @param {string} what @param {string} name */
function word(what, name, form = /^[^\0- \x7f{/.][^\0- \x7f{/]*$/) {
  if (typeof name !== 'string' || !form.test(name)) throw new Invalid(`${JSON.stringify(name)} is no name of a ${what}`);
  return name;
}

/** An operator's message, such as .resume, begins with a dot.
 * @param {string} name @param {object} [fields] */
const message = (name, fields = {}) => `${word('message', name, /^[^\0- \x7f{(]+$/)} ${record(fields)}`;

/** TYPE, TYPE/PREFIX or TYPE/KEY, as it is written in a text.
 * @param {string} address */
function path(address) {
  if (typeof address !== 'string' || LONE_SURROGATE.test(address)) throw new Invalid(`${JSON.stringify(address)} is no valid text`);
  word('type', address.split('/')[0]);
  return address.replace(/[\0- \x7f%{]/g, (byte) => `%${byte.charCodeAt(0).toString(16).padStart(2, '0')}`);
}

/** @param {string} address */
function split(address) {
  const slash = address.indexOf('/');
  return { address, type: address.slice(0, slash), key: address.slice(slash + 1) };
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
 * cannot be a record, because every field has a name.
 * @param {string} text @returns {any} */
function parse(text) {
  if (!/\d{16}/.test(text)) return JSON.parse(text);
  const marked = text.replace(/"(?:[^"\\]|\\.)*"|-?\d[\d.eE+-]*/g,
    (token) => (/^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token)) ? `{"":"${token}"}` : token));
  return JSON.parse(marked, (_, value) => (value?.[''] ? BigInt(value['']) : value));
}

/** The first `count` words of a line, and then the record after them, which is {} if the line has none.
 * @param {string} line @param {number} count @returns {[string[], any]} */
function readLine(line, count) {
  const words = line.split(' ', count);
  return [words, parse(line.slice(words.join(' ').length + 1) || '{}')];
}

/** @param {Buffer} reply */
const lines = (reply) => String(reply).split('\n').filter(Boolean);

/** PHASE {ANSWER}
 * @type {(reply: Buffer) => api.Reply<any>} */
function readReply(reply) {
  const [[phase], answer] = readLine(String(reply), 1);
  return { phase, answer };
}

/** PHASE running|stopped|ended DUE_NS [EPOCH] {FIELDS}
 * @type {(address: string, state: string) => api.Entity<any>} */
function readState(address, state) {
  const [[phase, condition, dueNs, epoch], fields] = readLine(state, /^\S+ \S+ \d+ \d/.test(state) ? 4 : 3);
  return { ...split(address), phase, stopped: condition === 'stopped', ended: condition === 'ended',
    timerNs: BigInt(dueNs) || null, record: fields, ...(epoch ? { epoch: Number(epoch) } : {}) };
}

/** @param {Buffer} state */
const readEpoch = (state) => Number(/^\S+ \S+ \d+ (\d+)/.exec(String(state))?.[1] ?? 0);

/** ADDRESS PHASE running|stopped DUE_NS {FIELDS}
 * @param {string} line */
function readEntity(line) {
  const space = line.indexOf(' ');
  return readState(decodeURIComponent(line.slice(0, space)), line.slice(space + 1));
}

/** Lines of entities, and then a record about them.
 * @param {Buffer} reply @returns {{entities: api.Entity<any>[], position: api.Whole, epoch?: number, next: string}} */
function readEntities(reply) {
  const all = lines(reply);
  return { entities: all.slice(0, -1).map(readEntity), ...parse(all[all.length - 1]) };
}

/** ID ATTEMPT ADDRESS MESSAGE {FIELDS}
 * @param {string} line */
function readJob(line) {
  const [[id, attempt, address, name], fields] = readLine(line, 4);
  return { id, attempt: Number(attempt), ...split(decodeURIComponent(address)), message: name, fields };
}

module.exports = { LONE_SURROGATE, lines, message, parse, path, readEntities, readEpoch, readJob, readReply, readState, record, word };
