# SPDX-License-Identifier: Apache-2.0
"""TLS between real nodes: the P rules of transport/README.md. The clients use plain text here."""

import shutil
import signal

from harness import peer, ports, process, settings
from harness.api import APPLIED
from harness.case import Case, full_length_only, main
from harness.cluster import Office, until
from harness.tls import Authority, Identity


def wait_logged(node, text, times=1):
    until(
        lambda: node.output.read_text().count(text) >= times,
        settings.timeout(60),
        lambda: f"{text}\n{node.tail()}",
        pause=0.05,
    )


def wait_connected(cluster):
    until(lambda: all(all(n.paths().values()) for n in cluster.nodes), settings.timeout(30), cluster.tails)


def connections(cluster):
    return {(node.name, origin) for node in cluster.nodes for origin in ports.accepted(node.peer_port)}


class PeerCase(Case):
    def secured(self, **options):
        cluster = self.cluster(**options)
        cluster.secure(clients="accept")
        return cluster


class Changes(PeerCase):
    @full_length_only
    def test_three_rolling_restarts_turn_tls_on(self):  # P2
        cluster = self.cluster().start()
        cluster.settled()
        cluster.secure(clients="accept")
        for mode in ("accept", "prefer", "require"):
            cluster.sections["tls"]["peers"] = mode
            cluster.write_config()
            for node in cluster.nodes:
                self.assertEqual(node.terminate(), 0)
                cluster.leader().write(f"put {mode} {node.name}".encode())  # needs both other nodes
                node.start()
                wait_connected(cluster)
            until(lambda: ("tls.peers" in " ".join(node.warnings())) == (mode != "require"), settings.timeout(30), mode)
        cluster.wait_equal()
        cluster.wait_hashes()

    def reload(self, cluster):
        """Wait until every connection between the nodes has been replaced."""
        before = connections(cluster)
        self.assertTrue(before)
        counts = [node.output.read_text().count("certificates reloaded") for node in cluster.nodes]
        for file in cluster.authority.folder.iterdir():
            shutil.copy(file, cluster.directory / "tls")
        for node, count in zip(cluster.nodes, counts):
            node.popen.send_signal(signal.SIGHUP)
            wait_logged(node, "certificates reloaded", count + 1)
        until(lambda: not before & connections(cluster), settings.timeout(30), cluster.tails, pause=0.1)

    def test_replacing_the_ca_and_all_certificates_fails_no_call(self):
        cluster = self.secured()
        cluster["n3"].environment["LOCKSTEP_TRANSPORT_SHARED_MEMORY"] = "off"
        authority = cluster.authority
        authority.folder = shutil.copytree(authority.folder, cluster.directory / "new")
        office = Office(cluster.start_steady())
        wait_connected(cluster)
        with self.load(
            cluster, unary=0, streams=0, readers=1, deadline=settings.timeout(30)
        ) as load:  # followers forward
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

    @full_length_only
    def test_members_are_added_and_replaced(self):
        cluster = self.secured().start()
        cluster.settled()
        node = cluster.newcomer("n4")
        self.addCleanup(node.close)
        node.start()
        node.status_now()
        addresses = "--client", node.client_endpoint, "--peer", node.peer_endpoint
        self.assertIn("n5 cannot join: the other end is node n4", cluster.member("add", "n5", *addresses)[2])
        cluster.change("add", "n4", *addresses)
        cluster.nodes.append(node)
        node.kill()
        shutil.rmtree(node.data)
        node.start()
        cluster.change("replace", "n4")
        cluster.wait_equal()


class Expiry(PeerCase):
    def test_a_leader_whose_certificate_expires_is_out_until_it_is_renewed(self):  # P4
        cluster = self.secured().start()
        expiring = cluster.settled()
        others = cluster.followers(expiring)
        until(lambda: set(cluster.leader().paths().values()) == {"shared memory"}, settings.timeout(30), cluster.tails)
        cluster.authority.node(expiring.name, "--valid", "8s")  # time for the nodes to renew their connections
        expiring.popen.send_signal(signal.SIGHUP)
        for node in others:
            wait_logged(node, f"{expiring.name} is disconnected: the certificate of node {expiring.name}")
            until(lambda: "expired" in node.view(expiring.name).note, settings.timeout(30), node.tail)
        until(lambda: not any(expiring.paths().values()), settings.timeout(30), expiring.tail)
        written = cluster.leader(among=others).write(b"put a 1")
        self.assertLess(expiring.status_now().commit_index, written.index)
        wait_logged(expiring, "rejected our certificate")
        cluster.authority.node(expiring.name)
        cluster.wait_equal()

    def test_a_revoked_member_is_out_until_it_has_a_new_key(self):  # TL6, P4
        cluster = self.secured().start()
        cluster.settled()
        wait_connected(cluster)
        cluster.authority.cert("revoke", "n3")
        for node in (cluster["n1"], cluster["n2"]):
            wait_logged(node, "n3 is disconnected: the certificate of node n3 of cluster system is revoked")
        client = cluster.authority.client("ops")
        code, _, errors = process.run(
            [
                settings.PROGRAM,
                "status",
                "--to",
                cluster["n3"].client_endpoint,
                *client.flags(),
                "--crl",
                cluster.authority.folder / "ca.crl",
            ]
        )
        self.assertEqual((code, "n3 of cluster system is revoked" in errors), (4, True), errors)
        cluster.authority.node("n3")
        wait_connected(cluster)


class Hostile(PeerCase):
    def test_a_true_peer_handshake_is_worthless_without_the_certificate_of_its_member(self):  # P1
        seconds = settings.timeout(20)
        cluster = self.cluster(nodes=2).start()
        cluster.wait_equal()
        victim = cluster["n1"]
        victim.kill()
        handshake = peer.overhear(victim.host, victim.peer_port, seconds)
        cluster.stop()
        client = cluster.secure(clients="accept")
        ours = cluster.authority
        forged, foreign = (Authority(cluster.directory / name, name).node("n2") for name in (cluster.name, "other"))
        with client.ca.open("a") as file:  # the two clusters trust the same CAs
            file.write(foreign.ca.read_text())
        forged.ca = foreign.ca = client.ca
        victim.start()
        victim.status_now()
        for identity, reason in [
            (None, "sent plain text"),
            (ours.nobody, "has no certificate"),
            (client, "client admin of cluster system, not a node"),
            (forged, "not in our CA file"),
            (foreign, "node n2 of cluster other, but our certificate is for cluster system"),
        ]:
            with self.assertRaises(OSError):
                peer.greet(victim, handshake, seconds, identity)
            wait_logged(victim, reason)
        n2, n3 = Identity(ours.folder, "n2"), ours.node("n3")
        for identity, name, reason in [
            (n3, "n2", "the certificate belongs to node n3"),
            (n3, "n3", "n3 has the member id of a node with another name"),
            (n2, "n2", ""),
        ]:
            connection, accepted, said, _ = peer.greet(victim, {**handshake, "name": name}, seconds, identity)
            connection.close()
            self.assertEqual(accepted, identity is n2, said)
            self.assertIn(reason, said)
        refusals = victim.data / "refusals.log"
        until(
            lambda: refusals.exists() and refusals.read_text().count('"call":"peer handshake"') == 6,
            seconds,
            refusals.read_text,
        )
        cluster.start().wait_equal()
        cluster.stop()

    def test_the_key_of_a_removed_node_is_refused_and_recorded(self):  # P7
        seconds = settings.timeout(20)
        cluster = self.cluster().start()
        cluster.settled()
        cluster["n3"].kill()
        handshake = peer.overhear(cluster["n3"].host, cluster["n3"].peer_port, seconds)
        cluster.change("remove", "n3", "--force")
        cluster.nodes.remove(removed := cluster["n3"])
        cluster.stop()
        cluster.nodes.append(removed)  # its certificate is made, and the file keeps its section
        cluster.secure(clients="accept")
        cluster.nodes.remove(removed)
        self.addCleanup(removed.close)
        leader = cluster.start().settled()
        leader.write(b"put a 1")
        for name, words in (("n3", "n3 was removed"), ("n9", "n9 is neither in")):
            claims = {**handshake, "name": name, "member_id": 0x999, "configuration_index": 1 << 40}
            connection, accepted, said, _ = peer.greet(leader, claims, seconds, cluster.authority.node(name))
            connection.close()
            self.assertEqual((accepted, words in said), (False, True), said)
            wait_logged(leader, f"peer connection from 127.0.0.1 failed: {words}")
            refusals = leader.data / "refusals.log"
            until(lambda: refusals.exists() and words in refusals.read_text(), seconds, words)


if __name__ == "__main__":
    main()
