# SPDX-License-Identifier: Apache-2.0
"""Installs the programs in JavaScript with their dependencies: clients/node, the browser's driver and others."""

import contextlib
import fcntl
import filecmp
import functools
import os
import shutil
import subprocess
import sys
import unittest

from harness import process, settings


def package(source=settings.SOURCE, build=settings.BUILD):
    return installed("clients/node", "proto/lockstep", source=source, build=build)


def modules():
    """A folder node_modules with the package. Programs below its parent find it by themselves."""
    link = package().parent.parent / "node_modules" / "lockstep-client"
    link.parent.mkdir(exist_ok=True)
    with contextlib.suppress(FileExistsError):
        link.symlink_to("../clients/node")
    return link.parent


def program(folder):
    """A copy of the folder, whose programs can import the package."""
    installed("clients/node", "proto/lockstep", folder)
    return modules().parent / folder


def driver():
    """The command that starts the package's driver for test_clients.py."""
    return ["node", program("tests/system/clients") / "driver.mjs"]


def browser():
    return installed("tests/system/browser")


def published():
    return installed("tests/system/published")


def copy_if_changed(source, target):
    """Copying truncates the target first, and another test may be running that file."""
    if not (os.path.exists(target) and filecmp.cmp(source, target, shallow=False)):
        shutil.copy2(source, target)


@functools.cache
def installed(program, *needs, source=settings.SOURCE, build=settings.BUILD):
    """Return the program's directory: a copy in the build folder, installed once for all tests and runs."""
    if not shutil.which("npm"):
        raise unittest.SkipTest("this test needs Node.js: install the packages nodejs and npm")
    root = build / "tests" / "system" / "node"
    root.mkdir(parents=True, exist_ok=True)
    tree = root / program
    with open(root / "lock", "w", encoding="utf-8") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # tests run beside each other
        for folder in (program, *needs):
            shutil.copytree(
                source / folder,
                root / folder,
                dirs_exist_ok=True,
                copy_function=copy_if_changed,
                ignore=shutil.ignore_patterns("node_modules", "descriptors.js"),
            )

        # Install again whenever the lock file has changed.
        wanted = tree / "package-lock.json"
        present = tree / "node_modules/.installed-lock.json"
        if not present.exists() or present.read_bytes() != wanted.read_bytes():
            install(tree)
            shutil.copyfile(wanted, present)

        if (tree / "generate.js").exists():
            subprocess.run(["node", tree / "generate.js"], check=True)
    return tree


def install(tree):
    """Install from npm's registry, once per build folder. No test itself needs a network beyond loopback."""
    code, _, err = process.run(
        ["npm", "ci", "--include=dev", "--no-audit", "--no-fund", "--ignore-scripts"],
        seconds=600,
        environment=settings.DOWNLOAD_ENVIRONMENT,
        directory=tree,
    )
    assert code == 0, f"`npm ci` failed in {tree}: {err}"


if __name__ == "__main__":  # before the tests, so that none of them waits for the network
    package()
    browser()

    if "--no-extended" not in sys.argv:  # only the suite extended uses the extensions' other programs
        for lock_file in settings.SOURCE.glob("extensions/*/tests/system/*/package-lock.json"):
            installed(str(lock_file.parent.relative_to(settings.SOURCE)))
