// SPDX-License-Identifier: Apache-2.0
// The messages of proto/lockstep/v1/lockstep.proto that this package uses, as tables, and their protobuf encoding.
// So the package reads no file when it starts, and every 64-bit number is a bigint. Field numbers never change.
'use strict';

/** @typedef {'fixed64' | 'int32' | 'bool' | 'bytes' | 'string' | Message | [Message]} Kind  [Message] is a repeated field */
/** @typedef {{[number: number]: [name: string, kind: Kind]}} Message */

/** @type {Message} */
const BOOKMARK = { 1: ['clusterId', 'fixed64'], 2: ['position', 'fixed64'], 3: ['number', 'int32'] };
/** @type {Message} */
const COMMAND = { 1: ['index', 'fixed64'], 2: ['term', 'fixed64'], 3: ['timeNs', 'fixed64'], 4: ['session', 'fixed64'],
  5: ['seq', 'fixed64'], 6: ['entity', 'fixed64'], 7: ['kind', 'int32'], 8: ['effect', 'int32'], 9: ['code', 'int32'],
  10: ['reply', 'bytes'], 11: ['replyLeftOut', 'bool'], 12: ['client', 'string'] };
/** @type {Message} */
const EVENT = { 1: ['position', 'fixed64'], 2: ['number', 'int32'], 3: ['name', 'bytes'], 4: ['data', 'bytes'], 5: ['command', COMMAND] };

/** @type {Record<string, [request: Message, response: Message]>} */
const METHODS = {
  Propose: [
    { 1: ['command', 'bytes'], 2: ['session', 'fixed64'], 3: ['seq', 'fixed64'], 4: ['entity', 'fixed64'] },
    { 1: ['reply', 'bytes'], 2: ['code', 'int32'], 3: ['index', 'fixed64'], 4: ['position', 'fixed64'], 6: ['clusterId', 'fixed64'] }],
  Query: [
    { 1: ['query', 'bytes'], 2: ['entity', 'fixed64'], 3: ['consistency', 'int32'], 4: ['minIndex', 'fixed64'],
      5: ['maxStalenessMs', 'int32'], 6: ['clusterId', 'fixed64'] },
    { 1: ['reply', 'bytes'], 2: ['code', 'int32'], 3: ['index', 'fixed64'], 4: ['clusterId', 'fixed64'] }],
  Watch: [
    { 1: ['prefix', 'bytes'], 2: ['start', BOOKMARK], 3: ['commands', 'bool'], 4: ['exact', 'bool'] },
    { 1: ['events', [EVENT]], 2: ['next', BOOKMARK], 3: ['shards', 'int32'] }],
  Locate: [{}, { 4: ['memberId', 'fixed64'], 5: ['role', 'string'], 8: ['leaderClient', 'string'], 39: ['shards', 'int32'] }],
  OpenSession: [{}, { 1: ['session', 'fixed64'], 2: ['expiryMs', 'fixed64'], 3: ['window', 'int32'] }],
  KeepAlive: [{ 1: ['session', 'fixed64'] }, {}],
  CloseSession: [{ 1: ['session', 'fixed64'] }, {}],
};

const VARINT = 0, I64 = 1, LEN = 2, I32 = 5; // protobuf's wire types
/** @type {Record<string, unknown>} */
const DEFAULTS = { fixed64: 0n, int32: 0, bool: false, bytes: Buffer.alloc(0), string: '' };

/** @type {(value: number) => number[]} */
const varint = (value) => (value < 128 ? [value] : [(value & 127) | 128, ...varint(value >>> 7)]);

/** @type {(message: Message, values: Record<string, any>) => Buffer} */
function encode(message, values) {
  return Buffer.concat(Object.entries(message).flatMap(([number, [name, kind]]) => {
    const value = values[name], tag = Number(number) << 3;
    if (!value) return [];
    if (kind === 'int32' || kind === 'bool') return [Buffer.from([tag | VARINT, ...varint(value >>> 0)])];
    if (kind === 'fixed64') {
      const field = Buffer.alloc(9, tag | I64);
      field.writeBigUInt64LE(value, 1);
      return [field];
    }
    const bytes = typeof kind === 'string' ? Buffer.from(value) : encode(/** @type {Message} */ (kind), value);
    return [Buffer.from([tag | LEN, ...varint(bytes.length)]), bytes];
  }));
}

/** Unknown fields are skipped. Throws if the bytes are no message.
 * @type {(message: Message, bytes: Buffer) => any} */
function decode(message, bytes) {
  let at = 0;
  const take = (/** @type {number} */ count) => {
    if (count < 0 || at + count > bytes.length) throw new RangeError('the message is truncated');
    return bytes.subarray(at, at += count);
  };
  const int32 = () => {
    let value = 0;
    for (let shift = 0, byte = 128; byte >= 128; shift += 7) {
      byte = bytes.readUInt8(at++);
      if (shift < 32) value |= (byte & 127) << shift;
    }
    return value;
  };
  /** @type {Record<number, () => any>} */
  const readers = { [VARINT]: int32, [I64]: () => take(8).readBigUInt64LE(), [LEN]: () => take(int32()), [I32]: () => take(4) };
  /** @type {Record<string, any>} */
  const values = {};
  for (const [name, kind] of Object.values(message)) {
    values[name] = typeof kind === 'string' ? DEFAULTS[kind] : Array.isArray(kind) ? [] : undefined;
  }
  while (at < bytes.length) {
    const tag = int32(), value = readers[tag & 7]();
    const [name, kind] = message[tag >> 3] ?? [];
    if (Array.isArray(kind)) values[name].push(decode(kind[0], value));
    else if (typeof kind === 'object') values[name] = decode(kind, value);
    else if (kind) values[name] = kind === 'string' ? String(value) : kind === 'bool' ? value !== 0 : value;
  }
  return values;
}

/** The first four arguments of grpc-js's makeUnaryRequest() and makeServerStreamRequest(). Throws for a value of a wrong type.
 * @type {(method: string, values: object) => [string, (bytes: Buffer) => Buffer, (bytes: Buffer) => any, Buffer]} */
function rpc(method, values) {
  const [request, response] = METHODS[method];
  return [`/lockstep.v1.Lockstep/${method}`, (bytes) => bytes, (bytes) => decode(response, bytes), encode(request, values)];
}

module.exports = { rpc };
