# SPDX-License-Identifier: Apache-2.0
"""Runs the clients of examples/ against a real cluster, with only followers and a dead endpoint in their list. Also
runs them against a fake node that counts commands but fails reads, which no healthy cluster does."""
import re
import shutil
from concurrent import futures

import grpc

from harness import node, process, settings
from harness.api import pb, rpc
from harness.case import Case, main
from harness.cluster import until

EXAMPLES = settings.SOURCE / "examples"


class Examples(Case):
    def setUp(self):
        super().setUp()
        self.nodes = self.cluster().start()
        self.nodes.leader()

    def endpoints(self):
        leader = self.nodes.leader()
        followers = [n.client_endpoint for n in self.nodes.nodes if n.name != leader.name]
        return ",".join(["127.0.0.1:1", *followers])  # the leader is only found by the redirect

    def check(self, command, directory=None):
        for visit in (1, 2):
            code, out, err = process.run([*command, self.endpoints()], seconds=settings.timeout(30), directory=directory)
            self.assertEqual(code, 0, err)
            self.assertRegex(out, re.compile(rf"^visit {visit}, at position \d+.*\nthe cluster says: {visit}\n.*code 3", re.M))

    def check_copy(self, folder, command):
        """Follow the READMEs: copy the example elsewhere, and add the proto files to the copy."""
        copy = self.nodes.directory / "copy"
        shutil.copytree(folder, copy, ignore=shutil.ignore_patterns("node_modules"))
        if (folder / "node_modules").exists():
            (copy / "node_modules").symlink_to(folder / "node_modules")
        _, _, err = process.run([*command, "127.0.0.1:1"], seconds=settings.timeout(30), directory=copy)
        self.assertIn("copy the folder proto/ of its tree to", err)
        shutil.copytree(settings.SOURCE / "proto", copy / "proto")
        self.check(command, directory=copy)

    def test_python_in_a_copy(self):
        self.check_copy(EXAMPLES / "python", ["/usr/bin/python3", "example.py"])

    def test_node_in_a_copy(self):
        self.check_copy(node.example(), ["node", "example.js"])


class BehindAForwardedPort(Case):
    """The client can reach one follower, but none of the addresses that the cluster advertises."""

    def setUp(self):
        super().setUp()
        cluster = self.cluster(nodes=3)
        config = cluster.config.read_text()
        for number, member in enumerate(cluster.nodes, 1):
            config = config.replace(f'client = "{member.client_endpoint}"', f'client = "127.0.0.1:{number}"')
            member.environment["LOCKSTEP_LISTEN_CLIENT"] = member.client_endpoint
        cluster.config.write_text(config)
        cluster.start()
        self.follower = cluster.followers(cluster.settled())[0]

    def run_to(self, *command, directory=None):
        code, out, err = process.run([*command, self.follower.client_endpoint], seconds=settings.timeout(30), directory=directory,
                                     environment={"PYTHONDONTWRITEBYTECODE": "1"})
        self.assertEqual(code, 0, out + err)
        return out

    def test_the_clients_let_the_follower_forward(self):
        self.run_to("/usr/bin/python3", "example.py", directory=EXAMPLES / "python")
        self.run_to("node", "example.js", directory=node.example())

    def test_a_stream_is_forwarded_in_order(self):
        lines = "".join(f"append log {number}.\n" for number in range(300)) + "get log\n"
        code, out, err = process.run([settings.PROGRAM, "propose", "-", "--to", self.follower.client_endpoint],
                                     seconds=settings.timeout(30), stdin=lines.encode())
        self.assertEqual(code, 0, err)
        self.assertEqual(out.splitlines()[-1], "".join(f"{number}." for number in range(300)))

    def test_status_shows_what_the_follower_knows(self):
        wanted = r"(?m)^n\d has led for .*\. Any 1 of the 3 nodes may fail"
        command = [settings.PROGRAM, "status", "--to", self.follower.client_endpoint]
        found = until(lambda: (done := process.run(command))[0] == 0 and re.search(wanted, done[1]), settings.timeout(30), wanted)
        self.assertNotIn("does not answer", found.string)


class Counter(rpc.LockstepServicer):
    """A fake node that applies every command, and fails reads with `status` if set."""
    status = None

    def __init__(self):
        self.count = 0
        self.staleness = []
        self.floors = []

    def OpenSession(self, request, context):
        return pb.OpenSessionResponse(session=1, expiry_ms=60000, window=8)

    def CloseSession(self, request, context):
        return pb.CloseSessionResponse()

    def Propose(self, request, context):
        self.count += 1
        return pb.ProposeResponse(reply=b"%d" % self.count, position=self.count, durability=pb.DURABILITY_FSYNC)

    def Query(self, request, context):
        self.staleness.append(request.max_staleness_ms)
        self.floors.append((request.min_index, request.cluster_id))
        if self.status is not None:
            context.abort(self.status, "not today")
        return pb.QueryResponse(reply=b"%d" % self.count, index=7, cluster_id=1 << 63)


READ_NODE = """
const { Client } = require('./client');
const client = new Client([process.argv[1]], 1000 * process.argv[2]);
client.query('get visits', 'CONSISTENCY_BOUNDED_STALE', 700)
  .then((first) => client.query('get visits', 'CONSISTENCY_BOUNDED_STALE', 700, first))
  .then((answer) => console.log(`read ${answer.reply}`), (error) => console.log(`${error.constructor.name}: ${error.message}`))
  .then(() => client.close());
"""
READ_PYTHON = """
import sys
from lockstep_client import Client, pb
client = Client([sys.argv[1]], timeout=float(sys.argv[2]))
try:
    first = client.query(b"get visits", pb.CONSISTENCY_BOUNDED_STALE, 700)
    print("read", client.query(b"get visits", pb.CONSISTENCY_BOUNDED_STALE, 700, after=first).reply.decode())
except Exception as error:
    print(f"{type(error).__name__}: {error}")
client.close()
"""


class Reads(Case):
    def setUp(self):
        super().setUp()
        self.counter = Counter()
        server = grpc.server(futures.ThreadPoolExecutor(8))
        rpc.add_LockstepServicer_to_server(self.counter, server)
        self.endpoint = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
        server.start()
        self.addCleanup(server.stop, 0)
        self.commands = {"python": (["/usr/bin/python3"], EXAMPLES / "python", ".py", "-c", READ_PYTHON, "Error"),
                         "node": (["node"], node.example(), ".js", "-e", READ_NODE, "NotApplied")}

    def run_in(self, language, *arguments, seconds=20):
        program, directory = self.commands[language][:2]
        return process.run([*program, *arguments, self.endpoint, seconds], seconds=settings.timeout(30), directory=directory,
                           environment={"PYTHONDONTWRITEBYTECODE": "1"})

    def check(self, language):
        _, _, suffix, inline, read, failure = self.commands[language]
        code, out, err = self.run_in(language, inline, read)
        self.assertEqual((code, out), (0, "read 0\n"), err)
        self.assertEqual(set(self.counter.staleness), {700})
        self.assertEqual(set(self.counter.floors), {(0, 0), (7, 1 << 63)})  # an index is valid in one cluster only
        self.counter.status = grpc.StatusCode.UNAVAILABLE  # as if the query crashed nodes: no third node is tried
        self.counter.staleness.clear()
        code, out, err = self.run_in(language, inline, read)
        self.assertEqual((code, out), (0, f"{failure}: two nodes were lost while they had this query: it may be what ends them\n"), err)
        self.assertEqual(len(self.counter.staleness), 2)
        self.counter.status = grpc.StatusCode.INVALID_ARGUMENT
        code, out, err = self.run_in(language, f"example{suffix}")
        self.assertEqual(code, 1, err)
        self.assertRegex(out, r"^visit \d+, at position \d+,")
        self.assertRegex(err, r"^it was counted; then: .*not today")

    def test_python(self):
        self.check("python")

    def test_node(self):
        self.check("node")


if __name__ == "__main__":
    main()
