// SPDX-License-Identifier: Apache-2.0
// One short command and one short query, whose instructions the benchmark `queries` counts.
import { command, query, table } from 'lockstep-machine';
import * as z from 'zod';

export const sales = table<{ id: number; cents: number }>();

export const sell = command(z.object({ id: z.int(), cents: z.int() }), (row) => sales.put(row));
export const sale = query(z.int(), (id) => sales.get(id));
