# SPDX-License-Identifier: Apache-2.0
"""Prepares clients/python for import. Its generated module goes into a copy, so that tests leave the sources alone."""

import compileall
import fcntl
import functools
import shutil
import subprocess

from harness import node, settings


def copy_sources(root, source=settings.SOURCE):
    """Copy the package and the .proto files that it is built from, and return the package's new directory."""
    for directory in ("clients/python", "proto/lockstep"):
        shutil.copytree(
            source / directory,
            root / directory,
            dirs_exist_ok=True,
            copy_function=node.copy_if_changed,
            ignore=shutil.ignore_patterns("_descriptors.py", "__pycache__", "build", "*.egg-info", ".*"),
        )
    return root / "clients/python"


@functools.cache
def path(source=settings.SOURCE, build=settings.BUILD):
    """Return the directory for PYTHONPATH."""
    root = build / "tests/system/python"
    root.mkdir(parents=True, exist_ok=True)
    with open(root / "lock", "w", encoding="utf-8") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # tests run in parallel
        package = copy_sources(root, source)
        subprocess.run(["/usr/bin/python3", package / "generate.py"], check=True)
        compileall.compile_dir(package / "lockstep", quiet=1)  # the tests themselves write no bytecode
    return package


def command(source=settings.SOURCE, build=settings.BUILD):
    """Return the command of an interpreter that can import lockstep."""
    return ["env", f"PYTHONPATH={path(source, build)}", "/usr/bin/python3", "-B"]
