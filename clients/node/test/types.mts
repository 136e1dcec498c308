// SPDX-License-Identifier: Apache-2.0
// For the type checker alone: the code exports what api.d.ts declares, and an application's types reach the results.
import * as api from 'lockstep-client';
import * as code from '../lib/index.js';

export const declared: typeof api = code;

interface Order {
  customer: api.Whole;
  cents: number;
}

export async function application(client: api.Client): Promise<number> {
  const { answer } = await client.ask<{ total: number }>(
    'order/42',
    'place',
    { customer: 7n },
    { idempotencyKey: 'a' },
  );
  // @ts-expect-error: the answer has no such field
  void answer.cents;
  // @ts-expect-error: the entity may not exist
  void (await client.show<Order>('order/42')).record;
  for await (const order of client.list<Order>('order', { by: 'customer', equal: 7 })) return order.record.cents;
  for await (const order of await client.watch<Order>('order/42')) return order.record.cents;
  await new api.Worker<Order>(client, 'payments', async ({ fields }) => ['charged', { payment: fields.cents }]).run();
  return answer.total;
}
