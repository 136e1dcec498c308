# SPDX-License-Identifier: Apache-2.0
"""docs/exceptions.md: an exception costs one call, and only the operator sees its text and its source line."""

import json
import pathlib
import re
import shutil
import urllib.error
import urllib.request

from harness import settings
from harness.api import CALL_SECONDS, pb
from harness.case import full_length_only, main
from test_languages import LanguageCase
from test_machine import machines_of, metric_lines

SOURCE = settings.SOURCE / "tests/system/exceptions/throwing.cpp"
FIXED = "the handler has failed; an operator can see why"


def place(text):
    return f"throwing.cpp:{next(n for n, line in enumerate(SOURCE.read_text().splitlines(), 1) if text in line)}"


class ThrowingCase(LanguageCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        shutil.copy(SOURCE, cls.folder)
        cls.shell("lockstep machine build throwing.cpp --flags=-O0")


class Exceptions(ThrowingCase):
    def test_an_exception_undoes_its_call_and_only_the_operator_sees_it(self):
        node = self.start("throwing.so")
        self.lockstep("propose", "job")
        before = machines_of(node)

        for words in ("propose", "secret"), ("propose", "library"), ("propose", "number"), ("query", "secret"):
            shown = self.lockstep(*words, code=5)
            self.assertIn(FIXED, shown)
            self.assertNotIn("the secret", shown)
        self.assertIn("for the client", self.lockstep("propose", "refusal", code=5))
        self.assertEqual((node.read(b"").reply, machines_of(node)), (b"job", before))

        expected = [
            f"std::runtime_error: the secret\n      check.* at {place('the secret')}\n      apply",
            f"std::runtime_error: the secret\n      check.* at {place('the secret')}\n      query",
            f"std::invalid_argument: stoi\n      check.* at {place('stoi')}",
            f"  int\n      check.* at {place('throw 7')}",
        ]
        self.wait(lambda: self.lockstep("machine", "calls").count("check") == len(expected))
        for pattern in expected:
            self.assertRegex(self.lockstep("machine", "calls"), pattern)
        self.wait(lambda: "the secret" in node.output.read_text() and place("stoi") in node.output.read_text())

    def test_a_timer_and_an_answer_become_dead_letters_without_the_text(self):
        node = self.start("throwing.so")
        self.lockstep("propose", "-", stdin=b"job\ntimer\n")
        self.lockstep("work", "mail", "--count", "1", "--exec", "printf secret")

        self.wait(lambda: self.lockstep("dead-letters").count(FIXED) == 2)
        self.assertNotIn("the secret", self.lockstep("dead-letters"))
        self.assertEqual(node.read(b"").reply, b"timer")

        counts = {method["name"]: method.get("faulted") for method in self.json("machine", "calls")["calls"]["methods"]}
        self.assertEqual((counts["on_timer"], counts["on_answer"]), (1, 1))

    def test_an_exception_in_convert_fails_the_upgrade(self):
        self.start("throwing.so")
        other = (self.folder / "throwing.so").read_bytes().replace(b"throwing\x001\x00", b"throwing\x002\x00")
        (self.folder / "other.so").write_bytes(other)
        self.assertIn("the secret", self.lockstep("machine", "upgrade", self.folder / "other.so", code=5))

    def test_the_kit_shows_the_line_and_a_lack_of_memory_is_no_reply(self):
        failure = self.failure("throwing.so", "library")
        frame = failure["backtrace"][0]
        self.assertEqual((failure["probe"], f"{frame['file']}:{frame['line']}"), ("faults", place("stoi")))
        self.assertEqual(self.failure("throwing.so", "memory")["probe"], "crashes")

    def test_the_replay_of_an_exception_stops_gdb_at_the_throw(self):
        self.start("throwing.so")
        self.lockstep("propose", "library", code=5)
        offered = re.search("lockstep machine (replay .*)", self.lockstep("machine", "calls"))[1]
        shown = self.machine(f"{offered} --gdb", "continue\nbacktrace\nquit\n")
        self.assertRegex(shown, rf"#\d+ .* check .*{place('stoi')}")

    def test_every_node_lists_the_fault_of_a_query(self):
        self.nodes = self.cluster(nodes=2, machine=str(self.folder / "throwing.so"))
        leader = self.nodes.start().settled()
        (follower,) = self.nodes.followers(leader)
        self.lockstep("query", "secret", "--consistency", "local", to=leader.client_endpoint, code=5)

        listed = rf"query query, after position \d+, on {leader.name}\n.*the secret\n.*{place('the secret')}"
        self.wait(lambda: re.search(listed, self.lockstep("machine", "calls", to=follower.client_endpoint)))

    def test_a_faulted_or_slow_call_is_logged_with_its_traceparent(self):
        node = self.start("throwing.so")
        parents = {word: f"00-{i:032x}-{i:016x}-01" for i, word in enumerate(("secret", "spin", "number"), 1)}
        for word in "secret", "spin":
            node.client.lockstep.Propose(
                pb.ProposeRequest(command=word.encode()), CALL_SECONDS, [("traceparent", parents[word])]
            )
        for parent in "forged " * 10, parents["number"]:
            request = urllib.request.Request(
                f"http://{node.client_endpoint}/v1/query", b"number", {"traceparent": parent}
            )
            self.assertRaises(urllib.error.HTTPError, urllib.request.urlopen, request, timeout=CALL_SECONDS)

        self.wait(lambda: parents["number"] in node.output.read_text())
        logged = re.findall(
            r"(\w+) call: method=\S+ position=[1-9]\d* took=\d+ms traceparent=(.*)", node.output.read_text()
        )
        self.assertEqual(logged, list(zip(("faulted", "slow", "faulted"), parents.values(), strict=True)))

    def test_a_label_of_a_metric_may_be_any_text(self):
        node = self.start("throwing.so")
        node.write(b"label")
        self.assertIn('lockstep_app_sent{type="bulk-mail \\"\\\\\\né"} 3', metric_lines(node))
        (shown,) = json.loads(node.get("/status.json?since=0")[1])["machine_metrics"]
        self.assertEqual(shown, {"name": "sent", "type": 'bulk-mail "\\\né', "value": 3})

    def test_a_profiler_finds_the_file_of_an_unconfined_state_machine(self):
        node = self.start("throwing.so", sections={"runner": {"confinement": "off"}})
        node.write(b"start")
        self.assertRegex(
            pathlib.Path(f"/proc/{machines_of(node)[0]}/maps").read_text(), rf" r-xp .* {node.data}/.*\.so"
        )

    @full_length_only
    def test_perf_names_the_functions_of_the_plugin(self):
        if not shutil.which("perf", path="/usr/bin"):
            self.skipTest("linux-perf is not installed")
        node = self.start("throwing.so", sections={"runner": {"confinement": "off"}})
        node.write(b"start")

        load = f"lockstep propose spin --to {node.client_endpoint}"
        self.shell(f"perf record -q -o perf.data -e cpu-clock:u -p {machines_of(node)[0]} -- {load}")
        self.assertRegex(self.shell("perf report -i perf.data --stdio --sort dso,symbol"), r"\.so +\[\.\] check")


class Extremes(LanguageCase):
    """tasks.cpp has one mistake in each method, which only an unusual request reaches."""

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        for name in "tasks.cpp", "tasks.proto":
            shutil.copy(SOURCE.with_name(name), cls.folder)
        cls.shell("lockstep machine build tasks.cpp tasks.proto --flags='-O0 -g0'")

    def search(self, method, code, flags=""):
        line = method + ' {"task":{"name":"a","due":"2025-01-02T00:00:00Z","shares":2,"tags":["x"]}}'
        return json.loads(self.machine(f"test tasks.so - --seed 1 -o json {flags}", line, code)).get("failure")

    def test_each_kind_of_extreme_value_is_tried(self):
        for method, probe, text in (
            ("Date", "faults", "overflow"),
            ("Zero", "faults", "no shares"),
            ("Negative", "faults", "length_error"),
            ("Absent", "faults", "no date"),
            ("Long", "faults", "too long"),
            ("Repeated", "faults", "twice"),
        ):
            with self.subTest(method):
                failure = self.search(method, 1)
                self.assertEqual((failure["probe"], len(failure["lines"])), (probe, 1))
                self.assertIn(text, failure["text"])
        self.assertIsNone(self.search("Date", 0, "--rounds 4 --skip extremes"))

    def test_every_kind_of_field_is_reached_and_stays_valid(self):
        for place in "struct", "value", "any", "map", "doubles", "enum", "oneof", "several":
            with self.subTest(place):
                line = f'Reach {{"place":"{place}","user":"ada"}}'
                failure = json.loads(self.machine("test tasks.so - --seed 1 -o json", line, 1))["failure"]
                self.assertIn("reached", failure["text"])
        self.machine("test tasks.so - --seed 1 --rounds 3", "Reach {}")

    def test_a_map_is_filled_and_only_pack_orders_it(self):
        self.assertEqual(self.diagnostics("tasks.so").get("any"), "warning")
        self.assertEqual(self.search("PackFrom", 1)["probe"], "processes")
        self.assertIsNone(self.search("Pack", 0, "--rounds 2"))

    def test_a_proto_file_that_nodes_cannot_read_does_not_build(self):
        (self.folder / "new.proto").write_text('edition = "2023";\nmessage A {}\n')
        self.assertIn("new.proto uses a protobuf edition", self.shell("lockstep machine build tasks.cpp new.proto", 2))

        # This stands in for a newer protoc, which has found an edition in an import.
        (self.folder / "a.c").write_text("int a;")
        (self.folder / "set").write_bytes(b"\n\x13\n\x07a.protob\x08editions")
        (self.folder / "protoc").write_text(
            "#!/bin/sh\nfor a; do case $a in --descriptor_set_out=*) cp set ${a#*=};; esac; done\n"
        )
        (self.folder / "protoc").chmod(0o755)
        shown = self.shell("PATH=$PWD:$PATH lockstep machine build a.c tasks.proto", 2)
        self.assertRegex(shown, "nodes cannot read the .proto files: a.proto")


if __name__ == "__main__":
    main()
