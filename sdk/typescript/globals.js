// SPDX-License-Identifier: Apache-2.0
// Runs in QuickJS before all other modules. It makes the built-in objects deterministic (TS3), and adds the web APIs
// that packages without I/O expect.
export const host = globalThis.lockstep;

// QuickJS creates built-in functions lazily. The heap is restored after each call, so each call would pay for that
// again. Reading the descriptors creates the functions now.
for (const type of [Array, Date, JSON, Map, Math, Number, Object, RegExp, Set, String, DataView])
  [type, type.prototype ?? {}].forEach(Object.getOwnPropertyDescriptors);

// 21 + 32 random bits fill the mantissa of a double.
Math.random = () => ((host.random() >>> 11) * 2 ** 32 + host.random()) / 2 ** 53;

const bytesOf = (data) =>
  ArrayBuffer.isView(data) ? new Uint8Array(data.buffer, data.byteOffset, data.byteLength) : new Uint8Array(data);

const crypto = {
  getRandomValues(array) {
    const bytes = bytesOf(array);
    for (let at = 0; at < bytes.length; at++) bytes[at] = host.random();
    return array;
  },

  // Version 4: x is any hexadecimal digit, and y is 8, 9, a or b.
  randomUUID: () =>
    'xxxxxxxx-xxxx-4xxx-yxxx-xxxxxxxxxxxx'.replace(/[xy]/g, (place) =>
      (place === 'x' ? host.random() & 15 : (host.random() & 3) | 8).toString(16),
    ),
};

const show = (value) =>
  typeof value !== 'object' || value instanceof Error
    ? String(value)
    : JSON.stringify(value, (_, part) => (typeof part === 'bigint' ? `${part}n` : part));
const log = (...values) => host.log(values.map(show).join(' '));

class TextEncoder {
  encode(text = '') {
    return new Uint8Array(host.encode(String(text).toWellFormed()));
  }
}

class TextDecoder {
  constructor(encoding = 'utf-8') {
    if (!/^utf-?8$/i.test(encoding)) throw new RangeError('the only encoding is utf-8');
  }
  decode(data = []) {
    return host.decode(bytesOf(data).slice().buffer).toWellFormed();
  }
}

// Both conversions expand their input to a string of binary digits, and regroup it into 6 or 8 bits.
const BASE64 = 'ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/';
const bitsOf = (text, valueOf, width) =>
  Array.from(text, (letter) => valueOf(letter).toString(2).padStart(width, '0')).join('');

function btoa(text) {
  if (/[^\0-\xff]/.test(text)) throw new Error('btoa() takes only Latin-1');
  const digits = bitsOf(String(text), (letter) => letter.charCodeAt(0), 8).replace(
    /.{1,6}/g,
    (bits) => BASE64[parseInt(bits.padEnd(6, '0'), 2)],
  );
  return digits.padEnd(4 * Math.ceil(digits.length / 4), '=');
}

function atob(text) {
  const whole = String(text).replace(/[\t\n\f\r ]/g, '');
  const digits = whole.length % 4 === 0 ? whole.replace(/==?$/, '') : whole;
  if (digits.length % 4 === 1 || /[^A-Za-z0-9+/]/.test(digits)) throw new Error('atob() takes only base64');
  return bitsOf(digits, (letter) => BASE64.indexOf(letter), 6).replace(/.{1,8}/g, (bits) =>
    bits.length < 8 ? '' : String.fromCharCode(parseInt(bits, 2)),
  );
}

Object.assign(globalThis, {
  self: globalThis,
  atob,
  btoa,
  crypto,
  console: { log, debug: log, info: log, warn: log, error: log },
  TextEncoder,
  TextDecoder,
});
