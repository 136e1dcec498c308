// SPDX-License-Identifier: Apache-2.0
// What QuickJS gets wrong without the patches in extensions/typescript/runtime/quickjs.
import { command, query } from 'lockstep-machine';
import * as v from 'valibot';

const halves = ['a'.repeat(9001), 'b'.repeat(9002)];
const rope = () => halves[0]! + halves[1]!;
const numbers = (length: number) => Array.from({ length }, (_, at) => at);
const depth = (calls: number): number => (calls > 0 ? 1 + depth(calls - 1) : 0);

function closuresAfterContinue() {
  const closures: (() => unknown)[] = [];
  for (let at = 0; at < 3; at++) {
    closures.push(() => at);
    if (at < 2) continue;
  }
  return closures.map((read) => read()).join() === '0,1,2';
}

function closuresAfterException() {
  const closures: (() => unknown)[] = [];
  for (const at of numbers(2)) {
    try {
      try {
        const copy = at;
        closures.push(() => copy);
        throw at + 10;
      } catch (thrown) {
        closures.push(() => thrown);
        throw thrown;
      }
    } catch {
      // The loop continues.
    }
  }
  return closures.map((read) => read()).join() === '0,10,1,11';
}

function iteratorDepth() {
  const chain = numbers(100_000).reduce((inner: any) => inner.map(Number), [1].values());
  try {
    return chain.next().value === 1;
  } catch (error) {
    return error instanceof RangeError;
  }
}

const checks = {
  bigintComparison: () => [-1n, -1_000_000n].map((cents) => cents < -5050.5).join() === 'false,true',
  dateWithOffset: () => Date.parse('2030-01-07 09:00:00-05:00') === Date.UTC(2030, 0, 7, 14),
  ropeEquality: () => rope() == halves.join(''),
  ropeAsKey: () => new Set([...numbers(1000), rope()]).has(halves.join('')),
  ropeAndBigint: () => 2n ** 53n < ((' '.repeat(9000) + '9007199254740993'.padEnd(9000)) as any),
  utf8Name: () => new RegExp('(?<é>a)').exec('a')!.groups!['Ã©'] === undefined,
  shortestDigits: () => String(2 ** 89) === '6.189700196426902e+26',
  hangul: () => '\uac00\u11a7'.normalize().length === 2,
  sortTies: () => ['a', 'b', 'c'].sort((a, b) => (a.length < b.length ? -1 : 1)).join() === 'a,b,c',
  spreadString: () => ({ ...('ab' as any) })[1] === 'b',
  closuresAfterContinue,
  closuresAfterException,
  iteratorDepth,

  // These fail by exceeding a limit.
  setOfIntegers: () => numbers(100).every(() => new Set(numbers(1000)).size === 1000),
  longMatch: () => numbers(3).every(() => /^[a-z]*$/.test('a'.repeat(1e6))),
  callDepth: () => depth(1000) === 1000,
};

export const wrong = command(() => Object.entries(checks).flatMap(([name, check]) => (check() ? [] : [name])));
export const dates = query(v.array(v.string()), (texts) => texts.map((text) => String(Date.parse(text))));
