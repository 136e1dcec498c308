# SPDX-License-Identifier: Apache-2.0
"""docs/exceptions.md: an exception costs one call, and only the operator sees its text and its source line."""

import pathlib
import shutil

from harness import settings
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
        cls.shell("""lockstep machine build throwing.cpp --flags='-O0 -DVERSION="1"'""")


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
        node = self.start("throwing.so")
        position = self.json("propose", "library", code=5)["position"]
        shown = self.machine(f"replay {node.client_endpoint} --before {position} --gdb", "continue\nbacktrace\nquit\n")
        self.assertRegex(shown, rf"#\d+ .* check .*{place('stoi')}")

    def test_a_label_of_a_metric_may_be_any_text(self):
        node = self.start("throwing.so")
        node.write(b"label")
        self.assertIn('lockstep_app_sent{type="bulk-mail \\"\\\\\\né"} 3', metric_lines(node))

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


if __name__ == "__main__":
    main()
