# SPDX-License-Identifier: Apache-2.0
"""The Compose file without a container engine. Each service runs the image's command in a network namespace of its
own, with its environment, and with its volumes replaced by directories."""

import json
import pathlib
import re
import shlex

import yaml

from harness import network, privileges, process, settings
from harness.case import Case, main
from harness.guides import guide_blocks
from harness.waiting import until

PROJECT = settings.SOURCE / "tools/dist/compose"
SERVICES = yaml.safe_load((PROJECT / "compose.yaml").read_text())["services"]


def image_instruction(service, keyword):
    file = (PROJECT / service["build"]["context"] / service["build"]["dockerfile"]).resolve()
    return re.search(rf"^{keyword} (.*)", file.read_text(), re.MULTILINE)[1]


class Compose(Case):
    def setUp(self):
        super().setUp()
        self.network = network.Network(SERVICES)
        self.addCleanup(self.network.close)

        # Only the containers can resolve the names of services.
        self.hosts = pathlib.Path(self.directory, "hosts")
        self.hosts.write_text("".join(f"{self.network.address(name)} {name}\n" for name in SERVICES))

    def inside(self, name):
        return [*self.network.prefix(name), *privileges.with_mounts(f"mount --bind {self.hosts} /etc/hosts")]

    def host_path(self, service, path):
        for volume in service["volumes"]:
            source, target = volume.split(":")[:2]
            if path.startswith(target):
                directory = pathlib.Path(PROJECT if source.startswith(".") else self.directory, source)
                directory.mkdir(exist_ok=True)
                return path.replace(target, str(directory))
        self.assertFalse(path.startswith("/"), f"{path} is on no volume")
        return path

    def start(self, name):
        service = SERVICES[name]
        arguments = [self.host_path(service, word) for word in json.loads(image_instruction(service, "CMD"))]
        variable, path = image_instruction(service, "ENV").split("=")
        environment = {variable: self.host_path(service, path), **service["environment"]}

        log = pathlib.Path(self.directory, f"{name}.log")
        node = process.start([settings.PROGRAM, *arguments], log, environment, prefix=self.inside(name))
        self.addCleanup(process.end, node)
        until(lambda: "server: started" in log.read_text(), settings.timeout(60), log.read_text)
        return node

    def lockstep(self, *arguments, prefix=()):
        seconds = settings.timeout(60)
        command = [settings.PROGRAM, *arguments, "--timeout", f"{seconds}s"]
        code, out, errors = process.run(command, 2 * seconds, prefix=prefix)
        self.assertEqual(code, 0, errors)
        return out.strip()

    def test_the_commands_of_the_guide_start_a_cluster_that_survives_a_failure(self):
        nodes = {name: self.start(name) for name in SERVICES}
        commands = guide_blocks("install.md", "Docker Compose", "sh")[0]
        for name, arguments in re.findall(r"^docker compose exec (\w+) lockstep (.*)", commands, re.MULTILINE):
            self.lockstep(*shlex.split(arguments, comments=True), prefix=self.inside(name))

        process.end(nodes.pop("n1"))

        for name in nodes:
            port = SERVICES[name]["ports"][0].rpartition(":")[2]
            endpoint = f"{self.network.address(name)}:{port}"
            self.assertEqual(self.lockstep("query", "get", "greeting", "--to", endpoint), "hello")

            # A browser on the host gets the state, but not on behalf of a web site that points its name at the port.
            for host, expected in (("localhost", "hello"), (name, "hello"), ("www.example.org", "allow_hosts")):
                curl = ["curl", "-sS", "--noproxy", "*", "-H", f"Host: {host}", f"http://{endpoint}/v1/state/keys"]
                self.assertIn(expected, process.run(curl, settings.timeout(60))[1])


if __name__ == "__main__":
    network.enter()
    main()
