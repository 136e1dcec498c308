# SPDX-License-Identifier: Apache-2.0
"""A node under a service manager. The test plays systemd's part; test_packages.py boots the real systemd."""

import os
import re
import signal
import socket

from harness import settings
from harness.case import Case, main
from harness.waiting import until


def wait_for_line(node, text):
    until(lambda: text in node.output.read_text(), settings.timeout(30), node.tail)


class Manager:
    """The socket to which a node sends its notifications."""

    def __init__(self, node, name, **variables):
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.socket.bind(name.replace("@", "\0"))
        self.socket.settimeout(settings.timeout(30))
        node.environment = {"NOTIFY_SOCKET": name, **variables}

    def receive(self):
        return dict(line.split("=", 1) for line in self.socket.recv(4096).decode().splitlines())

    def wait(self, status):
        """Return the first message whose status begins with this pattern."""
        return until(
            lambda: re.match(status, (message := self.receive())["STATUS"]) and message, settings.timeout(30), status
        )


class Service(Case):
    def manager(self, node, name=None, **variables):
        manager = Manager(node, name or f"@lockstep-test-{os.getpid()}", **variables)
        self.addCleanup(manager.socket.close)
        return manager

    def test_a_node_is_ready_without_a_leader_and_then_reports_the_cluster_health(self):
        cluster = self.cluster()
        n1, n2, n3 = cluster.nodes
        manager = self.manager(n1, WATCHDOG_USEC="3000000")
        n1.start()
        self.assertEqual(
            manager.receive(),
            {
                "READY": "1",
                "STATUS": "No cluster yet; waiting for n2 and n3. n1 has an empty data directory, and has found no "
                'cluster "system".',
                "WATCHDOG": "1",
            },
        )
        self.assertEqual(n1.get("/livez")[0], 200)

        def follows():
            cluster.hand_over(n2)
            return manager.receive()["STATUS"] == "Working normally; n1 follows n2"

        cluster.start()
        until(follows, settings.timeout(30), n1.tail)
        n1.popen.send_signal(signal.SIGHUP)  # systemctl reload; there is nothing to read again without TLS
        n3.kill()
        manager.wait(r"Working, with a problem.*\. n3 does not answer")

        n1.popen.terminate()
        self.assertEqual(manager.wait("Stopping")["STOPPING"], "1")
        self.assertEqual(n1.wait_exit(), 0)

    def test_a_manager_that_does_not_read_or_cannot_be_reached_holds_no_node_up(self):
        cluster = self.cluster(nodes=2)
        n1, n2 = cluster.nodes
        self.manager(n1, WATCHDOG_USEC="3000")  # a message each millisecond fills the queue before there is a leader
        n2.environment = {"NOTIFY_SOCKET": "vsock:2:1234"}
        cluster.start().settled().write(b"put a 1")
        wait_for_line(n2, "the service manager will not learn that this node is ready")

    def test_the_watchdog_of_another_process_is_not_fed(self):
        node = self.cluster(nodes=1)["n1"]
        folder = os.open(self.directory, os.O_PATH)  # the whole path may be too long for a socket
        self.addCleanup(os.close, folder)
        manager = self.manager(
            node, f"/proc/{os.getpid()}/fd/{folder}/notify", WATCHDOG_USEC="600000", WATCHDOG_PID="1"
        )
        node.start()
        self.assertEqual(sorted(manager.receive()), ["READY", "STATUS"])

    def test_an_unknown_own_name_is_a_failure_after_which_systemd_tries_again(self):
        node = self.cluster(nodes=1)["n1"]
        for variable in ("LOCKSTEP_LISTEN_CLIENT", "LOCKSTEP_LISTEN_PEER"):
            # A label has at most 63 letters, so no name server is asked.
            node.environment = {variable: "x" * 64 + ".invalid:7401", "LOCKSTEP_INSECURE": "true"}
            node.start()
            self.assertEqual(node.wait_exit(), 1)
            self.assertIn("cannot resolve it", node.last_message())

    def test_only_a_wrong_setting_of_tls_makes_systemd_give_up(self):
        cluster = self.cluster(nodes=1, tls=True)
        node, certificate = cluster["n1"], cluster.directory / "tls/n1.pem"
        whole = certificate.read_bytes()
        for words, spoil in (
            ("incomplete", lambda: certificate.write_bytes(whole[:200])),
            ("cannot be read", certificate.unlink),
        ):
            spoil()
            node.start()
            self.assertEqual(node.wait_exit(), 1)
            self.assertIn(words, node.last_message())
        certificate.write_bytes(whole)
        cluster.config.write_text(cluster.config.read_text().replace('"monitor"', '"monitr"'))
        node.start()
        self.assertEqual(node.wait_exit(), 2)

    def test_only_lines_for_the_journal_have_a_priority_and_no_time(self):
        direct, redirected = self.cluster(nodes=2).nodes
        direct.output.touch()
        stream = direct.output.stat()
        for node in (direct, redirected):
            node.environment = {"JOURNAL_STREAM": f"{stream.st_dev}:{stream.st_ino}"}
            node.start()
        wait_for_line(redirected, "Z info n2 server: started: ")
        wait_for_line(direct, "<6>n1 server: started: ")
        self.assertRegex(direct.output.read_text(), r"\A(<[346]>n1 .*\n)+\Z")


if __name__ == "__main__":
    main()
