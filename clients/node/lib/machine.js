// SPDX-License-Identifier: Apache-2.0
// Typed calls to a TypeScript state machine. Its JSON has tags for bigint, Date and Uint8Array, which must match
// extensions/typescript/lockstep-machine/json.ts.
'use strict';

const { name } = require('./client');
const { Code, Invalid, Refused } = require('./errors');
const { Worker } = require('./worker');

/** @import * as api from './api' */

/** @type {Record<string, (text: string) => unknown>} */
const TAGS = {
  __proto__: /** @type {any} */ (null),
  $bigint: BigInt,
  $date: (text) => new Date(text),
  $bytes: (text) => new Uint8Array(Buffer.from(text, 'base64')),
};

/**
 * Convert a value to plain JSON with tags. `path` names the value in errors.
 * @param {any} value
 * @param {string} path
 * @returns {unknown}
 */
function tagged(value, path) {
  if (value === null || typeof value === 'string' || typeof value === 'boolean' || Number.isFinite(value)) return value;
  if (typeof value === 'bigint') return { $bigint: String(value) };
  if (value instanceof Date && value.toJSON()) return { $date: value.toJSON() };
  if (value instanceof Uint8Array) return { $bytes: Buffer.from(value).toString('base64') };
  if (Array.isArray(value)) return Array.from(value, (element, at) => tagged(element, `${path}[${at}]`));

  // A class instance would lose its type, and a field named like a tag would be decoded as that tag.
  const isPlainObject = typeof value === 'object' && [null, Object.prototype].includes(Object.getPrototypeOf(value));
  if (!isPlainObject || Object.keys(value).some((key) => key in TAGS)) {
    throw new Invalid(
      `${path} cannot be sent: a state machine accepts only JSON, bigint, Date and Uint8Array, ` +
        'and no field named $bigint, $date or $bytes',
    );
  }

  return Object.fromEntries(
    Object.entries(value)
      .filter(([, field]) => field !== undefined)
      .map(([key, field]) => [key, tagged(field, `${path}.${key}`)]),
  );
}

/**
 * A state machine rejects digits that it would round. An exponent shows that a number is not meant as an exact integer.
 * @param {unknown} value
 * @returns {string}
 */
function stringify(value) {
  const text = JSON.stringify(value);
  if (!/\d{16}/.test(text)) return text;

  return text.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|[\d.]{16,}/g, (token) =>
    /^\d+$/.test(token) && !Number.isSafeInteger(Number(token)) ? Number(token).toExponential() : token,
  );
}

/**
 * @param {Buffer} bytes
 * @returns {any}
 */
function parse(bytes) {
  const text = String(bytes);
  if (text === '') return undefined;
  if (!text.includes('"$')) return JSON.parse(text); // no tags, so skip the slower reviver

  return JSON.parse(text, (_, value) => {
    if (value === null || typeof value !== 'object') return value;
    const [key] = Object.keys(value);
    return key in TAGS ? TAGS[key](value[key]) : value;
  });
}

/**
 * @template M
 * @implements {api.Machine<M>}
 */
class Machine {
  #client;

  /** @param {api.Client} client */
  constructor(client) {
    this.#client = client;
  }

  /**
   * @param {'propose' | 'query'} how
   * @param {string} method
   * @param {any[]} rest
   */
  async #call(how, method, [argument, options]) {
    const request = argument === undefined ? name(method) : stringify({ [name(method)]: tagged(argument, 'argument') });

    const { reply } = await this.#client[how](request, options).catch((error) => {
      if (error instanceof Refused && error.code === Code.MALFORMED && error.reason[0] === '{')
        error.issues = parse(error.reply).issues;
      throw error;
    });
    return parse(reply);
  }

  /** @type {api.Machine<M>['command']} */
  command(method, ...rest) {
    return this.#call('propose', method, rest);
  }

  /** @type {api.Machine<M>['query']} */
  query(method, ...rest) {
    return this.#call('query', method, rest);
  }

  /** @type {api.Machine<M>['watch']} */
  async watch(table, { id, ...options } = {}) {
    const events = await this.#client.watchEvents(`${name(table)}/${id ?? ''}`, {
      ...options,
      exact: id !== undefined,
    });
    return {
      get bookmark() {
        return events.bookmark;
      },
      close: () => events.close(),
      async *[Symbol.asyncIterator]() {
        for await (const { data } of events) yield parse(data);
      },
    };
  }

  /** @type {api.Machine<M>['worker']} */
  worker(queue, handler, options) {
    return new Worker(
      this.#client,
      queue,
      async ({ data, id, attempt, signal }) => {
        const answer = await handler(parse(data), { id, attempt, signal });
        try {
          return answer === undefined ? undefined : stringify(tagged(answer, 'answer'));
        } catch (error) {
          // The work is done, so the job must not fail and run again. This text is not JSON, so it becomes a dead
          // letter if the state machine reads the answer.
          return String(error);
        }
      },
      options,
    );
  }
}

exports.Machine = Machine;
