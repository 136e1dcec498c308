# SPDX-License-Identifier: Apache-2.0
"""Runs meson's tests in random order for a limited time, for the extended test suites of ./dev.

meson itself can neither shuffle tests nor stop at a deadline without failing them. So it only selects the tests, and
this program runs them and writes their results in the format of meson's JSON log.

Each round runs every test once. In the first round, the tests choose their seeds as usual. Each further round gives
them a new LOCKSTEP_SEED. At the deadline, the running tests are killed and get the result UNFINISHED, unless they have
run for so long that they must be hanging.
"""

import argparse
import contextlib
import ctypes
import dataclasses
import json
import os
import pathlib
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time

from results import NOT_FAILED

TIMED = pathlib.Path(__file__).resolve().parent / "timed"
PR_SET_CHILD_SUBREAPER = 36
EXIT_SKIPPED, EXIT_HARD_ERROR = 77, 99
POLL_SECONDS = 0.02
STACK_DUMP_SECONDS = 2  # between SIGTERM, on which a system test prints its stacks, and SIGKILL

# unittest prints this when a case fails, but the details only after the last case.
FAILED_CASE = re.compile(r"(?m)(?:^|\.\.\. )(?:FAIL|ERROR)$")


@dataclasses.dataclass(eq=False)
class Test:
    name: str
    command: list
    environment: dict
    directory: str
    timeout_seconds: float
    should_fail: bool


def select_tests(build, selection, timeout_multiplier):
    """Let meson run `true` in place of each test. Its log then has the commands and their environments."""
    subprocess.run(
        ["meson", "test", "-C", build, "--no-rebuild", "--wrapper", "true", *selection],
        stdout=subprocess.DEVNULL,
        check=False,  # the tests that should fail have passed
    )
    declared = {test["name"]: test for test in json.loads((build / "meson-info/intro-tests.json").read_text())}
    log = build / "meson-logs/testlog-true.json"
    entries = [json.loads(line) for line in log.read_text().splitlines()]
    log.unlink()

    tests = []
    for entry in entries:
        name = re.split(r" / |:", entry["name"])[-1]
        test = Test(
            name=name,
            command=entry["command"][1:],
            environment=os.environ | entry["env"],
            directory=declared[name]["workdir"] or build,
            timeout_seconds=declared[name]["timeout"] * timeout_multiplier,
            should_fail=entry["result"] == "UNEXPECTEDPASS",
        )
        tests.append(test)
    return sorted(tests, key=lambda test: test.name)


class Run:
    """One run of a test, in its own process group. The seed may be None."""

    def __init__(self, test, seed):
        self.test, self.seed = test, seed
        self.started = time.monotonic()
        self.timed_out_at = None
        self.streams = [tempfile.TemporaryFile("w+", errors="replace") for _ in range(2)]  # noqa: SIM115
        self.process = subprocess.Popen(
            [TIMED, *test.command],
            env=test.environment if seed is None else test.environment | {"LOCKSTEP_SEED": str(seed)},
            cwd=test.directory,
            stdin=subprocess.DEVNULL,
            stdout=self.streams[0],
            stderr=self.streams[1],
            start_new_session=True,
        )

    def seconds(self):
        return time.monotonic() - self.started

    def send(self, number):
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, number)

    def time_out(self):
        """Call this repeatedly, until the test has exited."""
        if self.timed_out_at is None:
            self.timed_out_at = time.monotonic()
            self.send(signal.SIGTERM)
        elif time.monotonic() > self.timed_out_at + STACK_DUMP_SECONDS:
            self.send(signal.SIGKILL)

    def read_output(self):
        texts = []
        for stream in self.streams:
            with stream:
                stream.seek(0)
                texts.append(stream.read())
        return texts

    def result(self, errors):
        code = self.process.returncode
        if self.timed_out_at is not None:
            return "TIMEOUT"
        if code is None:
            return "FAIL" if FAILED_CASE.search(errors) else "UNFINISHED"
        if code == EXIT_SKIPPED:
            return "SKIP"
        if code == EXIT_HARD_ERROR:
            return "ERROR"
        if self.test.should_fail:
            return "UNEXPECTEDPASS" if code == 0 else "EXPECTEDFAIL"
        return "OK" if code == 0 else "FAIL"


class Runner:
    def __init__(self, tests, options, log):
        self.tests, self.options, self.log = tests, options, log
        self.is_over = False
        self.running = {}  # by process id
        self.finished, self.failed, self.skipped = set(), set(), set()

        self.first_seed = int(os.environ.get("LOCKSTEP_SEED") or str(random.SystemRandom().getrandbits(32)), 0)
        self.random = random.Random(self.first_seed)
        self.round_seed = None
        self.waiting = self.random.sample(tests, len(tests))

    def begin_round(self):
        """A test never runs beside itself, and is not repeated after it has failed or was skipped."""
        left_out = self.failed | self.skipped | {run.test for run in self.running.values()}
        self.waiting = [test for test in self.tests if test not in left_out]
        self.random.shuffle(self.waiting)
        self.round_seed = self.random.getrandbits(32)

    def fill_slots(self):
        while len(self.running) < self.options.jobs:
            if not self.waiting and not self.options.once:
                self.begin_round()
            if not self.waiting:
                return

            run = Run(self.waiting.pop(), self.round_seed)
            self.running[run.process.pid] = run

    def record(self, run):
        output, errors = run.read_output()
        result = run.result(errors)
        if run.seed is not None:
            output = f"LOCKSTEP_SEED={run.seed}\n{output}"
        entry = {"name": run.test.name, "result": result, "duration": run.seconds(), "stdout": output, "stderr": errors}
        print(json.dumps(entry), file=self.log, flush=True)

        if result != "UNFINISHED":
            self.finished.add(run.test)
        if result == "SKIP":
            self.skipped.add(run.test)
        if result not in NOT_FAILED:
            self.failed.add(run.test)

        print(f"{len(self.finished)}/{len(self.tests)} {run.test.name} {result} {run.seconds():.1f} s", flush=True)
        if result not in NOT_FAILED:
            print(output, errors, sep="\n", flush=True)

    def reap(self):
        """Record the tests that have exited. The other children are orphans of tests."""
        with contextlib.suppress(ChildProcessError):
            while child := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT):
                if run := self.running.pop(child.si_pid, None):
                    run.process.wait()
                    self.record(run)
                else:
                    os.waitpid(child.si_pid, 0)

    def enforce_limits(self, run):
        is_over, seconds = self.is_over, run.seconds()
        if seconds >= run.test.timeout_seconds or (is_over and seconds >= self.options.hang_seconds):
            run.time_out()
        elif is_over:
            run.send(signal.SIGKILL)
            self.record(self.running.pop(run.process.pid))

    def on_deadline(self, *_):
        self.is_over = True

    def may_start(self, elapsed_seconds):
        if self.options.once:
            return elapsed_seconds < self.options.seconds - self.options.hang_seconds
        return True

    def run(self):
        started = time.monotonic()
        signal.signal(signal.SIGALRM, self.on_deadline)
        self.fill_slots()
        signal.setitimer(signal.ITIMER_REAL, max(self.options.seconds, POLL_SECONDS))  # 0 would set no timer

        while self.running:
            time.sleep(POLL_SECONDS)
            self.reap()
            if not self.is_over and self.may_start(time.monotonic() - started):
                self.fill_slots()

            for run in list(self.running.values()):
                self.enforce_limits(run)


def children():
    found = []
    for stat in pathlib.Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):  # the process has just exited
            parent = stat.read_bytes().rpartition(b")")[2].split()[1]
            if int(parent) == os.getpid():
                found.append(int(stat.parent.name))
    return found


@contextlib.contextmanager
def nothing_left_behind(build):
    """A killed test cannot clean up. Its mounts and networks are in namespaces, which end with its last process."""
    data = build / "tests/system/tmp"
    directories_before = set(data.glob("*"))

    # Orphans become children of this process, even if they have left their test's process group.
    if ctypes.CDLL(None, use_errno=True).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) != 0:
        raise OSError(ctypes.get_errno(), "prctl failed")
    for number in (signal.SIGHUP, signal.SIGTERM):
        signal.signal(number, lambda *_: sys.exit("terminated"))

    try:
        yield
    finally:
        while pids := children():
            for pid in pids:
                os.kill(pid, signal.SIGKILL)
            os.wait()
        for directory in set(data.glob("*")) - directories_before:
            shutil.rmtree(directory, ignore_errors=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, required=True, help="the time until the deadline")
    parser.add_argument(
        "--hang-seconds", type=float, default=30 * 60, help="a test that has run this long at the deadline fails"
    )
    parser.add_argument(
        "--once", action="store_true", help="run one round, and start no test that would have less than --hang-seconds"
    )
    parser.add_argument("--jobs", type=int, default=1)
    parser.add_argument("--timeout-multiplier", type=float, default=1)
    parser.add_argument("build", type=pathlib.Path)
    parser.add_argument("selection", nargs=argparse.REMAINDER, help="the options of `meson test` that select tests")
    options = parser.parse_args()

    build = options.build.resolve()
    tests = select_tests(build, options.selection, options.timeout_multiplier)
    with open(build / "meson-logs/testlog-timed.json", "w", encoding="utf-8") as log, nothing_left_behind(build):
        runner = Runner(tests, options, log)
        runner.run()

    print(f"{len(runner.finished)} of {len(tests)} tests finished; their order is from seed {runner.first_seed}")
    return 1 if runner.failed or not tests else 0


if __name__ == "__main__":
    sys.exit(main())
