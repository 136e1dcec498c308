# SPDX-License-Identifier: Apache-2.0
"""Cargo with Debian's compiler and Debian's prost, so that no test needs crates.io."""

import contextlib
import faulthandler
import fcntl
import os

from harness import settings
from harness.case import Case
from harness.guides import guide_blocks

PATH = f"{settings.BUILD}:/usr/bin:{os.environ['PATH']}"  # Debian's compilers come before those of rustup
DEBIAN_CRATES = guide_blocks("rust.md", "Building without crates.io", "toml")[0]  # for Cargo's config.toml
# The lints of tools/lint/clippy.sh.
CLIPPY = "cargo clippy --quiet --all-targets -- -A clippy::all -D clippy::correctness -D clippy::suspicious -D unused"


@contextlib.contextmanager
def with_prost():
    """Yield the environment for Cargo. All tests share a target directory, so that prost is compiled only once. They
    take turns, because their plugins have the same names."""
    home = settings.BUILD / "cargo-home"  # make fails if PATH has a directory with the name of a command
    home.mkdir(exist_ok=True)

    with open(home / "lock", "w", encoding="utf-8") as lock:
        # Waiting for other tests is no hang.
        faulthandler.cancel_dump_traceback_later()
        fcntl.flock(lock, fcntl.LOCK_EX)
        Case.restart_hang_timer()

        (home / "config.toml").write_text(DEBIAN_CRATES)
        yield {"PATH": PATH, "CARGO_HOME": str(home), "CARGO_TARGET_DIR": str(home / "target")}
