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

test('a repeated booking is told apart from a collision', () => {
  const rooms = new Simulation(machine);
  rooms.command('book', { ...meeting, weeks: 2 });

  assert.throws(() => rooms.command('book', { ...meeting, weeks: 2 }), /you have this booking already/);
  for (const change of [{ user: 'bob' }, { minutes: 30 }, { weeks: 3 }])
    assert.throws(() => rooms.command('book', { ...meeting, ...change }), /ada has Oak in week 1/);
});

test('only its user can cancel a booking, and may do so twice', () => {
  const rooms = new Simulation(machine);
  const [{ id }] = rooms.command('book', meeting);

  assert.throws(() => rooms.command('cancel', { id, user: 'bob' }), /not yours/);
  rooms.command('cancel', { id, user: 'ada' });
  rooms.command('cancel', { id, user: 'ada' });
  assert.deepEqual(rooms.rows('bookings'), []);
});

test('a meeting may begin when another ends', () => {
  const rooms = new Simulation(machine);
  for (const hour of ['09', '10', '08']) rooms.command('book', { ...meeting, from: `2030-01-07T${hour}:00Z` });
});

test('a meeting can be booked until it ends', () => {
  const rooms = new Simulation(machine);
  rooms.advance(new Date('2030-01-07T10:00Z'));

  assert.throws(() => rooms.command('book', meeting), /in the past/);
  rooms.command('book', { ...meeting, minutes: 61 });
});

test('a weekly meeting keeps its local time when daylight saving time begins', () => {
  const rooms = new Simulation(machine);
  const series = rooms.command('book', {
    ...meeting,
    from: '2030-03-04 09:00-05:00',
    weeks: 52,
    zone: 'America/New_York',
  });

  assert.deepEqual(series[0].from, new Date('2030-03-04T09:00-05:00'));
  assert.deepEqual(series[1].from, new Date('2030-03-11T09:00-04:00'));
  assert.throws(() => rooms.command('book', { ...meeting, zone: 'Atlantis' }), /Unknown time zone/);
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
