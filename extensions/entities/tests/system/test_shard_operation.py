# SPDX-License-Identifier: Apache-2.0
"""Shards as an operator sees them: status, metrics and problems, `lockstep local`, and the relay with its
certificate. runner/1 is in shard 1, and runner/2 in shard 2."""

import contextlib
import itertools
import json
import os
import pathlib
import re
import signal
import socket
import ssl
import time

import grpc

from harness import ports, process, settings
from harness.api import CALL_SECONDS, Client, entities_pb2, jobs_pb2, pb, shards_pb2
from harness.case import Case, full_length_only, main
from harness.cluster import Node
from harness.shards import Shards, bucket_of, relays_of
from harness.waiting import until
from test_entities import pumps
from test_machine import build
from test_metrics import metrics, wait_for

PASS = 'pass {"to":2}'
SOON_STUCK = {"runner": {"stuck_after": "1s"}}


def runners(directory):
    return build(settings.SOURCE / "extensions/entities/tests/system/runners.c", f"{directory}/runners.so")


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
    """As the guide to sharding says: one CA and one cluster name, and other names for the nodes of each shard."""

    def start_cluster(self, name):
        cluster = self.case.cluster(directory=pathlib.Path(self.case.directory, name), **self.options)
        port = ports.free_base()
        (node,) = cluster.nodes = [Node(cluster, f"{name}n1", ports=(port, port + 100))]
        node.monitor = node.environment["LOCKSTEP_LISTEN_MONITOR"] = f"127.0.0.1:{port + 200}"
        if self.clusters:
            first = self[1]
            cluster.authority, cluster.identity, cluster.sections = first.authority, first.identity, first.sections
            (cluster.directory / "tls").symlink_to(first.authority.folder)
            cluster.authority.node(node.name)
        else:
            cluster.identity = cluster.secure()
            cluster.sections["access"]["relay"] = ["monitor", "read", "write", "shard"]
        cluster.write_config()
        cluster.start().settled()
        return cluster


def two_shards(case, kind=Shards, **options):
    shards = kind(case, **{"nodes": 1, "machine": runners(case.directory), "sections": SOON_STUCK, **options})
    shards.add()
    return shards, shards[1].nodes[0], shards[2].nodes[0]


class Problems(Case):
    def test_status_and_metrics_show_the_shards_an_interrupted_rejoin_and_a_shard_that_is_down(self):
        shards, one, two = two_shards(self)
        shards.move("runner/2", 2)
        for number, node, buckets in ((1, one, 1023), (2, two, 1)):
            wait_for(node, "shard_buckets", lambda count: count == buckets)
            self.assertEqual(
                metrics(node)[f'shard_info{{application_id="{one.status_now().cluster_id:016x}",shard="{number}"}}'], 1
            )
        status = wait(
            lambda: (
                (text := shards.run("status", "--shard", 1)[1]).startswith("s1, shard 1: working normally") and text
            ),
            lambda: shards.run("status"),
        )
        self.assertIn("This shard is serving. It has 1,023 of the 1,024 buckets.", status)
        self.assertRegex(status, f"\n +1 +1,023 +{one.client_endpoint}\n +2 +1 +{two.client_endpoint}\n")

        shards.hold(1)  # as an interrupted rejoin does
        shards.lockstep("propose", "runner/1 " + PASS)
        wait_for(one, "shard_outbox_stalled_seconds", lambda seconds: seconds > 1)
        self.assertIn("1 message waits", see_problems(one, "shard_rejoining")["shard_rejoining"])
        self.assertIn(
            "Messages for other shards: 1.", " ".join(shards.lockstep("status", "--shard", 1, shard=2).split())
        )
        self.assertRegex(
            shards.lockstep("status", shard=2),
            r"(?s)^runners: 2 shards, [12] with problems\n.*\nshard 1: shard_rejoining, for",
        )

        shards.lockstep("shard", "rejoin")
        wait_for_baton(shards.run)
        see_problems(one)
        wait(lambda: re.search(r"\n +runner +2 ", shards.lockstep("status")), lambda: shards.run("status"))
        two.kill()
        code, _, errors = shards.run("status", "--timeout", f"{settings.timeout(5)}s")
        self.assertEqual((code, "lockstep: shard 2: " in errors), (3, True), errors)
        shards.lockstep("propose", "runner/1 " + PASS)
        see_problems(one, "shard_stuck")
        shards.give("runner/3", 0, 2)
        wait(lambda: "A bucket has been moving" in str(one.warnings()), one.warnings)
        see_problems(one, "shard_stuck")
        found = metrics(one)
        self.assertEqual(
            [found[f"shard_{name}"] for name in ("known_shards", "buckets", "moves", "outbox_messages")],
            [2, 1022, 1, 1],
        )
        self.assertEqual((one.readyz()[0], found["cluster_works"]), (200, 1))

        two.start()
        see_problems(one)
        wait_for(two, "shard_buckets", lambda count: count == 2)

    @full_length_only
    def test_a_recovered_shard_is_fenced_until_it_rejoins_and_a_removed_one_says_so(self):
        shards, one, two = two_shards(self)
        shards.move("runner/2", 2)
        shards[2].stop()
        code, _, errors = process.run(
            [settings.PROGRAM, "recover", "--confirm", "s2", "--config", two.config, "--node", two.name]
        )
        self.assertEqual(code, 0, errors)
        shards[2].start().settled()
        see_problems(two, "shard_fenced")
        self.assertEqual([metrics(two)[f"shard_{name}"] for name in ("fenced", "buckets")], [1, 0])
        wait(lambda: two.readyz()[0] == 200, two.readyz)
        shards.lockstep("shard", "rejoin")
        see_problems(two)
        wait_for(two, "shard_buckets", lambda count: count == 1)

        shards.lockstep("shard", "remove", 2)
        wait(
            lambda: "This shard is removed." in shards.lockstep("status", shard=2),
            "status says that the shard is removed",
        )
        wait(lambda: two.client_endpoint not in shards.lockstep("status", "--shard", 1), "status leaves the shard out")


class WholeApplication(Case):
    def test_an_upgrade_and_the_quota_concern_all_shards_unless_one_is_named(self):
        first, second = pumps(self.directory, 1), pumps(self.directory, 2)
        shards, _, two = two_shards(self, machine=first)

        def versions():
            return [row["version"].split()[-1] for row in shards.objects("shard", "list")]

        shards.lockstep("machine", "upgrade", second, "--shard", 2)
        self.assertEqual(versions(), ["1", "2"])
        wait(lambda: "different versions" in shards.lockstep("status"), lambda: shards.run("status"))
        self.assertIn("give both the same version", shards.run("shard", "rebalance")[2])

        two.terminate()
        self.assertIn(
            "no shard has switched", shards.run("machine", "upgrade", second, "--timeout", f"{settings.timeout(5)}s")[2]
        )
        two.start()
        shards[2].settled()
        self.assertEqual(versions(), ["1", "2"])
        steps = [(step["shard"], step["step"]) for step in shards.objects("machine", "upgrade", second)]
        self.assertEqual((steps, versions()), ([(1, "dry_run"), (2, "dry_run"), (1, "done"), (2, "done")], ["2", "2"]))

        self.assertEqual(shards.objects("state", "quota", "2MiB")[0]["quota"], 4 << 20)
        self.assertEqual(shards.objects("state", "quota", "1MiB", "--shard", 2)[0]["quota"], 1 << 20)
        self.assertEqual(shards.objects("state", "quota")[0]["quota"], 3 << 20)
        self.assertIn("the id already identifies the shard", shards.run("dead-letters", "--drop", 1, "--shard", 2)[2])

        shards[2].stop()  # A fenced shard names no other shards.
        self.assertEqual(
            process.run([settings.PROGRAM, "recover", "--confirm", "s2", "--config", two.config, "--node", two.name])[
                0
            ],
            0,
        )
        shards[2].start().settled()
        self.assertIn("nothing has changed", shards.run("machine", "upgrade", first, shard=2)[2])
        shards.lockstep("machine", "upgrade", first, "--shard", 2, shard=2)


class Relay(Case):
    def relay_of(self, node):
        return wait(lambda: relays_of(node), node.tail)[0]

    def test_only_the_leader_of_a_shard_has_a_relay_which_is_replaced_and_ends_with_its_node(self):
        shards = Shards(self, nodes=2, machine=runners(self.directory))
        first = shards[1].settled()
        (second,) = shards[1].followers(first)
        self.assertEqual(relays_of(first), [])
        self.assertFalse([name for name in metrics(first) if name.startswith("shard_")])
        shards.add(shards.start_cluster("s2", nodes=1))
        shards[1].hand_over(first)
        for fault in signal.SIGKILL, signal.SIGSTOP:
            old = self.relay_of(first)
            os.kill(old, fault)
            wait(lambda: relays_of(first) not in ([], [old]), first.tail)

        wait(lambda: shards[1].hand_over(second) or (relays_of(second) and not relays_of(first)), shards[1].tails)
        for node, end in ((second, Node.kill), (shards[2].nodes[0], Node.terminate)):
            relay = self.relay_of(node)
            end(node)
            wait(lambda: not process.is_alive(relay), "the relay ends")

    def test_a_generated_key_counts_for_all_clients_at_every_shard_also_after_a_move(self):
        shards, one, two = two_shards(self, SecureShards)
        owner, other = shards[1].identity, shards[1].authority.client("relay")

        def ask(node, identity, message, random):
            name, _, fields = message.partition(" ")
            request = entities_pb2.AskRequest(address="runner/2", message=name, fields=fields)
            key = [("idempotency-key", f"lockstep-{date_ms}-{random * 32}")]
            with Client(node.client_endpoint, identity=identity) as client:
                try:
                    client.entities.Ask(request, timeout=settings.timeout(60), metadata=key)
                except grpc.RpcError as error:
                    return error.code().name
            return "OK"

        date_ms = time.time_ns() // 1_000_000 + 7_200_000  # a fast clock, so that no slow host makes the key too old
        self.assertEqual([ask(one, owner, PASS, "a"), ask(one, owner, "absent", "b")], ["OK", "NOT_FOUND"])
        shards.move("runner/2", 2)

        for node in (one, two):
            self.assertEqual(ask(node, other, PASS, "a"), "ALREADY_EXISTS")
            self.assertEqual(ask(node, other, "absent", "b"), "NOT_FOUND")
            self.assertEqual(ask(node, other, "absent", "a"), "INVALID_ARGUMENT")
            self.assertEqual(ask(node, owner, PASS, "a"), "OK")

    def test_with_tls_the_relay_needs_its_certificate_and_the_permission_shard(self):
        shards, one, two = two_shards(self, SecureShards)
        shards.give("runner/2", 0, 2)
        see_problems(one, "shard_stuck")
        self.assertEqual(
            len(
                re.findall(
                    r"relay cannot read \S*tls/relay.pem: No such file.*'lockstep cert client relay'",
                    one.output.read_text(),
                )
            ),
            1,
        )

        shards[1].authority.client(
            "relay", "--valid", "11m"
        )  # less than a sixth, since the certificate began an hour ago
        self.assertIn("relay expires on", see_problems(one, "certificate_expiring")["certificate_expiring"])
        relay = shards[1].authority.client("relay")
        see_problems(one)
        shards.lockstep("propose", "runner/1 " + PASS)
        wait_for_baton(shards.run)

        for call in (
            lambda: two.client.propose(b"", kind=pb.KIND_LEARN),
            lambda: two.client.query(b"", kind=pb.KIND_GOSSIP),
            lambda: two.client.shards.Gossip(entities_pb2.Empty(), CALL_SECONDS),
        ):  # the client admin has all other permissions
            with self.assertRaises(grpc.RpcError) as caught:
                call()
            self.assertEqual(caught.exception.code(), grpc.StatusCode.PERMISSION_DENIED)
            self.assertIn('lacks the permission "shard"', caught.exception.details())
        with Client(two.client_endpoint, identity=relay) as client:
            self.assertEqual(client.shards.Gossip(entities_pb2.Empty(), CALL_SECONDS).kind, pb.KIND_COMPARE)
            client.shards.Fence(shards_pb2.FenceRequest(), CALL_SECONDS)
        wait(lambda: "Shards/Fence" in pathlib.Path(two.data, "audit.log").read_text(), two.tail)

        backup = shards[1].grant("backup", ["backup"])
        shards[2].write_config()
        words = [settings.PROGRAM, "backup", "create", "--from", two.client_endpoint, "--to", f"{self.directory}/all"]
        self.assertIn('lacks the permission "backup"', process.run([*words, *relay.flags()], settings.timeout(60))[2])
        wait(
            lambda: process.run([*words, *backup.flags()], settings.timeout(60))[0] == 0,
            lambda: process.run([*words, *backup.flags()]),
        )


class Forwarding(Case):
    """Two shards of boxes, with TLS. Shard 2 has the partition key `b`."""

    def outcome(self, call):
        try:
            call()
        except grpc.RpcError as error:
            return error.code().name
        return "OK"

    def status_of(self, node, identity, target, first_line="", method="POST"):
        """The status of an HTTP request, after this line within TLS. 0: the node has closed the connection."""
        with socket.create_connection((node.host, node.client_port), CALL_SECONDS) as plain:
            with (
                identity.ssl().wrap_socket(plain, server_hostname=node.host) as secure,
                contextlib.suppress(ConnectionError, ssl.SSLError),
            ):
                secure.sendall(
                    f"{first_line}{method} {target} HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n".encode()
                )
                return int(secure.recv(12)[9:] or 0)
        return 0

    def test_a_client_has_its_own_name_and_permissions_at_every_shard(self):  # F12, SV18
        shards, one, two = two_shards(
            self,
            SecureShards,
            machine=build(settings.SOURCE / "extensions/entities/tests/system/boxes.c", f"{self.directory}/boxes.so"),
        )
        relay = shards[1].authority.client("relay")
        ada, bob, eve = (
            shards[1].grant(name, permissions)
            for name, permissions in {
                "ada": ["read:box", "write:box", "work:q"],
                "bob": ["write:box", "work:q"],
                "eve": ["read:crate"],
            }.items()
        )
        shards[2].write_config()
        shards.move("box/b", 2)
        for node in one, two:
            wait(lambda: node.get("/v1/entities/crate/a", eve)[0] != 403, node.tail)

        drain = [settings.PROGRAM, "work", "q", "--drain", "--exec", "true", "--to", one.client_endpoint, *bob.flags()]
        code, _, errors = process.run(drain, settings.timeout(60))
        self.assertEqual((code, '--drain needs the permission "read"' in errors), (5, True), errors)

        for node, key in itertools.product((one, two), "ab"):
            for identity, allowed in (ada, "ask show list watch take"), (bob, "ask take"), (eve, "crates"):
                with (
                    self.subTest(node=node.name, key=key, client=identity.name),
                    Client(node.client_endpoint, identity=identity) as client,
                ):
                    stub = client.entities
                    calls = {
                        "ask": lambda: client.ask(f"box/{key}", "add"),
                        "show": lambda: stub.Show(entities_pb2.ShowRequest(address=f"box/{key}"), CALL_SECONDS),
                        "list": lambda: stub.List(entities_pb2.ListRequest(type="box"), CALL_SECONDS),
                        "crates": lambda: stub.List(entities_pb2.ListRequest(type="crate"), CALL_SECONDS),
                        "watch": lambda: next(
                            stub.Watch(entities_pb2.WatchEntitiesRequest(address="box"), CALL_SECONDS)
                        ),
                        "take": lambda: client.jobs.Take(
                            jobs_pb2.TakeRequest(queue="q"), CALL_SECONDS, [("lockstep-wait", "no")]
                        ),
                    }
                    self.assertEqual(
                        {name: self.outcome(call) for name, call in calls.items()},
                        {name: "OK" if name in allowed.split() else "PERMISSION_DENIED" for name in calls},
                    )

        # Keys and leases belong to the client, and not to the node that passes its requests on.
        with (
            Client(one.client_endpoint, identity=ada) as ada_at_one,
            Client(two.client_endpoint, identity=ada) as ada_at_two,
            Client(one.client_endpoint, identity=bob) as bob_at_one,
        ):
            answers = [
                client.ask("box/b/key", "add", metadata=[("idempotency-key", "k")]).answer
                for client in (ada_at_one, bob_at_one, ada_at_two)
            ]
            self.assertEqual(answers, ['{"count":1}', '{"count":2}', '{"count":1}'])
            ada_at_one.ask("box/b", "order", '{"queue":"q"}')
            (job,) = ada_at_one.jobs.Take(jobs_pb2.TakeRequest(queue="q", lease_ms=600_000), CALL_SECONDS).jobs
            finish = jobs_pb2.FinishRequest(queue="q", id=job.id)
            self.assertNotEqual(self.outcome(lambda: bob_at_one.jobs.Finish(finish, CALL_SECONDS)), "OK")
            ada_at_two.jobs.Finish(finish, CALL_SECONDS)

        # Only a relay can name a client. It gets no more than that client may do with entities and jobs, and is not
        # passed on again.
        add = "/v1/entities/box/b%2Fposed/add"
        for node, identity in itertools.product((one, two), (eve, shards[1].identity)):
            self.assertIn(self.status_of(node, identity, add, "lockstep-for ada\n"), (0, 400))
        self.assertEqual(self.status_of(two, relay, add, "lockstep-for eve\n"), 403)
        self.assertEqual(self.status_of(two, relay, add, "lockstep-for \n"), 401)
        self.assertEqual(self.status_of(two, relay, "/status.json", "lockstep-for admin\n", "GET"), 403)
        self.assertEqual(self.status_of(one, relay, add, "lockstep-for ada\n"), 503)
        self.assertEqual(self.status_of(two, relay, add, "lockstep-for ada\n"), 200)
        self.assertEqual(shards.objects("show", "box/b/posed")[0]["fields"]["count"], 1)

        # The owner checks its own [access], too.
        shards[2].sections = {**shards[1].sections, "access": {**shards[1].sections["access"], "ada": ["read:box"]}}
        shards[2].write_config()
        wait(lambda: self.status_of(one, ada, add) == 403, two.tail)
        self.assertEqual(self.status_of(one, ada, "/v1/entities/box/a/add"), 200)


class Local(Case):
    def start_local(self, *words):
        """Returns the process, and a function that runs a command at its first shard."""
        output = pathlib.Path(self.directory, "local.out")
        output.write_text("")
        local = process.start(
            [settings.PROGRAM, "local", "--dir", f"{self.directory}/data", "-o", "json", *words], output
        )
        self.addCleanup(process.end, local)
        wait(lambda: local.poll() is not None or re.search(r'"writable".*\n', output.read_text()), output.read_text)
        self.assertIsNone(local.poll(), output.read_text())
        ready = json.loads(re.search(r'.*"writable".*', output.read_text())[0])
        files = {f"LOCKSTEP_{name.upper()}": ready[name] for name in ("ca", "certificate", "key") if ready[name]}
        return local, lambda *words: process.run(
            [settings.PROGRAM, *words, "--to", ready["endpoints"], "--timeout", "2m"], settings.timeout(120), files
        )

    def check(self, *flags):
        words = [
            "--shards",
            2,
            "--nodes",
            1,
            "--machine",
            runners(self.directory),
            "--durability",
            "os",
            "--port",
            ports.free_base(),
        ]
        local, run = self.start_local(*words, *flags)
        sender = next(
            f"runner/{key}" for key in range(3, 99) if bucket_of(f"runner/{key}") // 512 != bucket_of("runner/2") // 512
        )
        self.assertEqual(run("propose", f"{sender} {PASS}")[0], 0)
        for flags in (words, [], None):  # again with the same flags, and then without any
            wait_for_baton(run)
            rows = map(json.loads, run("shard", "list", "-o", "json")[1].splitlines())
            self.assertEqual(
                [(row["shard"], row["buckets"], row["entities"]) for row in rows], [(1, 512, 1), (2, 512, 1)]
            )
            local.terminate()
            self.assertEqual(local.wait(settings.timeout(30)), 0)
            if flags is not None:
                local, run = self.start_local(*flags)

    def test_shards_are_made_and_continued(self):
        self.check()

    @full_length_only
    def test_a_shard_that_is_added_after_an_upgrade_runs_the_active_version(self):
        local, run = self.start_local(
            "--nodes", 1, "--machine", pumps(self.directory, 1), "--durability", "os", "--port", ports.free_base()
        )
        self.assertEqual(run("machine", "upgrade", pumps(self.directory, 2))[0], 0)
        local.terminate()
        self.assertEqual(local.wait(settings.timeout(30)), 0)
        _, run = self.start_local("--shards", 2)
        self.assertEqual(
            [json.loads(row)["buckets"] for row in run("shard", "list", "-o", "json")[1].splitlines()], [512, 512]
        )

    @full_length_only
    def test_shards_with_tls_are_made_and_continued(self):
        self.check("--tls")


if __name__ == "__main__":
    main()
