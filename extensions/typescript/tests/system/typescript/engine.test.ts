// SPDX-License-Identifier: Apache-2.0
// The production engine, through a Simulation. Needs `--import lockstep-machine/register`.
import assert from 'node:assert/strict';
import { createCipheriv } from 'node:crypto';
import { test } from 'node:test';
import { Simulation } from 'lockstep-machine/testing';
import * as differential from './differential.js';
import * as edges from './edges.js';
import * as lookups from './lookups.js';

test('dates, numbers, bigints, strings and JSON are the same as in V8', () => {
  const engine = new Simulation(differential);
  const v8 = new Simulation({ ...differential });
  const first = Number(process.env.LOCKSTEP_SEED ?? 1) % 1e9;
  const end = first + Number(process.env.ROUNDS ?? 100);

  const differences = [];
  for (let seed = first; seed < end; seed++) {
    const expected = v8.command('evaluate', seed);
    for (const [at, found] of engine.command('evaluate', seed).entries()) {
      if (found !== expected[at]) differences.push(`seed ${seed}\n  engine  ${found}\n  V8      ${expected[at]}`);
    }
  }
  assert.equal(differences.length, 0, differences.slice(0, 20).join('\n'));
});

test('a simulation has the limits of a node, and no variable outlives a call', () => {
  const app = new Simulation(edges);
  app.command('variable');
  assert.deepEqual(app.command('variable', undefined, { client: 'web' }), [1, 'web', app.now]);

  assert.throws(() => app.command('loop'), { code: 1002, message: 'the call takes too many steps' });
  assert.throws(() => app.command('schedule', 'a'.repeat(2000)), { code: 1006, message: /the name of a timer/ });
});

test('an exception keeps its class, its message and its line, and is undone', () => {
  const app = new Simulation(edges);
  assert.throws(() => app.command('fail'), RangeError);
  assert.throws(() => app.command('fail'), { message: 'too\nfar', stack: /at edges\.ts:\d+/ });
  assert.deepEqual(app.rows('rows'), []);
});

test('any number of JavaScript can be an argument', () => {
  const app = new Simulation(edges);
  const numbers = [2 ** 53, 2 ** 60, -(2 ** 64), 1e20 / 3, 2 ** 976, Number.MAX_VALUE, 1 / 3];
  assert.deepEqual(app.query('echo', [...numbers, '"1234567890123456789']), [...numbers, '"1234567890123456789']);
});

test('logging a value that contains itself does not fail the command', () => {
  new Simulation(edges).command('logCycle');
});

test('random numbers differ between commands, and repeat in another simulation', () => {
  const app = new Simulation(edges);
  const first = app.command('random');
  assert.notEqual(app.command('random'), first);
  assert.equal(new Simulation(edges).command('random'), first);
});

test('random numbers are a cascade of ChaCha20 over the secret, the position, the time and the command', () => {
  const app = new Simulation(edges);
  const block = (key: Buffer, input: Buffer) => createCipheriv('chacha20', key, input).update(Buffer.alloc(32));

  // A simulation's secret is zero, and init() has the first position.
  const call = Buffer.alloc(48);
  call.writeBigUInt64LE(2n, 0);
  call.writeBigUInt64LE(BigInt(app.now.getTime()) * 1_000_000n, 8);
  call.writeBigUInt64LE(BigInt(call.write('random', 32)), 16);

  let key = Buffer.alloc(32);
  for (let at = 0; at < call.length; at += 16) key = block(key, call.subarray(at, at + 16));
  const words = block(key, Buffer.alloc(16));
  assert.equal(app.command('random'), ((words.readUInt32LE(0) >>> 11) * 2 ** 32 + words.readUInt32LE(4)) / 2 ** 53);
});

test('timers and jobs reach their handlers, also after an upgrade', () => {
  const app = new Simulation(differential).upgrade(edges);
  assert.deepEqual(app.command('schedule', 'é'), [new Date(app.now.getTime() + 10), false]);

  app.advance(10);
  app.work('mail', () => assert.fail('no server'));
  assert.deepEqual(app.rows('rows'), [{ id: 'é', value: 'no server' }]);
});

test('a migration needs no memory for the rows that it looks up', () => {
  assert.equal(new Simulation(differential).upgrade(lookups).command('count'), 1);
});

test('what is unsupported fails the call, even if a package catches the exception', () => {
  const app = new Simulation(edges);
  for (const name in edges.UNSUPPORTED) assert.throws(() => app.query('attempt', name), /is not supported: /, name);
});

test('a row that can be written can be read, updated and deleted', () => {
  const app = new Simulation(edges);
  const sizes = { deep: 499, text: 20_000, bytes: 1e6, bigint: 40_000, objects: 50_000, id: 2000, tag: 1300 };

  for (const shape of Object.entries({ ...sizes, hidden: 0, getter: 0, proxy: 0 })) {
    app.command('write', shape);
    assert.deepEqual(app.query('read').page, app.rows('rows'));
    app.command('update');
    assert.equal(app.command('clear'), 0, shape[0]);
  }
});

test('a value that a timer or a job accepts reaches its handler', () => {
  const app = new Simulation(edges);
  const sizes = { deep: 999, text: 4000, bytes: 40_000, bigint: 130_000, objects: 20_000, id: 400, proxy: 0 };

  for (const shape of Object.entries(sizes)) {
    app.command('pass', shape);
    app.advance(1);
    const [[id]] = app.work('copies') as [[string, unknown]];
    assert.deepEqual(app.rows('rows'), [{ id }], shape[0]);
    app.command('clear');
  }
  assert.throws(() => app.command('pass', ['deep', 1001]), /more than 1000 levels deep/);
});

test('a row that could not be read again is rejected', () => {
  const app = new Simulation(edges);
  assert.throws(() => app.command('write', ['deep', 500]), /more than 500 levels deep/);
  assert.throws(() => app.command('write', ['bigint', 130_000]), /would take too many steps to read/);
  assert.throws(() => app.command('write', ['tag', 1400]), /a key must have 1 to 4096 bytes/);
});
