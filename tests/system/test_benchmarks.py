# SPDX-License-Identifier: Apache-2.0
"""Builds the benchmarks and runs each at its smallest scale, to show that it still works. No timing is asserted."""

import pathlib
import re

from harness import process, programs, settings
from harness.case import Case, main

FIGURE = r"[^|]*\| [\d,.]+"  # the rest of a row's name, and the number in the next cell
SMALL_SERVICE = "--orders 2000 --calls 1000 --rounds 1 --seconds 0.2"
DOCUMENTS = ("docs/performance.md", "tests/bench/results.md")


def needs(*extensions):
    """Decorate a test that exists only if the tree has these extensions."""
    return lambda test: test if set(extensions) <= settings.EXTENSIONS else None


class BenchmarkCase(Case):
    @classmethod
    def setUpClass(cls):
        programs.run("ninja", "-C", settings.BUILD, "benchmarks")

    def bench(self, name, arguments, *more, directory="tests/bench"):
        code, out, errors = process.run(
            [settings.SOURCE / directory / name, *arguments.split(), *more],
            settings.timeout(300),
            {"LOCKSTEP_BUILD": str(settings.BUILD)},
        )
        self.assertEqual(code, 0, errors)
        return out

    def check_rows(self, out, *names):
        for name in names:
            self.assertRegex(out, name + FIGURE)

    def empty_guide(self, names):
        """Copy the documents without the tables whose names match, and return the copies' tree."""
        self.tables = rf"(?s)(<!-- bench: (?!end){names} -->\n)"
        self.empty = {}

        tree = pathlib.Path(self.directory)
        for path in DOCUMENTS:
            text = (settings.SOURCE / path).read_text()
            self.empty[path] = re.sub(self.tables + r".*?(?=<!-- bench: end)", r"\1", text)
            (tree / path).parent.mkdir(parents=True)
            (tree / path).write_text(self.empty[path])
        return tree

    def check_only_the_empty_tables_are_filled(self, tree):
        for path, empty in self.empty.items():
            emptied = re.subn(self.tables + r"[^<]*\d \|[^<]*", r"\1", (tree / path).read_text())
            self.assertEqual(emptied, (empty, len(re.findall(self.tables, empty))))


class Benchmarks(BenchmarkCase):
    @needs("etcd", "typescript")
    def test_run_and_service_replace_their_tables_of_the_guide_and_nothing_else(self):
        tree = self.empty_guide(r"(?!services_)\w+")

        options = "--compare --ring --scale --minutes 0.01 --length 0.01 --rounds 1"
        self.bench("run", options, "--dir", tree, "--tree", tree)
        self.bench("service", SMALL_SERVICE, "--no-release", "--publish", "--dir", tree, "--tree", tree)

        self.check_only_the_empty_tables_are_filled(tree)
        self.assertIn("leader frozen", (tree / "docs/speed.svg").read_text())
        self.assertIn("leader killed", (tree / "docs/summary.svg").read_text())

    def test_service_measures_the_shop_in_two_builds(self):
        out = self.bench("service", SMALL_SERVICE, "--old-build", settings.BUILD, "--dir", self.directory)
        self.check_rows(out, "CPU time with keys", "p99.9", "pauses of the host", "slowest batch")

    def test_features_measures_the_rows_of_the_core_and_of_the_extensions(self):
        out = self.bench("features", "--scale 0.001 --rounds 1 --no-release", "--dir", self.directory)
        for row in ("`tail -o json`", "`watch --backup`", "`machine run`, queries"):
            self.check_rows(out, row + r" \| \w+ \| [\d,]+")
        for row in ("`watch --backup` of a feed", "a proxy's callers", "firing timers, state on disk"):
            self.check_rows(out, row + r" \| \w+ \| [\d,]+")
        if "etcd" in settings.EXTENSIONS:
            self.check_rows(out, r"`import etcd` \| key \| [\d,]+")

    def test_library_measures_transfers_with_and_without_concurrency(self):
        options = "--calls 2000 --accounts 100 --rounds 1 --no-warm-up --no-release"
        out = self.bench("library", options, "--dir", self.directory)
        self.check_rows(out, r"1,280 in flight \| this build", r"one at a time \| this build")

    def test_map_times_queues_and_timers(self):
        out = self.bench("map", "20000")
        self.check_rows(out, "200 queues, after long scans", "a state of 1000 queues", "a timer fires, on disk")

    def test_failover_times_a_killed_and_a_frozen_leader(self):
        out = self.bench("failover", "--kills 1 --freezes 1", "--dir", self.directory)
        self.check_rows(out, "killed leader", "frozen leader")

    def test_overload_measures_goodput_and_draws_it(self):
        picture = pathlib.Path(self.directory, "overload.svg")
        options = "--only 10ms,queries,kv,polite,batches --factors 2 --seconds 1"
        out = self.bench("overload", options, "--plot", picture, "--dir", self.directory)
        self.check_rows(out, "commands of 10 ms", "queries", "kv")
        self.assertIn("queries of 2 ms", picture.read_text())

    @needs("entities")
    def test_pauses_times_a_crash_and_a_restart(self):
        out = self.bench("pauses", "--states small --tries 1 --nodes 1", "--dir", self.directory)
        self.check_rows(out, "small")

    def test_runaway_times_a_loop_and_a_full_budget(self):
        out = self.bench("runaway", "--only walk,disk --rows 10 --disk-rows 1000", "--dir", self.directory)
        self.check_rows(out, "loops over the map", "warm page cache")

    @needs("entities")
    def test_shards_compares_two_shards_with_one(self):
        options = "--shards 1,2 --commands 1000 --rounds 1"
        out = self.bench("shards", options, "--dir", self.directory, directory="extensions/entities/tests/bench")
        self.check_rows(out, r"no message \| 1", r"a message \| 2")

    def test_snapshots_measures_a_snapshot_and_a_dry_run(self):
        out = self.bench("snapshots", "--megabytes 8 --log 1MiB --no-release", "--dir", self.directory)
        self.check_rows(out, "snapshot: longest wait, ms", "dry run: longest wait, ms")

    def test_state_compares_two_builds(self):
        options = "--keys 10000 --rounds 1 --memtables 10 --bandwidth 500"
        out = self.bench("state", options, "--old-build", settings.BUILD, "--dir", self.directory)
        self.check_rows(out, "random gets", "restart", "adding a member")
        for extension, row in (("etcd", "etcd-api"), ("entities", "a scattered turn")):
            if extension in settings.EXTENSIONS:
                self.check_rows(out, row)

        old_is_empty = r"[^|]*\| "  # these parts run only this build
        self.check_rows(out, "for a seek" + old_is_empty, "overwriting 10 memtables" + old_is_empty)
        self.check_rows(out, "transfers: per second", "first scan", "kv, batches")

    @needs("entities", "typescript")
    def test_migration_upgrades_each_runtime_under_load(self):
        out = self.bench("migration", "--rows 2000 --nodes 1")
        self.check_rows(out, "typescript", "entities")

    def test_export_measures_selections_and_memory(self):
        out = self.bench("export", "--rows 5000 --dir", self.directory)
        self.check_rows(out, "by a prefix", "by an index", "all rows, HTTP", "memory of the command")

    @needs("etcd", "sql")
    def test_queries_compares_two_builds(self):
        arguments = "--only throughput,hold,instructions,lists --rows 1000 --rounds 1 --seconds 0.1 --mb 5 --stores new"
        out = self.bench("queries", arguments, "--old-build", settings.BUILD, "--dir", self.directory)
        self.check_rows(out, "beside a report", "GROUP BY", "a scan", "a query of one row", "slowest small read")

    @needs("sql")
    def test_sql_times_statements(self):
        out = self.bench(
            "sql", "--only statements --rounds 1", "--dir", self.directory, directory="extensions/sql/tests/bench"
        )
        self.check_rows(out, "INSERT", "SELECT", "UPDATE")


class Services(BenchmarkCase):
    """Needs micromamba, for PostgreSQL."""

    def test_services_checks_both_systems_and_publishes_its_tables_and_the_plot(self):
        tree = self.empty_guide(r"services_\w+")

        # Without --dir, because the user nobody must be able to reach PostgreSQL's data.
        options = "--rounds 1 --seconds 0.1 --scale 0.002 --publish"
        out = self.bench("services/run", options, "--old-build", settings.BUILD, "--tree", tree)

        self.check_rows(out, "state machine's thread", r"transfers, contended \| 64", r"TPC-C-like \| 64")
        self.check_only_the_empty_tables_are_filled(tree)
        for words in ("the shop", "TPC-C-like", "PostgreSQL 18", "leader killed", "etcd"):
            self.assertIn(words, (tree / "docs/summary.svg").read_text())


if __name__ == "__main__":
    main()
