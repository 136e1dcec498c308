# SPDX-License-Identifier: Apache-2.0
"""Tables and indexes on real nodes, and the wrappers in the kit. test_tutorial.py follows their guide.

LOCKSTEP_TABLE_ROWS   the size of the table in LargeTable (default: 300,000; at full length 1,000,000)
"""

import itertools
import os
import pathlib
import shlex
import shutil
import threading
import time
from concurrent import futures

import grpc

import table_cases
from harness import process, settings
from harness.case import full_length_only, main, say
from harness.cluster import until
from test_languages import CRATE, LanguageCase
from test_machine import MachineCase, build
from test_upgrade_plans import SHALLOW_UPDATE_MARK

SOURCES = settings.SOURCE / "tests/system/tables"
NO_INDEX, CUSTOMER, CHANGED, UNIQUE = range(4)
CUSTOMERS = 1000


class OrdersCase(MachineCase):
    def version(self, index):
        return build(SOURCES / "orders.c", f"{self.directory}/{index}.so", "-O1", f"-DINDEX={index}")


class Upgrades(OrdersCase):
    ROWS = 5000  # more than an upgrade indexes by itself

    def start(self, index):
        self.nodes = self.cluster(nodes=1, machine=self.version(index))
        self.nodes.start_steady()
        self.lockstep("propose", f"fill 0 {self.ROWS}")

    def count(self, customer):
        try:
            return self.nodes["n1"].client.query(b"%d" % customer).reply
        except grpc.RpcError:
            return None

    def test_a_changed_function_is_rejected_or_else_rebuilt_although_the_version_text_stays(self):  # TB3
        self.start(CUSTOMER)
        self.lockstep("propose", "put 999999 5 1000000000")
        upgrade = ("machine", "upgrade", self.version(CHANGED))
        self.assertRegex(self.lockstep(*upgrade, code=5), r"(?s)does not match order/000999999.*under a new name")

        self.lockstep(*upgrade, "--force", "--detach")
        until(lambda: self.count(CUSTOMERS) == b"1", settings.timeout(60), "the index is rebuilt")
        self.assertEqual(self.count(5), b"5")

    def test_an_old_duplicate_is_reported_while_its_index_is_in_service(self):
        self.start(NO_INDEX)
        self.lockstep("propose", "put 999999 5 7")
        shown = self.lockstep("machine", "upgrade", self.version(UNIQUE), "--force", code=6)
        self.assertIn("order_invoice has stopped", shown)
        self.assertNotIn("no way back", shown)
        self.assertTrue(self.nodes["n1"].overview().application.backfills[0].stopped)
        self.assertEqual(self.count(7), b"2")
        self.assertIn("unique index order.invoice", self.lockstep("propose", "put 999998 5 7", code=5))
        self.assertIn("index order.invoice: order/000999999 and order/000000007 have", self.lockstep("dead-letters"))

        self.lockstep("propose", "put 999999 5 999999")
        self.lockstep("dead-letters", "--again", "all")
        until(lambda: self.count(999999) == b"1", settings.timeout(60), "the index is built")


class Scripts(OrdersCase):
    SOURCE = """
        #include <lockstep/table.h>

        static unsigned long reads;

        static bool row_keys(struct lockstep_index_keys *keys, const void *row)
        {
            struct lockstep_key key = {0};
            lockstep_key_int(&key, ++reads > STABLE_READS);
            lockstep_index_add(keys, lockstep_key_bytes(&key));
            return true;
        }

        static const struct lockstep_index_spec by_key = {.name = "key", .keys = row_keys};
        static const struct lockstep_table_spec rows = {.name = "row", .indexes = {&by_key}};
        static const struct lockstep_schema schema = {.size = sizeof schema, .tables = {&rows}};

        static int apply(struct lockstep_state *state, struct lockstep_bytes id)
        {
            return !lockstep_table_put(state, &rows, id, id, NULL);
        }

        LOCKSTEP_MANAGED("rows", "1", .apply = apply, .schema = &schema);
    """

    def test_a_long_script_compares_indexes_ever_more_rarely(self):
        """The index function changes after STABLE_READS calls. The first 1,024 commands need 525,000 of them, and a
        comparison after every command would need 2 million."""
        source = pathlib.Path(self.directory, "rows.c")
        source.write_text(self.SOURCE)
        script = "".join(f"row{number}\n" for number in range(2000)).encode()

        for stable_reads, expected_code in ((540_000, 1), (600_000, 0)):
            plugin = build(source, f"{self.directory}/rows.so", f"-DSTABLE_READS={stable_reads}")
            code, _, errors = process.run([settings.PROGRAM, "machine", "run", plugin], stdin=script)
            self.assertEqual((code, "row.key" in errors), (expected_code, expected_code == 1), errors)


class Wrapper(LanguageCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        shutil.copytree(SOURCES, cls.folder, dirs_exist_ok=True)

        # Use the default compiler. The one in /usr/bin may be older, and lack std::format.
        cls.program = f"PATH={shlex.quote(os.environ['PATH'])} {settings.PROGRAM}"
        cls.shell(f"{cls.program} machine build wrapper.cpp *.proto --flags='-O0 -g0 -Wall -Wextra -Wshadow'")

    def test_keys_ranges_and_failures(self):
        self.converse(
            "wrapper.so",
            [
                ("fill", "filled"),
                ("keys", "equal"),
                ("ranks", "-1,9,10,"),
                ("reverse", "10,9,-1,"),
                ("bounds", "-1,9,"),
                ("tags", "10,10,-1,"),
                ("lines", "-1,9,10,"),
                ("first-line", "-1"),
                (
                    "flood",
                    "refused (code 1006): this call needs more than its budget of 100000 accesses to the state, where "
                    "each KiB of a value counts as one more; do less in one call, or let the handler raise its budget "
                    "with lockstep_allow(), allow() or Allow()",
                ),
                ("kind", "URGENT"),
                ("first-page", "2"),
                ("count", "2"),
                ("duplicate", "refused (code 6): another row has the same key in the unique index note.number"),
                ("? .rows note/b", 'b {"kind":"URGENT","rank":-1,"tags":["y"]}'),
                ("erase", "erased"),
                ("count", "1"),
            ],
        )
        self.assertIn("the index note.number fails for note/e", self.machine("run wrapper.so", "throw\n"))

    def test_the_cases_of_all_languages_hold(self):
        table_cases.check(self, self.folder / "wrapper.so", "c++")

    def check(self, *script):
        table_cases.check_script(self, self.folder / "wrapper.so", script)

    def test_ranges_and_values_outlive_temporaries(self):
        self.check(("temporaries", "2,3,3,same"))

    def test_ranges_view_in_place_what_is_no_temporary(self):
        self.check(("views", "viewed=viewed,aa,pp,dd"))

    def test_serialize_rejects_exactly_what_the_parser_rejects(self):
        self.check(("texts", "equal"), ("sizes", "equal"), ("depths", "equal"))

    def test_a_request_reuses_only_the_memory_of_a_small_earlier_one(self):
        self.check(("small request", "113,0 reused,"), ("large request", "20015,0,"), ("nested request", "0,2,"))

    def test_the_kit_blames_the_author_neither_for_that_memory_nor_for_the_variables_of_protoc(self):
        self.assertNotIn("static variables", self.machine("check wrapper.so"))

    @full_length_only
    def test_no_request_is_reused_where_protobuf_checks_no_index(self):
        self.shell(f"{self.program} machine build wrapper.cpp *.proto --flags='-O0 -g0 -DNDEBUG' --out unchecked.so")
        self.converse("unchecked.so", [("small request", "113,0,")])

    def test_invalid_text_fails_the_call_with_the_name_of_its_field(self):
        fault = "1002: cannot encode a notes.v1.Note: the field notes.v1.Note.tags has invalid UTF-8"
        self.check(*((f"cut {place}", fault) for place in ("any", "event", "row", "caught")))

    def test_an_unreadable_row_is_logged_once(self):
        _, _, log = process.run([settings.PROGRAM, "machine", "run", self.folder / "wrapper.so"], stdin=b"cut row\n")
        self.assertEqual(log.count("cannot encode"), 1, log)

    def test_a_reply_may_have_a_field_of_another_type(self):
        self.check(("echo", " A"))

    def test_the_kit_finds_an_any_that_is_packed_without_lockstep(self):
        self.machine("test wrapper.so - --rounds 1 --seed 1", "fill\npack\nerase\ntags\n")
        self.assertEqual(self.failure("wrapper.so", "PackFrom\n")["probe"], "processes")


class OtherLanguages(LanguageCase):
    def test_the_cases_hold_in_c(self):
        table_cases.check(self, build(SOURCES / "cases.c", self.folder / "cases.so"), "c")

    def test_the_cases_hold_in_rust(self):
        rustc = f"rustc --edition 2021 -L {settings.BUILD}/sdk"
        self.shell(f"{rustc} --crate-type rlib --crate-name lockstep_state {CRATE}/lib.rs")
        self.shell(f"{rustc} --crate-type cdylib --extern lockstep_state -L . -C strip=symbols {SOURCES}/cases.rs")
        table_cases.check(self, self.folder / "libcases.so", "rust")

        # The dry run must learn from the file whether it calls the deprecated put(), even after optimisation.
        (self.folder / "shallow.rs").write_text((SOURCES / "cases.rs").read_text().replace("S.replace(", "S.put("))
        self.shell(f"{rustc} --crate-type cdylib --extern lockstep_state -L . -O -A deprecated shallow.rs")
        self.assertIn(SHALLOW_UPDATE_MARK, (self.folder / "libshallow.so").read_bytes())
        self.assertNotIn(SHALLOW_UPDATE_MARK, (self.folder / "libcases.so").read_bytes())


class LargeTable(OrdersCase):
    """Prints how long the build takes, and how long commands wait meanwhile."""

    ROWS = int(os.environ.get("LOCKSTEP_TABLE_ROWS") or (1_000_000 if settings.FULL else 300_000))
    BATCH = 10_000

    def write_until(self, done):
        """Move new rows between two customers, one command at a time. Returns the start and the wait of each."""
        waits = []
        for number in itertools.count():
            began = time.monotonic()
            self.writer.write(b"put %d %d 0" % (self.ROWS + number % 100, CUSTOMERS + number // 100 % 2))
            waits.append((began, time.monotonic() - began))
            if done.is_set() and number >= 100:
                return waits

    def progress(self):
        backfills = self.writer.overview().application.backfills
        return backfills[0].done if backfills else None

    def test_an_index_is_built_on_disk_under_load_although_the_leader_is_killed(self):
        memtable = min(64 << 20, max(1 << 20, self.ROWS * 16))
        storage = {"memtable": f"{memtable}B", "snapshot_after": "64MiB"}
        self.nodes = self.cluster(machine=self.version(NO_INDEX), sections={"storage": storage})
        leader = self.nodes.start().settled()
        indexed = self.version(CUSTOMER)

        self.lockstep("state", "quota", f"{self.ROWS * 400}B")
        for first in range(0, self.ROWS, self.BATCH):
            leader.write(b"fill %d %d" % (first, min(self.BATCH, self.ROWS - first)))
        self.assertTrue(list(leader.data.rglob("*.sst")))

        leader = self.nodes.settled()
        self.writer = self.nodes.followers(leader)[0]
        done = threading.Event()
        patience = settings.timeout(60 + self.ROWS / 5000)
        with futures.ThreadPoolExecutor(1) as pool:
            load = pool.submit(self.write_until, done)
            try:
                began = time.monotonic()
                self.lockstep("machine", "upgrade", indexed, "--detach", "--confirm", self.nodes.name)
                switched = time.monotonic()

                until(lambda: self.progress() is not None, patience, "the build is shown", pause=0.01)
                until(lambda: (self.progress() or self.ROWS) > self.ROWS // 10, patience, "it advances", pause=0.01)
                killed, killed_at = time.monotonic(), self.progress()
                leader.kill()
                self.nodes.leader(among=self.nodes.running())
                recovered = time.monotonic()

                until(lambda: self.progress() is None, patience, "the build ends")
                ended = time.monotonic()
            finally:
                done.set()
            waits = load.result()

        def count(customer):
            return int(self.writer.read(b"%d" % customer).reply)

        self.assertEqual(count(CUSTOMERS) + count(CUSTOMERS + 1), 100)
        self.assertEqual(count(0), len(range(0, self.ROWS, CUSTOMERS)))
        leader.start()
        self.nodes.wait_hashes(patience)

        def longest_ms(first, last):
            return 1000 * max((wait for start, wait in waits if first <= start < last), default=0)

        # The command that was under way at the kill belongs to the failover.
        failover = max(start for start, _ in waits if start <= killed)
        building_ms = max(longest_ms(switched, failover), longest_ms(recovered, ended))
        say(f"{self.ROWS:,} rows: dry run and switch {switched - began:.1f} s, build {ended - switched:.1f} s")
        say(f"the leader was killed at row {killed_at}; the longest waits of {len(waits):,} commands:")
        say(f"  dry run and switch {longest_ms(began, switched):.0f} ms, build {building_ms:.0f} ms")
        say(f"  failover {longest_ms(failover, recovered):.0f} ms")


if __name__ == "__main__":
    main()
