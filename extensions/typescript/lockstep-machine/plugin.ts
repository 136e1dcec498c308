// SPDX-License-Identifier: Apache-2.0
// Runs the calls of a Simulation in the plugin that a cluster would run. A child process loads the plugin, and sends
// each access to the state back to the Simulation. That process keeps no state, so one serves all tests of a file.
// cli/kit/call_server.h in lockstep's sources describes the messages.
import { execFileSync, spawn, spawnSync } from 'node:child_process';
import { closeSync, mkdtempSync, openSync, readSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { FAULTED } from './host.js';
import type { Host } from './host.js';
import type { Kind } from './serve.js';

const LOCKSTEP = process.env['LOCKSTEP'] || 'lockstep';
const AFTER_ALL_KEYS = '\uffff';
const ERRORS = [RangeError, ReferenceError, SyntaxError, TypeError, URIError];

// Captures the name and the message of "TypeError: message at handler (file.ts:12) at file.ts:30".
const FAULT_DESCRIPTION = /^(?:(\w+): )?(.*?)(?:\s+at (?:\S+ \()?\S+:\d+\)?)*$/s;

export interface Call {
  kind: Kind;
  client: string;
  nowMs: number;
  /** The simulated log position, from which the random numbers derive. */
  position: number;
  texts: string[];
}

function build(source: string, out: string): void {
  const { error, status, stderr } = spawnSync(LOCKSTEP, ['machine', 'build', source, '--out', out]);
  if (error) throw new Error(`cannot run ${LOCKSTEP} (${error.message}); add it to PATH, or set LOCKSTEP to its path`);
  if (status !== 0) throw new Error(String(stderr).trim());
}

/** A Simulation is synchronous, and the pipes that Node.js creates for a child process are not. */
function openBlockingPipe(path: string): { reader: number; writer: number } {
  execFileSync('mkfifo', [path]);

  // Opening one end waits until the other end is open.
  const both = openSync(path, 'r+');
  const ends = { reader: openSync(path, 'r'), writer: openSync(path, 'w') };
  closeSync(both);
  return ends;
}

/** Recreate a handler's exception from its description, so that a test can check its class and its message. */
function errorOf(description: string): Error {
  const [, name = 'Error', message] = FAULT_DESCRIPTION.exec(description)!;
  const Class = ERRORS.find((known) => known.name === name) ?? Error;
  const error = new Class(message);

  const callers = error.stack!.slice(String(error).length);
  return Object.assign(error, { name, code: FAULTED, stack: description + callers });
}

/** Perform an operation of the plugin on the state, and return the fields of the response. */
function perform(host: Host, [operation, first = '', second = '', third = '', fourth]: string[]): unknown[] {
  const optional = (value: unknown) => (value === undefined || value === false ? [] : [value]);

  switch (operation) {
    case 'get':
    case 'delete':
    case 'getTimer':
    case 'cancelTimer':
      return optional(host[operation](first));
    case 'put':
    case 'emit':
    case 'addJob':
      return optional(host[operation](first, second));
    case 'setTimer':
      return optional(host.setTimer(first, second, Number(third)));
    case 'next':
      return host.next(first, second || AFTER_ALL_KEYS, third, fourth === 'reverse') ?? [];
    case 'count':
      return [host.count(first, second || AFTER_ALL_KEYS, third, fourth === 'reverse')];
    default:
      throw new Error(`this copy of lockstep-machine is too old for the operation ${operation}; update it`);
  }
}

function encodeUint32(value: number): Buffer {
  const bytes = Buffer.alloc(4);
  bytes.writeUInt32LE(value);
  return bytes;
}

export class Plugin {
  static #byModule = new WeakMap<object, Plugin>();

  /** The plugin of a module, built at its first use. Returns undefined unless register.mjs has seen the module. */
  static of(module: object): Plugin | undefined {
    const url: string | undefined = (globalThis as any)[Symbol.for('lockstep.modules')]?.get(module);
    if (url && !Plugin.#byModule.has(module)) Plugin.#byModule.set(module, new Plugin(fileURLToPath(url)));
    return Plugin.#byModule.get(module);
  }

  #writer: number;
  #reader: number;

  private constructor(source: string) {
    const directory = mkdtempSync(join(tmpdir(), 'lockstep-test-'));
    try {
      const file = join(directory, 'machine.so');
      build(source, file);

      // The child exits when this process does, because its input ends.
      const input = openBlockingPipe(join(directory, 'input'));
      const output = openBlockingPipe(join(directory, 'output'));
      spawn(LOCKSTEP, ['--call-server', file], { stdio: [input.reader, output.writer, 'inherit'] }).unref();
      closeSync(input.reader);
      closeSync(output.writer);

      this.#writer = input.writer;
      this.#reader = output.reader;
      this.#receive(); // the child has loaded the file
    } finally {
      rmSync(directory, { recursive: true });
    }
  }

  /** Like Served.call(), but also throws if the call exceeds its step or memory limit. */
  call(host: Host, { kind, client, nowMs, position, texts }: Call): [code: number, reply: string] {
    if (nowMs < 0) throw new RangeError('log time cannot be before 1970');
    this.#send([kind, client, Math.floor(nowMs), position, ...texts]);

    const log: string[] = [];
    let message = this.#receive();
    while (message[0] !== 'result') {
      if (message[0] === 'log') log.push(message[1]!);
      else this.#send(perform(host, message));
      message = this.#receive();
    }

    // The log ends with a copy of the fault, and only that copy always has a stack trace.
    const code = Number(message[1]);
    const reply = message[2]!;
    const faultAt = code === FAULTED ? log.lastIndexOf(reply.split('\n')[0]!) : -1;
    const fault = faultAt < 0 ? reply : log.splice(faultAt).join('\n');

    for (const line of log) console.log(line);
    if (code === FAULTED) throw errorOf(fault);
    return [code, reply];
  }

  #send(fields: unknown[]): void {
    const parts = [encodeUint32(fields.length)];
    for (const field of fields) {
      const bytes = Buffer.from(String(field));
      parts.push(encodeUint32(bytes.length), bytes);
    }
    writeFileSync(this.#writer, Buffer.concat(parts));
  }

  #receive(): string[] {
    const count = this.#read(4).readUInt32LE();

    const fields = [];
    while (fields.length < count) {
      const length = this.#read(4).readUInt32LE();
      fields.push(this.#read(length).toString());
    }
    return fields;
  }

  #read(length: number): Buffer {
    const bytes = Buffer.allocUnsafe(length);
    for (let at = 0; at < length;) {
      const count = readSync(this.#reader, bytes, at, length - at, null);
      if (count === 0) throw new Error('the process that runs the state machine has exited');
      at += count;
    }
    return bytes;
  }
}
