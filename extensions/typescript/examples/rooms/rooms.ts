// SPDX-License-Identifier: Apache-2.0
// A state machine for booking meeting rooms. Bookings of a room never overlap, a weekly series is booked atomically,
// and each booking gets a reminder.
import { command, query, queue, refuse, table, timer } from 'lockstep-machine';
import moment from 'moment-timezone';
import * as z from 'zod';

const MINUTE = 60_000;
const WEEK = 7 * 24 * 60 * MINUTE;
const MINUTES_PER_DAY = 24 * 60;
const ALREADY_BOOKED = 2; // the code by which the page recognizes a repeated request

const Name = z.string().trim().min(1).max(40);
const Zone = z.enum(moment.tz.names(), 'Unknown time zone');
const Series = z.object({
  room: Name,
  user: Name,
  from: z.coerce.date<Date | string>(),
  minutes: z.int().min(1).max(MINUTES_PER_DAY),
  weeks: z.int().min(1).max(52),
  zone: Zone.optional(), // such as America/New_York; the default is UTC
});

export interface Booking {
  id: number;
  room: string;
  user: string;
  from: Date;
  to: Date;
  isReminded?: true;
}

export const bookings = table<Booking>().index('room', 'from').index('to').watchable();

// A 9:00 meeting stays at 9:00 when daylight saving time begins, so a week does not always have 168 hours. The rules
// of all time zones are part of the plugin, and are therefore the same on every node.
function addWeeks(time: Date, weeks: number, zone: string | undefined): Date {
  // Loading a zone's rules takes milliseconds, and a single booking does not need them.
  if (zone === undefined || weeks === 0) return new Date(time.getTime() + weeks * WEEK);
  return moment.tz(time, zone).add(weeks, 'weeks').toDate();
}

// Whether the user has every meeting of the series, for example after sending the form twice.
function hasSeries({ room, user, from: first, minutes, weeks, zone }: z.output<typeof Series>): boolean {
  for (let week = 0; week < weeks; week++) {
    const from = addWeeks(first, week, zone);
    const [booking] = bookings.list({ where: { room, from }, limit: 1 });
    if (booking?.user !== user || booking.to.getTime() !== from.getTime() + minutes * MINUTE) return false;
  }
  return true;
}

export const book = command(Series, (request) => {
  const { room, user, from: first, minutes, weeks, zone } = request;
  if (first.getTime() + minutes * MINUTE <= Date.now()) refuse('this time is in the past');

  const series: Booking[] = [];
  for (let week = 0; week < weeks; week++) {
    const from = addWeeks(first, week, zone);
    const to = new Date(from.getTime() + minutes * MINUTE);

    // Existing bookings never overlap, so it is enough to check the last one that starts before `to`.
    // A command is a transaction: refuse() also rolls back the earlier weeks.
    const [other] = bookings.list({ where: { room }, orderBy: 'from', to, reverse: true, limit: 1 });
    if (other && other.to > from) {
      if (week === 0 && hasSeries(request)) refuse('you have this booking already', ALREADY_BOOKED);
      refuse(`${other.user} has ${room} in week ${week + 1}`);
    }

    const booking = bookings.put({ id: bookings.nextId(), room, user, from, to });
    remind.set(booking.id, from.getTime() - 10 * MINUTE);
    series.push(booking);
  }

  return series;
});

// Cancelling twice is no error: the booking is gone, as the user wants.
export const cancel = command(z.object({ id: z.int(), user: Name }), ({ id, user }) => {
  const booking = bookings.get(id);
  if (!booking) return;
  if (booking.user !== user) refuse('this booking is not yours');

  bookings.delete(id);
  remind.cancel(id);
});

// One page of the bookings that have not ended. For the next page, pass the last booking, until a page is empty.
export const upcoming = query(z.object({ id: z.int(), to: z.date() }).optional(), (last) =>
  bookings.list({ orderBy: 'to', from: new Date(), after: last as Booking | undefined, limit: 500 }),
);

export const remind = timer((id: number) => {
  const { user, room, from } = bookings.get(id)!;
  mail.add({ id, to: user, text: `Your meeting in ${room} begins at ${from.toISOString()}.` });
});

// A state machine cannot do I/O. The worker in server.ts sends the mail.
export const mail = queue<{ id: number; to: string; text: string }>({
  onAnswer({ id }) {
    // The booking may have been cancelled while the mail was being sent.
    const booking = bookings.get(id);
    if (booking) bookings.put({ ...booking, isReminded: true });
  },
});

// Tests check this after every command.
export function invariant() {
  const ends = new Map<string, Date>();

  for (const { room, from, to } of bookings.scan({ orderBy: 'to' })) {
    const previousEnd = ends.get(room);
    if (previousEnd && from < previousEnd) throw new Error(`two bookings of ${room} overlap`);
    ends.set(room, to);
  }
}
