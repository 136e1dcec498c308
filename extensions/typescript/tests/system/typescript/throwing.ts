// SPDX-License-Identifier: Apache-2.0
// Has an exception in each kind of handler, for test_typescript_page.py.
import { command, query, refuse, timer } from 'lockstep-machine';

const anything = { '~standard': { validate: (value: unknown) => ({ value }) } } as any;

function fail(text: unknown): never {
  throw new Error(String(text));
}

export const good = command(() => later.set(1, Date.now()));
export const declined = command(() => refuse('no'));
export const bad = command(anything, fail);
export const look = query(() => fail('in a query'));
export const later = timer((key: number) => fail(`in timer ${key}`));
