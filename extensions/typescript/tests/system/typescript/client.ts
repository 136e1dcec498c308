// SPDX-License-Identifier: Apache-2.0
// The package for Node.js, with the types of vandal.ts and a running cluster.
import assert from 'node:assert/strict';
import { Client, Code, Invalid, Machine } from 'lockstep-client';
import type { Table } from 'lockstep-machine';
import type * as Vandal from './vandal.js';

const client = new Client(undefined, { timeoutMs: 120_000 });
const vandal = new Machine<typeof Vandal>(client);

const value = { big: -(2n ** 70n), list: [new Date(5), new Uint8Array([0, 255])], text: '"$date', $ref: null };
assert.deepEqual(await vandal.command('echo', value), value);
assert.deepEqual(await vandal.command('echo', [2 ** 60, String(2 ** 60)]), [2 ** 60, String(2 ** 60)]);
assert.equal(await vandal.command('echo', '{"a":1}'), '{"a":1}');
await assert.rejects(
  vandal.command('echo', { list: [new Map()] }),
  (error) => error instanceof Invalid && /argument\.list\[0\]/.test(error.message),
);

const count: number = await vandal.query('peek');
assert.equal(count, 1);
await assert.rejects(
  // @ts-expect-error: the numbers are of the type bigint
  vandal.command('add', [1n, 2]),
  (error: any) => error.code === Code.MALFORMED && error.issues[0].path[0] === 1,
);
// @ts-expect-error: the argument is missing
await assert.rejects(vandal.command('add'), { code: Code.MALFORMED });
// @ts-expect-error: a query is no command
await assert.rejects(vandal.command('peek'), { code: Code.MALFORMED });
await assert.rejects(vandal.command('exception'), { code: Code.FAULTED, reason: /^the handler has failed; [^:]*$/ });

const all = await vandal.watch('notes');
const one = await vandal.watch('notes', { id: 'sum' });
await vandal.command('echo', 1);
await vandal.command('add', [2n ** 64n, 1n], { idempotencyKey: 'once' });
const worker = vandal.worker('sums', async (numbers) => ({ sum: numbers.reduce((sum, number) => sum + number) }));
// @ts-expect-error: the answer lacks its sum
vandal.worker('sums', () => ({}));
worker.run();
for (const [watch, expected] of [
  [all, { id: 'echo', value: 1 }],
  [one, { id: 'sum', value: [[2n ** 64n, 1n], 2n ** 64n + 1n, ''] }],
] as const) {
  for await (const { id, row } of watch) {
    assert.deepEqual([id.toString(), row], [expected.id, expected]);
    break;
  }
}
await worker.stop();
await client.close();

// @ts-expect-error: the table is private
export const watchPrivate = (machine: Machine<{ users: Table<{ id: 1 }> }>) => machine.watch('users');
