// SPDX-License-Identifier: Apache-2.0
// Unit tests, without a cluster: npm test
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Simulation } from 'lockstep-machine/testing';
import * as machine from './NAME.js';

test('a seat is taken for ten seconds', () => {
  const app = new Simulation(machine);
  app.command('hold', { seat: 7, buyer: 'ada' });
  app.advance(9_999);
  assert.throws(() => app.command('hold', { seat: 7, buyer: 'bob' }), /the seat is taken/);

  app.advance(1);
  assert.deepEqual(app.query('seatsOf', { buyer: 'ada' }), []);
  assert.deepEqual(app.work('mail'), [{ to: 'ada', text: 'Seat 7 is free again.' }]);
});
