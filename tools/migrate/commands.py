# SPDX-License-Identifier: Apache-2.0
"""Runs other programs, and builds old commits from this repository's history."""

import fcntl
import os
import pathlib
import subprocess
import tempfile
from typing import IO

SOURCE = pathlib.Path(__file__).resolve().parents[2]
OPTIONS = ("-Dtests=disabled", "-Ddebug=false", "-Doptimization=0")

# Any other setting could point a temporary node at the user's own files.
INHERITED_SETTINGS = ("LOCKSTEP_LIMITS_", "LOCKSTEP_RUNNER_", "LOCKSTEP_STORAGE_MEMTABLE")
ENVIRONMENT = {
    name: value
    for name, value in os.environ.items()
    if not name.startswith("LOCKSTEP_") or name.startswith(INHERITED_SETTINGS)
}


class MigrationError(Exception):
    """The message is for the user."""


def run(*words: object, stdin: IO[bytes] | int = subprocess.DEVNULL, stdout: IO[bytes] | int = subprocess.PIPE) -> str:
    command = [str(word) for word in words]
    done = subprocess.run(command, stdin=stdin, stdout=stdout, stderr=subprocess.PIPE, env=ENVIRONMENT, check=False)
    output = (done.stdout or b"").decode(errors="replace")
    if done.returncode != 0:
        reason = output[-2000:] + done.stderr.decode(errors="replace")[-2000:]
        raise MigrationError(f"`{' '.join(command)}` has failed:\n{reason.strip()}")
    return output


def build(commit: str, cache: pathlib.Path, *targets: str, options: tuple[str, ...] = ()) -> pathlib.Path:
    """Return the commit's binary. The sources are in cache/COMMIT, and nothing is compiled twice."""
    source = cache / commit
    directory = source / "build-quick"
    cache.mkdir(parents=True, exist_ok=True)

    with open(cache / "lock", "w", encoding="utf-8") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not source.exists():
            unpack(commit, source)

        # Only newer commits have this option, and would download the engine for it.
        if "'typescript'" in (source / "meson_options.txt").read_text():
            options += ("-Dtypescript=disabled",)
        if not (directory / "build.ninja").exists():
            run("meson", "setup", *OPTIONS, *options, directory, source)
        run("ninja", "-C", directory, "lockstep", *targets)
    return directory / "lockstep"


def unpack(commit: str, to: pathlib.Path) -> None:
    git = ("git", "-c", "safe.directory=*")
    try:
        repository = run(*git, "-C", SOURCE, "rev-parse", "--absolute-git-dir").strip()
        run(*git, "--git-dir", repository, "cat-file", "-e", commit)
    except MigrationError:
        raise MigrationError(f"{SOURCE} lacks commit {commit}; use a git clone with the full history") from None

    with tempfile.TemporaryDirectory(dir=to.parent) as work:
        archive, tree = pathlib.Path(work, "source.tar"), pathlib.Path(work, "source")
        tree.mkdir()
        run(*git, "--git-dir", repository, "archive", f"--add-virtual-file=.commit:{commit}", "-o", archive, commit)
        run("tar", "--extract", "--file", archive, "--directory", tree)
        tree.rename(to)
