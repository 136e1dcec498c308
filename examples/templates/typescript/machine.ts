// SPDX-License-Identifier: Apache-2.0
// NAME: holds a seat for a buyer, and frees the seat after ten seconds. All that this file exports is the machine.
import { command, query, queue, refuse, table, timer } from 'lockstep-machine';
import * as z from 'zod';

export const seats = table<{ id: number; buyer: string; since: Date }>().index('buyer');

// A command is a transaction: if it refuses or throws, nothing has changed.
export const hold = command(z.object({ seat: z.int().min(1), buyer: z.string().min(1).max(100) }), ({ seat, buyer }) => {
  if (seats.get(seat)) refuse('the seat is taken');
  expire.set(seat, Date.now() + 10_000);
  return seats.put({ id: seat, buyer, since: new Date() });
});

export const seatsOf = query(z.object({ buyer: z.string() }), ({ buyer }) => seats.list({ where: { buyer } }).map(({ id }) => id));

export const expire = timer((seat: number) => {
  mail.add({ to: seats.get(seat)!.buyer, text: `Seat ${seat} is free again.` });
  seats.delete(seat);
});

// A machine has no I/O. Workers outside the cluster do these jobs.
export const mail = queue<{ to: string; text: string }>();
