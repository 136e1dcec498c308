# SPDX-License-Identifier: Apache-2.0
"""clients/node as a package: its types, its own tests, and its README from its tarball. test_clients.py has its
behaviour with a cluster."""

import json
import pathlib
import re
import shutil
import tarfile

from harness import node, process, settings
from harness.case import Case, main
from harness.clients import readme_parts
from test_machine import build


class PackageCase(Case):
    def succeed(self, *command, directory, environment=None):
        code, out, err = process.run(command, settings.timeout(120), environment, directory)
        self.assertEqual(code, 0, out + err)
        return out

    def check_examples(self, markdown, server, directory):
        """Run the examples as one program, which must print what their comments say."""
        program = "".join(re.findall(r"(?s)```js\n(.*?)```", markdown))
        environment = {"LOCKSTEP_ENDPOINTS": server.client_endpoint}
        out = self.succeed("node", "--input-type=module", "-e", program, directory=directory, environment=environment)
        self.assertEqual(out.splitlines(), re.findall(r"console\.log.*; // (.*)", program))


class Package(PackageCase):
    def test_the_types_fit_the_code_and_the_tests_without_a_cluster_pass(self):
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

        machine = build(settings.SOURCE / "examples/orders/orders.c", modules.parent / "orders.so")
        server = self.cluster(nodes=1, machine=machine).start().settled()
        readme, _ = readme_parts("node")
        self.check_examples(readme, server, self.directory)


if __name__ == "__main__":
    main()
