// SPDX-License-Identifier: Apache-2.0
// Holds a seat for a buyer, and frees it after ten seconds. The exports define the state machine.
import { command, query, queue, refuse, table, timer } from 'lockstep-machine';
import * as z from 'zod';

export const seats = table<{ id: number; buyer: string; since: Date }>().index('buyer').watchable();

const holdRequest = z.object({ seat: z.int().min(1), buyer: z.string().min(1).max(100) });

// A command is a transaction: refuse() or an exception rolls back all of its effects.
export const hold = command(holdRequest, ({ seat, buyer }) => {
  if (seats.get(seat)) refuse('the seat is taken');

  expire.set(seat, Date.now() + 10_000);
  return seats.put({ id: seat, buyer, since: new Date() });
});

export const seatsOf = query(z.object({ buyer: z.string() }), ({ buyer }) => {
  return seats.list({ where: { buyer } }).map(({ id }) => id);
});

export const expire = timer((seat: number) => {
  mail.add({ to: seats.get(seat)!.buyer, text: `Seat ${seat} is free again.` });
  seats.delete(seat);
});

// A state machine cannot do I/O. Workers outside the cluster process these jobs.
export const mail = queue<{ to: string; text: string }>();
