// SPDX-License-Identifier: Apache-2.0
// The protobuf messages of the API, created from the descriptors that generate.js compiles. The registry is private, so
// it cannot conflict with an application's own stubs. Field names are in camelCase, and 64-bit integers are bigints.
'use strict';

const { create, createFileRegistry, fromBinary, toBinary } = require('@bufbuild/protobuf');
const { FileDescriptorSetSchema } = require('@bufbuild/protobuf/wkt');
const { FILE_DESCRIPTOR_SET } = require('./descriptors');
const { Invalid } = require('./errors');

/** @import { DescEnum, DescMessage } from '@bufbuild/protobuf' */
/** @typedef {Record<string, any>} Message */

const registry = createFileRegistry(fromBinary(FileDescriptorSetSchema, Buffer.from(FILE_DESCRIPTOR_SET, 'base64')));

/**
 * By name, such as `AskRequest`.
 * @type {Record<string, DescMessage>}
 */
const messages = {};
/**
 * By method, such as `Entities/Ask`.
 * @type {Record<string, DescMessage>}
 */
const responses = {};

for (const file of registry.files) {
  for (const message of file.messages) messages[message.name] = message;
  for (const service of file.services) {
    for (const method of service.methods) responses[`${service.name}/${method.name}`] = method.output;
  }
}

/** The values of an enum, without their common prefix: `Kind.READ` is KIND_READ. */
function enumOf(/** @type {string} */ name) {
  const { values } = /** @type {DescEnum} */ (registry.getEnum(`lockstep.v1.${name}`));
  return Object.fromEntries(values.map((value) => [value.localName, value.number]));
}

/** Encoding would silently replace a lone surrogate, so that two different keys could name the same entity. */
function checkUnicode(/** @type {unknown} */ value) {
  if (typeof value === 'string' && /\p{Surrogate}/u.test(value)) {
    throw new Invalid('the string is not valid Unicode: it contains a lone surrogate');
  }
}

/** Convert an argument for a `bytes` field. */
function bytesOf(/** @type {string | Uint8Array} */ value) {
  checkUnicode(value);
  return typeof value === 'string' ? Buffer.from(value) : value;
}

/** View a decoded `bytes` field as the Buffer that the public API promises, without copying. */
function bufferOf(/** @type {Uint8Array} */ bytes) {
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
}

/**
 * Serialize a message, omitting fields that are null or undefined. Throws Invalid if a value does not fit its field.
 * @param {string} type
 * @param {Message} fields
 */
function encode(type, fields = {}) {
  Object.values(fields).forEach(checkUnicode);
  try {
    return toBinary(messages[type], create(messages[type], fields));
  } catch (cause) {
    throw new Invalid(`the request cannot be encoded: ${/** @type {Error} */ (cause).message}`, { cause });
  }
}

/** @type {(type: string, bytes: Uint8Array) => Message} */
const decode = (type, bytes) => fromBinary(messages[type], bytes);

/** @type {(method: string, bytes: Uint8Array) => Message} */
const decodeResponse = (method, bytes) => fromBinary(responses[method], bytes);

const Consistency = enumOf('Consistency');
const Kind = enumOf('Kind');
const Outcome = enumOf('Outcome');

module.exports = { Consistency, Kind, Outcome, bufferOf, bytesOf, checkUnicode, decode, decodeResponse, encode };
