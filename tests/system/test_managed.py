# SPDX-License-Identifier: Apache-2.0
"""Managed machines as an operator meets them: the quota, `lockstep state`, the figures, and the mistakes of
careless.c."""

import base64
import contextlib
import http.client
import json
import os
import pathlib
import signal
import subprocess

from harness import process, settings
from harness.case import main, say
from test_machine import MachineCase, build, metric, metric_lines, sha256
from test_readers import readers_of

OVER_QUOTA = 1007


def quoted(data):
    return b'"' + b"".join(b"\\x%02x" % byte for byte in data) + b'"'


class ManagedCase(MachineCase):
    def start(self, nodes=1, **options):
        self.nodes = self.cluster(nodes=nodes, **options)
        return self.nodes.start().settled()

    def see(self, *codes):
        """Wait until every node shows exactly these problems."""

        def shown():
            return [
                sorted(p["code"] + " " + p["level"] for p in json.loads(node.get("/status.json")[1])["problems"])
                for node in self.nodes.nodes
            ]

        self.wait(lambda: shown() == [sorted(codes)] * len(self.nodes.nodes))

    def see_metrics(self, **values):
        self.wait(
            lambda: all(metric(node, name) == value for node in self.nodes.nodes for name, value in values.items())
        )


class Tables(ManagedCase):
    def at_terminal(self, *words, source, target):
        """Run a command between two files. Returns its exit code, and what the terminal shows."""
        ours, theirs = os.openpty()
        self.addCleanup(os.close, ours)
        with open(source) as stdin, open(target, "w") as stdout:
            child = subprocess.Popen(
                self.command(*words), stdin=stdin, stdout=stdout, stderr=theirs, env=process.clean_environment()
            )
        os.close(theirs)

        shown = b""
        with contextlib.suppress(OSError):  # the child has closed the terminal
            while chunk := os.read(ours, 4096):
                shown += chunk
        return child.wait(), shown.decode()

    def test_a_load_and_an_export_show_progress_and_a_missing_row_fails_the_export(self):
        self.start(machine=build(settings.SOURCE / "tests/system/documents.c", f"{self.directory}/documents.so"))
        commands, output = pathlib.Path(self.directory, "commands"), pathlib.Path(self.directory, "output")
        rows = [f'{{"n":{2**63 + number}}}\n' for number in range(2500)]
        commands.write_text("".join(f"{number:04}|{row}" for number, row in enumerate(rows)) + "0|broken\nwrong\n")

        code, shown = self.at_terminal("propose", "-", source=commands, target=output)
        self.assertEqual(code, 5)
        self.assertIn("100% 2,502 lines, 1 rejected", shown)

        code, shown = self.at_terminal("list", "documents", "--export", source=os.devnull, target=output)
        self.assertEqual((code, output.read_text()), (1, "".join(rows)))
        self.assertRegex(
            shown, r"(?s)documents/0  cannot be shown as a JSON object: broken.* 40% 1,000.*lacks 1 of 2,501 rows"
        )

        self.assertEqual(len(self.lockstep("list", "documents", "--reverse", "--count", 1001).splitlines()), 1001)
        self.assertEqual(self.json("list"), {"table": "documents", "rows": 2501, "uncounted": False})
        for words, code, reason in (
            ("list document", 5, "there is no table 'document'"),
            ("list documents --by n", 5, "has no index"),
            ("list documents --phase n", 2, "only for entities"),
            ("list --export", 2, "needs a table"),
            ("show documents/", 2, "is not TABLE/ID"),
            ("show documents/x", 5, "documents/x does not exist"),
        ):
            self.assertIn(reason, self.lockstep(*words.split(), code=code))


class Exports(ManagedCase):
    def setUp(self):
        super().setUp()
        plugin = build(settings.SOURCE / "tests/system/documents.c", f"{self.directory}/documents.so")
        self.node = self.start(machine=plugin)
        self.rows = [f'{{"n":{number},"text":"{"x" * 1000}"}}\n' for number in range(1500)]  # more than a pipe holds
        commands = "".join(f"{number:04}|{row}" for number, row in enumerate(self.rows))
        self.assertEqual(process.run(self.command("propose", "-"), stdin=commands.encode())[0], 0)

    def export_to_pipe(self, *flags, **environment):
        """Returns when the export has printed its first row."""
        export = subprocess.Popen(
            self.command("list", "documents", "--export", *flags),
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            env=process.clean_environment() | environment,
        )
        self.enterContext(export)
        self.addCleanup(export.kill)
        self.assertEqual(export.stdout.readline(), self.rows[0])
        return export

    def change_last_row(self):
        self.assertEqual(self.node.write(b'1499|{"n":"changed"}').code, 0)

    def test_a_slow_consumer_holds_no_reader(self):
        export = self.export_to_pipe()
        self.wait(lambda: not readers_of(self.node))
        self.change_last_row()
        self.assertEqual((export.stdout.readlines(), export.wait()), (self.rows[1:], 0))
        self.assertNotRegex(self.lockstep("machine", "calls"), r"(?m)^query ")  # the pages count as ListRows

    def test_an_export_shows_one_state_beside_writes_or_fails(self):
        """Without a temporary directory, an export waits for its pipe between two pages."""
        export = self.export_to_pipe(TMPDIR=f"{self.directory}/missing")
        self.change_last_row()
        self.assertEqual((export.stdout.readlines(), export.wait()), (self.rows[1:], 0))
        self.wait(lambda: not readers_of(self.node))

        export = self.export_to_pipe("--count", "1200", TMPDIR=f"{self.directory}/missing")
        (reader,) = readers_of(self.node)
        os.kill(reader, signal.SIGKILL)
        self.change_last_row()
        self.assertIn("restore a backup", export.communicate()[1])
        self.assertNotEqual(export.returncode, 0)


class Quota(ManagedCase):
    def put(self, number):
        """Each pair counts 1,000 bytes."""
        return self.nodes.leader().write(b"put key%03d " % number + b"v" * 930).code

    def test_a_full_state_refuses_only_growth_also_after_a_restart(self):
        self.start(nodes=3)
        self.assertRegex(self.lockstep("state", "quota", "20500B"), r"\Astate +0 B of 20.0 KiB \(0 %\)\nkeys +0\n\Z")
        self.assertEqual([self.put(number) for number in range(22)], [0] * 20 + [OVER_QUOTA] * 2)
        self.see("quota bad")
        self.assertIn("The state has 20 keys and uses 20 KiB, 98% of its quota of 20 KiB.", self.lockstep("status"))
        self.assertEqual(self.lockstep("query", "count"), "20\n")

        self.nodes.stop()
        self.nodes.start().settled()
        self.see("quota bad")
        usage = {name: value for name, value in self.json("state", "quota").items() if value}
        self.assertEqual(usage, {"bytes": 20000, "quota": 20500, "managed": True, "keys": 20})
        self.assertEqual((self.put(0), self.put(20)), (0, OVER_QUOTA))

        self.lockstep("propose", "del", "key000")
        self.see("quota warn")
        self.assertEqual((self.put(20), self.put(21)), (0, OVER_QUOTA))
        self.see("quota bad")
        self.assertIn("may now need 2.00 MiB", self.lockstep("state", "quota", "1MiB"))
        self.see()
        self.assertEqual(self.put(21), 0)
        self.see_metrics(state_keys=21, state_bytes=21000, state_quota_bytes=1 << 20)
        self.wait_level()


class Listing(ManagedCase):
    def test_all_pages_are_listed_and_no_byte_of_a_key_is_lost(self):  # MS8
        self.start()
        self.assertEqual(self.lockstep("state", "list"), "the state has no keys\n")
        keys = sorted(self.random.randbytes(1000) for _ in range(1200))  # three pages
        self.lockstep("propose", "-", stdin=b"\n".join(b"put %s v" % quoted(key) for key in keys))

        def listed(*words):
            pairs = map(json.loads, self.lockstep("state", "list", *words, "-o", "json").splitlines())
            return [base64.b64decode(pair["key_base64"]) for pair in pairs]

        self.assertEqual(listed(), keys)
        self.assertEqual(listed("--limit", 700), keys[:700])
        self.assertEqual(listed(quoted(keys[900][:500])[1:-1].decode()), [keys[900]])
        self.assertRegex(self.lockstep("state", "list", "--limit", 2), r'\A(".*" v\n){2}\.\.\. and 1,198 more\n\Z')

        lister = self.background(self.command("state", "list"), stderr=subprocess.PIPE)
        lister.stdout.readline()
        lister.stdout.close()
        self.assertEqual((lister.wait(settings.timeout(30)), process.without_retries(lister.stderr.read())), (0, ""))

    def test_unprintable_bytes_are_escaped_and_long_values_are_shortened(self):
        node = self.start()
        for key, value in {
            b"a": b"",
            "a/é".encode(): b"x" * 2048,
            b"b c": b'\x1b[2J\n"\\',
            b"b\x00\xff": b"\xc2\x9b",
        }.items():
            node.write(b"put %s %s" % (quoted(key), quoted(value)))
        self.assertEqual(
            self.lockstep("state", "list").splitlines(),
            ['a ""', f"a/é {'x' * 256} ... (2.00 KiB in all)", r'"b\x00\xff" "\xc2\x9b"', r'"b c" "\x1b[2J\n\"\\"'],
        )
        self.assertEqual(self.json("state", "list", "a/"), {"key": "a/é", "value": "x" * 256, "value_bytes": 2048})
        self.assertIn(r'"value": "\u009b"', self.lockstep("state", "list", r"b\x00", "-o", "json"))
        self.assertEqual(self.lockstep("state", "list", r"b\n"), "no key has this prefix\n")
        for prefix in ("a\\", r"\x4", r"\q", "a" * 4097):
            self.assertIn("the escapes are", self.lockstep("state", "list", prefix, code=2))
        self.assertEqual(self.lockstep("query", "list", "none"), "")

    def test_commands_for_entities_say_what_to_use_and_propose_nothing(self):
        node = self.start()
        for words in (["state", "limits", "--turns", 5], ["ask", "a/1", "b"], ["show", "a/1"], ["list"]):
            self.assertRegex(self.lockstep(*words, code=5), "has no entities\n.*'lockstep state ")
        self.assertEqual(node.status_now().applied_position, 0)

    def test_listing_needs_the_permissions_read_and_operate(self):  # MS8
        self.nodes = self.cluster(nodes=1, tls=True)
        clients = {
            name: self.nodes.grant(name, permissions)
            for name, permissions in {
                "user": ["read", "write"],
                "mover": ["operate"],
                "operator": ["read", "operate"],
            }.items()
        }
        self.nodes.start().settled().write(b"put a secret")
        for name, lacks in (("user", "operate"), ("mover", "read")):
            self.assertIn(
                f'lacks the permission "{lacks}"', self.lockstep("state", "list", *clients[name].flags(), code=5)
            )
        self.assertEqual(self.lockstep("state", "list", *clients["operator"].flags()), "a secret\n")


class Mistakes(ManagedCase):
    def careless(self, name, *flags):
        return build(settings.SOURCE / "tests/system/careless.c", f"{self.directory}/{name}.so", *flags)

    def start_careless(self, *flags, **sections):
        return self.start(machine=self.careless("careless", *flags), sections=sections)

    def test_a_forgotten_version_text_is_refused_but_a_bug_fix_and_its_rollback_pass(self):
        from_1 = '-DCONVERTS=!strcmp(from,"1")'
        self.start_careless(from_1, "-DNDEBUG", "-s").write(b"a")
        self.assertIn(
            "Change the text in the new file",
            self.lockstep("machine", "upgrade", self.careless("forgotten", from_1), code=5),
        )
        for file in (
            self.careless("always", "-DCONVERTS=1"),
            f"{self.directory}/careless.so",
            self.careless("never", "-DCONVERTS=0"),
        ):
            self.assertEqual(self.json("machine", "upgrade", file)["map"], "same_version")
        self.assertEqual(self.lockstep("state", "list"), "a value\n")
        self.assertEqual(
            self.json("machine", "upgrade", self.careless("second", from_1, '-DVERSION="2"'))["map"], "converted"
        )
        self.assertEqual(self.lockstep("state", "list"), "a value\nconverted 1\n")

    def test_a_crash_in_report_costs_only_the_figures(self):
        node = self.start_careless()
        self.nodes.machine_may_fail = True
        node.write(b"unlucky")
        self.see("machine_degraded warn")
        self.assertIn("failed twice in report()", self.lockstep("status"))
        self.assertEqual(node.write(b"a").code, 0)
        self.see_metrics(machine_faults_total=2)

    def test_a_forgotten_on_timer_is_named_by_an_upgrade_and_by_the_kit(self):
        self.start_careless().write(b"never")
        without = self.careless("without", "-DHAS_TIMERS=0")
        self.assertIn("no handler for the pending timer never", self.lockstep("machine", "upgrade", without, code=5))
        self.assertIn(
            "sets a timer, but LOCKSTEP_MANAGED has no .on_timer",
            process.run([settings.PROGRAM, "machine", "test", without, "-"], stdin=b"never\n")[1],
        )
        self.assertRegex(
            process.run(
                [settings.PROGRAM, "machine", "test", f"{self.directory}/careless.so", "-", "--rounds", 1],
                stdin=b"job\n",
            )[1],
            r"no timer fired.*\nwarning: on_answer\(\) never ran",
        )

    def test_another_version_text_without_convert_needs_confirmation_however_it_is_named(self):
        self.start_careless()
        first, second = pathlib.Path(self.directory, "careless.so"), self.careless("second", '-DVERSION="2"')
        confirm = ("--confirm", self.nodes.name)
        self.assertIn("version 2 has no convert()", self.lockstep("machine", "upgrade", second, code=5))
        self.assertEqual(self.json("machine", "upgrade", second, *confirm)["map"], "no_convert")

        for words in ([first], [sha256(first)[:12]], ["--configured"], [first, "--force"]):
            refusal = self.lockstep("machine", "upgrade", *words, code=5)
            self.assertIn("version 1 has no convert(), so it takes the map of version 2 as it is", refusal)
        self.assertEqual(self.json("machine", "versions")["active"]["version"], "2")

        ours, theirs = os.openpty()
        self.addCleanup(os.close, ours)
        self.addCleanup(os.close, theirs)
        os.write(ours, f"{self.nodes.name}\n".encode())
        asked = subprocess.run(
            self.command("machine", "upgrade", first),
            stdin=theirs,
            capture_output=True,
            text=True,
            env=process.clean_environment(),
            timeout=settings.timeout(60),
        )
        self.assertEqual((asked.returncode, asked.stdout.count("type the cluster's name")), (0, 1), asked)
        self.assertEqual(self.json("machine", "versions")["active"]["version"], "1")

    def test_a_repeated_upgrade_has_no_note_about_convert(self):
        node = self.start_careless()
        fixed = self.careless("fixed", "-DCONVERTS=0")
        upgrade = [settings.PROGRAM, "machine", "upgrade", fixed, "--to", node.client_endpoint]
        for has_note in (True, False):
            code, _, errors = process.run(upgrade, settings.timeout(90))
            self.assertEqual((code, "convert()" in errors), (0, has_note), errors)

    def test_a_bare_code_and_the_faults_of_a_command_and_a_tick_are_told_in_plain_words(self):
        node = self.start_careless()
        self.nodes.machine_may_fail = True
        self.assertRegex(self.lockstep("propose", "deny", code=5), r"rejected the request with code 1\n")
        self.assertIn(
            "apply() reported a fault with code -1", self.lockstep("propose", "fail", "--timeout", "60s", code=5)
        )
        node.write(b"bomb")
        self.wait(lambda: self.lockstep("state", "list", "later") == "later fired\n")  # MS13
        self.assertIn(
            'dead letter 1: timer bomb "its bytes": this timer broke the machine', self.lockstep("dead-letters")
        )
        self.assertIn(": a timer's tick reported a fault", self.lockstep("machine", "skip", "--list"))
        self.assertIn("a timer's tick reported a fault with code -1, saying: it returned -1", node.tail(200))

    def test_a_refused_timer_is_a_problem_until_it_is_sent_again_and_the_machine_s_metric_stands_alone(self):
        node = self.start_careless()
        node.write(b"timer")
        self.see("dead_letters warn")
        self.assertEqual(
            {name: value for name, value in self.json("dead-letters").items() if value},
            {
                "dead_letter": "1",
                "count": 1,
                "kind": "timer",
                "code": 1,
                "why": "not repaired",
                "timer": "timer",
                "data": "its bytes",
            },
        )
        self.assertEqual(
            [line for line in metric_lines(node) if line.startswith("lockstep_app_")], ["lockstep_app_jobs 1"]
        )
        self.see_metrics(dead_letters=1, jobs=0)
        self.assertIn("not repaired", self.lockstep("dead-letters", "--again", 1, code=5))
        node.write(b"repaired")
        self.assertEqual(self.lockstep("dead-letters", "--again", 1), "dead letter 1 was handled\n")
        self.see()

    def test_workers_get_the_bytes_of_a_job_and_no_answer_runs_its_job_again(self):  # MS14
        node = self.start_careless()
        self.nodes.machine_may_fail = True
        node.write(b"job \0\xff\n")
        self.assertRegex(self.lockstep("jobs", "chores"), r'job 1-\d+-0: "job \\x00\\xff\\n"')
        self.lockstep("work", "chores", "--count", 1, "--exec", "tr j J")
        self.assertIn('"Job \\x00\\xff\\n"', self.lockstep("state", "list", "job"))
        for program, why in (
            ("printf boom", "was skipped"),
            ("head -c 70000 /dev/zero", "an answer may have 65536 bytes"),
        ):
            node.write(b"job")
            self.assertRegex(
                self.lockstep("work", "chores", "--count", 1, "--exec", program), "a dead letter: .*" + why
            )
        self.assertIn("cannot take this answer", self.lockstep("dead-letters", "--again", 2, code=5))
        node.write(b"job by curl")
        connection = http.client.HTTPConnection(node.client_endpoint, timeout=settings.timeout(30))
        self.addCleanup(connection.close)
        connection.request("POST", "/v1/jobs/chores/take")
        (job,) = json.load(connection.getresponse())["jobs"]
        self.assertEqual(job["data"], "job by curl")
        connection.request("POST", f"/v1/jobs/chores/{job['id']}/finish", '{"data": "done"}')
        self.assertEqual(connection.getresponse().status, 200)
        self.assertEqual(self.lockstep("state", "list", "job by"), '"job by curl" done\n')
        self.see_metrics(dead_letters=2, jobs=0)

    def test_a_machine_that_writes_into_the_map_gets_no_snapshot_and_the_log_is_kept(self):  # MS5
        node = self.start_careless(storage={"snapshot_after": "64KiB"})
        self.nodes.machine_may_fail = True
        node.write(b"scribble")
        self.lockstep("propose", "-", stdin=b"\n".join(b"%04d" % number * 250 for number in range(100)))
        self.see("machine_degraded warn")
        say(self.lockstep("status"))
        self.assertIn("must not write to the bytes that lockstep_get()", node.tail(200))
        node.write(b"later")
        self.assertEqual(metric(node, "snapshot_bytes"), 0)
        self.assertIn("scribble", self.lockstep("tail", "--from", 1, "--count", 1))
        self.see_metrics(state_keys=102)


if __name__ == "__main__":
    main()
