// SPDX-License-Identifier: Apache-2.0
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Simulation } from 'lockstep-machine/testing';
import * as machine from './rooms.js';

const meeting = { room: 'Oak', user: 'ada', from: '2030-01-07T09:00Z', minutes: 60, weeks: 1 };

test('a series that collides in its third week books nothing', () => {
  const rooms = new Simulation(machine);
  rooms.command('book', { ...meeting, from: '2030-01-21T09:30Z' });

  assert.throws(() => rooms.command('book', { ...meeting, user: 'bob', weeks: 4 }), /ada has Oak in week 3/);
  assert.equal(rooms.rows('bookings').length, 1);
});

test('a meeting may begin when another ends', () => {
  const rooms = new Simulation(machine);
  for (const hour of ['09', '10', '08']) rooms.command('book', { ...meeting, from: `2030-01-07T${hour}:00Z` });
});

test('the reminder goes out ten minutes before, unless the booking was cancelled', () => {
  const rooms = new Simulation(machine);
  const [first, second] = rooms.command('book', { ...meeting, weeks: 2 });
  rooms.command('cancel', { id: second.id, user: 'ada' });

  rooms.advance(new Date('2030-01-07T08:49:59Z'));
  assert.deepEqual(rooms.work('mail'), []);

  rooms.advance(new Date('2030-02-01'));
  assert.deepEqual(
    rooms.work('mail').map(({ id }) => id),
    [first.id],
  );
  assert.deepEqual(rooms.rows('bookings'), [{ ...first, isReminded: true }]);
});
