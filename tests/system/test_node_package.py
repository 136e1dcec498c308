# SPDX-License-Identifier: Apache-2.0
"""clients/node as a package: its types, its own tests, and its README from its tarball. test_clients.py has its
behaviour with a cluster."""

import json
import pathlib
import re
import shutil
import tarfile

from harness import node, process, settings
from harness.case import Case, full_length_only, main
from test_machine import build


class Package(Case):
    def succeed(self, *command, directory, environment=None):
        code, out, err = process.run(command, settings.timeout(120), environment, directory)
        self.assertEqual(code, 0, out + err)
        return out

    def test_the_tests_without_a_cluster_pass(self):
        self.succeed("node", "test/offline.js", directory=node.package())

    @full_length_only
    def test_npm_test_finds_that_the_types_fit_the_code(self):
        self.succeed("npm", "test", directory=node.package())

    def test_the_readme_runs_with_the_tarball_outside_the_tree(self):
        modules = pathlib.Path(self.directory, "node_modules")
        name = self.succeed(
            "npm", "pack", "--offline", "--pack-destination", self.directory, directory=node.package()
        ).split()[-1]
        with tarfile.open(modules.parent / name) as tarball:
            tarball.extractall(modules)
        (modules / "package").rename(modules / "lockstep-client")
        for dependency in json.loads((modules / "lockstep-client/package.json").read_text())["dependencies"]:
            shutil.copytree(node.package() / "node_modules" / dependency, modules / dependency)

        program = "".join(re.findall(r"(?s)```js\n(.*?)```", (node.package() / "README.md").read_text()))
        nodes = self.cluster(
            nodes=1,
            machine=build(settings.SOURCE / "extensions/entities/examples/shop/order.c", modules.parent / "order.so"),
        ).start()
        out = self.succeed(
            "node",
            "--input-type=module",
            "-e",
            program,
            directory=self.directory,
            environment={"LOCKSTEP_ENDPOINTS": nodes.settled().client_endpoint},
        )
        self.assertEqual(out.splitlines(), re.findall(r"console\.log.*; // (.*)", program))


if __name__ == "__main__":
    main()
