// SPDX-License-Identifier: Apache-2.0
// Turns the calls of a managed state machine into calls of a module's exports. The host undoes a call that is rejected
// or throws.
import { BACKFILL } from './backfill.js';
import { browse } from './browse.js';
import { checkRows } from './check.js';
import { MALFORMED, NOT_YET, PENDING, Part, Refused, present } from './host.js';
import type { Host } from './host.js';
import { checked } from './index.js';
import type { Context, Method, Queue, Schema, Table, Timer } from './index.js';
import { decode, decodeInput, encode } from './json.js';
import { pathOf, runSchema } from './schema.js';
import type { Issue } from './schema.js';
import { IncompleteIndex } from './table.js';
import { Upgrade } from './upgrade.js';

const ISSUES_MAX = 10;

export type Kind =
  | 'command'
  | 'query'
  | 'timer'
  | 'answer'
  | 'failure'
  | 'init'
  | 'convert'
  | 'check'
  | 'report'
  | 'invariant'
  | 'tables';

export interface Served {
  version: string;
  hasInvariant: boolean;
  /** The code is 0, or that of a rejection. Any other exception is passed on. */
  call(kind: Kind, client: string, ...texts: string[]): [code: number, reply: string];
}

/** The reason is JSON, so that a program can show each message beside its field. */
function malformed(issues: readonly Issue[]): never {
  throw new Refused(
    MALFORMED,
    JSON.stringify({
      issues: issues.slice(0, ISSUES_MAX).map((issue) => ({ path: pathOf(issue), message: issue.message })),
    }),
  );
}

function parse(text: string): any {
  try {
    return decodeInput(text);
  } catch (error) {
    return malformed([{ message: `the JSON is wrong: ${(error as Error).message}` }]);
  }
}

/**
 * A request is {"NAME":ARGUMENT}, or for people NAME ARGUMENT. `lockstep propose NAME '{...}'` sends the second word in
 * quotes.
 */
function split(request: string): { name: string; argument: unknown } {
  const text = request.trim();
  if (text[0] === '{') {
    const fields = parse(text);
    const names = Object.keys(fields);
    const name = names[0]!;
    return names.length === 1
      ? { name, argument: fields[name] }
      : malformed([{ message: 'a request is {"NAME":ARGUMENT}' }]);
  }

  const blank = text.indexOf(' ');
  const argument = blank < 0 ? undefined : parse(text.slice(blank));
  return {
    name: blank < 0 ? text : text.slice(0, blank),
    argument: typeof argument === 'string' && /^[{["]/.test(argument) ? parse(argument) : argument,
  };
}

function validate(schema: Schema | undefined, argument: unknown): unknown {
  if (!schema) return encode(argument ?? {}) === '{}' ? undefined : malformed([{ message: 'this takes no argument' }]);

  const result = runSchema(schema, argument);
  return result.issues ? malformed(result.issues) : result.value;
}

/** Libraries prepare a schema at its first use. Trigger that now, or every call would pay for it again. */
function prepare(schema: Schema | undefined): void {
  try {
    (schema?.['~standard'].validate({}) as Promise<unknown>)?.catch?.(() => {});
  } catch {
    // A custom check may throw when it runs outside a handler.
  }
}

function nameParts(exports: Record<string, unknown>): void {
  for (const [name, part] of Object.entries(exports)) {
    if (!(part instanceof Part)) continue;
    if (!/^\w{1,31}$/.test(name))
      throw new TypeError(`the name of the ${part.kind} ${name} must have 1 to 31 of a-z A-Z 0-9 _`);
    if (part.name !== name && exports[part.name] === part)
      throw new TypeError(`the ${part.kind} ${name} is also exported as ${part.name}`);
    part.name = name;
  }
}

/** @param fingerprints by export: a hash of the code that it depends on. Only a bundle has them. */
export function serve(exports: Record<string, any>, host: Host, fingerprints: Record<string, string> = {}): Served {
  const all = <Export>(kind: string) =>
    new Map<string, Export>(
      Object.entries(exports)
        .filter(([, value]) => value?.kind === kind)
        .sort(([a], [b]) => (a < b ? -1 : 1)),
    );
  const methods = { command: all<Method<any, any, any>>('command'), query: all<Method<any, any, any>>('query') };
  const timers = all<Timer<any, any>>('timer');
  const queues = all<Queue<any, any>>('queue');

  const { init, invariant, migrations = {} } = exports;
  if (methods.command.size === 0)
    throw new TypeError('the machine has no command; write: export const NAME = command(...)');
  [init, invariant].filter(Boolean).forEach(checked);

  nameParts(exports);
  for (const { schema } of [...methods.command.values(), ...methods.query.values()]) prepare(schema);
  for (const { handlers } of queues.values()) prepare(handlers.answer);

  const tables = [...all<Table<any>>('table').values()];
  for (const { schema } of tables) prepare(schema);
  const upgrade = new Upgrade(tables, migrations, fingerprints);

  function unknownMethod(kind: string, name: string): never {
    const commands = [...methods.command.keys()].join(', ');
    const queries = [...methods.query.keys()].join(', ');
    return malformed([
      { message: `there is no ${kind} '${name.slice(0, 100)}'; commands: ${commands}; queries: ${queries}` },
    ]);
  }

  function run(kind: 'command' | 'query', context: Context, request: string): string {
    const { name, argument } = split(request);
    const { schema, handler } = methods[kind].get(name) ?? unknownMethod(kind, name);
    return encode(handler(validate(schema, argument), context));
  }

  function lacks(what: string): never {
    throw new Refused(MALFORMED, `this version of the machine has no ${what}`);
  }

  function fireTimer(fullName: string, data: string): void {
    const slash = fullName.indexOf('/');
    const name = fullName.slice(0, slash);
    if (name === BACKFILL) return upgrade.continueBackfill(host, fullName.slice(slash + 1));

    const timer = timers.get(name) ?? lacks(`timer ${name}`);
    timer.handler(decode(fullName.slice(slash + 1)), decode(data));
  }

  function finishJob(client: string, id: string, name: string, request: string, answer: string): void {
    const { handlers } = queues.get(name) ?? lacks(`queue ${name}`);
    if (!handlers.onAnswer) return;

    // This state machine wrote the request, but the answer comes from outside, and needs the checks of parse().
    const sent = parse(answer.trim());
    const validated = handlers.answer ? validate(handlers.answer, sent) : sent;
    handlers.onAnswer(decode(request), validated, { client, id });
  }

  function failJob(client: string, id: string, name: string, request: string, why: string): void {
    const onFailure = queues.get(name)?.handlers.onFailure ?? lacks(`onFailure() for ${name}`);
    onFailure(decode(request), why, { client, id });
  }

  /** The meaning of the strings depends on the kind; see struct call in engine.c. */
  function dispatch(kind: Kind, client: string, first = '', second = '', third = '', fourth = ''): string | void {
    switch (kind) {
      case 'command':
      case 'query':
        return run(kind, { client }, first);
      case 'timer':
        return fireTimer(first, second);
      case 'answer':
        return finishJob(client, first, second, third, fourth);
      case 'failure':
        return failJob(client, first, second, third, fourth);
      case 'init':
        upgrade.begin(host);
        init?.();
        return;
      case 'convert':
        return upgrade.convert(host);
      case 'tables':
        return browse(tables, first, second, third, fourth === 'reverse');
      case 'check':
        return checkRows(host, tables, upgrade.checksFor(second, third === 'rollback'), first);
      case 'report':
        return upgrade.report(host);
      case 'invariant':
        invariant?.();
        return;
    }
  }

  return {
    version: upgrade.version,
    hasInvariant: invariant !== undefined,
    call(kind, client, first, second, third, fourth) {
      present.host = host;
      present.isReadOnly = kind === 'query' || kind === 'invariant' || kind === 'tables';
      try {
        const reply = dispatch(kind, client, first, second, third, fourth) ?? '';
        if (present.postponement) throw present.postponement;
        return [0, reply];
      } catch (thrown) {
        // A handler that catches the error of put() would take it for a duplicate, and give a final answer.
        const error = present.postponement ?? thrown;

        // An invariant that cannot be evaluated yet is not violated.
        if (kind === 'invariant' && error instanceof IncompleteIndex) return [0, ''];

        // No client would retry these calls, so they wait for the index (BG6).
        const canWait = kind === 'timer' || kind === 'answer' || kind === 'failure';
        if (canWait && error instanceof IncompleteIndex) return [PENDING, error.message];
        if (kind === 'command' && error instanceof IncompleteIndex) return [NOT_YET, error.message];
        if (error instanceof Refused) return [error.code, error.message];
        throw error;
      } finally {
        present.host = undefined;
        present.isMigrating = false;
        present.scans = undefined;
        present.pageEnds = undefined;
        present.postponement = undefined;
      }
    },
  };
}
