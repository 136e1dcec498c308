# SPDX-License-Identifier: Apache-2.0
"""A cluster without TLS, and the other users of its host."""

import os
import pathlib
import shutil

from harness import privileges, process, settings
from harness.case import Case, main
from harness.waiting import until


def as_user(user):
    return ("setpriv", f"--reuid={user}", f"--regid={user}", "--clear-groups")


class LocalUsers(Case):
    def share_program(self):
        """Copy the binary, because other users may not reach the build."""
        privileges.require_root("to run processes as other users")
        os.chmod(self.directory, 0o755)
        shutil.copy(settings.PROGRAM, self.directory)

    def run_as(self, user, node, *words):
        command = ["./lockstep", *words, "--timeout", f"{settings.timeout(30)}s"]
        environment = {"LOCKSTEP_ENDPOINTS": node.client_endpoint}
        code, out, errors = process.run(
            command, settings.timeout(60), environment=environment, prefix=as_user(user), directory=self.directory
        )
        return code, out + errors

    def test_a_listed_user_reads_and_writes_and_another_only_monitors(self):  # TL5
        self.share_program()
        nodes = self.cluster(nodes=1)
        nodes["n1"].environment.update(LOCKSTEP_ALLOW_USERS="54321")
        node = nodes.start().leader()

        self.assertEqual(self.run_as(54321, node, "propose", "put", "password", "swordfish")[0], 0)
        self.assertEqual(self.run_as(54322, node, "status")[0], 0)
        for words in ("query get password", "propose del password", "backup create --to -", "tail --results", "watch"):
            code, text = self.run_as(54322, node, *words.split())
            self.assertNotEqual(code, 0, words)
            self.assertIn('add "54322" to allow_users', text, words)

        self.assertEqual(self.run_as(54321, node, "query", "get", "password"), (0, "swordfish\n"))
        until(lambda: "user 54322" in node.tail(), settings.timeout(30), node.tail)

    def test_a_user_is_recognized_through_a_port_that_the_firewall_redirects(self):  # TL5
        self.share_program()
        node = self.cluster(nodes=1).start().leader()
        port = node.client_endpoint.rpartition(":")[2]
        rule = f"OUTPUT -p tcp --dport 80 -j REDIRECT --to-ports {port}"
        privileges.run("iptables", "-w", "-t", "nat", "-A", *rule.split(), network=True)

        words = ("propose", "put a b", "--to", "127.0.0.1:80")
        code, text = self.run_as(0, node, *words)
        self.assertEqual(code, 0, text)
        self.assertIn('add "54322" to allow_users', self.run_as(54322, node, *words)[1])

    def test_a_node_that_cannot_tell_its_own_user_from_others_does_not_start(self):  # TL5
        privileges.require_namespaces()
        overflow = int(pathlib.Path("/proc/sys/kernel/overflowuid").read_text())
        node = self.cluster(nodes=1)["n1"]
        node.prefix += ("unshare", f"--map-user={overflow}")

        node.start(bootstrap=False)

        self.assertEqual(node.wait_exit(), 2)
        self.assertIn("allow_users", node.tail())


if __name__ == "__main__":
    if os.geteuid() == 0:  # only root runs the test that changes the firewall
        privileges.enter(network=True)
    main()
