#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Plants small deliberate bugs, and shows that the tests of CI find each of them.

A mutant is a patch, NAME.patch, with header lines: `What:` the bug, `Rule:` the broken rule (optional), `By:` the
finders. A finder is the name of a test of meson, and runs with the command, environment and length that it has in CI.
Each finder first runs on the unchanged tree, because a finder that fails there proves nothing. The copies of the tree
stay in build/mutants.
"""

import argparse
import contextlib
import json
import math
import os
import pathlib
import queue
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from concurrent import futures

HERE = pathlib.Path(__file__).resolve().parent
ROOT = HERE.parent.parent
HARMLESS = HERE / "harmless" / "words.patch"
NOT_COPIED = {".git", "build", "install", "node_modules", "__pycache__"}
# The first of these that a failed test has printed is shown as its finding.
FINDINGS = (
    r"seed 0x[0-9a-f]+(?= failed)",
    r"(?<=^# broken: ).*",
    r"(?:(?<=^FAIL: )|(?<=^ERROR: ))\w+",
    r"assertion failed: .*",
    r"(?<=\.c:)[a-z]\w+(?=:\d+: )",
    r"(?<=--replay )\S+",
)


def run(command, seconds, environment=None, directory=None):
    """Return (exit code, output). A timeout kills the command with its children, and gives the exit code None."""
    with tempfile.TemporaryFile() as output:
        child = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            cwd=directory,
            env={**os.environ, **(environment or {})},
            start_new_session=True,
        )
        try:
            code = child.wait(seconds)
        except subprocess.TimeoutExpired:
            code = None
            os.killpg(child.pid, signal.SIGKILL)
            child.wait()
        output.seek(0)
        return code, output.read().decode(errors="replace")


class Mutant:
    def __init__(self, path):
        self.path = path
        self.name = path.stem
        text = path.read_text(encoding="utf-8")
        self.fields = dict(re.findall(r"^(What|Rule|By): (.*)$", text, re.M))
        self.by = self.fields.get("By", "").split()
        self.files = re.findall(r"^\+\+\+ b/(.*)$", text, re.M)

    def faults(self, tests):
        """Yield the errors in the patch's header lines. tests: the names of all tests, or None if they are unknown."""
        for field in ("What", "By"):
            if field not in self.fields:
                yield f"{self.path.name}: no line `{field}:`"
        for finder in self.by:
            if tests is not None and finder not in tests:
                yield f"{self.path.name}: there is no test {finder}"

    def apply(self, tree, *options):
        # A copy in build/ is inside a work tree, and git would skip the files that this work tree ignores.
        environment = {**os.environ, "GIT_CEILING_DIRECTORIES": str(pathlib.Path(tree).parent)}
        done = subprocess.run(
            ["git", "apply", *options, str(self.path)],
            cwd=tree,
            env=environment,
            check=False,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )
        return done.returncode == 0, done.stdout.decode(errors="replace")


def read_mutants(names):
    paths = [*HERE.glob("*.patch"), *ROOT.glob("extensions/*/tests/mutants/*.patch")]
    mutants = [Mutant(path) for path in sorted(paths, key=lambda path: path.name)]
    unknown = set(names) - {mutant.name for mutant in mutants}
    if unknown:
        sys.exit(f"mutants: there is no {', '.join(sorted(unknown))}")
    return [mutant for mutant in mutants if not names or mutant.name in names]


def essence(patch):
    """The changed lines and the finders. Paths, line numbers and context are left out, because they often move."""
    return re.findall(r"^(?:By: |\+(?!\+\+ )|-(?!-- )).*", patch, re.M)


def choose_since(commit, mutants):
    """Return the mutants that were added or changed since this commit, and a random tenth of the others."""

    def git(*words):
        code, said = run(["git", *words], 60, directory=ROOT)
        if code != 0:
            raise RuntimeError(said)
        return said

    paths = re.findall(r"^.*tests/mutants/[^/\n]+\.patch$", git("ls-tree", "-r", "--name-only", commit), re.M)
    before = {pathlib.Path(path).stem: essence(git("show", f"{commit}:{path}")) for path in paths}
    unchanged = [mutant for mutant in mutants if before.get(mutant.name) == essence(mutant.path.read_text("utf-8"))]

    seed = int(os.environ.get("LOCKSTEP_SEED", str(random.getrandbits(32))), 0)
    sample = random.Random(seed).sample(unchanged, math.ceil(len(unchanged) / 10))
    print(f"{len(mutants) - len(unchanged)} new or changed mutants, and {len(sample)} others; LOCKSTEP_SEED={seed}")
    return [mutant for mutant in mutants if mutant in sample or mutant not in unchanged]


def introspect(build, what):
    return json.loads((build / "meson-info" / f"intro-{what}.json").read_text(encoding="utf-8"))


def check(mutants, build, is_strict):
    """build: a build directory that has every test, or None."""
    tests = {test["name"] for test in introspect(build, "tests")} if build else None
    faults = [fault for mutant in mutants for fault in mutant.faults(tests)]
    for fault in faults:
        print(fault)

    stale = []
    for mutant in mutants:
        applies, said = mutant.apply(ROOT, "--check")
        if not applies:
            stale.append(mutant.name)
            print(f"{mutant.path.name}: does not apply any more:\n{said}")
    if stale:
        print(f"notice: these patches no longer apply, see tests/mutants/README.md: {' '.join(stale)}")

    print(f"mutants: {len(mutants)}, {len(faults)} errors in header lines, {len(stale)} stale")
    return 1 if faults or not mutants or (stale and is_strict) else 0


def copy_tree(tree):
    """Copy the tree. Unchanged files keep their times, so that little is rebuilt."""
    kept = set()
    for folder, below, names in os.walk(ROOT):
        below[:] = [name for name in below if name not in NOT_COPIED]
        to = tree / os.path.relpath(folder, ROOT)
        to.mkdir(parents=True, exist_ok=True)
        for name in names:
            source, copy = pathlib.Path(folder, name), to / name
            kept.add(copy)
            if not copy.exists() or copy.read_bytes() != source.read_bytes():
                shutil.copyfile(source, copy)
                shutil.copymode(source, copy)
    for folder, _, names in os.walk(tree):
        for name in names:
            if pathlib.Path(folder, name) not in kept:
                pathlib.Path(folder, name).unlink()


class Copy:
    """A copy of the tree with its build. One mutant at a time is planted in a copy."""

    def __init__(self, number):
        self.tree, self.build = (ROOT / "build/mutants" / f"{name}{number}" for name in ("tree", "build"))
        self.must("meson", "subprojects", "download", "--sourcedir", ROOT)
        copy_tree(self.tree)
        if not (self.build / "build.ninja").exists():
            options = ["-Dtests=enabled", "-Dtypescript=enabled", "-Ddebug=false", "-Doptimization=1"]
            self.must("meson", "setup", *options, self.build, self.tree)
        self.must("ninja", "-C", self.build, "build.ninja")
        self.tests = {test["name"]: test for test in introspect(self.build, "tests")}
        self.files = {
            target["id"]: os.path.relpath(target["filename"][0], self.build)
            for target in introspect(self.build, "targets")
        }

    @staticmethod
    def must(*command):
        code, said = run(command, 3600)
        if code != 0:
            raise RuntimeError(f"{command[0]} has failed:\n{said[-3000:]}")

    def find(self, finder):
        """Build and run a test. Returns (the finding or None, the test's output)."""
        if finder not in self.tests:
            raise RuntimeError(f"there is no test {finder}; `meson test -C build --setup all --list` has the names")
        test = self.tests[finder]
        self.must("ninja", "-C", self.build, "build.ninja", *(self.files[target] for target in test["depends"]))
        stop_early = ["--failfast"] if finder.startswith("system_") else []
        # The wall-clock timeout of a test that only computes is far too long to wait for a mutant's endless loop.
        seconds = int(test["env"].get("LOCKSTEP_CPU_SECONDS", test["timeout"]))
        code, said = run(test["cmd"] + stop_early, seconds, {"CK_FORK": "no", **test["env"]}, self.build)
        if code == 77:
            raise RuntimeError(f"{finder} cannot run on this host:\n{said[-3000:]}")
        findings = (found[0] for pattern in FINDINGS if (found := re.search(pattern, said, re.M)))
        return None if code == 0 else f"{finder}: {'hangs' if code is None else next(findings, 'fails')}", said

    def look_for(self, mutant, finders):
        """Yield the finding, or None, of each finder."""
        applies, said = mutant.apply(self.tree)
        if not applies:
            raise RuntimeError(f"{mutant.name} does not apply: {said}")
        try:
            for finder in finders:
                yield self.find(finder)[0]
        finally:
            mutant.apply(self.tree, "--reverse")


class Copies:
    """A copy for each processor."""

    def __init__(self, count):
        self.pool, self.idle = futures.ThreadPoolExecutor(count), queue.SimpleQueue()
        for copy in self.pool.map(Copy, range(count)):
            self.idle.put(copy)

    def map(self, function, items):
        """Return function(copy, item) for each item."""

        def call(item):
            copy = self.idle.get()
            try:
                return function(copy, item)
            finally:
                self.idle.put(copy)

        return list(self.pool.map(call, items))

    def require_innocence(self, finders):
        results = self.map(Copy.find, sorted(set(finders)))
        failures = [f"a test fails without a mutant: {found}\n{said[-3000:]}" for found, said in results if found]
        if failures:
            raise RuntimeError("\n".join(failures))


def hunt(copies, mutants, by):
    """Return the finding, or None, for each mutant."""

    def first_finding(copy, mutant):
        begin = time.monotonic()
        with contextlib.closing(copy.look_for(mutant, by or mutant.by)) as findings:
            found = next(filter(None, findings), None)
        print(f"{mutant.name:50} {time.monotonic() - begin:6.1f} s  {found or 'survives'}", flush=True)
        return found

    copies.require_innocence(finder for mutant in mutants for finder in by or mutant.by)
    return copies.map(first_finding, mutants)


def transcripts(copies, mutants):
    """Check that some mutant changes each transcript; a transcript that never changes tests nothing."""
    finders = sorted(f"scenario_{path.stem}" for path in (HERE.parent / "unit/scenario").glob("*.txt"))
    mutants = [mutant for mutant in mutants if all(file.startswith("raft/") for file in mutant.files)]
    copies.require_innocence(finders)
    findings = copies.map(lambda copy, mutant: list(copy.look_for(mutant, finders)), mutants)
    for finder, column in zip(finders, zip(*findings)):
        print(f"{finder:32}", *(mutant.name for mutant, found in zip(mutants, column) if found))
    unseen = [mutant.name for mutant, row in zip(mutants, findings) if not any(row)]
    print(f"transcripts: {len(finders)}, mutants: {len(mutants)}, {len(unseen)} change none: {' '.join(unseen)}")
    return 0 if all(map(any, zip(*findings))) else 1


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", help="default: all mutants, and a harmless change that must survive")
    parser.add_argument(
        "--by", type=lambda text: text.split(","), metavar="TEST,...", help="in place of the patch's finders"
    )
    parser.add_argument(
        "--since", metavar="COMMIT", help="only the new and changed mutants, and a random tenth of the others"
    )
    parser.add_argument(
        "--check", action="store_true", help="only check the header lines, and list the patches that no longer apply"
    )
    parser.add_argument("--strict", action="store_true", help="with --check: fail if a patch no longer applies")
    parser.add_argument(
        "--tests-of", type=pathlib.Path, metavar="BUILD", help="with --check: each finder must be a test of this build"
    )
    parser.add_argument(
        "--transcripts", action="store_true", help="show which mutants of raft/ change each of tests/unit/scenario"
    )
    options = parser.parse_args()
    mutants, begun = read_mutants(options.names), time.monotonic()
    if options.since:
        mutants = choose_since(options.since, mutants)
    if options.check:
        return check(mutants + [Mutant(HARMLESS)], options.tests_of, options.strict)
    copies = Copies(min(len(os.sched_getaffinity(0)), len(mutants)))
    if options.transcripts:
        return transcripts(copies, mutants)
    findings = hunt(copies, mutants, options.by)
    survivors = [mutant.name for mutant, found in zip(mutants, findings) if not found]
    if not options.names and hunt(copies, [Mutant(HARMLESS)], None) != [None]:
        raise RuntimeError("a change that is no bug was found")
    summary = (
        f"{len(mutants) - len(survivors)} of {len(mutants)} mutants were found "
        f"in {(time.monotonic() - begun) / 60:.0f} minutes"
    )
    print(summary + (f"; these survive: {' '.join(survivors)}" if survivors else ""))
    return 1 if survivors else 0


try:
    sys.exit(main())
except RuntimeError as error:
    print(f"mutants: {error}", file=sys.stderr)
    sys.exit(2)
