# SPDX-License-Identifier: Apache-2.0
"""Online migrations in C and Rust on real nodes, and what an upgrade reports about lost rows."""

import pathlib
import subprocess

import test_languages
from harness import process, settings
from harness.case import full_length_only, main
from harness.cluster import until
from harness.guides import code_blocks
from test_machine import MachineCase, build, sha256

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
            source=(settings.SOURCE / "examples/backfill/backfill.rs").read_text(),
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


# A command is a key. The backfill of version 2 runs until there is the key "done".
ENDLESS = """#include <lockstep/state.h>
#include <stdlib.h>

static int put(struct lockstep_state *state, struct lockstep_bytes key)
{
    lockstep_put(state, key, key);
    return 0;
}

static void report(struct lockstep_state *state)
{
    if (lockstep_get(state, lockstep_text("crash"), NULL)) abort();
    if (!lockstep_get(state, lockstep_text("done"), NULL)) lockstep_report_backfill(state, "rows", 1, 2, true);
}

LOCKSTEP_MANAGED("endless", "1", .apply = put, .report = VERSION == 2 ? report : NULL);
"""


class Waiting(MachineCase):
    def start_upgrade(self, file):
        """Return a `machine upgrade` that has switched, and now waits for the backfill."""
        upgrade = self.background(
            self.command("machine", "upgrade", file, "--confirm", self.nodes.name), stderr=subprocess.PIPE
        )
        self.assertTrue(any("active from" in line for line in upgrade.stdout))
        return upgrade

    def check_exit(self, upgrade, code, text=""):
        errors = upgrade.communicate(timeout=settings.timeout(120))[1]
        self.assertEqual(upgrade.returncode, code, errors)
        self.assertIn(text, errors)

    def test_an_upgrade_succeeds_only_if_its_version_is_active_and_its_backfills_are_complete(self):
        source = pathlib.Path(self.directory, "endless.c")
        source.write_text(ENDLESS)
        first, second = (build(source, f"{self.directory}/{n}.so", f"-DVERSION={n}") for n in (1, 2))
        self.nodes = self.cluster(nodes=1, machine=first)
        self.nodes.start_steady()

        upgrade = self.start_upgrade(second)
        self.lockstep("machine", "upgrade", first, "--force", "--confirm", self.nodes.name)
        self.check_exit(upgrade, 5, f"has switched to version 1 ({sha256(first)[:12]})")

        upgrade = self.start_upgrade(second)
        self.lockstep("propose", "done")
        self.check_exit(upgrade, 0)

        # Missing statistics do not mean that nothing is left to do.
        self.lockstep("propose", "crash")
        node = self.nodes["n1"]
        until(lambda: not node.overview().HasField("application"), settings.timeout(60), "report() is disabled")

        def gives_up():
            """On a slow host, the timeout may already end an earlier step."""
            code, _, errors = process.run(self.command("machine", "upgrade", second, "--timeout", "500ms"))
            self.assertNotEqual(code, 0, errors)
            return code == 6 and "no node reports whether its backfills are complete" in errors

        until(gives_up, settings.timeout(60), "the upgrade gives up")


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
        self.assertIn("has no convert()", self.lockstep("machine", "upgrade", self.version(1), *confirm))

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
