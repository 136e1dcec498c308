// SPDX-License-Identifier: Apache-2.0
// Runs in QuickJS before all other modules. It makes the built-in objects deterministic (TS3), and adds the web APIs
// that packages without I/O expect.
export const host = globalThis.lockstep;

// The engine has no locale data. QuickJS's own methods would ignore the locale, the options and the time zone.
const NO_LOCALES = 'a state machine has no locale data; format in the client, and use moment-timezone for time zones';
const unsupported = (name, advice) => new TypeError(`${name} is not supported: ${advice}`);
const defineMethod = (type, name, value) =>
  Object.defineProperty(type.prototype, name, { value, writable: true, configurable: true });

function forbid(type, name, advice = NO_LOCALES) {
  defineMethod(type, name, () => {
    throw unsupported(`${name}()`, advice);
  });
}

// An array calls the method of its elements.
for (const type of [BigInt, Date, Number]) forbid(type, 'toLocaleString');
forbid(Date, 'toLocaleDateString');
forbid(Date, 'toLocaleTimeString');
forbid(String, 'localeCompare', 'a state machine has no locale data; compare with < and >, or sort in the client');

for (const name of ['toLocaleLowerCase', 'toLocaleUpperCase']) {
  const convert = String.prototype[name];
  defineMethod(String, name, function (locale) {
    if (locale !== undefined) throw unsupported(`${name}() with a locale`, NO_LOCALES);
    return convert.call(this);
  });
}

// QuickJS does not remember the last match, so these would be undefined.
const LAST_MATCH = ['input', 'lastMatch', 'lastParen', 'leftContext', 'rightContext'];
for (const name of [...LAST_MATCH, ...Array.from("123456789_&+`'", (sign) => `$${sign}`)]) {
  Object.defineProperty(RegExp, name, {
    configurable: true,
    get() {
      throw unsupported(`RegExp.${name}`, 'use the result of exec() or match()');
    },
  });
}

// Packages take an exception from these constructors for invalid input: z.url() would reject every URL. In a handler,
// they end the call. At the top level they only throw, so that a polyfill can detect that it is needed.
function missing(name, advice) {
  return function () {
    const error = unsupported(name, advice);
    host.stop(String(error));
    throw error;
  };
}

const URL = missing('URL', 'validate with a regular expression, or in the client');
URL.canParse = URL;
URL.parse = URL;

const Intl = {};
for (const name of [
  'Collator',
  'DateTimeFormat',
  'DisplayNames',
  'DurationFormat',
  'ListFormat',
  'Locale',
  'NumberFormat',
  'PluralRules',
  'RelativeTimeFormat',
  'Segmenter',
  'getCanonicalLocales',
  'supportedValuesOf',
])
  Intl[name] = missing(`Intl.${name}`, NO_LOCALES);

// The standard makes the name of the time zone optional. V8 prints it.
for (const name of ['toString', 'toTimeString']) {
  const format = Date.prototype[name];
  defineMethod(Date, name, function () {
    const text = format.call(this);
    return text === 'Invalid Date' ? text : `${text} (Coordinated Universal Time)`;
  });
}

// QuickJS creates built-in functions lazily. The heap is restored after each call, so each call would pay for that
// again. Reading the descriptors creates the functions now.
for (const type of [Array, Date, JSON, Map, Math, Number, Object, RegExp, Set, String, DataView])
  [type, type.prototype ?? {}].forEach(Object.getOwnPropertyDescriptors);

// 21 + 32 random bits fill the mantissa of a double.
Math.random = () => ((host.random('Math.random()') >>> 11) * 2 ** 32 + host.random('Math.random()')) / 2 ** 53;

function bytesOf(data) {
  if (ArrayBuffer.isView(data)) return new Uint8Array(data.buffer, data.byteOffset, data.byteLength);
  if (data instanceof ArrayBuffer) return new Uint8Array(data);
  throw new TypeError('the argument must be a typed array, a DataView or an ArrayBuffer');
}

const crypto = {
  getRandomValues(array) {
    if (!/int/i.test(array[Symbol.toStringTag])) throw new TypeError('the argument must be a typed array of integers');

    const bytes = bytesOf(array);
    for (let at = 0; at < bytes.length; at++) bytes[at] = host.random('crypto');
    return array;
  },

  // Version 4: x is any hexadecimal digit, and y is 8, 9, a or b.
  randomUUID: () =>
    'xxxxxxxx-xxxx-4xxx-yxxx-xxxxxxxxxxxx'.replace(/[xy]/g, (place) =>
      (place === 'x' ? host.random('crypto') & 15 : (host.random('crypto') & 3) | 8).toString(16),
    ),
};

function showPart(_, part) {
  if (typeof part === 'bigint') return `${part}n`;
  return part instanceof Map || part instanceof Set ? [...part] : part;
}

function show(value) {
  if (typeof value !== 'object' || value instanceof Error) return String(value);

  // Logging a value that contains itself must not fail the command.
  try {
    return JSON.stringify(value, showPart);
  } catch (error) {
    return `[${error}]`;
  }
}

const log = (...values) => host.log(values.map(show).join(' '));

class TextEncoder {
  encoding = 'utf-8';

  encode(text = '') {
    return new Uint8Array(host.encode(String(text).toWellFormed()));
  }
}

class TextDecoder {
  encoding = 'utf-8';

  constructor(encoding = 'utf-8', options = {}) {
    if (!/^utf-?8$/i.test(encoding)) throw new RangeError('the only encoding is utf-8');
    this.fatal = Boolean(options?.fatal);
    this.ignoreBOM = Boolean(options?.ignoreBOM);
  }

  decode(data = new Uint8Array(), options = {}) {
    if (options?.stream) throw unsupported('the option stream', 'decode all bytes at once');

    const text = host.decode(bytesOf(data), this.fatal);
    return text.startsWith('\ufeff') && !this.ignoreBOM ? text.slice(1) : text;
  }
}

Object.assign(globalThis, {
  self: globalThis,
  crypto,
  console: { log, debug: log, info: log, warn: log, error: log },
  Intl,
  URL,
  TextEncoder,
  TextDecoder,
});
