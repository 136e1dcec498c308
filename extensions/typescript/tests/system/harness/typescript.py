# SPDX-License-Identifier: Apache-2.0
"""Installs the packages that a project in TypeScript needs."""

import contextlib
import os
import pathlib

from harness import node


def machines():
    """The tests' machines in TypeScript.

    Their node_modules has all that a project needs, with both packages of lockstep.
    """
    machine = "extensions/typescript/lockstep-machine"
    node.package()
    tree = node.installed("extensions/typescript/tests/system/typescript", machine)

    modules = tree / "node_modules"
    for name, folder in (("lockstep-client", "clients/node"), ("lockstep-machine", machine)):
        with contextlib.suppress(FileExistsError):
            (modules / name).symlink_to(os.path.relpath(node.modules().parent / folder, modules))
    return tree


def npm_install(folder):
    """Stands for `npm install` in a project of TypeScript, without a network.

    The project may have its own lockstep-machine.
    """
    modules = pathlib.Path(folder, "node_modules")
    modules.mkdir()
    for module in (machines() / "node_modules").iterdir():
        own = pathlib.Path(folder, module.name)
        (modules / module.name).symlink_to(own if own.exists() else module)


if __name__ == "__main__":  # before the tests, so that none of them waits for the network
    machines()
