# SPDX-License-Identifier: Apache-2.0
"""Shards as an operator sees them: status, metrics and problems, `lockstep local`, and the relay with its
certificate. runner/1 is in shard 1, and runner/2 in shard 2."""
import json
import os
import pathlib
import re
import signal

import grpc

from harness import ports, process, settings
from harness.api import Client
from harness.case import Case, main
from harness.cluster import Node
from harness.shards import Shards, bucket_of, relays_of
from harness.waiting import until
from test_machine import build
from test_metrics import metrics, wait_for

OPERATOR, RELAY = 2**64 - 1, 2**64 - 3
PASS = 'pass {"to":2}'
SOON_STUCK = {"runner": {"stuck_after": "1s"}}


def runners(directory):
    return build(settings.SOURCE / "tests/system/runners.c", f"{directory}/runners.so")


def wait(condition, what):
    return until(condition, settings.timeout(60), what)


def wait_for_baton(run):
    """run: takes the words of a command of lockstep, and returns its exit code, output and errors."""
    wait(lambda: '"batons":1' in run("show", "runner/2", "-o", "json")[1], lambda: run("show", "runner/2"))


def see_problems(node, *codes):
    """Wait until the node shows exactly these problems, also in its metrics. Returns their texts."""
    def problems():
        return {problem["code"]: problem["text"] for problem in json.loads(node.get("/status.json")[1])["problems"]}

    def seen():
        raised = re.findall(r'^lockstep_problem\{code="(\w+)",.*\} 1$', node.get("/metrics")[1], re.MULTILINE)
        return sorted(texts := problems()) == sorted(raised) == sorted(codes) and [texts]
    node.status_now()
    return wait(seen, problems)[0]


class SecureShards(Shards):
    """As docs/security.md says: one CA and one cluster name, and other names for the nodes of each shard."""

    def start_cluster(self, name):
        cluster = self.case.cluster(directory=pathlib.Path(self.case.directory, name), **self.options)
        port = ports.free_base()
        node, = cluster.nodes = [Node(cluster, f"{name}n1", ports=(port, port + 100))]
        node.monitor = node.environment["LOCKSTEP_LISTEN_MONITOR"] = f"127.0.0.1:{port + 200}"
        if self.clusters:
            first = self[1]
            cluster.authority, cluster.identity, cluster.sections = first.authority, first.identity, first.sections
            (cluster.directory / "tls").symlink_to(first.authority.folder)
            cluster.authority.node(node.name)
        else:
            cluster.identity = cluster.secure()
            cluster.sections["access"]["relay"] = ["read", "write", "shard"]
        cluster.write_config()
        cluster.start().settled()
        return cluster


def two_shards(case, kind=Shards, **options):
    shards = kind(case, **{"nodes": 1, "machine": runners(case.directory), "sections": SOON_STUCK, **options})
    shards.add()
    return shards, shards[1].nodes[0], shards[2].nodes[0]


class Problems(Case):
    def test_status_and_metrics_show_the_shards_a_pause_and_a_shard_that_is_down(self):
        shards, one, two = two_shards(self)
        shards.move("runner/2", 2)
        for number, node, buckets in ((1, one, 1023), (2, two, 1)):
            wait_for(node, "shard_buckets", lambda count: count == buckets)
            self.assertEqual(metrics(node)[f'shard_info{{application_id="{one.status_now().cluster_id:016x}",shard="{number}"}}'], 1)
        status = shards.lockstep("status")
        self.assertRegex(status, "^s1, shard 1: working normally")
        self.assertIn("This shard is serving. It has 1,023 of the 1,024 buckets.", status)
        self.assertRegex(status, f"\n +1 +1,023 +{one.client_endpoint}\n +2 +1 +{two.client_endpoint}\n")

        shards.lockstep("shard", "pause")
        shards.lockstep("propose", "runner/1 " + PASS)
        wait_for(one, "shard_outbox_stalled_seconds", lambda seconds: seconds > 1)
        self.assertIn("1 message waits", see_problems(one, "shards_paused")["shards_paused"])
        see_problems(two, "shards_paused")
        self.assertIn("Messages for other shards: 1.", " ".join(shards.lockstep("status").split()))

        shards.lockstep("shard", "resume")
        wait_for_baton(shards.run)
        see_problems(one)
        two.kill()
        shards.lockstep("propose", "runner/1 " + PASS)
        see_problems(one, "shard_stuck")
        shards.lockstep("propose", f".give {bucket_of('runner/3')} 0 2", "--entity", OPERATOR)
        wait(lambda: "A bucket has been moving" in str(one.warnings()), one.warnings)
        see_problems(one, "shard_stuck")
        found = metrics(one)
        self.assertEqual([found[f"shard_{name}"] for name in ("known_shards", "buckets", "moves", "outbox_messages")], [2, 1022, 1, 1])
        self.assertEqual((one.readyz()[0], found["cluster_works"]), (200, 1))

        two.start()
        see_problems(one)
        wait_for(two, "shard_buckets", lambda count: count == 2)

    def test_a_recovered_shard_is_fenced_until_it_rejoins_and_a_removed_one_says_so(self):
        shards, one, two = two_shards(self)
        shards.move("runner/2", 2)
        shards[2].stop()
        code, _, errors = process.run([settings.PROGRAM, "recover", "--confirm", "s2", "--config", two.config, "--node", two.name])
        self.assertEqual(code, 0, errors)
        shards[2].start().settled()
        see_problems(two, "shard_fenced")
        self.assertEqual([metrics(two)[f"shard_{name}"] for name in ("fenced", "buckets")], [1, 0])
        wait(lambda: two.readyz()[0] == 200, two.readyz)
        shards.lockstep("shard", "rejoin")
        see_problems(two)
        wait_for(two, "shard_buckets", lambda count: count == 1)

        shards.lockstep("shard", "remove", 2)
        wait(lambda: "This shard is removed." in shards.lockstep("status", shard=2), "status says that the shard is removed")
        wait(lambda: two.client_endpoint not in shards.lockstep("status"), "status leaves the shard out")


class Relay(Case):
    def relay_of(self, node):
        return wait(lambda: relays_of(node), node.tail)[0]

    def test_only_the_leader_of_a_shard_has_a_relay_which_ends_with_its_node(self):
        shards = Shards(self, nodes=2, machine=runners(self.directory))
        first = shards[1].settled()
        second, = shards[1].followers(first)
        self.assertEqual(relays_of(first), [])
        self.assertFalse([name for name in metrics(first) if name.startswith("shard_")])
        shards.add(shards.start_cluster("s2", nodes=1))
        shards[1].hand_over(first)
        killed = self.relay_of(first)
        os.kill(killed, signal.SIGKILL)
        wait(lambda: relays_of(first) not in ([], [killed]), first.tail)

        wait(lambda: shards[1].hand_over(second) or (relays_of(second) and not relays_of(first)), shards[1].tails)
        for node, end in ((second, Node.kill), (shards[2].nodes[0], Node.terminate)):
            relay = self.relay_of(node)
            end(node)
            wait(lambda: not process.is_alive(relay), "the relay ends")

    def test_with_tls_the_relay_needs_its_certificate_and_the_permission_shard(self):
        shards, one, two = two_shards(self, SecureShards)
        shards.lockstep("propose", f".give {bucket_of('runner/2')} 0 2", "--entity", OPERATOR)
        see_problems(one, "shard_stuck")
        self.assertEqual(len(re.findall(r"relay cannot read \S*tls/relay.pem: No such file.*'lockstep cert client relay'",
                                        one.output.read_text())), 1)

        shards[1].authority.client("relay", "--valid", "11m")  # less than a sixth, since the certificate began an hour ago
        self.assertIn("relay expires on", see_problems(one, "certificate_expiring")["certificate_expiring"])
        relay = shards[1].authority.client("relay")
        see_problems(one)
        shards.lockstep("propose", "runner/1 " + PASS)
        wait_for_baton(shards.run)

        for call in (two.client.propose, two.client.query):  # the client admin has all other permissions
            with self.assertRaises(grpc.RpcError) as caught:
                call(b".gossip", entity=RELAY)
            self.assertEqual(caught.exception.code(), grpc.StatusCode.PERMISSION_DENIED)
            self.assertIn('lacks the permission "shard"', caught.exception.details())
        with Client(two.client_endpoint, identity=relay) as client:
            self.assertRegex(client.query(b".gossip", entity=RELAY).reply, rb"^\.news")
        self.assertNotRegex(two.read(b".gossip").reply, rb"^\.news")


class Local(Case):
    def start_local(self, *words):
        """Returns the process, and a function that runs a command at its first shard."""
        output = pathlib.Path(self.directory, "local.out")
        output.write_text("")
        local = process.start([settings.PROGRAM, "local", "--dir", f"{self.directory}/data", "-o", "json", *words], output)
        self.addCleanup(process.end, local)
        wait(lambda: local.poll() is not None or re.search(r'"writable".*\n', output.read_text()), output.read_text)
        self.assertIsNone(local.poll(), output.read_text())
        ready = json.loads(re.search(r'.*"writable".*', output.read_text())[0])
        files = {f"LOCKSTEP_{name.upper()}": ready[name] for name in ("ca", "certificate", "key") if ready[name]}
        return local, lambda *words: process.run([settings.PROGRAM, *words, "--to", ready["endpoints"], "--timeout", "2m"],
                                                 settings.timeout(120), files)

    def check(self, *flags):
        words = ["--shards", 2, "--nodes", 1, "--machine", runners(self.directory), "--durability", "os", "--port", ports.free_base()]
        local, run = self.start_local(*words, *flags)
        sender = next(f"runner/{key}" for key in range(3, 99) if bucket_of(f"runner/{key}") // 512 != bucket_of("runner/2") // 512)
        self.assertEqual(run("propose", f"{sender} {PASS}")[0], 0)
        for words in (words, [], None):  # again with the same flags, and then without any
            wait_for_baton(run)
            rows = map(json.loads, run("shard", "list", "-o", "json")[1].splitlines())
            self.assertEqual([(row["shard"], row["buckets"], row["entities"]) for row in rows], [(1, 512, 1), (2, 512, 1)])
            local.terminate()
            self.assertEqual(local.wait(settings.timeout(30)), 0)
            if words is not None:
                local, run = self.start_local(*words)

    def test_shards_are_made_and_continued(self):
        self.check()

    def test_shards_with_tls_are_made_and_continued(self):
        self.check("--tls")


if __name__ == "__main__":
    main()
