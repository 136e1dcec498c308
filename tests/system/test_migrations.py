# SPDX-License-Identifier: Apache-2.0
"""Online migrations on real nodes. typescript/migrations.test.ts tests the combinations of upgrades and writes."""

import json
import pathlib
import shutil

import test_languages
from harness import process, settings
from harness.case import full_length_only, main
from harness.cluster import until
from harness.guides import code_blocks
from test_machine import MachineCase, build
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
        self.assertIn("row 2000 of rows", self.lockstep("query", "get 2000", code=5))

        # A listing converts the rows that the backfill has not reached, and continues after the bad one.
        listed = self.lockstep("list", "rows", "--count", 2010, code=1)
        self.assertEqual(listed.count('"trail":"2"'), 2009)
        self.assertRegex(listed, "rows/2000 .*cannot be migrated")

        # A timer that reads the incomplete index is postponed. As a dead letter, it would have no time.
        first_ms = int(self.lockstep("propose", "remind"))
        until(lambda: int(self.lockstep("query", "reminderTime")) > first_ms, settings.timeout(60), "the timer waits")

        self.put(id=2000, size=0)
        self.lockstep("dead-letters", "--again", "1")
        until(lambda: "rows 7 and 3000" in self.lockstep("dead-letters"), settings.timeout(60), "the duplicate")

        self.put(id=3000, size=0)
        self.lockstep("dead-letters", "--again", "all")
        self.wait_for_backfill(lambda backfills: not backfills)
        self.assertEqual([row.get("trail") for row in self.rows_by("name")], [None, None] + ["2"] * (ROWS - 2))

        impure = self.version("table()", "3: rows.migrate((row) => ({ ...row, since: new Date() }))")
        self.assertIn("cannot use the current time", self.upgrade(impure, code=5))

    def test_only_a_table_with_a_changed_schema_is_checked_again(self):
        def version(out, limit, other_limit=100, reply=1, migrations=""):
            text = f"""import {{ command, table }} from 'lockstep-machine';
                import * as v from 'valibot';
                const LIMIT = {limit};
                const isSmall = (id: number) => id < LIMIT;
                export const rows = table(v.object({{ id: v.pipe(v.number(), v.check(isSmall)) }}));
                export const other = table(v.object({{ id: v.pipe(v.number(), v.maxValue({other_limit})) }}));
                export const migrations = {{ {migrations} }};
                export const get = command(() => {{ rows.put({{ id: 50 }}); return {reply}; }});"""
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


# Version 1 of the guide's state machine. With SLOW, it has a blocking conversion that emits a large event.
PRICES = """#include <lockstep/state.h>
#include <unistd.h>

static int fill(struct lockstep_state *state, struct lockstep_bytes last)
{
    for (int i = 1000; i < 3500; i++) lockstep_put(state, lockstep_format(state, "price/%d", i), lockstep_text("20"));
    lockstep_put(state, lockstep_text("price/last"), last);
    return 0;
}

static int convert(struct lockstep_state *state, const char *from_version)
{
    usleep(2100000);
    lockstep_emit(state, lockstep_text("converted"), lockstep_format(state, "%0100000d", 7));
    return 0;
}

#ifdef SLOW
LOCKSTEP_MANAGED("prices", "slow", .apply = fill, .convert = convert);
#else
LOCKSTEP_MANAGED("prices", "1", .apply = fill);
#endif
"""


class Native(test_languages.LanguageCase):
    def build_c(self, name, text, *flags):
        source = pathlib.Path(self.directory, f"{name}.c")
        source.write_text(text)
        return build(source, source.with_suffix(".so"), *flags)

    def setUp(self):
        super().setUp()
        self.nodes = self.cluster(nodes=1, machine=self.build_c("first", PRICES))
        self.nodes.start_steady()
        self.lockstep("propose", "unknown")

    def follow_guide(self, file):
        upgrade = ("machine", "upgrade", file)
        self.assertIn("price/last", self.lockstep(*upgrade, code=5))
        self.assertIn("prices has stopped at 2,000 of 2,501 rows (79%)", self.lockstep(*upgrade, "--force", code=6))

        self.lockstep("propose", "price/last")
        self.lockstep("dead-letters", "--again", "all")
        until(lambda: not self.nodes["n1"].overview().application.backfills, settings.timeout(60), "the backfill ends")
        self.assertEqual(self.lockstep("watch", "price/", "--from", "1", "--count", "2501").count("c2000"), 2500)

    def test_the_backfill_of_the_guide_in_c(self):
        self.follow_guide(self.build_c("second", code_blocks("docs/migrations.md", "c")[0]))

    @full_length_only
    def test_the_backfill_of_the_guide_in_rust(self):
        library = f"--crate-name lockstep_state -L {settings.BUILD}/sdk {test_languages.CRATE}/lib.rs"
        self.shell(f"rustc --edition 2021 --crate-type rlib {library}")
        self.shell(
            f"{test_languages.Crate.RUSTC} -C strip=symbols - -o second.so",
            source=code_blocks("docs/migrations.md", "rust")[0],
        )
        self.follow_guide(self.folder / "second.so")

    @full_length_only
    def test_a_long_pause_needs_confirmation_and_watchers_get_the_changes(self):
        upgrade = ("machine", "upgrade", self.build_c("slow", PRICES, "-DSLOW"))
        code, out, errors = process.run_once(self.command(*upgrade))
        self.assertEqual(code, 5)
        self.assertRegex(out + errors, r"(?s)pauses all commands for about \d+\.\d s.*confirmation is required")

        self.assertIn("active from", self.lockstep(*upgrade, "--confirm", self.nodes.name))
        self.assertIn(f"{7:0100000}", self.lockstep("watch", "converted", "--from", "1", "--count", "1"))


# Each version deletes some of the 2,500 rows of the previous one, and stores the time. Its table has no count.
LOSSY = """#include <lockstep/state.h>
#include <stdlib.h>

static int fill(struct lockstep_state *state, struct lockstep_bytes unused)
{
    for (int i = 1000; i < 3500; i++) lockstep_put(state, lockstep_format(state, "%d", i), lockstep_text("{}"));
    return 0;
}

static int convert(struct lockstep_state *state, const char *from_version)
{
    if (atoi(from_version) > VERSION) return lockstep_reject(state, 1, "that version is unknown");

    lockstep_delete(state, lockstep_format(state, "%d", 1000 + VERSION));
    lockstep_emit(state, lockstep_text("time"), lockstep_format(state, "at %llu", state->command->time_ns + 0ull));
    return 0;
}

static int tables(struct lockstep_state *state, struct lockstep_page *page)
{
    if (VERSION == 1 || !lockstep_table(page, "prices", LOCKSTEP_UNCOUNTED)) return 0;
    if (VERSION == 4) return lockstep_reject(state, 1, "out of order");
    if (VERSION == 5) abort();

    struct lockstep_range rest = {.key = page->after};
    while (lockstep_next(state, &rest) && lockstep_row(page, rest.key, rest.value)) continue;
    return 0;
}

LOCKSTEP_MANAGED("lossy", TEXT, .apply = fill, .convert = VERSION > 1 ? convert : NULL, .tables = tables);
"""


class Findings(MachineCase):
    def version(self, number):
        source = pathlib.Path(self.directory, "lossy.c")
        source.write_text(LOSSY)
        return build(source, f"{self.directory}/{number}.so", f"-DVERSION={number}", f'-DTEXT="{number}"')

    def test_an_upgrade_tells_beforehand_of_lost_rows_and_of_the_way_back(self):  # U17
        self.nodes = self.cluster(nodes=1, machine=self.version(1))
        self.nodes.start_steady()
        second, third = self.version(2), self.version(3)
        confirm = ("--confirm", self.nodes.name)

        # No command has run yet, so the state's time is 1970.
        self.lockstep("machine", "upgrade", second)
        self.lockstep("propose", "fill")
        self.assertRegex(self.lockstep("watch", "time", "--from", "1", "--count", "1"), r"at [1-9]\d{18}")
        self.assertIn("has no convert()", self.lockstep("machine", "upgrade", self.version(1)))

        self.assertRegex(
            self.lockstep("machine", "upgrade", second, code=5),
            r"the map from 2,500 to 2,499 keys\n.*may be no way back, because version 1 has no convert",
        )
        self.assertIn("2,499 keys", self.lockstep("machine", "upgrade", second, *confirm))

        self.assertRegex(
            self.lockstep("machine", "upgrade", third, code=5),
            r"prices from 2,499 to 2,498 rows\n.*no way back.*that version is unknown",
        )
        self.assertIn("neither compared", self.lockstep("machine", "upgrade", third, "--force", *confirm))

        self.assertIn("fails in tables()", self.lockstep("machine", "upgrade", self.version(5), code=5))

        # Neither of these warnings stops a script, and each appears once.
        out = self.lockstep("machine", "upgrade", self.version(4))
        self.assertEqual(out.count("the new version cannot count them: out of order"), 1, out)
        self.assertRegex(out, r"(?s)\Alossy 4 [^\n]* active from [^\n]*\nnote: .*no way back")


if __name__ == "__main__":
    main()
