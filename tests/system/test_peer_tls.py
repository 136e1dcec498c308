# SPDX-License-Identifier: Apache-2.0
"""TLS between real nodes: the rules P1 to P6 of docs/security.md. The clients use plain text here."""
import pathlib
import shutil
import signal
import time

from harness import peer, settings
from harness.api import APPLIED
from harness.case import Case, main, say
from harness.cluster import STEADY, Office, until
from harness.tls import Authority, Identity

LIGHT = dict(unary=0, streams=0, readers=1)  # a worker stays at each node, so followers forward


def wait_logged(node, text, times=1):
    until(lambda: node.output.read_text().count(text) >= times, settings.patience(60), lambda: f"{text}\n{node.tail()}")


def links(node):
    return {m.name: m for m in node.status_now().members if m.name != node.name}


def wait_connected(cluster):
    until(lambda: all(m.connected for n in cluster.nodes for m in links(n).values()), settings.patience(30), cluster.tails)


def sockets(cluster):
    """The inodes of the connections that the peer ports have accepted."""
    addresses = {f"0100007F:{node.peer_port:04X}" for node in cluster.nodes}
    rows = [line.split() for line in pathlib.Path("/proc/net/tcp").read_text().splitlines()]
    return {row[9] for row in rows if row[1] in addresses and row[3] == "01"} - {"0"}


class PeerCase(Case):
    def secured(self, **options):
        cluster = self.cluster(**options)
        cluster.secure(clients="accept")
        return cluster


class Changes(PeerCase):
    def test_three_rolling_restarts_turn_tls_on(self):  # P2
        cluster = self.cluster().start()
        cluster.settled()
        cluster.secure(clients="accept")
        with self.load(cluster, **LIGHT) as load:
            for mode in ("accept", "prefer", "require"):
                cluster.sections["tls"]["peers"] = mode
                cluster.write_config()
                for node in cluster.nodes:
                    self.assertEqual(node.terminate(), 0)
                    load.wait_writable(time.monotonic(), settings.patience(30))  # needs both other nodes
                    node.start()
                    wait_connected(cluster)
                self.assertEqual("tls.peers" in " ".join(node.status_now().warnings), mode != "require")
        times = sorted(c.ended for c in load.commands if c.outcome == APPLIED)
        say(f"longest time without an acknowledgement: {max(b - a for a, b in zip(times, times[1:])) * 1e3:.0f} ms")
        self.judge(cluster, load)

    def reload(self, cluster):
        """Wait until every connection between the nodes has been replaced."""
        before = sockets(cluster)
        self.assertTrue(before)
        counts = [node.output.read_text().count("certificates reloaded") for node in cluster.nodes]
        for file in cluster.authority.folder.iterdir():
            shutil.copy(file, cluster.directory / "tls")
        for node, count in zip(cluster.nodes, counts):
            node.popen.send_signal(signal.SIGHUP)
            wait_logged(node, "certificates reloaded", count + 1)
        until(lambda: not before & sockets(cluster), settings.patience(30), cluster.tails, pause=0.1)

    def test_replacing_the_ca_and_all_certificates_fails_no_call(self):  # P5
        cluster = self.secured(sections=STEADY)
        cluster["n3"].environment["LOCKSTEP_TRANSPORT_SHARED_MEMORY"] = "off"
        authority = cluster.authority
        authority.folder = shutil.copytree(authority.folder, cluster.directory / "new")
        office = Office(cluster.start().settled())
        wait_connected(cluster)
        with self.load(cluster, **LIGHT, deadline=settings.patience(30)) as load:
            load.wait_found()
            authority.cert("ca", "--rotate")
            self.reload(cluster)
            for node in cluster.nodes:
                authority.node(node.name, "--new-key")
            self.reload(cluster)
            authority.cert("ca", "--retire")
            self.reload(cluster)
            load.wait_acknowledged(50)
        office.check_kept()
        self.assertEqual([c.why for c in load.commands if c.outcome != APPLIED], [])
        self.judge(cluster, load)

    def test_a_leader_whose_certificate_expires_is_out_until_it_is_renewed(self):  # P4
        cluster = self.secured().start()
        expiring = cluster.settled()
        others = cluster.followers(expiring)
        until(lambda: all(m.path == "shared memory" for m in links(cluster.leader()).values()), settings.patience(30), cluster.tails)
        cluster.authority.node(expiring.name, "--valid", "6s")
        for node in others:
            wait_logged(node, f"{expiring.name} is disconnected: the certificate of node {expiring.name}")
            until(lambda: "expired" in links(node)[expiring.name].note, settings.patience(30), node.tail)
        until(lambda: not any(m.connected or m.path == "shared memory" for m in links(expiring).values()), settings.patience(30),
              expiring.tail)
        written = cluster.leader(among=others).write(b"put a 1")
        self.assertLess(expiring.status_now().commit_index, written.index)
        wait_logged(expiring, "refused our certificate")
        cluster.authority.node(expiring.name)
        cluster.wait_equal()

    def test_members_are_added_and_replaced(self):
        cluster = self.secured().start()
        cluster.settled()
        node = cluster.newcomer("n4")
        self.addCleanup(node.close)
        node.start()
        node.status_now()
        addresses = "--client", node.client_endpoint, "--peer", node.peer_endpoint
        self.assertIn("n5 cannot join: the other end is node n4", cluster.member("add", "n5", *addresses)[2])
        self.assertEqual(cluster.member("add", "n4", *addresses)[0], 0)
        cluster.nodes.append(node)
        node.kill()
        shutil.rmtree(node.data)
        node.start()
        self.assertEqual(cluster.member("replace", "n4")[0], 0)
        cluster.wait_equal()


class Hostile(PeerCase):
    def test_a_true_hello_is_worthless_without_the_certificate_of_its_member(self):  # P1, P6
        seconds = settings.patience(20)
        cluster = self.cluster(nodes=2).start()
        cluster.wait_equal()
        victim = cluster["n1"]
        victim.kill()
        hello = peer.overhear(victim.host, victim.peer_port, seconds)
        cluster.stop()
        client = cluster.secure(clients="accept")
        ours = cluster.authority
        forged, foreign = (Authority(cluster.directory / name, name).node("n2") for name in (cluster.name, "other"))
        with client.ca.open("a") as file:  # the two clusters trust the same CAs
            file.write(foreign.ca.read_text())
        forged.ca = foreign.ca = client.ca
        victim.start()
        victim.status_now()
        for identity, reason in [(None, "sent plain text"), (ours.nobody, "has no certificate"),
                                 (client, "client admin of cluster system, not a node"), (forged, "not in our CA file"),
                                 (foreign, "node n2 of cluster other, but our certificate is for cluster system")]:
            with self.assertRaises(OSError):
                peer.greet(victim, hello, seconds, identity)
            wait_logged(victim, reason)
        n2, n3 = Identity(ours.folder, "n2"), ours.node("n3")
        for identity, name, reason in [(n3, "n2", "the certificate is of node n3"),
                                       (n3, "n3", "n3 has the member id of a node with another name"), (n2, "n2", "")]:
            connection, accepted, said, _ = peer.greet(victim, {**hello, "name": name}, seconds, identity)
            connection.close()
            self.assertEqual(accepted, identity is n2, said)
            self.assertIn(reason, said)
        cluster.start().wait_equal()
        cluster.stop()
        self.assertEqual((victim.data / "refusals.log").read_text().count('"call":"peer handshake"'), 6)


if __name__ == "__main__":
    main()
