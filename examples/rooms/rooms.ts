// SPDX-License-Identifier: Apache-2.0
// Meeting rooms. No two bookings of a room overlap, a series is booked whole or not at all, and each booking gets a reminder.
import { command, query, queue, refuse, table, timer } from 'lockstep-machine';
import * as z from 'zod';

const MINUTE = 60_000,
  WEEK = 7 * 24 * 60 * MINUTE;
const Name = z.string().trim().min(1).max(40);
const Series = z.object({
  room: Name,
  user: Name,
  from: z.coerce.date<Date | string>(),
  minutes: z
    .int()
    .min(1)
    .max(24 * 60),
  weeks: z.int().min(1).max(52),
});

export interface Booking {
  id: number;
  room: string;
  user: string;
  from: Date;
  to: Date;
  isReminded?: true;
}

export const bookings = table<Booking>().index('room', 'from').index('to');

export const book = command(Series, ({ room, user, from: first, minutes, weeks }) =>
  Array.from({ length: weeks }, (_, week) => {
    const from = new Date(+first + week * WEEK),
      to = new Date(+from + minutes * MINUTE);
    const [other] = bookings.list({ where: { room }, orderBy: 'from', to, reverse: true, limit: 1 });
    if (other && other.to > from) refuse(`${other.user} has ${room} in week ${week + 1}`); // undoes the earlier weeks, too
    const booking = bookings.put({ id: bookings.nextId(), room, user, from, to });
    remind.set(booking.id, +from - 10 * MINUTE);
    return booking;
  }),
);

export const cancel = command(z.object({ id: z.int(), user: Name }), ({ id, user }) => {
  if (bookings.get(id)?.user !== user) refuse('you have no such booking');
  bookings.delete(id);
  remind.cancel(id);
});

export const upcoming = query(() => bookings.list({ orderBy: 'to', from: new Date(), limit: 500 }));

export const remind = timer((id: number) => {
  const { user, room, from } = bookings.get(id)!;
  mail.add({ id, to: user, text: `Your meeting in ${room} begins at ${from.toISOString()}.` });
});

export const mail = queue<{ id: number; to: string; text: string }>({
  onAnswer({ id }) {
    const booking = bookings.get(id);
    if (booking) bookings.put({ ...booking, isReminded: true });
  },
});

// Tests check this after every command.
export function invariant() {
  const ends = new Map<string, Date>();
  for (const { room, from, to } of bookings.scan({ orderBy: 'to' })) {
    if (from < (ends.get(room) ?? from)) throw new Error(`two bookings of ${room} overlap`);
    ends.set(room, to);
  }
}
