# SPDX-License-Identifier: Apache-2.0
"""Shares, clients' names in the log, and folders that others may write: Z1 to Z6 of docs/security.md."""
import json
import shutil
import subprocess
import sys
import time

import grpc

from harness import process, settings
from harness.api import Client, pb
from harness.case import Case, main, say
from harness.cluster import STEADY, Office, until


def refusal(call):
    try:
        call()
    except grpc.RpcError as error:
        return f"{error.code().name}: {error.details()}"
    return ""


class Shares(Case):
    def connect(self, node, identity):
        client = Client(node.client_endpoint, identity=identity)
        self.addCleanup(client.close)
        return client

    def lockstep(self, *words, code=0):
        ended, out, errors = process.run([settings.PROGRAM, *words], settings.patience(30))
        self.assertEqual(ended, code, out + errors)
        return out if code == 0 else errors

    def attack(self, node, identity, connections):
        """Start greedy.py, and return how many connections it has got."""
        command = [sys.executable, settings.SOURCE / "tests/system/greedy.py", node.host, node.client_port, identity.ca.parent,
                   identity.name, connections]
        attacker = subprocess.Popen(process.dies_with_us(list(map(str, command))), stdout=subprocess.PIPE)
        self.addCleanup(process.end, attacker)
        with attacker.stdout:
            return int(attacker.stdout.readline())

    def serve(self, client, seconds, what):
        """No call is repeated, so a single refusal fails the test."""
        session = client.lockstep.OpenSession(pb.OpenSessionRequest(), timeout=settings.patience(20)).session
        times = []
        while sum(times) < seconds:
            for call in (lambda: client.propose(b"put a b", session=session, seq=len(times) + 1), lambda: client.query(b"get a")):
                began = time.monotonic()
                call()
                times.append(time.monotonic() - began)
        times.sort()
        say(f"{what}: {len(times)} calls, p50 {times[len(times) // 2] * 1e3:.1f} ms, p99 {times[len(times) * 99 // 100] * 1e3:.1f} ms")

    def test_a_greedy_client_gets_its_share_and_an_honest_client_is_served(self):
        share = settings.by_length(50, 50, 500)
        cluster = self.cluster(tls=True, ring=64 << 20, journal=256 << 20,
                               sections={**STEADY, "limits": {"connections": 4 * share, "sessions": 1600}})
        greedy, honest = (cluster.grant(name, ["read", "write"]) for name in ("greedy", "honest"))
        leader = cluster.start().settled()
        office = Office(leader)
        self.serve(self.connect(leader, honest), 0.3, "alone")
        near, far = self.connect(leader, greedy), self.connect(cluster.followers(leader)[0], greedy)
        keeps_busy = near.lockstep.Watch(pb.WatchRequest(prefix=b"nothing"))
        next(keeps_busy)

        self.assertEqual(self.attack(leader, greedy, share + 20), share - 1)

        # Ask only now, because a call of this test must not hold a place that the attacker wants.
        until(lambda: leader.status_now().counters.commands_appended > 3000 * share, settings.patience(60), "the flood")
        for limit, call in {
            "4096 waiting queries": lambda: near.query(b"get a"),
            "4096 streams and watchers": lambda: list(near.lockstep.ProposeStream(iter([]))),
            "100 sessions": lambda: far.lockstep.OpenSession(pb.OpenSessionRequest()),
        }.items():
            expected = f"RESOURCE_EXHAUSTED: client greedy has its share of {limit};"
            until(lambda: expected in refusal(call), settings.patience(20), lambda: f"{expected} and not {refusal(call)}")
        self.assertIn(f"client greedy has its share of {share} connections", leader.tail(200))
        before = leader.status_now().counters.commands_appended
        self.serve(self.connect(leader, honest), settings.by_length(1, 1.5, 8), "beside the greedy client")
        say(f"{leader.status_now().counters.commands_appended - before} commands were appended meanwhile")
        office.check_kept()

    def test_the_log_names_the_client_of_each_command(self):
        cluster = self.cluster(tls=True, sections=STEADY)
        billing = cluster.grant("billing", ["write"])
        leader = cluster.start().settled()
        self.connect(cluster.followers(leader)[0], billing).propose(b"put forwarded 1")
        message = pb.ProposeStreamRequest(commands=[pb.ProposeRequest(command=b"put streamed 1")])
        list(leader.client.lockstep.ProposeStream(iter([message])))

        tail = ["tail", "--to", leader.client_endpoint, *cluster.identity.flags(), "--from", "1", "--count", "2", "-o", "json"]
        for words in (tail, [*tail, "--results"]):
            self.assertEqual([json.loads(line)["client"] for line in self.lockstep(*words).splitlines()], ["billing", "admin"])
        cluster.stop()
        self.assertIn("client=billing bytes=15  put forwarded 1\n", self.lockstep("log", "inspect", leader.data, "--commands"))

    def test_a_folder_that_others_may_write_is_refused(self):
        cluster = self.cluster(nodes=1, machine="machines/kv.so")
        data, machines = cluster["n1"].data, cluster.directory / "machines"
        (data / "plugins").mkdir(parents=True)
        machines.mkdir()
        shutil.copy(settings.BUILD / "kv.so", machines)
        for path in (data, data / "plugins", machines, machines / "kv.so"):
            path.chmod(0o757)
            self.assertIn(f"chmod go-w {path}\n", self.lockstep("serve", "--config", cluster.config, "--bootstrap", code=2))
            path.chmod(0o755)
        cluster.start().leader()


if __name__ == "__main__":
    main()
