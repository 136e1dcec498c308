# SPDX-License-Identifier: Apache-2.0
"""The author's kit: `machine new`, `run`, `check` and `test`. The machines mistaken_*.c make the mistake that the
variable MACHINE_MISTAKE names."""

import json
import os
import pathlib
import re
import shlex
import shutil
import struct
import textwrap

from harness import process, settings
from harness.case import Case, full_length_only, main

LINES = "add {1..9}\nmark\nrecall\n? mark\n"
MANAGED_LINES = LINES + "+ {1..2}s\n"


class KitCase(Case):
    fixtures = settings.SOURCE / "tests/system"  # has mistaken_KIND.c

    def machine(self, words, code=0, lines="", mistake=""):
        """Run `lockstep machine WORDS`, and return its output followed by its errors."""
        found, out, err = process.run(
            [settings.PROGRAM, "machine", *shlex.split(words)],
            settings.timeout(60),
            {"MACHINE_MISTAKE": mistake},
            self.directory,
            stdin=lines.encode(),
        )
        self.assertEqual(found, code, f"{words}\n{out}{err}")
        return out + err

    def file(self, name):
        return pathlib.Path(self.directory, name)

    def build(self, kind, name=None, flags="-O0"):
        self.file(f"{kind}.c").write_text((self.fixtures / f"mistaken_{kind}.c").read_text())
        self.machine(f"build --native {kind}.c --out {name or kind}.so --flags={shlex.quote(flags)}")

    def run_machine_test(self, words, code, mistake="", skip="symbols", seed=None, lines=LINES):
        """The machines call getenv(), so their symbols are skipped.

        A diagnosis is only probable, so seeds vary only at full length.
        """
        seed = seed or (self.seed() if settings.FULL else 1)
        return json.loads(
            self.machine(f"test --length 40 {words} --skip {skip} --seed {seed} -o json", code, lines, mistake)
        )

    def finds(self, words, mistake, probe, sentence, lines_max, rounds=500, **options):
        with self.subTest(words=words, mistake=mistake):
            failure = self.run_machine_test(f"{words} --rounds {rounds}", 1, mistake, **options)["failure"]
            self.assertEqual(failure["probe"], probe, failure)
            self.assertIn(sentence, failure["text"] + failure["advice"], failure)
            self.assertLessEqual(len(failure["lines"]), lines_max, failure)

    def simulate_failure(self, words, mistake="", lines=""):
        """Return the output of a failed simulation, after checking that its replay command fails in the same way."""
        out = self.machine(words, 1, lines, mistake)
        arguments = re.search(r"To replay it: lockstep-sim (.*) --trace", out)[1].split()
        self.addCleanup(shutil.rmtree, pathlib.Path(arguments[arguments.index("--commands") + 1]).parent)

        simulator = settings.BUILD / "kit/sim/lockstep-sim"
        _, _, errors = process.run(
            [simulator, *arguments], settings.timeout(60), {"MACHINE_MISTAKE": mistake}, self.directory
        )
        self.assertIn(re.search("VIOLATED.*", errors)[0], out)
        return out

    def finds_each(self, words, rows, **options):
        """Each row has the other arguments of finds(). Below full length, only the first row of each probe runs."""
        probes = set()
        for mistake, probe, *expected in rows:
            if settings.FULL or probe not in probes:
                self.finds(words, mistake, probe, *expected, **options)
            probes.add(probe)


class Commands(KitCase):
    def test_a_script_from_windows_is_read_or_its_encoding_is_named(self):
        lines = "# a comment\nput a 1\n? get a\n"
        self.file("windows.txt").write_bytes(lines.replace("\n", "\r\n").encode("utf-8-sig"))
        self.assertEqual(self.machine("run kv windows.txt"), self.machine("run kv", 0, lines))
        self.file("windows.txt").write_bytes(lines.encode("utf-16"))
        self.assertIn("line 1 is in UTF-16", self.machine("test kv windows.txt", 2))

    def test_a_range_may_be_negative_but_not_reversed_or_too_large(self):
        self.build("machine")
        failure = self.run_machine_test("machine.so -", 1, "positive", lines="add {-9..-1}\n")["failure"]
        self.assertRegex(failure["lines"][0], r"^add -[1-9]$")
        for wrong in "{9..1}", "{1..18446744073709551616}", "{-1..9223372036854775808}":
            self.assertIn(f"line 2: {wrong} is not a range", self.machine("test kv -", 2, f"\nput a {wrong}"))

    def test_run_shows_the_map_and_the_mistakes_of_a_managed_machine(self):
        self.build("managed")
        out = self.machine(
            "run managed.so", 0, "? .list\nadd 5\nmark\n? .list ma\n? .timers\n! .limits quota=9\nadd 10\n? .usage\n"
        )
        for part in [
            "> ? .list\nnone\n",
            "> ? .list ma\nmark 5\n>",
            "due 3  timer in 1s\n",
            "> add 10\nrefused (code 1007)",
            '"quota":9,"keys":2}',
        ]:
            self.assertIn(part, out)
        out = self.machine(
            "run managed.so",
            0,
            "mark\nadd 5\nmark\n? .jobs audits\n.work audits % 00 ff\n! .configure audits attempts=1\n"
            ".fail audits no luck\n.work audits late\n",
        )
        for part in [
            "  * a job waits in the queue audits\n",
            "-0: 5  waiting\n",
            "  * audits/0  \\x00\\xff\n",
            "that was the last attempt\n  * audits/5  no luck\n",
            "no job waits",
        ]:
            self.assertIn(part, out)
        out = self.machine("run managed.so", 1, "mark\n+ 1h\n? .dead-letters\n", "timer refusal")
        self.assertIn("line 2: on_timer() is rejected with code 7: not now", out)
        self.assertEqual([out.count("tick at"), out.count("dead letter 1: timer due 3: not now")], [1, 2], out)
        self.assertIn("mistaken 1, managed machine: ", self.machine("check managed.so", 1))

    def test_expectations_match_the_printed_lines_in_their_order(self):
        self.machine("new hall")
        self.machine("build hall.c --flags=-O0")

        held = "ada has seat 7 for ten seconds"
        right = (
            f"hold 7 for ada\n= {held}\n=  * seat/7 ...\n? list\n# a comment\n= 1 held\n"
            "+ 2h\n= * seat/7 free\nnonsense\n= refused (code 1): ...\n"
        )
        self.assertRegex(self.machine("run hall.so", 0, right), "\n5 of 5 expectations held\n$")
        self.run_machine_test("hall.so - --rounds 2", 0, lines=right)

        wrong = f"+ 1s\n= ...\nhold 7 for ada\n= {held[:-1]}\n= ada*\n= * seat/7 ...\n= {held}\n? .list\n= seat/7 ...\n"
        out = self.machine("run hall.so", 1, wrong)
        self.assertEqual(re.findall(r"FAILED  line (\d)", out), ["2", "4", "5", "7"])
        self.assertIn(f"FAILED  line 4\n    expected  {held[:-1]}\n    found     {held}\n", out)
        self.assertIn("2 of 6 expectations held", out)
        self.assertEqual(
            [
                json.loads(line)
                for line in self.machine("run kv -o json", 1, "put a 1\n? get a\n= 2\n").splitlines()[2:]
            ],
            [
                {"line": 3, "kind": "expectation", "holds": False, "expected": "2", "found": "1\n", "why": None},
                {"kind": "summary", "expectations": 1, "held": 0},
            ],
        )
        self.assertIn("line 1: the expectation has no line before it", self.machine("run kv", 2, "= ok\n"))
        self.assertIn("line 2: the expectation has no text", self.machine("run kv", 2, "put a 1\n=\n"))

    def test_run_names_each_line_that_breaks_the_invariant_and_goes_on(self):
        self.build("machine")
        out = self.machine("run machine.so", 1, "add 1\nmark\n? mark\nrecall\nadd 1\nmark\n", "high mark")
        self.assertIn("> ? mark\n2\n", out)
        self.assertEqual(re.findall(r"line (\d): the invariant is broken: the mark is 1 above", out), ["2", "6"])

    def test_a_line_can_name_its_client(self):
        self.build("machine")
        out = self.machine("run machine.so", lines="@stranger ? mark\n@friend ? mark\n? mark\n")
        self.assertEqual(out.count("refused (code 7)"), 1, out)
        self.assertIn("name of a client", self.machine("run machine.so", 2, "@ ? mark\n"))

    def test_run_keeps_the_state_after_a_crash_or_a_hang(self):
        self.build("machine")
        out = self.machine("run machine.so --call-timeout 4s", 1, "add 1\nmark\nrecall\n", "hang")
        self.assertIn("> recall\n0\nlockstep: line 2: apply() hangs", out)

    def test_run_takes_bytes_and_keeps_the_machines_output_out_of_json(self):
        self.build("machine")
        *objects, last = self.machine(
            "run machine.so -o json", 0, "% 616464 20 37\nmark\n? % 00\n", "print"
        ).splitlines()
        self.assertEqual(
            [(o["kind"], o["reply"]) for o in map(json.loads, objects)],
            [("command", ""), ("command", ""), ("query", "7")],
        )
        self.assertEqual(last, "marked")

    def test_a_program_finds_the_end_of_each_line_and_the_jobs(self):
        self.build("managed")
        lines = "mark\n\n+ soon\n? .jobs audits\n.work audits % ff\n.work audits\n+ 500ms\n"
        out = self.machine("run managed.so -o json --end-marks", 2, lines)
        objects = [json.loads(line) for line in out.splitlines() if line.startswith("{")]

        self.assertEqual(
            " ".join(o.get("kind", "error") for o in objects),
            "command end end error end query end command command end command end end",
        )
        self.assertEqual(
            [[(job["state"], job["data"]) for job in o["jobs"]] for o in objects if "jobs" in o],
            [[], [("waiting", "0")], [(None, "0")], [], []],
        )
        self.assertEqual(objects[8]["events"], [{"name": "audits/0", "content_base64": "/w=="}])
        self.assertEqual(objects[-1]["time_ns"] - objects[1]["time_ns"], 500_000_000)
        self.assertIn("add -o json", self.machine("run managed.so --end-marks", 2))

    def test_a_query_may_stay_unanswered_as_in_a_node(self):
        self.build("machine")
        self.assertIn(
            "> ? mark\nthe machine does not answer this query\n> recall\n0\n",
            self.machine("run machine.so", 0, "? mark\nrecall\n", "refuses"),
        )

    def test_check_names_symbols_and_survives_corrupt_sections(self):
        self.build("machine")
        diagnostics = json.loads(self.machine("check machine.so -o json", 1))["diagnostics"]
        self.assertEqual(
            {r["name"]: (r["level"], *sorted(r["symbols"].split(", "))) for r in diagnostics},
            {
                "clock": ("error", "clock_gettime", "nanosleep"),
                "random": ("error", "rand"),
                "host": ("error", "getenv"),
                "output": ("warning", "puts"),
                "statics": ("warning", "static_mark"),
            },
        )
        content = bytearray(self.file("machine.so").read_bytes())
        for section in range(struct.unpack_from("<Q", content, 40)[0], len(content), 64):
            struct.pack_into("<QQ", content, section + 24, len(content) - 3, 2**64 - 1)  # offset and size
        self.file("machine.so").write_bytes(content)
        self.machine("check machine.so")

    def test_correct_machines_pass(self):
        self.build("machine")
        self.run_machine_test("machine.so - --rounds 2", 0)
        self.run_machine_test("machine.so - --rounds 1", 0, "index")
        self.run_machine_test("machine.so - --rounds 1 --length 12", 0, "large")

    def test_the_lines_of_a_failure_can_be_run(self):
        self.build("machine")
        lines = self.machine("test machine.so -", 1, LINES, "crash").split("\n\n")[1]
        self.assertIn(
            "line 2: apply() ended with signal 6 (Aborted)", self.machine("run machine.so", 1, lines, "crash")
        )

    def test_a_missing_simulator_is_reported_before_any_probe_runs(self):
        alone = shutil.copy(settings.PROGRAM, self.directory)
        words = [alone, "machine", "test", settings.BUILD / "kv.so", "-", "--simulate", "1"]
        code, out, errors = process.run(words, settings.timeout(60), stdin=b"put a 1\n")
        self.assertEqual((code, out), (2, ""), errors)
        self.assertRegex(errors, r"(?s)lockstep-sim is missing.*\./dev build")

    def test_wrong_input_is_explained(self):
        self.build("machine")
        self.file("taken.txt").touch()
        for words, lines, sentence in [
            ("new Big", "", "use 1 to 31"),
            ("new taken", "", "taken.txt: File exists"),
            ("new 2go --service", "", "begin the name with a letter"),
            ("run machine.c", "", "machine build"),
            ("check none.so", "", "No such file"),
            ("run machine.so", "% 6\n", "line 1: after %"),
            ("test machine.so", "", "name a file"),
            ("test machine.so -", "\n+ soon\n", "line 2: after +"),
            ("test machine.so -", "", "has no commands"),
            ("test machine.so - --skip all", LINES, "choose from"),
            ("test machine.so - --from kv", LINES, "not a version of `mistaken`"),
        ]:
            self.assertIn(sentence, self.machine(words, 2, lines))
        self.assertFalse(self.file("taken.c").exists())
        self.assertIn(
            "loading the machine ended with signal 6", self.machine("check machine.so", 2, mistake="constructor")
        )


class Mistakes(KitCase):
    def build_tiny(self, name, body, version="1", table="", more="", code=0):
        """Build a managed machine with this body of apply(), these further members of its table, and more source."""
        self.file(f"{name}.c").write_text(f"""#include "lockstep/state.h"
            {more}
            static int apply(struct lockstep_state *state, struct lockstep_bytes command) {{ {body} }}
            LOCKSTEP_MANAGED("tiny", "{version}", .apply = apply, {table});""")
        return self.machine(f"build {name}.c --flags=-O0", code)

    def test_each_mistake_of_a_plain_machine_is_found_and_named(self):
        self.build("machine")
        rows = [
            ("open", "crashes", "open() returned -3", 0),
            ("exit", "crashes", "exit status 3", 2),
            ("fatal", "crashes", "a fault with code 9: broken", 2),
            ("code", "crashes", "REJECT without a code", 2),
            ("twice", "crashes", "a command twice", 2),
            ("early", "crashes", "returned before", 1),
            ("address", "processes", "address", 3),
            ("clock", "processes", "an event differs", 2),
            ("rand", "processes", "rand()", 3),
            ("unwritten", "processes", "has not written", 3),
            ("unterminated", "processes", "not NUL-terminated", 1),
            ("query", "queries", "must only read", 1),
            ("hidden query", "queries", "the reply differs", 2),
            ("batch", "batches", "where a batch ends", 2),
            ("lossy", "snapshots", "loses a part", 3),
            ("one read", "snapshots", "in a loop", 1),
            ("static", "snapshots", "static variable", 3),
            ("unfrozen", "snapshots", "does not freeze", 2),
            ("positive", "crashes", "apply() returned 1", 1),
            ("null reply", "crashes", "its reply is NULL", 2),
            ("overflow", "crashes", "signal 11", 1),
            ("peek", "batches", "the state differs", 2),
            ("high mark", "invariant", "the invariant is broken: the mark is 1 above the total", 2),
            ("invariant crash", "invariant", "invariant() ended with signal 6", 2),
            ("invariant writes", "invariant", "must only read", 1),
            ("writes more", "snapshots", "must read exactly", 1),
            ("no snapshot", "snapshots", "returned an error", 1),
        ]
        self.finds_each("machine.so -", rows)

    def test_a_runtime_can_give_the_cause_and_the_stack_of_a_crash(self):
        body = """uintptr_t address = (uintptr_t)elsewhere + 1;
            state->host->record_crash(state->host->context, "out of luck", &address, 1);
            __builtin_trap();"""
        self.build_tiny("explained", body, more="static void elsewhere(void) {}")
        shown = self.machine("run explained.so", 1, "anything\n")
        self.assertRegex(shown, r"ended with signal .*: out of luck\n +elsewhere at ")

    @full_length_only
    def test_a_hang_is_found_and_named(self):
        self.build("machine")
        self.finds("machine.so - --call-timeout 4s", "hang", "crashes", "apply() hangs", 4)

    def test_each_mistake_of_a_managed_machine_is_found_and_named(self):
        self.build("managed")
        rows = [
            ("get", "pointers", "apply() writes into the bytes that it has read from the map, at the key total", 2),
            ("next key", "pointers", "at the key mark", 1),
            ("query next", "pointers", "() writes into", 2),
            ("query put", "queries", "query() calls lockstep_put()", 1),
            ("query emit", "queries", "query() calls lockstep_emit()", 1),
            ("query timer", "queries", "query() calls lockstep_timer_cancel()", 1),
            ("code", "crashes", "apply() has a fault: it returned 1000", 1),
            ("query code", "queries", "query() returns -1", 1),
            ("prefetch crash", "crashes", "prefetch() ended with signal 6", 1),
            ("prefetch pointer", "crashes", "apply() ended with signal 11", 1),
            ("timer crash", "crashes", "on_timer() ended with signal 6", 2),
            ("timer refusal", "timers", "on_timer() is rejected with code 7: not now", 2),
            ("timer endless", "timers", "after 500 ticks", 3),
            ("clock", "processes", "a clock", 1),
            ("rand", "processes", "rand()", 1),
            ("padded value", "processes", "a key or a value differs", 1),
            ("padded key", "processes", "padding", 1),
            ("scratch", "processes", "has not written", 1),
            ("unterminated", "processes", "not NUL-terminated", 3),
            ("partial", "interrupts", "must not keep a partial result", 3),
            ("static", "snapshots", "outside the map", 3),
        ]
        self.finds_each("managed.so -", rows, lines=MANAGED_LINES, rounds=20)

    def test_timers_that_take_the_position_for_a_unique_name_are_found(self):
        self.build("managed")
        lines = "mark\n+ 1m\n"
        self.finds("managed.so -", "position", "timers", "overwrites invoice/000", 3, rounds=20, lines=lines)
        self.run_machine_test("managed.so - --rounds 2", 0, "position collects", lines=lines)

        together = "mark\nmark\n++ 1m\n"
        self.finds("managed.so -", "position", "timers", "lockstep_new_id()", 3, rounds=1, lines=together)
        self.run_machine_test("managed.so - --rounds 1", 0, "constant key", lines=together)

    def test_a_timer_may_catch_up_after_a_jump_that_the_author_has_not_written(self):
        self.build("managed")
        # With this seed, the jump comes before the round has used up its ticks.
        self.run_machine_test("managed.so - --rounds 2", 0, "catches up", seed=2, lines="+ 10h\n")

    def test_a_scan_that_leaves_out_a_new_row_is_reported_once_and_is_no_failure(self):
        self.build("managed")
        for words in "run managed.so", "test managed.so - --rounds 2 --length 10 --skip symbols":
            self.assertEqual(self.machine(words, 0, "mark\n", "hidden row").count("a scan of marks has left out"), 1)

    def test_bytes_that_are_kept_for_a_later_call_are_found_at_their_use(self):
        self.build("managed")
        for mistake in "kept", "kept command", "kept text":
            failure = self.run_machine_test("managed.so -", 1, mistake, lines=MANAGED_LINES)["failure"]
            self.assertEqual((failure["probe"], len(failure["lines"])), ("pointers", 2), failure)
            self.assertIn("valid only during an earlier call of apply()", failure["text"])
            self.assertEqual(failure["backtrace"][0]["function"], "mistaken_query")

    def test_a_plain_machine_must_not_keep_a_payload(self):
        self.machine("new sum --plain")
        source = self.file("sum.c")
        keeping = "static const volatile uint8_t *kept; if (kept != NULL) (void)*kept; kept = command->payload;"
        source.write_text(re.sub(r"(?m)^.*batch->next\(batch\).*\{$", rf"\g<0>{keeping}", source.read_text()))
        self.machine("build sum.c --flags=-O0")

        self.finds("sum.so sum.txt", "", "pointers", "valid only during an earlier call of apply()", 2)

    @full_length_only
    def test_a_cache_that_survives_a_rollback_by_the_quota_is_found(self):
        append = """static long cached = -1;
            static int append(struct lockstep_state *state, struct lockstep_bytes name, struct lockstep_bytes value) {
                if (cached < 0) cached = lockstep_count(state, &(struct lockstep_range){0});
                lockstep_put(state, lockstep_format(state, "%0500ld", ++cached), value);
                return 0;
            }"""
        set_timer = "lockstep_timer_set(state, command, state->command->time_ns + 1000, command); return 0;"
        self.build_tiny("command", "return append(state, command, command);", more=append)
        self.build_tiny("timer", set_timer, table=".on_timer = append", more=append)

        self.finds("command.so -", "", "quota", "line 1 ran with the quota exhausted", 2, rounds=20, lines="add\n")
        self.finds("timer.so -", "", "quota", "rolled back", 4, rounds=20, lines="add\n+ 1m\n")

    def test_the_new_version_checks_the_rows_of_the_old_one(self):  # BG5
        check = """static int check(struct lockstep_state *state, struct lockstep_check *pass)
            {
                struct lockstep_range rest = {.key = pass->cursor};
                pass->cursor = lockstep_next(state, &rest) ? rest.key : lockstep_text("");
                return pass->cursor.count > 3 ? lockstep_reject(state, 1, "a key is too long") : 0;
            }"""
        put = "lockstep_put(state, command, command); return 0;"
        self.build_tiny("old", put)
        self.build_tiny("new", put, version="2", table=".check = check", more=check)

        self.machine("test new.so - --from old.so --rounds 1", 0, "a\nb\n")
        self.finds("new.so - --from old.so", "", "upgrade", "a key is too long", 2, rounds=5, lines="a\nlong\nlonger\n")

    @full_length_only
    def test_each_mistake_of_a_conversion_is_found_and_named(self):
        self.build("managed", "old", "-DSPOILS_CONVERT=1")
        self.build("managed", "new", '-DSPOILS_CONVERT=1 -DVERSION="2"')
        for row in [
            ("refusal", "upgrade", "convert() refuses the state of version 1: too old", 1),
            ("get", "upgrade", "convert() writes into", 1),
            ("clock", "upgrade", "must get the same map", 1),
            ("padded value", "upgrade", "a key or a value differs", 1),
            ("new key", "answers", "in convert()", 4),
        ]:  # one line places the snapshot
            self.finds("new.so - --from old.so", *row, rounds=20, skip="symbols,processes,snapshots")
        upgrade = "test new.so - --from old.so --rounds 1 --skip symbols"
        self.assertNotIn("warning", self.machine(upgrade, 0, MANAGED_LINES + ".work audits done\n"))
        self.assertIn("warning: on_answer() never ran", self.machine(upgrade, 0, MANAGED_LINES))
        self.assertIn(
            "convert() does not run", self.machine("test new.so - --from new.so --rounds 1 --skip symbols", 0, LINES)
        )

    @full_length_only
    def test_a_failed_upgrade_is_marked_and_its_cause_is_named(self):
        self.build_tiny("old", "lockstep_put(state, command, command); return 0;")
        crash = "if (lockstep_get(state, command, NULL)) __builtin_trap(); return 0;"
        nothing = "static int convert(struct lockstep_state *state, const char *from) { %s return 0; }"
        for version, table, more, cause in [
            (
                "1",
                ".convert = convert",
                nothing % "",
                "both files have the same version text, so convert() does not run",
            ),
            ("2", "", "", "the new version has no convert()"),
            ("2", ".convert = convert", nothing % "", "convert() has changed nothing"),
            ("2", ".convert = convert", nothing % 'lockstep_put(state, lockstep_text("b"), lockstep_text(""));', None),
            ("2", ".convert = convert", nothing % 'return lockstep_reject(state, 1, "no");', None),
        ]:
            self.build_tiny("new", crash, version, table, more)
            out = self.machine("test new.so - --from old.so --rounds 4 --length 2 --seed 1", 1, "a\na\n")
            self.assertIn("\n\n    a    <- the upgrade follows this line\n", out)
            self.assertIn("'lockstep machine run' makes no upgrade", out)
            self.assertEqual(re.findall(r"Likely cause: (.*)\.", out), [cause] if cause else [])

    @full_length_only
    def test_the_invariant_of_a_managed_machine_is_checked_after_commands_and_after_an_upgrade(self):
        invariant = """static int invariant(struct lockstep_state *state)
            { return lockstep_get(state, lockstep_text("b"), NULL) ? lockstep_reject(state, 1, "b is stored") : 0; }
            static int convert(struct lockstep_state *state, const char *from)
            { lockstep_put(state, lockstep_text("b"), lockstep_text("")); return 0; }"""
        for version in "12":
            self.build_tiny(
                f"v{version}",
                "lockstep_put(state, command, command); return 0;",
                version,
                ".invariant = invariant, .convert = convert",
                invariant,
            )
        self.finds("v1.so -", "", "invariant", "the invariant is broken: b is stored", 1, lines="a\nb\nc\n")
        self.run_machine_test("v1.so - --rounds 1", 0, skip="invariant", lines="a\nb\nc\n")
        self.finds("v2.so - --from v1.so", "", "upgrade", "b is stored", 3, rounds=2, lines="a\na\na\n")

    def test_simulated_workers_answer_jobs(self):
        answer = """static int on_answer(struct lockstep_state *state, const struct lockstep_job *job,
                                         struct lockstep_bytes answer)
            { if (state->command->term > 1) lockstep_put(state, answer, answer); return 0; }
            static int invariant(struct lockstep_state *state)
            { if (!lockstep_get(state, lockstep_text("\\"sent\\""), NULL)) return 0;
              return lockstep_reject(state, 1, "seen"); }"""
        members = ".on_answer = on_answer, .invariant = invariant"
        self.build_tiny("tiny", 'lockstep_job(state, "mail", command); return 0;', table=members, more=answer)

        out = self.simulate_failure("test tiny.so - --rounds 1 --simulate 20 --seed 1", lines='a\n.work mail "sent"\n')
        self.assertRegex(out, r"the invariant is broken after position \d+: seen")

    def test_random_lines_meet_on_a_key_of_a_wide_range(self):
        body = """const char *line = lockstep_string(state, command);
            const struct lockstep_bytes id = lockstep_text(line + 1);
            if (line[0] == 'a') lockstep_put(state, id, id);
            if (line[0] == 'b' && command.count > 6 && lockstep_get(state, id, NULL)) __builtin_trap();
            return 0;"""
        self.build_tiny("tiny", body)

        ids = "{1000000000..9999999999}"
        self.finds("tiny.so - --length 100", "", "crashes", "signal", 2, rounds=4, lines=f"a{ids}\nb{ids}\n")

    def test_a_round_that_has_used_up_its_ids_continues_from_an_empty_state(self):
        body = """const struct lockstep_bytes key = lockstep_text("only");
            if (lockstep_get(state, key, NULL)) return lockstep_reject(state, 1, "taken");
            lockstep_put(state, key, key);
            return 0;"""
        self.build_tiny("tiny", body)

        # Three rounds accept one command each. The last round starts again after every 17 of its 40 lines.
        out = self.machine("test tiny.so - --rounds 4 --length 40 --skip processes,snapshots,quota", 0, "a\n")
        self.assertIn("82 commands (76 refused)", out)
        self.assertIn("note: most commands were refused", out)

    def test_lines_without_effect_give_warnings(self):
        self.build_tiny("tiny", "return 0;")
        self.assertNotIn("warning", self.machine("test tiny.so - --rounds 1", 0, "a\n? .list\n"))
        self.assertRegex(
            self.machine("test tiny.so - --rounds 1", 0, "a\n? .list\n? a\n+ 1s\n"),
            "warning: the state machine answered no query.*\nwarning: no timer fired",
        )

    @full_length_only
    def test_a_warning_that_means_a_bug_fails_the_build(self):
        for body, table, more, warning in [
            ("return 0;", ".init = init", "static void init(struct lockstep_state *state) {}", "pointer-types"),
            ("if (command.count > 0) return 0;", "", "", "return-type"),
            ("return unknown();", "", "", "implicit-function"),
            ('return "refused";', "", "", "int-conversion"),
            ('return lockstep_printf(state, "%s", command);', "", "", "format"),
        ]:
            self.assertRegex(self.build_tiny("tiny", body, "1", table, more, code=1), rf"error: .*\[-W.*{warning}")
        self.build_tiny(
            "tiny",
            'char s[2], *t = (const char *)s; snprintf(t, 2, "%s", state->command->position ? "abc" : "def"); '
            'return lockstep_printf(state, "");',
            more="#include <stdio.h>",
        )

    def test_a_seed_repeats_its_test(self):
        self.build("machine")
        lines = "add {1..999}\nmark\n"
        first, again, other = (
            self.run_machine_test("machine.so -", 1, "high mark", seed=seed, lines=lines) for seed in (1, 1, 2)
        )
        self.assertEqual(first, again)
        self.assertNotEqual(first["failure"], other["failure"])

    def test_symbols_fail_a_test_that_found_nothing_else(self):
        self.build("machine")
        self.assertIn("FAILED  symbols", self.machine("test machine.so - --rounds 1", 1, LINES))


class StarterCase(KitCase):
    language_flag = ""

    def follow(self, words, lines):
        """Run the first commands that `machine new` prints, and return the output of `machine run`."""
        steps = json.loads(self.machine(f"new {words} {self.language_flag} -o json"))["next"]
        build, run, test = (step.removeprefix("machine ") for step in steps[:3])
        self.assertEqual(build.endswith(".cpp"), self.language_flag == "--cpp")
        self.assertNotIn("warning", self.machine(f"{build} --flags=-Wextra"))
        out = self.machine(f"{test} --rounds 2 --simulate 1 --seed 1")
        self.assertNotIn("warning", out)
        self.assertRegex(out, r"simulated 1 cluster for \d+ s in total: [1-9]\d* calls were answered")
        self.assertNotRegex(out, "canary|seeds")
        return self.machine(run, lines=lines)


class Starters(StarterCase):
    def test_a_new_managed_machine_builds_passes_and_runs(self):
        self.assertEqual(
            self.follow("hall", "hold 7 for ada\nhold 7 for bob\n? list\n+ 10s\n? list\n"),
            "> hold 7 for ada\nada has seat 7 for ten seconds\n  * seat/7  held\n"
            "> hold 7 for bob\nrefused (code 2): the seat is taken\n> ? list\n1 held\nseat/7 ada\n"
            "> + 10s\ntick at 10s\n  * seat/7  free\n> ? list\n0 held\n",
        )

    def test_a_new_plain_machine_builds_passes_and_runs(self):
        self.assertEqual(
            self.follow("sum --plain", "add 5\n+ 10s\n? get\n"),
            "> add 5\n5\n> + 10s\ntick at 10s\n  * reset\n> ? get\n0\n",
        )

    def follow_service(self, flags, script):
        """Build a new service with its Makefile's command, test it, and check a script's expectations."""
        self.machine(f"new my_shop --service {flags} {self.language_flag}")
        for name in ("channel.py", "channel.go", "channel.hpp", "channel.js", "Channel.java"):
            written = pathlib.Path(self.directory, "channel", name).read_text()
            self.assertEqual(written, (settings.SOURCE / "examples/service" / name).read_text())

        code, build, errors = process.run(
            ["make", "--dry-run", "--silent", "LOCKSTEP=lockstep"], directory=self.directory
        )
        self.assertEqual(code, 0, errors)

        self.machine(build.removeprefix("lockstep machine ") + " '--flags=-O0 -g0 -Wextra -Werror'")
        out = self.machine("test my_shop.so my_shop.txt --rounds 2 --simulate 2 --seed 1")
        self.assertRegex(out, r"simulated 2 clusters .*: [1-9]\d* calls were answered.*\nfaults: \w")
        self.assertNotIn("warning", out)
        report = json.loads(self.machine("check my_shop.so -o json"))
        self.assertEqual(report["diagnostics"], [])
        self.machine("run my_shop.so", 0, textwrap.dedent(script))

    def test_a_new_managed_service_builds_passes_and_runs(self):
        self.follow_service(
            "",
            """
            Deposit {"name":"ann","cents":5}
            = * account/ann
            Deposit {"name":"ann","cents":"9223372036854775807"}
            = refused (OUT_OF_RANGE)...
            Balance {"name":"ann"}
            = {"name":"ann","cents":5}
            Balance {"name":"bob"}
            = refused (NOT_FOUND)...
            Follow {"name":"ann"}
            = {"name":"ann","cents":5}
            = ... "account/ann"
            """,
        )

    def test_a_new_plain_service_builds_passes_and_runs(self):
        self.follow_service(
            "--plain",
            """
            Add {"amount":5}
            Add {"amount":2}
            = {"total":7}
            Add {"amount":"18446744073709551615"}
            = refused (OUT_OF_RANGE)...
            Add % 08
            = refused (INVALID_ARGUMENT)...
            % 08 01
            = refused ...
            Get {}
            = {"total":7}
            """,
        )


class CppStarters(Starters):
    """Each C++ template behaves like its counterpart in C."""

    language_flag = "--cpp"

    def check_nested_expectations(self):
        call = r'Put {"key":"r","tags":{"a":"1"},"replies":[{"key":"x","text":"\"],"},{"key":"y"},{"key":"z"}]}'
        right = [
            '{"replies":[{"key":"x", ...}, ...], ...}',
            '{..., "replies": [..., {"key": "z"}], "tags": {...}}',
            '{"replies":[{...}, {"key":"y", ...}, ..., {"key":"z"}], "key":"r", "tags":...}',
            r'{"replies":[{"text":"\"...", "key":"x", "replies":[...]}, ...], ...}',
        ]
        wrong = [
            '{"replies":[{"key":"y", ...}, ...], ...}',
            '{"replies":[{"key":"x"}, ...], ...}',
            '{"replies":[{"key":"x", ...}], "key":"r", ...}',
            '{"replies":[{...}, {...}, {...}, {...}, ...], ...}',
            '{"replies":[...]}',
            '{"replies":[..., {"key":"z"}, ...], ...}',
            '{"replies":[{"colour":"x", ...}, ...], ...}',
        ]

        lines = "".join(f"{call}\n= {expected}\n" for expected in right + wrong)
        results = map(json.loads, self.machine("run notes.so -o json", 1, lines).splitlines())
        self.assertEqual([result["expected"] for result in results if result.get("holds")], right)

    def test_the_header_stores_loads_and_scans(self):
        for name in "notes.cpp", "notes.proto", "notes.txt":
            shutil.copy(settings.SOURCE / "tests/system/state_hpp" / name, self.directory)
        self.machine("build notes.cpp notes.proto '--flags=-O0 -g1 -Wextra -Werror'")
        self.machine("run notes.so notes.txt")
        self.check_nested_expectations()

        forged = json.dumps({"text": "no\0\x1a\x03\x0a\x01x"})
        self.assertTrue(self.machine("run notes.so", 0, f"Quote {forged}\n").endswith("refused (ABORTED): no\n"))

        # The order of a protobuf map differs between processes, unless the header sorts it.
        tags = ",".join(f'"{key}":"{{1..9}}"' for key in "abcdefgh")
        lines = f'@ann Put {{"key":"n/{{1..3}}","tags":{{{tags}}}}}\nGet {{"key":"n/{{1..3}}"}}\nList {{}}\n'
        self.machine("test notes.so - --rounds 2 --length 20 --simulate 1 --seed 1", 0, lines)

        self.finds("notes.so -", "", "pointers", "an earlier call of Keep()", 2, lines='Keep {"key":"a"}\n')

        # libprotobuf needs no warning, because a plugin does not load with another release.
        other = re.sub(rb"(libprotobuf\.so\.)\d", rb"\g<1>0", self.file("notes.so").read_bytes())
        self.file("other.so").write_bytes(other)
        self.assertRegex(self.machine("check other.so", 2), r"libprotobuf\.so\.0.*\n *install that library")

    def test_the_table_of_the_plain_c_template_is_valid_cpp(self):
        self.machine("new sum --plain")

        # -fpermissive allows C's conversions from void *, but not designators that are out of order.
        code, _, errors = process.run(
            [
                "g++",
                "-std=c++20",
                "-fpermissive",
                "-fsyntax-only",
                "-x",
                "c++",
                "-I",
                settings.SOURCE / "sdk/include",
                self.file("sum.c"),
            ]
        )
        self.assertEqual(code, 0, errors)


class Services(KitCase):
    DEPOSIT = 'Deposit {"name":"ann","cents":5}\n'

    def setUp(self):
        super().setUp()
        self.machine("new my_shop --service")

    def build_changed(self, *changes, code=0):
        """Build the template after replacing texts in its files. Each change is (ending, old, new)."""
        for ending, old, new in changes:
            file = self.file(f"my_shop.{ending}")
            self.assertIn(old, file.read_text())
            file.write_text(file.read_text().replace(old, new, 1))
        return self.machine("build my_shop.c my_shop.proto --flags=-O0", code)

    def test_the_build_says_that_http_rules_are_ignored(self):
        self.file(
            "rules.proto"
        ).write_text("""syntax = "proto3"; package google.api; import "google/protobuf/descriptor.proto";
            message HttpRule { string get = 2; } extend google.protobuf.MethodOptions { HttpRule http = 72295728; }""")
        self.assertIn(
            "google.api.http rules are ignored",
            self.build_changed(
                ("proto", "\nservice ", '\nimport "rules.proto"; service '),
                (
                    "proto",
                    "returns (AccountBalance);",
                    'returns (AccountBalance) { option (google.api.http).get = "/v1/a"; }',
                ),
            ),
        )

    def test_a_new_service_builds_passes_and_runs(self):
        self.assertIn("also name my_shop.proto", self.machine("build my_shop.c", 2))
        self.assertNotIn(
            "warning", self.build_changed() + self.machine("test my_shop.so my_shop.txt --rounds 2 --seed 1")
        )
        self.assertIn(
            "warning: no call of Follow succeeded", self.machine("test my_shop.so - --rounds 1", 0, self.DEPOSIT)
        )
        lines = (
            self.DEPOSIT
            + 'Deposit % 0a 05\n? MyShop/Balance{"name":"ann"}\n/my_shop.v1.MyShop/Follow {"name":"bob"}\n? .list\n'
        )
        self.assertEqual(
            re.sub(r"(?m)^> .*\n", "", self.machine("run my_shop.so", 0, lines)),
            '{"name":"ann","cents":"5"}\n  * account/ann\nrefused (INVALID_ARGUMENT): '
            'the request is malformed\n{"name":"ann","cents":"5"}\n'
            '{"name":"bob"}\nthe stream would wait for an event with the prefix "account/bob"\naccount/ann 5\n',
        )
        results = [json.loads(line) for line in self.machine("run my_shop.so -o json", 0, lines).splitlines()[:4]]
        self.assertEqual(results[0]["responses"], [{"name": "ann", "cents": "5"}])
        ann, bob = {"data": "\n\x03ann\x10\x05"}, {"data": "\n\x03bob"}
        self.assertEqual(
            [(result["code"], result["encoded_responses"], result["stream_continues"]) for result in results],
            [(0, [ann], False), (3, [], False), (0, [ann], False), (0, [bob], True)],
        )
        for line, sentence in [
            ("posit {}", "there is no method 'posit'"),
            ("? Deposit", "leave out the ?"),
            ("? list", "no method 'list'"),
            ('Deposit {"cents":"x"}', "the JSON is not a my_shop.v1.DepositRequest: (cents)"),
        ]:
            self.assertIn(sentence, self.machine("run my_shop.so", 2, line))

    # Receipts are numbered anew in each term, so a new leader overwrites those of its predecessor.
    RECEIPTS = """
        #define IS(name) (strcmp(getenv("MACHINE_MISTAKE"), name) == 0)
        static int count_up(struct lockstep_state *state, struct lockstep_bytes key) {
            struct lockstep_bytes value = lockstep_text("0");
            lockstep_get(state, key, &value);
            const int count = atoi(lockstep_string(state, value)) + 1;
            lockstep_put(state, key, lockstep_format(state, "%d", count));
            return count;
        }
        static void receipt_add(struct lockstep_state *state) {
            const uint64_t term = IS("term") ? state->command->term : 0;
            const int number = count_up(state, lockstep_format(state, "count/%" PRIu64, term));
            if (count_up(state, lockstep_format(state, "receipt/%d", number % 1000)) > 1 + (number - 1) / 1000)
                lockstep_put(state, lockstep_text("twice"), lockstep_text(""));
        }
        static int invariant(struct lockstep_state *state) {
            if (!lockstep_get(state, lockstep_text("twice"), NULL)) return 0;
            return lockstep_reject(state, 1, "a receipt was issued twice");
        }
        """

    def test_only_the_simulator_finds_a_bug_that_needs_a_change_of_leader(self):
        self.build_changed(
            ("c", "/* --- accounts --- */", self.RECEIPTS),
            ("c", "    lockstep_emit(", "receipt_add(state); lockstep_emit("),
            ("c", ".convert = accounts_convert", ".convert = accounts_convert, .invariant = invariant"),
            (
                "c",
                "    return lockstep_reply(state, message_encode(state, &account.base));\n}\n\n/* A stream",
                'static int asked; if (IS("query")) account.cents += asked++;'
                "return lockstep_reply(state, message_encode(state, &account.base)); } /* A stream",
            ),
        )
        test = "test my_shop.so my_shop.txt --rounds 2 --length 40 --seed 1 --allow getenv"
        self.machine(test, mistake="term")
        self.assertIn("note: not simulated: Follow, which is a stream\n", self.machine(f"{test} --simulate 2"))

        out = self.simulate_failure(f"{test} --simulate 20", "term")
        self.assertRegex(out, r"the invariant is broken after position \d+: a receipt was issued twice")
        self.assertRegex(out, r'term \d+ +applied  Deposit \{"name":"user\d","cents":"\d+"\}\nseed ')

        # The probes would find this mistake first.
        out = self.simulate_failure(f"{test} --simulate 20 --skip processes,interrupts,snapshots,quota", "query")
        self.assertRegex(out, r"answers a query after position \d+ differently")
        self.assertRegex(out, r'answered Balance \{"name":"user\d"\}\nseed ')

    def test_a_method_that_succeeds_only_outside_the_simulator_is_named(self):
        # The kit's own commands have the term 1, and an index that equals their position.
        only_in_the_kit = "if (state->command->term == 1 && state->command->index == state->command->position)"
        self.build_changed(("c", "    lockstep_emit(", f"{only_in_the_kit} {{}} else return 9; lockstep_emit("))
        test = "test my_shop.so my_shop.txt --rounds 1 --length 20 --seed 1 --simulate 1"

        out = self.machine(test)
        self.assertRegex(out, r"answered, [1-9]\d* of them with a rejection")
        self.assertIn("warning: no simulated call of Deposit succeeded", out)
        self.assertIn("warning: no simulated call of Balance succeeded", out)

        self.assertRegex(self.machine(f"{test} -o json"), r"1 seeds, 0 failed.*\n[1-9]\d* calls of the service")

    def test_lines_that_cannot_be_simulated_are_named(self):
        file = settings.BUILD / "tests" / "support" / "service_machine_1.so"
        others = f'Follow {{"number":1}}\nNode\n+ 1s\nAdd {{"text":"{"x" * 3000}"}}\n'
        test = f"{file} - --rounds 1 --length 1 --simulate 1"

        report = self.run_machine_test(test, 1, seed=1, lines=others)
        self.assertIn("no command that can be simulated", report["simulator_failure"])
        self.assertCountEqual(
            [text.partition(",")[0] for text in report["not_simulated"]],
            ["Follow", "Node", "the + lines", "requests of more than 2 KiB"],
        )

    def test_an_expected_response_is_compared_by_its_meaning(self):
        self.build_changed()
        cases = [
            ('{ "cents": 5, "name": "ann" }', True),
            ('{"cents": 5, ...}', True),
            ('{"name":"a...', True),
            ('{"cents": 5}', False),
            ('{"cents": 0, ...}', False),
            ('{"cent": 5, ...}', False),
        ]
        lines = self.DEPOSIT + "".join(f'Balance {{"name":"ann"}}\n= {text}\n' for text, _ in cases)
        results = [
            o for o in map(json.loads, self.machine("run my_shop.so -o json", 1, lines).splitlines()) if "holds" in o
        ]
        self.assertEqual([(o["expected"], o["holds"]) for o in results], cases)
        self.assertIn("the JSON is not a my_shop.v1.AccountBalance", results[-1]["why"])

    @full_length_only
    def test_each_mistake_of_a_handler_is_found_and_named(self):
        mistake = '#define IS(name) (strcmp(getenv("MACHINE_MISTAKE"), name) == 0)\n'
        self.build_changed(
            ("c", "/* --- messages", mistake + "/* --- messages"),
            (
                "c",
                "if (request == NULL)",
                'if (IS("code")) return 17;\nif (IS("text")) return lockstep_printf(state, "done");\n'
                'if (request == NULL && !IS("unchecked"))',
            ),
            (
                "c",
                "account.name = name;",
                'account.name = name;\nif (IS("address")) account.cents = (intptr_t)&value;\n'
                'if (IS("put")) lockstep_put(state, lockstep_text("a"), lockstep_text(""));',
            ),
        )
        for row in [
            ("unchecked", "crashes", "Deposit() ended with signal 11", 1),
            ("code", "responses", "Deposit rejects with the code 17", 1),
            ("text", "responses", "not a valid my_shop.v1.AccountBalance", 1),
            ("put", "queries", "() calls lockstep_put()", 2),
            ("address", "processes", "the response differs", 1),
        ]:
            self.finds("my_shop.so my_shop.txt", *row)
        self.assertIn(
            "line 1: the response of Deposit is wrong", self.machine("run my_shop.so", 1, self.DEPOSIT, "text")
        )

    def test_check_finds_a_forgotten_method(self):
        self.build_changed(
            ("proto", "service MyShop {", "service MyShop { rpc Close(AccountRequest) returns (AccountBalance);")
        )
        report = json.loads(self.machine("check my_shop.so -o json"))
        self.assertEqual({found["name"]: found["symbols"] for found in report["diagnostics"]}, {"unserved": "Close"})
        self.assertEqual(
            [(method["kind"], method["streams_responses"]) for method in report["methods"]],
            [("command", False), ("query", False), ("query", True)],
        )
        self.assertIn("MyShop/Folow is not in the descriptors", self.build_changed(("c", "/Follow", "/Folow"), code=2))

    def test_check_names_a_variable_of_cxx_that_has_the_name_of_a_method(self):
        self.build_changed(("c", "\nstatic ", '\nint deposits __asm__("_ZN5calls7DepositE");\nstatic '))
        self.assertIn("_ZN5calls7DepositE", self.machine("check my_shop.so"))

    def test_a_mistake_in_the_proto_file_gets_advice(self):
        self.assertIn(
            'import "google/protobuf/',
            self.build_changed(("proto", "int64 cents", "google.protobuf.Timestamp cents"), code=2),
        )

    @full_length_only
    def test_a_proto_file_may_have_optional_fields_maps_and_any_method_name_and_its_header_may_be_included_indirectly(
        self,
    ):
        self.file("messages.h").write_text('#include "my_shop.pb-c.h"\n')
        self.build_changed(
            ("c", '"my_shop.pb-c.h"', '"messages.h"'),
            ("c", "request->cents < 1", "request->_cents_case == 0"),
            (
                "proto",
                "int64 cents = 2;",
                "optional int64 cents = 2; map<string, string> notes = 3; bool linux = 4; bool base = 5;",
            ),
            ("proto", "service MyShop {", "service MyShop { rpc Return(AccountRequest) returns (AccountBalance);"),
        )
        self.machine(
            "run my_shop.so",
            0,
            'Deposit {"name":"a","cents":0,"notes":{"b":"c"}}\n= {"name":"a"}\nDeposit {"name":"a"}\n= refused...\n',
        )

    @full_length_only
    def test_files_keep_the_folders_of_their_package_and_may_import_from_other_folders(self):
        for name, text in (
            ("api/shop/v1/item", 'package shop.v1;\nimport "money.proto"; message Item { Money price = 1; }'),
            ("api/shop/v1/cart", 'package shop.v1;\nimport "shop/v1/item.proto"; message Cart { Item item = 1; }'),
            ("vendor/money", "message Money {}"),
            ("more/tax/rate", "message Rate {}"),
            ("more/bill", 'import "tax/rate.proto";'),
        ):
            self.file(name).parent.mkdir(parents=True, exist_ok=True)
            self.file(f"{name}.proto").write_text(f'syntax = "proto3";\n{text}')
        self.file("cart.c").write_text('#include "shop/v1/cart.pb-c.h"\n#include "my_shop.c"\n')
        self.machine(
            "build cart.c api/shop/v1/item.proto api/shop/v1/cart.proto more/tax/rate.proto "
            "more/bill.proto my_shop.proto '--flags=-O0 -I vendor'"
        )

    @full_length_only
    def test_the_template_decodes_zeros_and_large_requests_but_not_with_endless_memory(self):
        self.build_changed(
            (
                "proto",
                "int64 cents = 2;",
                "int64 cents = 2; bytes note = 3; List list = 4; message List { repeated int64 items = 1; }",
            )
        )
        merged = (
            "Deposit % 0a0161 1001" + " 22020801" * 20000
        )  # protobuf-c copies the whole list for each of these fields
        out = self.machine(
            "run my_shop.so -o json",
            0,
            'Deposit {"name":"ann\\u0000x","cents":5}\n'
            f'Deposit {{"name":"ann","cents":5,"note":"{"A" * 1_500_000}"}}\n{merged}\n',
        )
        for result, words in zip(out.splitlines(), ("name must have", '"cents":"5"', "is malformed"), strict=True):
            self.assertIn(words, result)

    def test_generated_cxx_files_are_compiled_together_and_each_can_fail_the_build(self):
        self.file("a.proto").write_text('syntax = "proto3"; import "b.proto";')
        self.file("b.proto").write_text('syntax = "proto3";')
        self.file("main.cpp").write_text('#include "a.pb.h"\n')
        self.file("c++").write_text("""#!/bin/sh
            [ "$1" != --version ] || exit 0
            for word; do case $word in *.cc | *.cpp) source=${word##*/} ;; esac; done
            echo "$source" >>started
            until [ "$(wc -l <started)" -ge 2 ]; do sleep 0.05; done
            [ "$source" != "$FAILING" ] || exit 1
            while [ "$1" != -o ]; do shift; done
            touch "$2"
            """)
        self.file("c++").chmod(0o755)

        for failing in ("a.pb.cc", "b.pb.cc"):
            self.file("started").write_text("")
            # nproc prints OMP_NUM_THREADS.
            variables = {"PATH": f"{self.directory}:{os.environ['PATH']}", "OMP_NUM_THREADS": "2", "FAILING": failing}
            command = [settings.PROGRAM, "machine", "build", "main.cpp", "a.proto"]
            code, _, errors = process.run(command, settings.timeout(60), variables, self.directory)

            self.assertEqual(code, 1, errors)
            self.assertCountEqual(self.file("started").read_text().split(), ["a.pb.cc", "b.pb.cc"])

    @full_length_only
    def test_a_machine_in_cxx_uses_protobufs_library_and_can_be_upgraded(self):
        self.file("note.proto").write_text(
            'syntax = "proto3"; import "google/protobuf/empty.proto"; message Note { optional string text = 1; }'
            "service Notes { rpc Read(google.protobuf.Empty) returns (Note); }"
        )
        self.file("note.cpp").write_text("""#include <lockstep/service.h>
            #include "note.pb.h"
            static int note_read(lockstep_state *state, lockstep_bytes) {
                Note note;
                note.set_text("");
                const std::string bytes = note.SerializeAsString();
                return lockstep_reply(state, {bytes.data(), bytes.size()});
            }
            static const lockstep_method methods[] = {{"/Notes/Read", LOCKSTEP_METHOD_QUERY, note_read}};
            static const unsigned char descriptors[] = {
            #include "descriptors.inc"
            };
            static const lockstep_service service = LOCKSTEP_SERVICE(methods, descriptors);
            LOCKSTEP_MANAGED("note", "1", .service = &service);""")
        self.machine("build note.cpp note.proto '--flags=-O0 -g0'")
        self.machine("test note.so - --rounds 1", 0, 'Read\n= {"text":""}\n')
        self.file("next.so").write_bytes(self.file("note.so").read_bytes() + b"\n")
        node = self.cluster(nodes=1, machine=str(self.file("note.so"))).start().ready()
        self.assertNotIn("warning", self.machine(f"upgrade next.so --to {node.client_endpoint}"))

    def test_a_response_is_not_blamed_for_a_request_that_a_node_refuses(self):  # SV25
        self.build_changed(("c", "if (!account_name_is_valid(request->name))", "if (false)"))
        self.machine("test my_shop.so - --rounds 1", 0, "Deposit % 0a01ff 1001\n")

    def test_a_query_that_writes_is_told_to_become_a_command(self):
        self.build_changed(("c", "LOCKSTEP_METHOD_COMMAND", "LOCKSTEP_METHOD_QUERY"))
        self.assertIn(
            "give this method the kind LOCKSTEP_METHOD_COMMAND", self.machine("run my_shop.so", 1, self.DEPOSIT)
        )

    def test_a_plain_machine_with_every_kind_of_method(self):
        file = settings.BUILD / "tests" / "support" / "service_machine_1.so"
        out = self.machine(
            f"run {file}",
            0,
            'AddEach {"number":2}\nFollow {"number":1}\nNode\nhello\nGet {"text":"large","number":1200000}\n',
        )
        self.assertIn('{"number":"1"}\nthe stream would go on at once\n> Node\n{}\n> hello\nrefused (code 1)', out)
        self.assertIn(f'{{"text":"{"0123456789" * 120000}","number":"2"}}', out)
        self.run_machine_test(f"{file} - --rounds 1 --from {file}", 0, lines='Add {"number":{1..9}}\nGet\nTalk\n')
        self.finds(
            f"{file} -",
            "",
            "responses",
            "Get fails: the state machine sent two responses",
            1,
            lines='Get {"text":"twice"}\n',
        )


if __name__ == "__main__":
    main()
