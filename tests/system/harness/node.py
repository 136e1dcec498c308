# SPDX-License-Identifier: Apache-2.0
"""Installs the programs in JavaScript with their dependencies: the client of examples/node, and the browser's driver."""
import fcntl
import filecmp
import os
import shutil
import subprocess
import time

from harness import process, settings


def example():
    return installed("examples/node", "proto")


def browser():
    return installed("tests/system/browser")


def copy_if_changed(source, target):
    """Copying truncates the target first, and another test may be running that file."""
    if not (os.path.exists(target) and filecmp.cmp(source, target, shallow=False)):
        shutil.copy2(source, target)


def installed(program, *needs):
    """Return the program's directory: a copy in the build folder, installed once for all tests and runs."""
    root = settings.BUILD / "tests" / "system" / "node"
    root.mkdir(parents=True, exist_ok=True)
    tree = root / program
    with open(root / "lock", "w", encoding="utf-8") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # tests run beside each other
        for folder in (program, *needs):
            shutil.copytree(settings.SOURCE / folder, root / folder, dirs_exist_ok=True, copy_function=copy_if_changed,
                            ignore=shutil.ignore_patterns("node_modules"))
        if not (tree / "node_modules" / ".package-lock.json").exists():
            install(tree)
    return tree


def install(tree):
    """Install from npm's registry, once per build folder. No test itself needs a network beyond loopback."""
    for last in (False, True):
        try:
            code, _, err = process.run(["npm", "ci", "--no-audit", "--no-fund", "--ignore-scripts"], seconds=120,
                                       directory=tree)
        except subprocess.TimeoutExpired as late:
            code, err = 1, str(late)
        if code == 0:
            return
        if last:
            raise AssertionError(f"npm's registry cannot be reached, or gives not what package-lock.json names: `npm ci` in "
                                 f"{tree}: {err}")
        time.sleep(5)


if __name__ == "__main__":  # before the tests, so that none of them waits for the network
    example()
    browser()
