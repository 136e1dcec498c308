# SPDX-License-Identifier: Apache-2.0
"""The extended suite `upgrade`, for TypeScript: from the real last release to today's binary."""

import json
import shutil

from harness import process, programs
from harness.case import main
from harness.cluster import until
from harness.typescript import npm_install
from test_builds import Load, counts_on
from test_formats import Stored
from test_table_formats import StoredTables
from test_upgrade import EXIT_REFUSED, LONG_SECONDS, ROWS, Procedure, value_of


# Each order passes a timer and a job, and counts how often.
APPLICATION = """import { command, query, queue, table, timer } from 'lockstep-machine';
import * as z from 'zod';

export const rows = table().unique('name');
export const orders = table().index('answers');

export const fill = command(z.array(z.string()), (names) => {
  for (const name of names) {
    const id = rows.nextId();
    rows.put({ id, name, cents: BigInt(-id), since: new Date(0) });
  }
});

export const place = command(() => {
  const { id } = orders.put({ id: orders.nextId(), timers: 0, answers: 0 });
  remind.set(id, Date.now() + 2000);
  return id;
});

function tally(id, field) {
  const order = orders.get(id);
  orders.put({ ...order, [field]: order[field] + 1 });
}

export const remind = timer((id) => {
  tally(id, 'timers');
  mail.add({ id });
});
export const mail = queue({ onAnswer: ({ id }) => tally(id, 'answers') });

export const count = query(z.any(), (where) => rows.count({ where }));
export const unanswered = query(() => orders.count({ where: { answers: 0 } }));
export const fail = command(() => {
  throw new Error('a planted fault');
});
"""
MIGRATED = APPLICATION.replace(".unique('name')", ".unique('name').index('runs')") + (
    "export const migrations = { 2: rows.migrate((row) => ({ ...row, runs: (row.runs ?? 0) + 1 })) };\n"
)
WORKER = """import { Client, Machine } from 'lockstep-client';
await new Machine(new Client(process.argv[2])).worker('mail', async () => ({})).run();
"""


def build_shop(program, library, project, text):
    """Build with one release, in a project whose copy of lockstep-machine/ may be from another."""
    shutil.copytree(library.typescript_package, project / "lockstep-machine")
    npm_install(project)
    (project / "shop.ts").write_text(text)
    programs.run(program.path, "machine", "build", "shop.ts", directory=project)
    return project / "shop.so"


class TypeScript(Procedure):
    listing = ("state", "list", "--limit", "20"), "timers"
    FILL_ROWS = 200

    def goes_on(self):
        self.orders.goes_on()

    def start_worker(self):
        (self.folder / "node_modules").mkdir()
        (self.folder / "node_modules/lockstep-client").symlink_to(self.old.node_package())
        (self.folder / "worker.mjs").write_text(WORKER)
        command = ["node", self.folder / "worker.mjs", self.reach()[1]]
        self.addCleanup(process.end, process.start(command, self.folder / "worker.log"))

    def while_mixed(self):
        """A new node lists the faults of an old plugin."""
        self.ask("propose", "fail", code=EXIT_REFUSED)
        node = next(node for node in self.nodes() if node.program == self.new.path)
        words = ("machine", "calls", "--to", node.client_endpoint)
        until(lambda: "a planted fault" in self.lockstep(*words, program=self.new), LONG_SECONDS, node.tail, pause=0.5)

    def check_table(self, table, expected):
        code, out, errors = self.run_long(self.new, "list", table, "--export")
        self.assertEqual(code, 0, errors)
        for line, row in zip(out.splitlines(), expected, strict=True):
            self.assertEqual(json.loads(line), row)

    def test_every_command_timer_answer_and_migration_counts_once(self):
        cluster = self.cluster(machine=build_shop(self.old, self.old, self.folder / "old", APPLICATION)).start()
        cluster.machine_may_fail = False
        names = [value_of(n) for n in range(ROWS)]
        self.fill(f"fill {json.dumps(names[n : n + self.FILL_ROWS])}" for n in range(0, ROWS, self.FILL_ROWS))
        plugins = (
            build_shop(self.new, self.old, self.folder / "rebuilt", APPLICATION),
            build_shop(self.new, self.new, self.folder / "migrated", MIGRATED),
        )

        self.ask_for_backup(self.old, self.folder / "old.backup")
        self.start_worker()
        self.orders = Load(self, [self.old.path, "propose", "-", *self.reach()], "place", counts_on)
        self.forward_back_and_forward()
        self.finalize()
        for plugin in plugins:
            self.upgrade_machine(plugin)
        count = self.orders.finish()

        until(lambda: int(self.ask("query", "unanswered")) == 0, LONG_SECONDS, "all jobs are answered", pause=1)
        self.check_table("orders", ({"id": n + 1, "timers": 1, "answers": 1} for n in range(count)))

        common = {"since": {"$date": "1970-01-01T00:00:00.000Z"}, "runs": 1}
        rows = ({"id": n, "name": name, "cents": {"$bigint": f"-{n}"}, **common} for n, name in enumerate(names, 1))
        self.check_table("rows", rows)
        for where, expected in (({"runs": 1}, ROWS), ({"name": names[-1]}, 1)):
            self.assertEqual(int(self.ask("query", json.dumps({"count": where}))), expected)
        self.check_replicas()
        self.step(f"{ROWS} rows and {count} orders are intact")

        self.restore_with_new_binary(self.folder / "old.backup")
        self.assertEqual(int(self.ask("propose", "place")), 1)
        for where, expected in (({}, ROWS), ({"name": names[-1]}, 1)):
            self.assertEqual(int(self.ask("query", json.dumps({"count": where}))), expected)


class StoredTypeScript(Stored):
    has_map = True

    def plugin(self, program, folder):
        return build_shop(program, program, folder, APPLICATION)

    def fill(self):
        self.propose(
            f"fill {json.dumps([value_of(n) * 8 for n in range(first, first + 50)])}" for first in (0, 50, 100)
        )

    def change(self):
        self.propose(["place"])

    def check(self):
        for where, count in (({}, "150"), ({"name": value_of(7) * 8}, "1")):
            self.assertEqual(self.ask("query", json.dumps({"count": where})).strip(), count)

        # The order's timer adds a job.
        self.wait_for(lambda: "mail" in self.ask("jobs"))

    def test_tables_timers_and_jobs_open(self):
        self.check_formats(programs.RECENT_LEVELS)


# The bank of the core's tests/system/accounts/accounts.proto.
ACCOUNTS = """import { command, query, refuse, table } from 'lockstep-machine';
import * as z from 'zod';

export const account = table().index('cents').unique('owner');

export const Deposit = command(z.any(), ({ name, cents }) => {
  const row = account.get(name) ?? refuse('there is no such account');
  return account.put({ ...row, cents: row.cents + cents });
});

export const Put = command(z.any(), ({ accounts }) => {
  for (const row of accounts) account.put({ id: row.name, ...row });
  return {};
});

export const List = query(z.any(), ({ order }) => {
  const rows = account.list(order === 'name' ? {} : { orderBy: order });
  return { accounts: rows.map(({ id, ...row }) => row) };
});
"""
UNIQUE = ".unique('owner')"


class StoredAccounts(StoredTables, Stored):
    def build(self, program, folder, has_owner_index):
        return build_shop(program, program, folder, ACCOUNTS if has_owner_index else ACCOUNTS.replace(UNIQUE, ""))

    def call(self, method, request, *flags, code=0):
        return self.ask("query" if method == "List" else "propose", json.dumps({method: request}), *flags, code=code)

    def finish_with_rebuilt_plugin(self):
        """The indexes are the same, so the backfill stays a dead letter, and then continues where it has stopped."""
        self.ask("machine", "upgrade", self.rebuilt, "--detach")
        self.ask("dead-letters", "--again", "all")


if __name__ == "__main__":
    main()
