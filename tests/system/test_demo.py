# SPDX-License-Identifier: Apache-2.0
"""Checks the claims of the demo and the reports of the bench."""

import json
import os

from harness import process, settings
from harness.case import Case, main

COMMANDS = str(settings.by_length(20000, 20000, 1600000))


def run(*words, program=settings.PROGRAM, seconds=120, **environment):
    return process.run([program, *words], seconds=settings.timeout(seconds), environment=environment)


def demo(*words, **environment):
    return run(*words, program=settings.DEMO, **environment)


class Demo(Case):
    def test_every_line_holds(self):
        code, out, err = demo("--commands", COMMANDS, "--dir", self.directory, "-o", "json")
        print(out)
        self.assertEqual(code, 0, err)
        last = json.loads(out.splitlines()[-1])
        self.assertTrue(last["ok"])
        self.assertGreaterEqual(last["acknowledged"], int(COMMANDS))
        self.assertFalse([name for name in os.listdir(self.directory) if name.startswith("lockstep-")])

    def test_five_nodes(self):
        code, out, err = demo("--nodes", "5", "--commands", "20000", "--dir", self.directory)
        self.assertEqual(code, 0, err)
        self.assertRegex(out, r"in a browser .*: http://127.0.0.1:\d+/\n")

    def test_a_false_line_is_noticed(self):
        """Falsify the demo's record of one acknowledged command. The demo's check of the logs must then fail."""
        code, out, err = demo("--commands", "20000", "--dir", self.directory, LOCKSTEP_DEMO_BREAK="record")
        self.assertEqual(code, 1)
        self.assertRegex(
            err, r"line \d+ does not hold: the log of n1: 'put d\d-\d+ [0-9a-f]+' was acknowledged at position"
        )
        self.assertNotIn("Every line above was checked", out)
        self.assertTrue([name for name in os.listdir(self.directory) if name.startswith("lockstep-demo-")])


class Bench(Case):
    def test_both_modes_report_the_same_fields(self):
        for mode in (["--inflight", "32", "--connections", "3"], ["--stream", "--connections", "2", "--inflight", "4"]):
            code, out, err = run(
                "bench", *mode, "--duration", "500ms", "--warmup", "100ms", "--dir", self.directory, "-o", "json"
            )
            self.assertEqual(code, 0, err)
            report = json.loads(out)
            self.assertGreater(report["commands_per_second"], 0)
            self.assertGreater(report["latency_us"]["p50"], 0)
            order = [report["latency_us"][k] for k in ("p50", "p90", "p99", "p99_9", "max")]
            self.assertEqual(order, sorted(order))
            self.assertGreater(report["resident_bytes"], 0)
            if report["commands"] > (
                200000 if "--stream" in mode else 20000
            ):  # less work may stay below a tick of the kernel
                self.assertGreater(report["cpu_seconds_per_million"]["servers"], 0)
            self.assertGreater(report["fdatasync_us"], 0)
            self.assertEqual(report["durability"], "fsync")
            self.assertEqual(report["errors"], {"refused": 0, "not_appended": 0, "unknown": 0})
        self.assertFalse(os.listdir(self.directory))

    def test_a_measurement_lasts_until_a_command_is_applied(self):
        code, out, err = run(
            "bench",
            "--inflight",
            "1",
            "--duration",
            "100ms",
            "--warmup",
            "0s",
            "--dir",
            self.directory,
            "-o",
            "json",
            program=settings.PROGRAM_WITH_FAULTS,
            **settings.faults("dir=out, delay=60ms"),
        )
        self.assertEqual(code, 0, err)
        self.assertGreater(json.loads(out)["commands"], 0)

    def test_a_rate_limits_the_commands(self):
        for mode in (["--connections", "2"], ["--stream", "--batch", "2"]):
            code, out, err = run(
                "bench",
                *mode,
                "--rate",
                "100",
                "--local",
                "1",
                "--duration",
                "200ms",
                "--warmup",
                "0s",
                "--dir",
                self.directory,
                "-o",
                "json",
            )
            self.assertEqual(code, 0, err)
            report = json.loads(out)
            self.assertLessEqual(report["commands"], 100 * report["seconds"] + 3)  # the first request is due at once

    def test_memory_is_no_disk(self):
        code, _, err = run("bench", "--dir", "/dev/shm")
        self.assertEqual(code, 5)
        self.assertIn("tmpfs", err)
        code, out, err = run(
            "bench", "--dir", "/dev/shm", "--durability", "os", "--duration", "100ms", "--warmup", "0s", "-o", "json"
        )
        self.assertEqual(code, 0, err)
        self.assertEqual(json.loads(out)["durability"], "os")


if __name__ == "__main__":
    main()
