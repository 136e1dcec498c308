# SPDX-License-Identifier: Apache-2.0
"""Other builds of lockstep: one with a format level that exists only in tests, and those of old commits.

Each is built once, in build/programs. `python3 -m harness.programs` builds those that CI needs."""

import contextlib
import dataclasses
import fcntl
import functools
import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile

from harness import node, python_client, settings

sys.path.append(str(settings.SOURCE / "tools/migrate"))
import commands

RECORDS = settings.SOURCE / "tests/releases"
FOLDER = settings.BUILD / "programs"

# CI builds the next level on every run, and runs it only briefly, so compiling must be as cheap as possible.
UNITY_OPTIONS = ("-Dunity=on", "-Dunity_size=16")
NEXT_LEVEL_OPTIONS = ("-Doptimization=0", *UNITY_OPTIONS, "-Dtypescript=disabled")
NEXT_LEVEL_TARGETS = ("lockstep", "kv.so")
# The extended suite `upgrade` runs a release with large states and with every kind of state machine.
RELEASE_OPTIONS = ("-Doptimization=1", "-Dtypescript=enabled")
RELEASE_TARGETS = ("lockstep", "kv.so", "etcd-api.so", "sql.so", "lockstep-transcode.so")

# A commit that writes each old format: storage formats below 200, and format levels from there on.
FORMAT_COMMITS = {
    2: "8185b8e9106bff0f21cebdbeade4052f7be305ef",
    3: "2a84de35c048b1b498e9826ec2873d42698c7b42",
    4: "4593fc821e6579e394684370b1c1fd89a5d1e844",
    200: "5adaa556d167fbbb9aef7a2f6e9ac349669cdc4f",
    400: "a75845cff4122c45e8ec2cdfef9f59c481d80aa8",
    500: "36bfbc72c4cff084006246f26bd7c89835c3b28d",
    600: "0491f5848e8a73c3c3a06ad7024f419351c81254",
    700: "4d35976e423f3e7d914031cb2a28403e77c706d3",
}
RECENT_LEVELS = (400, 500, 600, 700)  # these open without a migration

MIXES = {"LOCKSTEP_MIX_BUILDS": "1"}  # for a node: today's build may be a development build


def run(*command, directory=None, **options):
    done = subprocess.run(
        list(map(str, command)), cwd=directory, capture_output=True, text=True, check=False, **options
    )
    assert done.returncode == 0, f"{command}: exit {done.returncode}\n{done.stdout[-4000:]}{done.stderr[-4000:]}"
    return done.stdout


def git(directory, *words, **options):
    return run("git", "-c", "safe.directory=*", "-C", directory, *words, **options)


def git_here(*words):
    """Run git with today's sources as its work tree, even if they are the mutation tests' copy below build/."""
    repository = git(settings.SOURCE, "rev-parse", "--absolute-git-dir").strip()
    return git(settings.SOURCE, "--git-dir", repository, "--work-tree", settings.SOURCE, *words)


@dataclasses.dataclass(frozen=True)
class Program:
    source: pathlib.Path
    build: pathlib.Path

    @property
    def path(self):
        return self.build / "lockstep"

    @functools.cached_property
    def facts(self):
        """version, commit, format_level and format_level_min"""
        return json.loads(run(self.path, "version", "-o", "json"))

    def __str__(self):
        return f"{self.facts['version']} ({self.facts['commit']})"

    @property
    def python(self):
        """A command that can import this build's package for Python."""
        return python_client.command(self.source, self.build)

    @property
    def shop(self):
        """The example from which sample data is made, by any release. Release 0.4 has it in another place."""
        return self.source / ("extensions/entities" if (self.source / "extensions").exists() else "") / "examples/shop"

    @property
    def typescript_package(self):
        parent = "extensions" if (self.source / "extensions").exists() else "sdk"
        return self.source / parent / "typescript/lockstep-machine"

    def node_package(self):
        """The directory of this build's package for Node.js, ready to be imported."""
        return node.package(self.source, self.build)

    def machine(self, source):
        """Build a state machine with this build's runtime. Entities get no sandbox."""
        run(self.path, "machine", "build", "--native", source.name, directory=source.parent)
        return source.with_suffix(".so")


TODAY = Program(settings.SOURCE, settings.BUILD)


def releases():
    return json.loads((RECORDS / "releases.json").read_text())


@contextlib.contextmanager
def alone():
    FOLDER.mkdir(exist_ok=True)
    with open(FOLDER / "lock", "w", encoding="utf-8") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def optimised_release(*targets):
    """Build the last release with the optimisation of build/O2, for a benchmark. Returns the build directory.
    targets: in addition to the binary and the built-in state machines."""
    source = source_of(releases()[-1]["commit"])
    build = source / "O2"
    if not (build / "build.ninja").exists():
        run("meson", "setup", "-Dtests=disabled", "-Doptimization=2", "-Ddebug=false", "-Db_lto=false", build, source)
    run("ninja", "-C", build, "lockstep", "kv.so", "etcd-api.so", *targets)
    return build


def release_for_benchmark(build=None):
    """The last release, for a benchmark that compiles plugins. build: an existing build within its sources."""
    build = (build or optimised_release("lockstep-transcode.so", "sdk/liblockstep-machine.a")).resolve()
    return Program(next(parent for parent in build.parents if (parent / "examples/shop").is_dir()), build)


def compiled(source, options, targets):
    program = Program(source, source / "build")
    with alone():
        if not (program.build / "build.ninja").exists():
            run("meson", "setup", "-Dtests=disabled", "-Ddebug=false", *options, program.build, source)
        run("ninja", "-C", program.build, *targets)
    return program


def source_of(commit):
    source = FOLDER / commit
    with alone():
        if not source.exists():
            commands.unpack(commit, source)
    return source


def quick_build(format_number):
    """An unoptimised build without TypeScript, which tools/migrate also uses. Older commits fail as unity builds."""
    commit = FORMAT_COMMITS[format_number]
    binary = commands.build(commit, FOLDER, "kv.so", options=UNITY_OPTIONS if format_number >= 500 else ())
    return Program(FOLDER / commit, binary.parent)


@functools.cache
def of_commit(commit):
    source = source_of(commit)

    # meson downloads only those third-party sources that today's build lacks.
    archives = "subprojects/packagecache"
    if (settings.SOURCE / archives).exists():
        with alone():
            shutil.copytree(settings.SOURCE / archives, source / archives, dirs_exist_ok=True)

    return compiled(source, RELEASE_OPTIONS, RELEASE_TARGETS)


def raise_level(tree):
    """Turn a copy of today's sources into a next release, as docs/releasing.md would have a developer do it."""
    old = TODAY.facts["format_level"]
    major, minor, _ = TODAY.facts["version"].split(".")
    new = 10000 * int(major) + 100 * (int(minor) + 1)
    run(tree / "tools/dist/version.py", f"{major}.{int(minor) + 1}.0")

    for name, before, after in (
        (
            "base/formats.h",
            r"FORMAT_LEVEL_MIN = \d+, FORMAT_LEVEL = \d+",
            f"FORMAT_LEVEL_MIN = {old}, FORMAT_LEVEL = {new}",
        ),
        ("base/formats.h", r"FORMAT\(SNAPSHOT_STATE, (\d+), \d+\)", rf"FORMAT(SNAPSHOT_STATE, {new}, \1)"),
        ("sdk/include/lockstep/machine.h", r"(LOCKSTEP_MACHINE_ABI +)\d+", rf"\g<1>{new}"),
        ("sdk/include/lockstep/machine.h", r"(LOCKSTEP_RUNTIME_ABI +)\d+", rf"\g<1>{new}"),
    ):
        text, count = re.subn(before, after, (tree / name).read_text())
        assert count == 1, f"{name} lacks {before}"
        (tree / name).write_text(text)
    git(tree, "apply", RECORDS / "next-level.patch")


@functools.cache
def next_level_source():
    """A checkout of its own, so that it can be packaged.

    Files that have not changed since the last call are not compiled again.
    """
    source = FOLDER / "next"
    with alone(), tempfile.TemporaryDirectory(dir=FOLDER) as work:
        for name in git_here("ls-files", "--cached", "--others", "--exclude-standard").splitlines():
            if os.path.lexists(settings.SOURCE / name):
                pathlib.Path(work, name).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(settings.SOURCE / name, pathlib.Path(work, name), follow_symlinks=False)
        git(work, "init")
        raise_level(pathlib.Path(work))
        git(work, "add", "--all")
        date = git_here("log", "-1", "--format=%cI").strip()  # so equal sources give an equal commit
        git(
            work,
            "-c",
            "user.name=test",
            "-c",
            "user.email=test@example.org",
            "commit",
            "--no-gpg-sign",
            "--message",
            "the next level",
            env={"PATH": os.environ["PATH"], "GIT_AUTHOR_DATE": date, "GIT_COMMITTER_DATE": date},
        )
        git(FOLDER, "init", source)
        git(source, "fetch", work)
        git(source, "reset", "--hard", "FETCH_HEAD")
    return source


@functools.cache
def next_level():
    return compiled(next_level_source(), NEXT_LEVEL_OPTIONS, NEXT_LEVEL_TARGETS)


def next_level_packages(*what):
    """The folder with the packages of the next level. what: as for tools/dist/package.sh."""
    source = next_level_source()
    run(source / "tools/dist/package.sh", source / "build/package", *what)
    return source / "build/package"


def previous_levels():
    """The two levels before today's, which CI checks."""
    return [level for level in RECENT_LEVELS if level < TODAY.facts["format_level"]][-2:]


def last_release():
    return of_commit(releases()[-1]["commit"])


if __name__ == "__main__":
    print(next_level())
    for level in previous_levels():
        print(quick_build(level))
