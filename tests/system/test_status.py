# SPDX-License-Identifier: Apache-2.0
"""The overview, as /status.json, `status` and `member list` show it."""

import concurrent.futures
import json
import re
import shlex
import socket

import grpc

from harness import http2, process, settings
from harness.api import admin_pb2, admin_pb2_grpc
from harness.case import Case, main
from harness.cluster import until


def run(to, *words, **environment):
    return process.run(
        [settings.PROGRAM, *words, "--to", to, "--timeout", f"{settings.timeout(30)}s"],
        seconds=settings.timeout(60),
        environment=environment,
    )


def fetch(node, query=""):
    code, text = node.get("/status.json" + query)
    return json.loads(text) if code == 200 else None


def wait(condition, what):
    return until(condition, settings.timeout(30), what, pause=0.05)


def shape(value):
    """The keys and types of a JSON value."""
    if isinstance(value, dict):
        return {key: shape(inner) for key, inner in value.items()}
    return [shape(inner) for inner in value[:1]] if isinstance(value, list) else type(value)


class RealNodes(Case):
    def wait_status(self, to, code, *patterns):
        """Wait until `lockstep status` has this exit code and all these patterns."""

        def shown():
            found, out, _ = run(to, "status")
            return found == code and all(re.search(pattern, out) for pattern in patterns)

        wait(shown, lambda: f"exit {code} and {patterns}: {run(to, 'status')}")

    def test_all_say_how_many_nodes_may_fail_while_one_after_another_is_lost(self):
        cluster = self.cluster().start()
        n1, n2, stopped = cluster.nodes
        cluster.settled()
        for node in (n1, n2):
            self.wait_status(node.client_endpoint, 0, "Any 1 of the 3 nodes may fail", r"\A[^*]*\n\* [^*]*\Z")
        stopped.pause()

        def is_warning(status):
            return (
                (status["health"]["level"], status["cluster"]["may_fail"]) == ("warn", 0)
                and status["cluster"]["leader"] == cluster.leader(among=[n1, n2]).name
                and ("member_unreachable", "n3") in [(p["code"], p["node"]) for p in status["problems"]]
            )

        def both_warnings():
            served, printed = fetch(node), json.loads(run(node.client_endpoint, "status", "-o", "json")[1])
            return is_warning(served) and is_warning(printed) and shape(served) == shape(printed) and (served, printed)

        for node in (n1, n2):
            self.wait_status(
                f"{stopped.client_endpoint},{node.client_endpoint}",
                0,
                "If one more node fails, commands are rejected.",
                r"(?m)^ +n3 +\S+ +unreachable$",
            )
            for status in wait(both_warnings, lambda: fetch(node)):
                self.assertEqual(list(status), [field.name for field in admin_pb2.OverviewResponse.DESCRIPTOR.fields])
                self.assertEqual((status["node"], status["cluster"]["durability"]), (node.name, "fsync"))
                self.assertEqual(status["cluster"]["id"], f"{node.status_now().cluster_id:016x}")
                self.assertLessEqual(
                    {
                        "name",
                        "client",
                        "role",
                        "term",
                        "commit",
                        "applied",
                        "durable",
                        "state_hash",
                        "reply_hash",
                        "reachable",
                    },
                    status["nodes"][0].keys(),
                )
            wait(lambda: node.readyz()[0] == 200, node.readyz)

        n2.kill()  # that was one too many
        self.wait_status(n1.client_endpoint, 3, r"(?i)connection\s+refused")
        wait(lambda: (fetch(n1)["health"]["level"], n1.readyz()[0]) == ("bad", 503), n1.readyz)

        def proposal_fails():
            code, _, err = process.run(
                [settings.PROGRAM, "propose", "put a 1", "--to", n1.client_endpoint, "--timeout", "1s"]
            )
            return code == 3 and "no leader" in err

        wait(proposal_fails, "`propose` says that there is no leader")

    def test_history_goes_on_at_since_and_begins_anew_after_a_restart(self):
        node = self.cluster(nodes=1).start().leader()

        def rows(since, count):
            history = (fetch(node, f"?since={since}") or {}).get("history")
            return history if history and len(history["commands"]) >= count else None

        self.assertIsNone(fetch(node)["history"])
        self.assertEqual(node.get("/status.json?since=x")[0], 400)
        first = wait(lambda: rows(0, 1), "a row")
        second = wait(lambda: rows(first["next"], 1), "another row")
        self.assertEqual(second["first"], first["next"])
        self.assertLess(second["next"], 2**53)
        self.assertEqual({len(c) for c in second.values() if isinstance(c, list)}, {second["next"] - second["first"]})
        node.kill()
        node.start()
        anew = wait(lambda: rows(0, len(first["commands"])), "as many rows as before")
        self.assertEqual(rows(first["next"], 0)["first"], anew["first"])
        self.assertNotEqual(anew["first"], first["next"])

    def test_status_names_the_clients_with_the_most_connections(self):
        node = self.cluster(nodes=1, sections={"limits": {"connections": 200}}).start().leader()
        for host in [*range(10, 50), *[30] * 19, *[45] * 9]:
            connection = socket.create_connection((node.host, node.client_port), source_address=(f"127.0.0.{host}", 0))
            self.enterContext(connection).sendall(http2.PREFACE + http2.frame(http2.SETTINGS, 0, 0))
            connection.recv(1)  # the node has accepted the connection
        rows = run(node.client_endpoint, "status", "--clients")[1].partition("QUOTA USED\n")[2].splitlines()
        self.assertEqual(len(rows), 30)
        self.assertRegex(rows[0], r"^127.0.0.30 +20 .* 10% connections$")
        self.assertRegex(rows[1], r"^127.0.0.45 +10 ")

    def test_member_list_has_ids_and_addresses(self):
        cluster = self.cluster().start()
        cluster.settled()
        members = list(
            map(json.loads, run(cluster["n1"].client_endpoint, "member", "list", "-o", "json")[1].splitlines())
        )
        self.assertEqual(
            [[member[key] for key in ("name", "id", "client", "peer", "member", "priority")] for member in members],
            [
                [n.name, f"{n.status_now().member_id:016x}", n.client_endpoint, n.peer_endpoint, "voter", 0]
                for n in cluster.nodes
            ],
        )


class FakeNode(Case):
    def serve(self, **responses):
        """Return the address of a node that knows only these RPCs."""
        admin = admin_pb2_grpc.AdminServicer()
        for name, response in responses.items():
            setattr(admin, name, lambda request, context, response=response: response)
        server = grpc.server(concurrent.futures.ThreadPoolExecutor(1))
        admin_pb2_grpc.add_AdminServicer_to_server(admin, server)
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        self.addCleanup(server.stop, 0)
        return f"127.0.0.1:{port}"

    def overview(self, name="demo", **fields):
        return self.serve(
            Overview=admin_pb2.OverviewResponse(
                time_ms=10**10,
                node="n1",
                health={"text": "Working normally"},
                cluster={"name": name, "leader": "n1"},
                **fields,
            )
        )

    def test_long_names_fit_into_80_columns(self):
        name, address = "n" * 62, "lockstep-0.lockstep.a-long-namespace.svc.cluster.local:7401"
        command = f"lockstep member move {name}1 --client {address} --peer {address}"
        nodes = [
            {
                "name": f"{name}{i}",
                "client": address,
                "peer": address,
                "state": "machine degraded",
                "reachable": True,
                "same": True,
                "started_ms": 1,
                "apply_lag_us": 119_000_000,
                "note": "a note " * 20,
            }
            for i in (1, 2)
        ]
        to = self.overview(
            name,
            nodes=nodes,
            problems=[{"text": f"{name}1 is at {address}.", "advice": "Move it. " * 20, "command": command}],
        )
        status, members = (run(to, *words)[1] for words in (["status"], ["member", "list"]))
        self.assertLessEqual(max(map(len, (status + members).splitlines())), 80, status + members)
        self.assertRegex(status, r"\n +n+\.\.n+2 +machine degraded +119 s behind")
        self.assertEqual(shlex.split(re.search(r"\$ (.*)", status.replace("\\\n", ""))[1]), command.split())
        for whole in (members, run(to, "status", "--wide")[1]):
            self.assertRegex(whole, rf"(?s){name}2\s.{{,40}}{address}")

    def test_control_characters_of_a_node_do_not_reach_the_terminal(self):
        text = "a\033]0;title\007\x9b2Jz"
        to = self.overview(
            text,
            nodes=[{"name": text}],
            notes=[text],
            problems=[{"text": text, "command": text}],
            events=[{"text": text}],
        )
        for words in (["status"], ["member", "list"]):
            out = run(to, *words)[1]
            self.assertIn("a?]0;title???2Jz", out)
            self.assertTrue(out.replace("\n", "").isprintable(), out)

    def test_alike_problems_share_their_advice(self):
        to = self.overview(
            problems=[
                {"code": "disk_space", "text": text, "advice": advice, "since_ms": 10**10 - 5000}
                for text, advice in [("A.", "Free."), ("B.", "Free."), ("C.", "Move.")]
            ]
        )
        self.assertIn(
            "\ndisk_space, for 5 s:\n   A.\n   B.\n   Free.\n\ndisk_space, for 5 s:\n   C.\n   Move.\n",
            run(to, "status")[1],
        )

    def test_differing_states_are_exit_7(self):
        to = self.overview(nodes=[{"name": "n1", "reachable": True, "same": False}])
        self.assertEqual([run(to, "status", "-o", form)[0] for form in ("table", "json")], [7, 7])

    def test_a_malformed_overview_is_an_error(self):
        for to in (self.serve(Overview=admin_pb2.OverviewResponse()), self.overview(nodes=[{}] * 100)):
            self.assertEqual(run(to, "status")[0], 1)


if __name__ == "__main__":
    main()
