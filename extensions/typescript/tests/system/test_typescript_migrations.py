# SPDX-License-Identifier: Apache-2.0
"""Online migrations on real nodes. typescript/migrations.test.ts tests the combinations of upgrades and writes."""

import json
import shutil

from harness import settings
from harness.case import full_length_only, main
from harness.cluster import until
from test_machine import MachineCase
from test_typescript import Project


ROWS = 10_500  # more than an upgrade completes immediately
SHOP = """import { command, query, table, timer } from 'lockstep-machine';
import * as v from 'valibot';

export const rows = TABLE.watchable();
export const migrations = { MIGRATIONS };

export const put = command(v.any(), (row) => rows.put(row));
export const get = query(v.number(), (id) => rows.get(id));
export const list = query(v.any(), (range) => rows.list({ ...range, limit: 3500 }));
export const reminder = timer(() => void rows.list({ orderBy: 'name', limit: 1 }));
export const remind = command(() => {
  reminder.set(1, 0);
  return Number(reminder.get(1));
});
export const reminderTime = query(() => Number(reminder.get(1) ?? 0));
export const fill = command(() => {
  for (let at = 0; at < 500; at++) {
    const id = rows.nextId();
    rows.put({ id, name: `n${id}`, trail: '' });
  }
});
"""
SECOND = "2: rows.migrate((row) => ({ ...row, size: row.name.length, trail: row.trail + 2 }))"
THIRD = "3: rows.migrate((row) => ({ ...row, trail: row.trail + 3 }))"


class TypeScript(Project, MachineCase):
    def version(self, table, *migrations):
        return self.build("shop", SHOP.replace("TABLE", table).replace("MIGRATIONS", ",".join(migrations)), "next.so")

    def start(self, nodes):
        first = self.version("table()").rename(f"{self.directory}/first.so")
        self.nodes = self.cluster(nodes=nodes, machine=first, sections={"storage": {"memtable": "1MiB"}})
        self.nodes.start_steady()
        self.lockstep("propose", "-", stdin=b"fill\n" * (ROWS // 500))

    def upgrade(self, file, *flags, code=0):
        return self.lockstep("machine", "upgrade", file, "--confirm", self.nodes.name, *flags, code=code)

    def put(self, **row):
        self.lockstep("propose", json.dumps({"put": row}))

    def rows_by(self, field):
        leader, rows, page = self.nodes.ready(), [], {"orderBy": field}
        while found := json.loads(leader.read(json.dumps({"list": page}).encode()).reply):
            rows += found
            page["after"] = found[-1]
        return rows

    def wait_for_backfill(self, condition):
        def holds():
            application = self.nodes.ready().overview().application
            return application.quota_bytes > 0 and condition(application.backfills)

        until(holds, settings.timeout(60), "the backfill reaches its next state")

    @full_length_only
    def test_a_backfill_meets_a_full_quota_a_killed_leader_a_second_upgrade_and_a_restore(self):
        self.start(nodes=3)

        # Twice this quota is reached midway, so all further steps meet an unfinished backfill.
        self.lockstep("state", "quota", "800KiB")
        out = self.upgrade(self.version("table().index('size')", SECOND), code=6)
        self.assertRegex(out, r"warning: .*exceeds the quota.*until its backfill is complete: rows:size")
        self.assertRegex(self.lockstep("status"), r"backfill of rows waits for space at [1-9][\d,]+ of 10,500")
        self.assertIn('"trail":"2"', self.lockstep("query", f"get {ROWS}"))
        self.assertIn("still being built", self.lockstep("query", 'list {"orderBy":"size"}', code=5))

        self.lockstep("state", "quota", "900KiB")
        killed = self.nodes.ready()
        killed.kill()
        self.nodes.ready()
        third = self.version("table().index('size').unique('name')", SECOND, THIRD)
        self.upgrade(third, "--detach")
        killed.start()
        self.nodes.wait_equal()
        self.nodes.wait_hashes()

        self.nodes.stop()
        self.succeed(settings.PROGRAM, "backup", "create", killed.data, "--to", "backup")
        self.nodes = self.cluster(directory=f"{self.directory}/restored", nodes=1, machine=third)
        shutil.rmtree(self.nodes["n1"].data, ignore_errors=True)
        self.succeed(settings.PROGRAM, "backup", "restore", "backup", "--config", self.nodes.config, "--node", "n1")
        self.nodes["n1"].start(bootstrap=False)
        self.wait_for_backfill(lambda backfills: backfills)

        self.lockstep("state", "quota", "100MiB")
        self.wait_for_backfill(lambda backfills: not backfills)
        expected = [{"id": n, "name": f"n{n}", "size": len(f"n{n}"), "trail": "23"} for n in range(1, ROWS + 1)]
        for field in ("id", "size", "name"):
            self.assertTrue(self.rows_by(field) == sorted(expected, key=lambda row: row[field]), field)

    @full_length_only
    def test_a_bad_row_and_a_duplicate_stop_the_backfill_until_they_are_fixed(self):
        self.start(nodes=1)
        self.put(id=2000)
        self.put(id=3000, name="n7", trail="")

        file = self.version("table(v.object({ id: v.number(), size: v.number() })).unique('name')", SECOND)
        self.assertRegex(self.upgrade(file, code=5), r"row 2000 of rows cannot be migrated: .* at shop\.ts:5")
        self.assertIn("the backfill of rows has stopped", self.upgrade(file, "--force", code=6))
        self.assertIn("row 2000 of rows", self.lockstep("dead-letters"))
        self.assertNotIn("row 2000", self.lockstep("query", "get 2000", code=5))
        until(lambda: "row 2000 of rows" in self.lockstep("machine", "calls"), settings.timeout(60), "the fault")

        # A listing converts the rows that the backfill has not reached, and continues after the bad one.
        listed = self.lockstep("list", "rows", "--count", 2010, code=1)
        self.assertEqual(listed.count('"trail":"2"'), 2009)
        self.assertRegex(listed, "rows/2000 .*cannot be migrated")

        # A timer that reads the incomplete index is postponed. As a dead letter, it would have no time.
        first_ms = int(self.lockstep("propose", "remind"))
        until(lambda: int(self.lockstep("query", "reminderTime")) > first_ms, settings.timeout(60), "the timer waits")

        # The index has not reached the last row, and must not accept its name again.
        duplicate = {"id": 0, "size": 0, "name": f"n{ROWS}"}
        self.assertEqual(self.nodes.ready().write(json.dumps({"put": duplicate}).encode()).code, 1019)

        self.put(id=2000, size=0)
        self.lockstep("dead-letters", "--again", "1")
        until(lambda: "rows 7 and 3000" in self.lockstep("dead-letters"), settings.timeout(60), "the duplicate")

        # The index is complete, so it is enforced, and the duplicate can get a new key.
        taken = json.dumps({"put": {"id": 3000, "size": 0, "name": f"n{ROWS}"}})
        self.assertIn("another row", self.lockstep("propose", taken, code=5))
        self.put(id=3000, size=0, name="free")
        self.lockstep("dead-letters", "--again", "all")
        self.wait_for_backfill(lambda backfills: not backfills)
        self.assertEqual([row.get("trail") for row in self.rows_by("name")], [None, None] + ["2"] * (ROWS - 2))

        impure = self.version("table()", "3: rows.migrate((row) => ({ ...row, since: new Date() }))")
        self.assertIn("cannot use the current time", self.upgrade(impure, code=5))

    def test_duplicates_reject_a_new_unique_index_but_neither_a_rollback_nor_a_later_upgrade(self):
        self.start(nodes=1)
        for row in ({"id": 9000, "name": "n2500"}, {"id": 9001, "name": "n2600"}, {"id": 9002, "name": "n2600"}):
            self.put(**row)
        for number in (1, 2):  # rows that lack the field are exempt
            self.put(id=number)

        unique = self.version("table().unique('name')").rename(f"{self.directory}/unique.so")
        reason = 'the rows 2500 and 9000 of rows have the same name: "n2500", and the table has 2 more duplicates'
        self.assertIn(reason, self.upgrade(unique, code=5))

        self.upgrade(unique, "--force", code=6)
        self.upgrade(self.version("table().index('name')"))
        for accepted in (unique, self.version("table().unique('name')", "2() {}")):
            self.assertIn("the backfill of rows has stopped", self.upgrade(accepted, code=6))

    def test_only_a_table_with_a_changed_schema_is_checked_again(self):
        def version(out, limit, other_limit=100, reply=1, migrations=""):
            text = f"""import {{ command, table }} from 'lockstep-machine';
                import * as v from 'valibot';
                const limits: number[] = [];
                const addLimit = (limit: number) => limits.push(limit);
                const LimitCount = v.literal(addLimit({limit}));
                const isSmall = (id: number) => id < limits[0]!;
                export const rows = table(v.object({{ id: v.pipe(v.number(), v.check(isSmall)) }}));
                export const other = table(v.object({{ id: v.pipe(v.number(), v.maxValue({other_limit})) }}));
                export const migrations = {{ {migrations} }};
                const Argument = v.optional(v.literal({reply}));
                export const get = command(Argument, () => {{ rows.put({{ id: 50 }}); return {reply}; }});"""
            return self.build("shop", text, out)

        self.nodes = self.cluster(nodes=1, machine=version("first.so", limit=100))
        self.nodes.start_steady()
        self.lockstep("propose", "get")

        # The forced upgrade leaves a row behind that makes every further check of its table fail.
        strict = version("strict.so", limit=10)
        self.assertIn("a row of rows does not match", self.upgrade(strict, code=5))
        self.upgrade(strict, "--force")

        self.upgrade(version("handler.so", limit=10, reply=2))
        self.upgrade(version("other.so", limit=10, other_limit=5))
        blocking = version("blocking.so", limit=10, other_limit=5, migrations="2() {}")
        self.assertIn("a row of rows does not match", self.upgrade(blocking, code=5))


if __name__ == "__main__":
    main()
