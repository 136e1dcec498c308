// SPDX-License-Identifier: Apache-2.0
// A blocking migration that runs out of memory if the call remembers each of its lookups.
import { command, table } from 'lockstep-machine';

export const rows = table<{ id: string }>();
export const count = command(() => rows.count());

function lookUpOften(): number {
  rows.put({ id: 'x'.repeat(4000) });
  for (let at = 0; at < 1800; at++) rows.list({ from: String(at), limit: 1 });

  // This fits only if the lookups have left next to nothing in the heap.
  return new Uint8Array(52 * 2 ** 20).length;
}

export const migrations = { 2: lookUpOften };
