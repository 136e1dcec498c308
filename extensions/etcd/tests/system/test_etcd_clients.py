# SPDX-License-Identifier: Apache-2.0
"""etcdctl and three client libraries for etcd, unchanged, on a cluster of etcd-api."""

import json
import queue
import re
import subprocess
import urllib.error
import urllib.request

import etcd3
import etcd3gw
import etcd3gw.watch

from harness import node as javascript
from harness import process, settings
from harness.case import Case, full_length_only, main
from harness.cluster import STEADY
from harness.waiting import until

SECONDS = settings.timeout(30)


class Etcdctl(Case):
    def connect(self, cluster, identity=None):
        self.nodes = cluster
        self.program = [
            "etcdctl",
            "--endpoints",
            ",".join(cluster.endpoints()),
            f"--dial-timeout={SECONDS}s",
            f"--command-timeout={SECONDS}s",
        ]
        if identity:
            self.program += ["--cacert", identity.ca, "--cert", identity.certificate, "--key", identity.key]

    def etcdctl(self, *words, stdin="", code=0):
        ended, out, errors = process.run([*self.program, *words], 2 * SECONDS, stdin=stdin.encode())
        self.assertEqual(ended, code, out + errors)
        return out + errors

    def background(self, name, *words):
        """Start etcdctl. Returns the process, and a function that waits until the output matches a pattern."""
        output = self.nodes.directory / f"{name}.out"
        popen = process.start([*self.program, *words], output)
        self.addCleanup(process.end, popen)
        return popen, lambda pattern: until(
            lambda: re.fullmatch(pattern, output.read_text()), SECONDS, output.read_text
        )

    def check_keys(self):
        self.assertEqual(self.etcdctl("put", "fruit/a", "apple"), "OK\n")
        self.assertEqual(self.etcdctl("put", "fruit/b", "banana"), "OK\n")
        self.assertEqual(self.etcdctl("get", "--prefix", "fruit/"), "fruit/a\napple\nfruit/b\nbanana\n")
        txn = 'value("fruit/a") = "apple"\n\nput fruit/a apricot\n\nget fruit/a\n\n'
        self.assertEqual(self.etcdctl("txn", stdin=txn), "SUCCESS\n\nOK\n")
        self.assertEqual(self.etcdctl("txn", stdin=txn), "FAILURE\n\nfruit/a\napricot\n")
        self.assertEqual(self.etcdctl("get", "fruit/a", "--rev=3"), "fruit/a\napple\n")

        _, shows = self.background("watch", "watch", "--prefix", "fruit/", "--rev=3")
        earlier = "PUT\nfruit/b\nbanana\nPUT\nfruit/a\napricot\n"
        shows(earlier)
        self.assertEqual(self.etcdctl("del", "fruit/b"), "1\n")
        shows(earlier + "DELETE\nfruit/b\n\n")

    def check_leases(self):
        lease = re.fullmatch(r"lease (\w+) granted with TTL\(600s\)\n", self.etcdctl("lease", "grant", "600"))[1]
        self.etcdctl("put", "leased", "yes", f"--lease={lease}")
        self.assertEqual(
            self.etcdctl("lease", "keep-alive", "--once", lease), f"lease {lease} keepalived with TTL(600)\n"
        )
        self.assertRegex(
            self.etcdctl("lease", "timetolive", "--keys", lease), r"remaining\(\d{3}s\), attached keys\(\[leased\]\)"
        )
        self.assertEqual(self.etcdctl("lease", "list"), f"found 1 leases\n{lease}\n")
        self.assertEqual(self.etcdctl("lease", "revoke", lease), f"lease {lease} revoked\n")
        self.assertEqual(self.etcdctl("get", "leased"), "")

    def wait_for_contenders(self, name, count):
        until(
            lambda: len(self.etcdctl("get", "--prefix", "--keys-only", name).split()) == count,
            SECONDS,
            f"{count} contenders",
        )

    def check_lock(self):
        first, first_shows = self.background("first", "lock", "mutex")
        first_shows(r"mutex/\w+\n+")
        _, second_shows = self.background("second", "lock", "mutex")
        self.wait_for_contenders("mutex", 2)
        second_shows("")
        first.terminate()
        second_shows(r"mutex/\w+\n+")

    def check_election(self):
        ann, ann_shows = self.background("ann", "elect", "chair", "ann")
        ann_shows(r"chair/\w+\nann\n")
        _, observer_shows = self.background("observer", "elect", "--listen", "chair")
        self.background("bob", "elect", "chair", "bob")
        self.wait_for_contenders("chair", 2)
        observer_shows(r"chair/\w+\nann\n")
        ann.terminate()
        observer_shows(r"chair/\w+\nann\nchair/\w+\nbob\n")

    def check_members(self, scheme):
        members = json.loads(self.etcdctl("member", "list", "-w", "json"))["members"]
        self.assertEqual(
            {member["name"]: member["clientURLs"] for member in members},
            {node.name: [f"{scheme}://{node.client_endpoint}"] for node in self.nodes.nodes},
        )
        ids = {member["name"]: member["ID"] for member in members}
        leader = self.nodes.ready()
        statuses = {
            row["Endpoint"]: row["Status"] for row in json.loads(self.etcdctl("endpoint", "status", "-w", "json"))
        }
        self.assertEqual(
            {endpoint: (status["header"]["member_id"], status["leader"]) for endpoint, status in statuses.items()},
            {node.client_endpoint: (ids[node.name], ids[leader.name]) for node in self.nodes.nodes},
        )
        self.assertEqual(self.etcdctl("endpoint", "health", "--cluster").count(" is healthy"), 3)

    def check_unserved(self):
        for words, advice in (("user list", "lockstep cert client"), ("member remove 1", "lockstep member")):
            self.assertRegex(self.etcdctl(*words.split(), code=1), f"code = Unimplemented desc = etcd-api: .*{advice}")
        self.assertEqual(self.etcdctl("--user", "ann:secret", "put", "a", "b")[:3], "OK\n")
        node = self.nodes.nodes[0]
        self.assertRegex(str(node.get("/v2/keys")), "404.*only the v3 API")
        self.assertRegex(str(node.get("/v3/auth/status")), '200.*},"authRevision":"1"}')

    def check_probes(self):
        """The probes of kubeadm. This stops the quorum."""
        node, *others = self.nodes.nodes
        startup, liveness = "/health?serializable=false", "/health?exclude=NOSPACE&serializable=true"
        for path in "/health", startup, liveness:
            self.assertEqual(node.get(path), (200, '{"health":"true"}\n'))
        self.assertEqual(node.get("/version?serializable=true")[0], 400)

        for other in others:
            other.kill()
        until(lambda: node.readyz()[0] != 200, SECONDS, "the node notices")
        self.assertEqual(node.get(liveness)[0], 200)

        url = f"http://{node.client_endpoint}{startup}"
        with self.assertRaises(urllib.error.HTTPError):
            urllib.request.urlopen(urllib.request.Request(url, headers={"Grpc-Timeout": "200m"}), timeout=SECONDS)

    def check_all(self, scheme):
        self.check_keys()
        self.check_leases()
        self.check_lock()
        self.check_election()
        self.check_members(scheme)

    def test_keys_watches_leases_locks_elections_and_members_work(self):
        cluster = self.cluster(machine="etcd-api")
        cluster.start_steady()
        cluster.ready()
        self.connect(cluster)
        self.check_all("http")
        self.check_unserved()
        self.check_probes()

    def test_the_metrics_have_the_figures_of_the_store_also_after_a_restart(self):
        def wait_for_figures():
            lines = [
                f"lockstep_app_etcd_{figure}" for figure in ("revision 4", "compacted_revision 3", "keys 2", "leases 1")
            ]
            until(lambda: set(lines) <= set(node.get("/metrics")[1].splitlines()), SECONDS, f"{lines}")
            self.assertGreater(node.metric("app_etcd_history_bytes"), 0)

        self.connect(self.cluster(nodes=1, machine="etcd-api").start())
        node = self.nodes.ready()
        for words in ("put a 1", "put b 1", "put b 2", "compact 3", "lease grant 600"):
            self.etcdctl(*words.split())
        wait_for_figures()
        node.terminate()
        node.start()
        self.nodes.ready()
        wait_for_figures()

    @full_length_only
    def test_the_same_works_with_a_certificate_that_has_the_permissions(self):
        cluster = self.cluster(machine="etcd-api", tls=True)
        writer, reader = cluster.grant("writer", ["read", "write"]), cluster.grant("reader", ["read"])
        cluster.start_steady()
        cluster.ready()
        self.connect(cluster, writer)
        self.check_all("https")
        self.connect(cluster, reader)
        self.assertEqual(self.etcdctl("get", "fruit/a"), "fruit/a\napricot\n")
        self.assertIn('lacks the permission "write"', self.etcdctl("put", "fruit/a", "avocado", code=1))


class Libraries(Case):
    def setUp(self):
        super().setUp()
        self.nodes = self.cluster(machine="etcd-api", sections=STEADY).start()

    def lose_the_leader(self, connect, watch, time_to_live):
        """The Python libraries know one address.

        So the program at the lost node goes on with a client for another node. watch(client, prefix, **options) returns
        a queue of the changes, each as key and revision.
        """
        leader = self.nodes.ready()
        lost, kept, other = map(connect, [leader, *self.nodes.followers(leader)])
        lock = kept.lock("job", ttl=600)
        self.assertTrue(lock.acquire())
        lease = kept.lease(600)
        unbroken, broken = watch(kept, "a/"), watch(lost, "a/")
        lost.put("a/1", "before", lease=lease)
        key, revision = broken.get(timeout=SECONDS)
        self.assertEqual(key, b"a/1")
        abandoned = lost.lease(2)

        leader.kill()
        self.nodes.settled()
        other.put("a/2", "after")
        resumed = watch(other, "a/", start_revision=revision + 1)
        lease.refresh()
        self.assertGreater(time_to_live(other, lease), 300)
        lease.revoke()
        self.assertEqual([unbroken.get(timeout=SECONDS)[0] for _ in range(3)], [b"a/1", b"a/2", b"a/1"])
        self.assertEqual([resumed.get(timeout=SECONDS)[0] for _ in range(2)], [b"a/2", b"a/1"])

        lock.refresh()
        self.assertTrue(lock.is_acquired())
        self.assertTrue(lock.release())
        self.assertTrue(other.lock("job", ttl=600).acquire())
        self.assertFalse(lock.is_acquired())
        until(lambda: time_to_live(other, abandoned) == -1, SECONDS, "the abandoned lease expires")

    def test_python3_etcd3_keeps_its_lock_lease_and_watch_when_the_leader_is_lost(self):
        def watch(client, prefix, **options):
            def changed(response):
                for event in getattr(response, "events", ()):  # a lost node causes an error instead
                    changes.put((event.key, event.mod_revision))

            changes = queue.Queue()
            client.add_watch_prefix_callback(prefix, changed, **options)
            return changes

        self.lose_the_leader(
            lambda node: etcd3.client(node.host, node.client_port, timeout=SECONDS),
            watch,
            lambda client, lease: client.get_lease_info(lease.id).TTL,
        )

    def test_python3_etcd3gw_keeps_its_lock_lease_and_watch_when_the_leader_is_lost(self):
        def watch(client, prefix, **options):
            changes = queue.Queue()
            etcd3gw.watch.Watcher(
                client,
                prefix,
                lambda event: changes.put((event["kv"]["key"], int(event["kv"]["mod_revision"]))),
                range_end=prefix[:-1] + "0",
                **options,
            )
            return changes

        self.lose_the_leader(
            lambda node: etcd3gw.Etcd3Client(node.host, node.client_port, api_path="/v3/"),
            watch,
            lambda client, lease: int(
                client.post(client.get_url("/kv/lease/timetolive"), json={"ID": lease.id}).get("TTL", 0)
            ),
        )

    def test_npm_etcd3_keeps_its_lock_lease_and_watch_while_each_node_is_lost_in_turn(self):
        self.nodes.settled()
        program = javascript.installed("extensions/etcd/tests/system/etcd_client")
        command = process.dies_with_us(["node", program / "survive.js", *self.nodes.endpoints()])
        client = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.addCleanup(process.end, client)
        self.assertEqual(client.stdout.readline(), "ok\n")
        for node in self.nodes.nodes:
            node.kill()
            print(file=client.stdin, flush=True)
            self.assertEqual(client.stdout.readline(), "ok\n", f"without {node.name}")
            node.start()
            self.nodes.settled()
        client.communicate(timeout=SECONDS)
        self.assertEqual(client.returncode, 0)


if __name__ == "__main__":
    main()
