// SPDX-License-Identifier: Apache-2.0
// Common Zod schemas, for the fuzzer in test_typescript_steps.py. What passes is stored, read back and returned.
import { command, query, table } from 'lockstep-machine';
import * as z from 'zod';

const tree: z.ZodType = z.lazy(() => z.union([z.array(tree), z.tuple([tree]), z.object({ a: tree }), z.int()]));

const schemas: Record<string, Record<string, z.ZodType>> = {
  text: {
    name: z.string().max(40).normalize(),
    lower: z.string().trim().toLowerCase().includes('aab'),
    pattern: z.string().regex(/^(\w+\s?)*$/),
    email: z.email(),
    url: z.url(),
    uuid: z.uuid(),
    emoji: z.emoji(),
    base64: z.base64(),
    jwt: z.jwt(),
    address: z.union([z.ipv4(), z.ipv6(), z.hostname()]),
    time: z.union([z.iso.datetime({ offset: true }), z.iso.duration()]),
    bigint: z.coerce.bigint(),
    number: z.coerce.number().multipleOf(0.01),
    date: z.coerce.date(),
  },
  structure: {
    tree,
    json: z.json(),
    unknown: z.unknown(),
    string: z.coerce.string(),
    record: z.record(z.string(), z.union([z.number(), z.bigint(), z.date()])),
    strict: z.strictObject({ a: z.enum(['a', 'b']).optional() }),
    both: z.intersection(z.looseObject({}), z.record(z.string(), z.unknown())),
    list: z.array(z.object({ a: z.int().default(1) })).max(10),
    unique: z.array(z.unknown()).refine((list) => new Set(list).size === list.length),
  },
};

export const rows = table<{ id: number; value: unknown }>();
const variants = Object.values(schemas).flatMap(Object.entries);

export const names = query(() => Object.values(schemas).map(Object.keys));
export const store = command(z.object(Object.fromEntries(variants)).partial(), (value) => {
  rows.put({ id: 1, value });
  return rows.get(1);
});
