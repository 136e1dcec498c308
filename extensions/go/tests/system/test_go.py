# SPDX-License-Identifier: Apache-2.0
"""The Go package, in the kit and on real nodes. The state machine is exercise/."""

import functools
import itertools
import json
import os
import pathlib
import shutil
import tempfile
import textwrap
import unittest
import urllib.request

import grpc

import table_cases
from harness import go, process, programs, settings, users
from harness.api import CALL_SECONDS, pb
from harness.case import Case, main
from test_machine import MachineCase
from test_readers import reader_page_faults, repeating

EXTENSION = settings.SOURCE / "extensions/go"
EXERCISE = EXTENSION / "tests/system/exercise"

USERS = """
    Save {"id":"ada","email":"ada@example.com","team":"db","age":36,"tags":["x","y"]}
    Save {"id":"bob","team":"db","age":-9,"tags":["y"]}
    Save {"id":"cy","team":"db","age":101}
    Save {"id":"dan","team":"dba","age":1}
"""


@functools.cache
def built():
    settings.TEMPORARY.mkdir(parents=True, exist_ok=True)
    parent = pathlib.Path(tempfile.mkdtemp(dir=settings.TEMPORARY))
    unittest.addModuleCleanup(shutil.rmtree, parent)
    return go.build(shutil.copytree(EXERCISE, parent / "exercise"), "main.go", "exercise.proto")


def plugin(variant):
    """A copy of the plugin whose init() sees this variant."""
    path = built().with_name(f"exercise-{variant}.so")
    path.write_bytes(built().read_bytes().replace(b"variant:" + b"." * 16, f"variant:{variant:.<16}".encode()))
    return path


def run_go(directory, verb, *words):
    """With the settings of `machine build`, whose compiled packages are in the cache."""
    environment = {**os.environ, **go.environment(), "GOEXPERIMENT": "nodwarf5"}
    return programs.run("go", verb, "-trimpath", "-tags=netgo,osusergo", *words, directory=directory, env=environment)


def place_of(comment):
    lines = (EXERCISE / "commands.go").read_text().splitlines()
    return f"exercise/commands.go:{next(i for i, line in enumerate(lines, 1) if comment in line)}"


class Calls(Case):
    def run_script(self, *parts, code=0, environment=None):
        script = "".join(map(textwrap.dedent, parts))
        command = [settings.PROGRAM, "machine", "run", built()]
        ended, out, errors = process.run(command, environment=environment, stdin=script.encode())
        self.assertEqual(ended, code, out + errors)
        return out + errors

    def test_the_plugin_and_a_call_raise_the_budget(self):
        self.assertRegex(self.run_script("exceed 0\nexceed 130000\n"), r"(?s)budget of 120000.*budget of 130000")

    def test_the_map_is_read_written_and_scanned(self):
        self.run_script("""
            ? get initialized
            = true yes
            put k/a 1
            put k/b
            put k/c 3
            put l 4
            ? get k/b
            = true
            ? get k/z
            = false
            ? scan {"Prefix":"k/"}
            = 3 [k/a k/b k/c]
            ? scan {"From":"k/b","To":"l","Reverse":true}
            = 2 [k/c k/b]
            ? scan {"After":"k/b"}
            = 2 [k/c l]
            delete k/a
            = true
            delete k/a
            = false
            store message ada
            ? load message
            = true ada
            ? load nothing
            = false unchanged
            big large 2097152
            ? size large
            = 2097152
            big large 2097153
            = refused (code 1006): a value must have 0 to 2097152 bytes, but has 2097153
            ? usage
            = true
            @billing facts
            = billing true false
        """)

    def test_an_error_rolls_back_and_becomes_a_status_or_a_code(self):
        self.run_script("""
            Fail {"text":"status"}
            = refused (NOT_FOUND): it is missing
            Fail {"text":"wrapped"}
            = refused (NOT_FOUND): while looking: it is missing
            Fail {"text":"plain"}
            = refused (UNKNOWN): it is broken
            Fail {"text":"pending"}
            = refused (UNKNOWN): the work cannot be done yet
            Fail {"text":"coded"}
            = refused (NOT_FOUND, code 77): it is missing
            fail plain
            = refused (code 1): it is broken
            fail status
            = refused (code 5): it is missing
            fail coded
            = refused (code 77): it is missing
            ? get failed
            = false
        """)

    def test_a_method_rejects_with_details_whose_maps_are_sorted(self):
        rejection = """
            Fail {"text":"details"}
            = refused (ABORTED): while looking: it has details
            = detail exercise.v1.User % 32 05 0a 01 61 10 01 32 05 0a 01 62 10 02 32 05 0a 01 63 10 03
            = detail exercise.v1.Text %
        """
        self.run_script(rejection * 20, "fail details\n= refused (code 10): while looking: it has details\n")

    def test_a_panic_rolls_back_and_has_source_lines_but_no_addresses(self):
        texts = {
            "nil": f"nil pointer dereference\n    at main.misbehave ({place_of('of the dereference')})",
            "pointer": "panic: {0x...}",
            "long": "long \n    at main.misbehave",
            "kept": "is used after its call has returned",
            "unlisted": "the table unlisted is missing in Machine.Tables",
            "nil-row": "a row of the table user is nil",
            "not-utf8": "cannot encode a exercise.v1.User",
            "float-key": "a float64 cannot be part of a key",
            "code": "a code must be 1 to 999",
        }
        script = "keep\n" + "".join(f"panic {how}\n" for how in texts) + "get failed\n"
        _, out, errors = process.run([settings.PROGRAM, "machine", "run", built(), "-o", "json"], stdin=script.encode())
        _, *panics, last = [call for call in map(json.loads, out.splitlines()) if call["kind"] == "command"]

        for text, call in zip(texts.values(), panics, strict=True):
            self.assertEqual(call["code"], 1002, errors)
            self.assertIn(text, call["reply"])
            self.assertNotRegex(call["reply"], r"0x[0-9a-f]|goroutine|at (runtime|lockstep)\.")
        self.assertEqual(last["reply"], "false")

    def test_timers_and_jobs_reach_their_callbacks(self):
        self.run_script("""
            timer first data
            timer second
            timer patient
            cancel second
            = true
            timer-in far 9999
            timer-in past 1
            + 2m
            ? scan {"Prefix":"fired/"}
            = 2 [fired/first fired/past]
            ? get fired/first
            = true data
            ? due far
            = true 2554
            ? due first
            = false 1
            put ready
            + 1m
            ? get fired/patient
            = true
            job mail hello
            .work mail sent
            ? get answer
            = true mail hello sent true
            job mail again
            ! .configure mail attempts=1
            .fail mail bounced
            ? get failure
            = true again bounced
        """)

    def test_tables_are_read_by_id_and_through_their_indexes(self):
        self.run_script(USERS, """
            ? row ada
            = true true 36
            ? row eve
            = false false 0
            ? rows {"After":"ada","To":"dan"}
            = 2 [bob cy]
            ? rows {"After":"cy","Reverse":true}
            = 2 [bob ada]
            Find {"text":"ada@example.com"}
            = {"id":"ada", ...}
            Find {}
            = refused (NOT_FOUND): there is no such user
            ? team db
            = true 3 [bob ada cy]
            ? team db reverse
            = true 3 [cy ada bob]
            ? ages -9 101
            = [bob ada]
            ? tag y
            = [ada bob]
            ? pages 2
            = [[bob ada] [cy]]
            Save {"id":"ada","team":"web"}
            ? tag y
            = [bob]
            store user/eve eve
            ? team
            = true 1 [eve]
            Reset {}
            ? team db
            = true 0 []
        """)  # fmt: skip

    def test_an_index_function_sees_a_row_as_it_is_stored(self):
        self.run_script(USERS, "untag ada\n? tag any\n= [bob]\n")

    def test_a_failed_table_operation_rejects_the_call(self):
        out = self.run_script(USERS, """
            Save {"id":"eve","email":"ada@example.com"}
            = refused (ALREADY_EXISTS): another row has the same key in the unique index user.email
            Save {}
            = refused (INVALID_ARGUMENT): ...
            Save {"id":"eve","team":"panic"}
            = refused (code 1002): the function of the index user.team fails for user/eve
            ? pages 0
            = refused (code 3): the page size must be at least 1
            ? pages 1 forged
            = refused (code 3): ...
            ? rows {}
            = 4 [ada bob cy dan]
        """)  # fmt: skip
        self.assertIn("the index team has failed: panic: no such team", out)
        self.assertNotIn("index.go", out)

    def test_a_stored_field_of_another_type_is_not_read_as_zero(self):
        number_as_id = b"put old \x08\x01".hex(" ")
        out = self.run_script(f"% {number_as_id}\n? load old\n")
        self.assertIn('the value of "old" is not a valid exercise.v1.User', out)

    def test_keys_are_encoded_as_in_c(self):
        source = pathlib.Path(self.directory, "key.c")
        source.write_text(r"""
            #include <stdio.h>
            #include <lockstep/table.h>
            int main(void)
            {
                struct lockstep_key key = {0};
                lockstep_key_text(&key, (struct lockstep_bytes){"a\0\1\2", 4});
                lockstep_key_text(&key, lockstep_text("\1"));
                lockstep_key_int(&key, -2);
                lockstep_key_int(&key, INT64_MIN);
                lockstep_key_uint(&key, UINT64_MAX);
                lockstep_key_int(&key, LOCKSTEP_GRPC_NOT_FOUND);
                lockstep_key_int(&key, true);
                lockstep_key_text(&key, lockstep_text(""));
                lockstep_key_int(&key, false);
                for (size_t i = 0; i < key.count; i++) printf("%02x", key.bytes[i]);
            }
        """)
        programs.run("cc", f"-I{settings.SOURCE}/sdk/include", source, "-o", source.with_suffix(""))
        self.run_script(f"? key\n= {programs.run(source.with_suffix(''))}\n")

    def test_the_number_of_threads_does_not_grow_with_the_cores(self):
        self.run_script("? runtime\n= 2\n", environment={"GOMAXPROCS": "32"})

    def test_a_violated_invariant_is_reported(self):
        self.assertIn("the forbidden key exists", self.run_script("put forbidden\n", code=1))

    def test_a_fatal_error_has_its_cause_and_the_authors_line(self):
        out = self.run_script("recurse\n", code=1)
        self.assertIn("(Aborted): fatal error: stack overflow", out)
        self.assertIn(f"main.depth at {place_of('of the recursion')} (recursive)", out)

    def test_the_advice_about_nondeterminism_is_for_go(self):
        code, out, _ = process.run([settings.PROGRAM, "machine", "test", built(), "-"], stdin=b"order\n")
        self.assertEqual(code, 1)
        self.assertIn("slices.Sorted", out)
        self.assertNotIn("memset", out)

    def test_messages_with_maps_are_the_same_in_every_process(self):
        script = pathlib.Path(self.directory, "script.txt")
        script.write_text('store k{1..9} ada\nSave {"id":"u{1..9}","scores":{"a":1,"b":2,"c":3}}\n? team\n')
        programs.run(settings.PROGRAM, "machine", "test", built(), script)


class Tables(Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        directory = shutil.copytree(EXTENSION / "tests/system/cases", built().parent.with_name("cases"))
        shutil.copy(settings.SOURCE / "tests/system/tables/cases.proto", directory)
        cls.plugin = go.build(directory, "cases.go", "cases.proto")

    def test_the_cases_of_all_languages_hold(self):
        table_cases.check(self, self.plugin, "go")

    def test_no_key_matches_nothing_but_an_empty_bound_sets_no_limit(self):
        script = [
            ("put a 1 ada", "ok"),
            ("put b 2 NoKey", "ok"),
            ("put c 3 NoKey", "ok"),
            ("find NoKey", "none"),
            ("ranges NoKey", "0/0,0/0,0/0,0/0,"),
            ("ranges -", "1/1,1/1,1/1,1/1,"),
        ]
        table_cases.check_script(self, self.plugin, script)


class Loading(Case):
    def check_rejected(self, path, text):
        code, _, errors = process.run([settings.PROGRAM, "machine", "run", path])
        self.assertNotEqual(code, 0)
        self.assertIn(text, " ".join(errors.split()))

    def test_a_mistake_in_the_definition_is_explained(self):
        for variant, text in {
            "unregistered": "call lockstep.Register() from init()",
            "empty": "needs Methods or Apply",
            "unknown-method": 'no imported .proto file declares its method "/exercise.v1.Exercise/Safe"',
            "wrong-types": "but exercise.proto declares exercise.v1.Text and google.protobuf.Empty",
            "needs-stream": "needs lockstep.Stream()",
            "shared-index": "its tables user and admin share the index email",
        }.items():
            with self.subTest(variant):
                self.check_rejected(plugin(variant), text)

    def test_a_protobuf_whose_text_cannot_be_pinned_is_rejected(self):
        """To the linker, a misspelt name in the package is the same as a renamed variable in protobuf."""
        project = shutil.copytree(built().parent, pathlib.Path(self.directory, "exercise"))
        source = project / ".lockstep/protobuf.go"
        original = source.read_text()

        for name in ("detrand.randSeed", "errors.prefix"):
            source.write_text(original.replace(name, name + "Renamed"))
            run_go(project, "build", "-buildmode=c-shared", "-o", "renamed.so")
            self.check_rejected(project / "renamed.so", "formats text differently on each server")


class Sources(Case):
    def test_the_module_and_the_shop_pass_go_vet(self):
        shop = shutil.copytree(EXTENSION / "examples/shop", pathlib.Path(self.directory, "shop"))
        shutil.copy(settings.SOURCE / "examples/shop/shop.proto", shop)
        shop_plugin = go.build(shop, "shop.go", "shop.proto")

        run_go(shop, "vet", "./...", "lockstep")
        programs.run(settings.PROGRAM, "machine", "run", shop_plugin, settings.SOURCE / "examples/shop/rules.txt")

    def test_the_example_of_the_guides_passes_its_checks(self):
        users.build("go", self.directory, go.environment())
        run_go(self.directory, "vet", "./...")
        users.check(self.directory)

    def test_the_benchmark_measures_four_languages(self):
        options = ("--rounds", "1", "--seconds", "0.1", "--dir", self.directory)
        out = programs.run(EXTENSION / "tests/bench/languages", *options)
        self.assertRegex(out, r"(?s)\| C \| \d.*\| C\+\+ \| \d.*\| Rust \| \d.*\| Go \| \d")


def text_message(text):
    """An encoded Text, or a User with only an id."""
    return b"\x0a" + bytes([len(text)]) + text.encode()


def protobuf_seed(executable):
    """The hash of protobuf's package detrand: FNV-1 of the size and of eight samples."""
    samples = (executable[i * len(executable) // 8 :][:64] for i in range(8))
    seed = 0xCBF29CE484222325
    for byte in len(executable).to_bytes(8, "little") + b"".join(samples):
        seed = (seed * 0x100000001B3 % 2**64) ^ byte
    return seed


class OnNodes(MachineCase):
    def start(self, nodes=1, **options):
        self.nodes = self.cluster(nodes=nodes, machine=str(built()), **options)
        return self.nodes.start().ready()

    def call(self, node, kind, method, request):
        channel = self.enterContext(grpc.insecure_channel(node.client_endpoint))
        return getattr(channel, kind)(f"/exercise.v1.Exercise/{method}")(request, timeout=CALL_SECONDS)

    def test_replicas_agree_on_the_text_of_protobuf_during_a_rolling_upgrade(self):
        original = settings.PROGRAM.read_bytes()
        padded = (original + bytes(count) for count in itertools.count(1))
        upgraded = pathlib.Path(self.directory, "lockstep")
        upgraded.write_bytes(next(other for other in padded if (protobuf_seed(other) ^ protobuf_seed(original)) & 1))
        upgraded.chmod(0o755)

        def ask_all(query):
            return {node.read(query, consistency=pb.CONSISTENCY_LOCAL).reply for node in self.nodes.nodes}

        self.start(3).write(b"texts before")
        for number, node in enumerate(self.nodes.nodes[:2]):
            self.assertEqual(node.terminate(), 0)
            node.program = upgraded
            node.start()
            self.nodes.ready().write(f"texts {number}".encode())
            self.wait_level()

            self.assertEqual(len(ask_all(b"unpinned")), 2, "the two executables must make protobuf differ")
            self.assertEqual(len(ask_all(b"get texts/before") | ask_all(f"get texts/{number}".encode())), 1)

    def test_local_time_is_utc_and_not_the_zone_of_the_host(self):
        self.assertEqual(self.start().read(b"zone").reply, b"UTC")

    def test_a_long_query_runs_without_a_fork_and_an_export_with_one(self):
        node = self.start()
        node.write(b"fill 50000")

        for _ in range(5):
            self.assertEqual(node.read(b"sum").reply, str(sum(range(50000))).encode())
        self.assertEqual(reader_page_faults(node), 0)

        # The export's output waits in a pipe, while the rows are deleted.
        export = self.background(self.command("list", "user", "--export"))
        self.assertEqual(json.loads(export.stdout.readline()).keys() - {"@id", "@id_base64"}, set())
        self.lockstep("call", "Reset", "{}")
        self.assertEqual([json.loads(line)["age"] for line in export.stdout], list(range(1, 50000)))
        self.assertEqual(export.wait(), 0)
        self.wait(lambda: reader_page_faults(node) > 0)

    def test_the_log_shows_where_a_call_hangs_or_panics(self):
        node = self.start(sections={"runner": {"call_timeout": "10m"}})
        self.assertNotIn("secret", self.lockstep("propose", "panic twice", code=5))
        self.wait(lambda: place_of("of the dereference") in node.output.read_text())
        self.assertIn(place_of("of the dereference"), self.lockstep("machine", "calls"))

        spinning = node.client.lockstep.Query.future(pb.QueryRequest(query=b"spin"), timeout=settings.timeout(60))
        self.addCleanup(spinning.cancel)
        self.wait(lambda: place_of("of the loop") in node.output.read_text())
        self.assertIn("a call has been running for over 1 s", node.output.read_text())

    def test_status_says_what_to_do_about_long_queries(self):
        node = self.start()
        node.write(b"fill 50000")

        with repeating(lambda: node.write(b"put key value"), *[lambda: node.read(b"sum")] * 2):
            self.wait_warning(node, "A query in Go cannot poll")

    def test_an_endless_recursion_is_a_crash_and_not_a_lack_of_memory(self):
        node = self.start(sections={"runner": {"memory": "256MiB"}})
        self.assertIn("was skipped", self.lockstep("propose", "recurse", "--timeout", "60s", code=5))
        self.assertNotIn("raise runner.memory", node.output.read_text())

        self.lockstep("propose", "hoard 1000", "--timeout", "60s", code=5)
        self.assertIn("raise runner.memory", node.output.read_text())

    def test_a_fatal_error_is_listed_with_its_cause_and_the_authors_line(self):
        node = self.start()
        for command, code, cause, line in (
            (("query", "overflow"), 1, "fatal error: stack overflow", "of the recursion"),
            (("propose", "stray"), 5, "panic: on another goroutine", "of the stray panic"),
        ):
            self.assertNotIn(cause, self.lockstep(*command, "--timeout", "60s", code=code))
            self.wait(lambda line=line: place_of(line) in self.lockstep("machine", "calls"))
            self.assertIn(cause, self.lockstep("machine", "calls"))
            self.wait(lambda: node.write(b"put key value"))

    def test_garbage_is_collected_before_it_exceeds_the_memory_that_the_state_leaves(self):
        node = self.start(sections={"runner": {"memory": "256MiB"}})
        self.assertEqual(node.write(b"churn 180").reply, b"2880")
        self.assertNotIn("fatal error", node.output.read_text())

    def test_the_memory_limit_falls_as_the_state_grows(self):
        node = self.start(sections={"runner": {"memory": "256MiB"}})
        before = int(node.read(b"memory-limit").reply)
        for key in range(20):
            node.write(f"big {key} 2000000".encode())
        self.wait(lambda: int(node.read(b"memory-limit").reply) < before - 25)

    def test_a_query_ends_at_its_next_access_once_nobody_waits(self):
        node = self.start(sections={"runner": {"call_timeout": "10m"}})
        endless = node.client.lockstep.Query.future(pb.QueryRequest(query=b"poll"), timeout=settings.timeout(60))
        self.wait(lambda: "a call has been running" in node.output.read_text())
        endless.cancel()

        self.assertEqual(node.read(b"get initialized").reply, b"true yes")
        self.assertNotIn("Latest faults", self.lockstep("machine", "calls"))

    def test_every_kind_of_method_is_served(self):
        node = self.start()
        users = [text_message(name) for name in ("a", "b", "c", "d")]
        self.assertEqual(list(self.call(node, "stream_stream", "SaveAll", iter(users))), users)
        urllib.request.urlopen(f"http://{node.client_endpoint}/save", b'{"id":"e"}', CALL_SECONDS).close()

        self.assertEqual(list(self.call(node, "unary_stream", "List", b"")), [*users, text_message("e")])
        self.assertEqual(self.call(node, "stream_unary", "Join", iter(users)), text_message("abcd"))
        self.assertIn(node.client_endpoint.encode(), self.call(node, "unary_unary", "Where", b""))

        following = self.call(node, "unary_stream", "Follow", text_message("news"))
        self.assertEqual(next(following), b"")
        node.write(b"put news good")
        self.assertEqual(list(following), [text_message("good true")])

    def test_logs_metrics_and_backfills_reach_the_operator(self):
        node = self.start()
        for command in (b"fill 3", b"facts", b"put backfill"):
            node.write(command)

        self.wait(lambda: node.metrics().get('app_rows{type="user"}') == 3)
        self.wait(lambda: node.metrics().get('calls_total{kind="command",method="facts",outcome="ok"}') == 1)
        self.wait(lambda: "renaming" in self.lockstep("status"))
        self.assertRegex(node.output.read_text(), r"machine: first line.*\n.*machine: position \d+")

    def test_an_upgrade_asks_handles_and_check_and_runs_convert(self):
        node = self.start()
        upgrade = functools.partial(self.lockstep, "machine", "upgrade", plugin("version-2"))

        node.write(b"timer-in retired 2500")
        self.assertIn("retired", upgrade(code=5))
        node.write(b"cancel retired")

        node.write(b"put unreadable")
        self.assertIn("the key after 2 others is unreadable", upgrade(code=5))
        node.write(b"delete unreadable")

        upgrade()
        self.assertEqual(node.read(b"get converted").reply, b"true from 1")


if __name__ == "__main__":
    main()
