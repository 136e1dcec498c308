# SPDX-License-Identifier: Apache-2.0
"""The sections on entities in the READMEs of the client packages, and the clients among the examples."""

import pathlib

from harness import node, process, python_client, settings
from harness.case import Case, main
from harness.clients import SECONDS, readme_parts
from test_machine import build
from test_node_package import PackageCase
from test_python_package import InstalledCase

EXAMPLES = settings.SOURCE / "extensions/entities/examples"

# The README has no example of a prefix, of a bookmark, or of an unknown type.
WATCHES = """
import lockstep
client = lockstep.Client()
earlier = client.watch("order")
earlier.close()
for address in ("order/late", "order/later"):
    client.ask(address, "place", {"cents": 1})
print(next(client.watch("order/later", prefix=True, start=earlier.bookmark)).address)
try:
    client.watch("oder")
except lockstep.Refused as error:
    print(error.code)
"""


class Readmes(PackageCase):
    def setUp(self):
        super().setUp()
        machine = build(EXAMPLES / "shop/order.c", f"{self.directory}/order.so")
        self.server = self.cluster(nodes=1, machine=machine).start().settled()

    def python(self, *arguments):
        environment = {"LOCKSTEP_ENDPOINTS": self.server.client_endpoint}
        code, out, errors = process.run([*python_client.command(), *arguments], SECONDS, environment, self.directory)
        self.assertEqual((code, errors), (0, ""), out)
        return out

    def test_the_python_package_does_what_its_readme_shows(self):
        _, section = readme_parts("python")
        pathlib.Path(self.directory, "entities.md").write_text(section)
        self.python("-m", "doctest", "entities.md")
        self.assertEqual(self.python("-c", WATCHES).splitlines(), ["order/later", "1014"])

    def test_the_node_package_does_what_its_readme_shows(self):
        _, section = readme_parts("node")
        self.check_examples(section, self.server, node.modules().parent)


class Types(InstalledCase):
    def test_the_python_worker_of_the_shop_is_typed(self):
        mypy = "/usr/bin/python3", "-m", "mypy", "--cache-dir", f"{self.directory}/cache"
        self.succeed(*mypy, "lockstep", EXAMPLES / "shop/worker.py", directory=self.copy)


class Channels(Case):
    def test_the_go_example_has_the_channel_configuration_that_the_failover_test_uses(self):
        original = settings.SOURCE / "examples/service/channel.go"
        self.assertEqual((EXAMPLES / "go/channel.go").read_text(), original.read_text())


if __name__ == "__main__":
    main()
