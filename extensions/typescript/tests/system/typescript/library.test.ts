// SPDX-License-Identifier: Apache-2.0
// The package lockstep-machine in Node.js, through its own Simulation.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { command, query, queue, refuse, table, timer } from 'lockstep-machine';
import { Simulation } from 'lockstep-machine/testing';
import * as z from 'zod';
import * as model from './model.js';

interface User {
  id: number;
  email?: string;
  team?: string;
}

/** A machine with these exports, and a function that runs any code as its command. */
function machineOf<Exports extends object>(exports: Exports) {
  let code = (): unknown => undefined;
  const module = { ...exports, run: command(() => code()) };
  const runner =
    (app: Simulation<any>) =>
    (next: () => unknown): any => {
      code = next;
      return (app as any).command('run');
    };
  return {
    module,
    runner,
    start() {
      const app = new Simulation(module);
      return [app, runner(app)] as const;
    },
  };
}

test('init() sees the time at which the simulation begins', () => {
  const starts = table<{ id: number; at: Date }>();
  const { module } = machineOf({ starts, init: () => void starts.put({ id: 1, at: new Date() }) });

  const app = new Simulation(module, '2030-01-07T09:00Z');
  assert.deepEqual(app.rows('starts'), [{ id: 1, at: app.now }]);
});

test('every range of every index is that of a sorted array', () => {
  const app = new Simulation(model);
  const first = Number(process.env.LOCKSTEP_SEED ?? 1) % 1e9;
  for (let seed = first; seed < first + 100; seed++) assert.equal(app.command('compare', { seed }), 'equal');
});

test('a scan finds no row twice, and none that its call has created', (context) => {
  context.mock.method(console, 'log', () => {});
  const app = new Simulation(model);
  const first = Number(process.env.LOCKSTEP_SEED ?? 1) % 1e9;
  for (let seed = first; seed < first + 300; seed++) assert.equal(app.command('scanAndWrite', { seed }), 'equal');
});

test('a scan that skips new rows says so once, and a loop with list() finds them', (context) => {
  const log = context.mock.method(console, 'log', () => {});
  const users = table<User>();
  const [, run] = machineOf({ users }).start();
  run(() => users.put({ id: 1 }));

  run(() => {
    for (const { id } of users.scan({ limit: 9 })) for (const step of [1, 2]) users.put({ id: id + step });
  });
  assert.equal(log.mock.callCount(), 1);
  assert.match(log.mock.calls[0]!.arguments[0], /^a scan of users /);

  const lastId = run(() => {
    for (let last = 0; ;) {
      const [user] = users.list({ limit: 1 });
      if (!user) return last;

      last = user.id;
      users.delete(last);
      if (last < 6) users.put({ id: last + 1 });
    }
  });
  assert.equal(lastId, 6);
});

test('bigint, Date and bytes survive, and a value that would change is an error', () => {
  const things = table<{ id: bigint; value: unknown }>();
  const [app, run] = machineOf({ things }).start();
  const bytes = [0, 1, 2, 3, 4, 5, 300].map((length) => Uint8Array.from({ length }, (_, at) => 255 - at));
  const value = {
    list: [2n ** 80n, new Date(5), bytes, null, '"$date'],
    deep: JSON.parse('{"__proto__":{"$other":1}}'),
  };
  run(() => things.put({ id: 1n, value }));
  assert.deepEqual(app.rows('things'), [{ id: 1n, value }]);
  for (const wrong of [
    NaN,
    Infinity,
    new Date(NaN),
    new Map(),
    [undefined],
    () => 1,
    Symbol(),
    new Error(),
    new Uint16Array(1),
  ]) {
    assert.throws(() => run(() => things.put({ id: 2n, value: wrong })), /the field value has .*, but only JSON/);
  }
  assert.throws(() => run(() => things.put({ id: 2n, value: { $date: 'x' } })), /cannot have the name/);
  assert.throws(() => run(() => things.put({ value } as any)), /needs an id/);
});

test('a refusal and an exception undo rows, indexes, ids, timers and jobs', () => {
  const users = table<User>().index('team');
  const mail = queue<number>();
  const wake = timer((_: number) => refuse('fired'));
  const [app, run] = machineOf({ users, mail, wake }).start();
  for (const [end, expected] of [
    [() => refuse('no', 7), { code: 7, message: 'no' }],
    [() => (null as any).x, TypeError],
    [() => refuse('no', 1000), RangeError],
  ] as const) {
    assert.throws(
      () => run(() => [users.put({ id: users.nextId(), team: 'a' }), mail.add(1), wake.set(1, 0), end()]),
      expected,
    );
  }
  app.advance(1000);
  assert.deepEqual(
    [run(() => [users.count({ where: { team: 'a' } }), users.nextId()]), app.work('mail')],
    [[0, 1], []],
  );
});

test('an id is above those of all rows, and of the rows that are gone', () => {
  const users = table<User>();
  const [, run] = machineOf({ users }).start();
  assert.deepEqual(
    run(() => [
      users.nextId(),
      users.put({ id: 2 }).id,
      users.put({ id: 7 }).id,
      users.nextId(),
      users.delete(7),
      users.nextId(),
    ]),
    [1, 2, 7, 8, true, 9],
  );
});

test('a unique index refuses a second row before it changes anything, and exempts absent values', () => {
  const users = table<User>().index('team').unique('email');
  const [, run] = machineOf({ users }).start();
  run(() =>
    [{ id: 1, email: 'a' }, { id: 1, email: 'a', team: 't' }, { id: 2 }, { id: 3 }].map((row) => users.put(row)),
  );
  assert.equal(
    run(() => {
      assert.throws(() => users.put({ id: 2, email: 'a', team: 't' }), /another row of users has the same email: "a"/);
      return users.count({ where: { team: 't' } });
    }),
    1,
  );
});

test('a range without an index names the index that it needs', () => {
  const users = table<User>().index('team');
  const [, run] = machineOf({ users }).start();
  assert.throws(
    () => run(() => users.list({ where: { team: 'a' }, orderBy: 'email' })),
    /declare \.index\('team', 'email'\)/,
  );
  assert.throws(() => run(() => users.list({ where: { email: 'a' } })), /declare \.index\('email'\)/);
});

test('indexes that would share their keys are rejected', () => {
  const people = () => table<{ id: number; a: 1; b: 1; 'a b': 1; 'a,b': 1 }>();
  assert.throws(() => people().index('a b').index('a'), /would share their keys/);
  assert.throws(() => people().index('a', 'b').unique('a,b'), /would share their keys/);
  people().index('a').unique('a').index('a', 'b');
});

test('a range with an unknown part, or with an id in place of a row, is an error', () => {
  const users = table<User>();
  const [, run] = machineOf({ users }).start();
  assert.throws(() => run(() => users.list({ team: 'a' } as any)), /a range has no 'team'/);
  assert.throws(() => run(() => users.list({ after: 7 as any })), /must be a row/);
});

test('an empty or absent value finds only the rows that have it, and a bare value is no range', () => {
  const users = table<User>().index('team', 'email');
  const [, run] = machineOf({ users }).start();
  const idsOf = (range: any) => run(() => users.list(range).map(({ id }) => id));
  run(() => ['a', 'a b', 'ab'].map((team, id) => users.put({ id, team, email: 'x' })));

  for (const where of [{ team: '' }, { team: null }, { team: 'a', email: '' }, { id: null }])
    assert.deepEqual(idsOf({ where }), []);
  assert.deepEqual(idsOf({ where: { team: 'a' } }), [0]);
  assert.equal(
    run(() => users.get(undefined as any)),
    undefined,
  );

  for (const range of [7, '', { where: 7 }, { where: '' }]) assert.throws(() => idsOf(range), /must be objects/);
});

test('undefined in `where` is an error, and null finds the rows that lack the field', () => {
  const users = table<User>().unique('email').index('team', 'email');
  const [, run] = machineOf({ users }).start();
  run(() => [users.put({ id: 1, team: 'a' }), users.put({ id: 2, team: 'a', email: 'x' })]);

  for (const where of [{ email: undefined }, { team: 'a', email: undefined }] as any[])
    for (const read of [() => users.list({ where }), () => [...users.scan({ where })], () => users.count({ where })])
      assert.throws(() => run(read), /where\.email is undefined/);

  assert.deepEqual(
    run(() => users.list({ where: { email: null } })),
    [{ id: 1, team: 'a' }],
  );
});

test('a bound matches no row that lacks the field, and no value of another type', () => {
  const things = table<{ id: number; value?: any }>().index('value');
  const [, run] = machineOf({ things }).start();
  const idsOf = (range: object) => run(() => things.list({ orderBy: 'value', ...range }).map(({ id }) => id));
  const pairs = [
    ['a', 'b'],
    [-1n, 1n],
    [new Date(1), new Date(2)],
    [1, 2],
    [Uint8Array.of(1), Uint8Array.of(2)],
  ];
  run(() => [...pairs.flat(), null, undefined].forEach((value, id) => things.put({ id, value })));

  for (const [at, [, higher]] of pairs.entries()) {
    assert.deepEqual(idsOf({ to: higher }), [2 * at]);
    assert.deepEqual(idsOf({ from: null, to: higher, reverse: true }), [2 * at]);
    assert.deepEqual(idsOf({ from: higher }), [2 * at + 1]);
  }
  assert.deepEqual(idsOf({ to: null }), []);
  assert.deepEqual(idsOf({ from: null, limit: 2 }), [10, 11]);
});

function withSalaries() {
  const staff = table<{ id: number; salary: number }>().index('salary');
  const [app, run] = machineOf({ staff }).start();
  run(() => [10_000, 10_100, 10_200, 10_300, 24_000].forEach((salary, id) => staff.put({ id, salary })));
  return { staff, app, run };
}

test('a loop over pages changes each row once, whether `after` is a copy or the changed row', () => {
  for (const isCopy of [false, true]) {
    const { staff, app, run } = withSalaries();
    run(() => {
      for (let after; ;) {
        const page: { id: number; salary: number }[] = staff.list({ orderBy: 'salary', to: 25_000, limit: 2, after });
        if (page.length === 0) return;

        after = isCopy ? { ...page.at(-1)! } : page.at(-1);
        for (const row of page) staff.put(Object.assign(row, { salary: row.salary + row.salary / 10 }));
      }
    });
    assert.deepEqual(
      app.rows('staff').map(({ salary }) => salary),
      [11_000, 11_110, 11_220, 11_330, 26_400],
    );
  }
});

test('another range, another call, and a list without a limit continue no page', () => {
  const { staff, run } = withSalaries();
  const addAndCount = (id: number, range: object) => {
    staff.put({ id, salary: 0 });
    return staff.count(range);
  };

  assert.equal(
    run(() => addAndCount(5, { after: staff.list().at(-1) })),
    1,
  );
  assert.equal(
    run(() => addAndCount(6, { after: staff.list({ limit: 1 })[0], to: 99 })),
    6,
  );
  assert.equal(
    run(() => addAndCount(7, { after: { id: 0 }, to: 99 })),
    7,
  );
});

test('a row that is deleted and put again counts as moved', (context) => {
  const log = context.mock.method(console, 'log', () => {});
  for (const orderBy of ['id', 'salary'] as const) {
    const { staff, run } = withSalaries();
    const found: number[] = [];
    run(() => {
      for (const { id } of staff.scan({ orderBy })) {
        found.push(id);
        for (const row of staff.list()) {
          staff.delete(row.id);
          staff.put({ ...row, salary: row.salary + 150 });
        }
      }
    });
    assert.deepEqual(found, [0, 1, 2, 3, 4]);
  }
  assert.equal(log.mock.callCount(), 0);
});

test('a handler lacks the globals that a node lacks', () => {
  const [, run] = machineOf({}).start();
  assert.deepEqual(
    [run(() => [typeof URL, typeof Intl, typeof setTimeout]), typeof URL],
    [['undefined', 'undefined', 'undefined'], 'function'],
  );
});

test('a wrong argument is refused with its path, and the handler gets the output of the schema', () => {
  const invite = query(z.object({ guests: z.array(z.string().trim()) }), ({ guests }, { client }) => [
    ...guests,
    client,
  ]);
  const [app] = machineOf({ invite }).start();
  assert.deepEqual(app.query('invite', { guests: [' a '] }, { client: 'web' }), ['a', 'web']);
  // @ts-expect-error: a guest is a string
  assert.throws(() => app.query('invite', { guests: ['a', 1] }), { code: 1001, message: /"path":\["guests",1\]/ });
  const crowded = { guests: [], ...Object.fromEntries(Array.from({ length: 5000 }, (_, at) => [`field${at}`, 1])) };
  assert.equal(app.query('invite', { ...crowded, guests: [JSON.stringify(crowded)] })[0], JSON.stringify(crowded));
  // @ts-expect-error: a query is no command
  assert.throws(() => app.command('invite'), /there is no command 'invite'; commands: run; queries: invite/);
});

test('timers fire in the order of their times, and see their moment as the date', () => {
  const fired: unknown[] = [];
  const ring = timer((key: string, rounds: number) => {
    fired.push([key, +new Date() - begin]);
    if (rounds > 1) ring.set(key, Date.now() + 10, rounds - 1);
  });
  const [app, run] = machineOf({ ring }).start();
  const begin = +app.now;
  run(
    () =>
      [
        ring.set('a', begin + 1, 1),
        ring.set('a', begin + 15, 1),
        ring.set('b', new Date(begin + 10), 3),
        ring.set('c', begin, 1),
        ring.cancel('c'),
      ].length,
  );
  app.advance(25);
  assert.deepEqual(
    [fired, run(() => ring.get('b'))],
    [
      [
        ['b', 10],
        ['a', 15],
        ['b', 20],
      ],
      new Date(begin + 30),
    ],
  );
});

test('an answer is checked against the schema of its queue, and the handler gets the output', () => {
  const users = table<User>();
  const lookups = queue<number, string>({
    answer: z.string().trim(),
    onAnswer: (id, email) => users.put({ id, email }),
  });
  const [app, run] = machineOf({ users, lookups }).start();

  run(() => [lookups.add(1), lookups.add(2)]);
  assert.throws(() => app.work('lookups', (id): any => (id === 1 ? ' a ' : 7)), /expected string/);
  assert.deepEqual(app.rows('users'), [{ id: 1, email: 'a' }]);
});

test('a broken invariant fails its command', () => {
  const users = table<User>();
  const [app, run] = machineOf({ users, invariant: () => assert.ok(users.count() < 2, 'too many') }).start();
  run(() => users.put({ id: 1 }));
  assert.throws(() => run(() => users.put({ id: 2 })), /too many/);
  assert.equal(app.rows('users').length, 1);
});

function withUsers() {
  const users = table<User>().index('email');
  const [app, run] = machineOf({ users }).start();
  run(() => [1, 2].map((id) => users.put({ id, email: 'same' })));
  const upgrade = (exports: object) => {
    const next = machineOf(exports);
    return next.runner(app.upgrade(next.module));
  };
  return { app, upgrade };
}

test('an upgrade builds new indexes, and runs each new migration once, in order', () => {
  const { app, upgrade } = withUsers();
  const users = table<User>().index('team');
  const append = (letter: string) => () => {
    for (const user of users.scan()) users.put({ ...user, team: (user.team ?? '') + letter });
  };
  upgrade({ users, migrations: { 2: append('a') } });
  const run = upgrade({ users, migrations: { 2: append('a'), 3: append('b'), 4: append('c') } });
  assert.equal(
    run(() => users.count({ where: { team: 'abc' } })),
    2,
  );
  assert.throws(() => upgrade({ users, migrations: { 3: append('b') } }), /has had migration 4, which this file lacks/);
  assert.throws(() => upgrade({ users, migrations: { 6: append('f') } }), /needs migration 5/);
  assert.throws(() => upgrade({ users, migrations: { 4: append('c'), 6: append('f') } }), /must have the numbers/);
  assert.equal(app.rows('users')[0]!.team, 'abc');
});

test('an upgrade needs a handler for each pending timer, job and awaited answer', () => {
  const remind = timer((_: number) => {});
  const bills = queue<number, undefined>({ onAnswer() {} });
  const mails = queue<number>();
  const [app, run] = machineOf({ remind, bills, mails }).start();
  const upgrade = (exports: object) => app.upgrade(machineOf(exports).module);
  run(() => remind.set(1, Date.now() + 1000));
  run(() => [bills.add(1), mails.add(1)]);

  assert.throws(() => upgrade({ bills, mails }), /no handler for the pending timer remind/);
  assert.throws(() => upgrade({ remind, bills }), /no handler for the open jobs of the queue mails/);
  assert.throws(() => upgrade({ remind, bills: queue(), mails }), /no handler for the answers of the queue bills/);

  app.advance(1000);
  app.work('bills');
  upgrade({ mails });
});

test('an index that was dropped comes back without stale entries', () => {
  const { upgrade } = withUsers();
  const without = table<User>();
  const again = table<User>().index('email');
  upgrade({ users: without })(() => without.put({ id: 1, email: 'other' }));
  assert.deepEqual(
    upgrade({ users: again })(() => again.list({ orderBy: 'email' }).map(({ id }) => id)),
    [1, 2],
  );
});

test('a new unique index refuses the upgrade, unless a migration removes the duplicates', () => {
  const { upgrade } = withUsers();
  const users = table<User>().unique('email');
  assert.throws(() => upgrade({ users }), /the same email/);
  upgrade({ users, migrations: { 2: () => users.delete(2) } });
});

test('a renamed table refuses the upgrade, and a removed table keeps its rows', () => {
  const { app, upgrade } = withUsers();
  assert.throws(() => upgrade({ people: table<User>() }), /the table users has rows, but is gone, and people is new/);
  upgrade({});
  upgrade({ users: table<User>() });
  assert.equal(app.rows('users').length, 2);
});
