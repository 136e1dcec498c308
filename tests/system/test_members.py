# SPDX-License-Identifier: Apache-2.0
"""Members are added, removed and replaced by the command line under load. No acknowledged command may be lost."""

import json
import re
import shutil
import time
from concurrent import futures

from harness import privileges, process, settings
from harness.case import Case, main, say
from harness.cluster import STEADY, until
from harness.load import Load

ROUNDS = settings.by_length(1, 1, 12)


class Members(Case):
    def newcomer(self, cluster, name):
        node = cluster.newcomer(name)
        self.addCleanup(node.close)
        return node

    def add(self, cluster, node):
        node.start()
        node.status_now()
        cluster.change("add", node.name, "--client", node.client_endpoint, "--peer", node.peer_endpoint)
        cluster.nodes.append(node)

    def remove(self, cluster, node, *flags):
        """Remove the member. A running node must learn of the removal and exit with 0."""
        cluster.change("remove", node.name, *flags)
        cluster.nodes.remove(node)
        if node.popen is not None:
            self.assertEqual(node.wait_exit(30), 0, node.tail())
            self.assertIn(b"removed from its cluster", node.output.read_bytes())

    def wait_voters(self, cluster):
        """Wait until the leader's members are exactly the cluster's nodes, and all are voters. Returns the members."""

        def members():
            seen = cluster.leader().overview().nodes
            return sorted((m.name, m.member) for m in seen) == sorted((n.name, "voter") for n in cluster.nodes) and seen

        return until(members, settings.timeout(30), lambda: f"every node is a voter\n{cluster.tails()}")

    def load_on(self, cluster, *more):
        return Load(cluster.endpoints() + [n.client_endpoint for n in more], self.seed())


class GrowAndShrink(Members):
    def test_three_become_five_and_three_others_under_load(self):
        cluster = self.cluster(nodes=3).start()
        cluster.leader()
        more = [self.newcomer(cluster, name) for name in ("n4", "n5")]
        more[1].environment["LOCKSTEP_RAFT_TRUSTED_PEERS"] = "n4"  # the file of n5 lacks n4, which may be the leader
        with self.load_on(cluster, *more) as load:
            load.wait_acknowledged(200)
            for node in more:
                self.add(cluster, node)
                load.wait_writable(time.monotonic())
                load.wait_acknowledged(200)
            self.wait_voters(cluster)
            self.remove(cluster, cluster.leader())  # T35: the leader removes itself
            load.wait_writable(time.monotonic())
            self.remove(cluster, self.random.choice(cluster.followers(cluster.leader())))
            load.wait_writable(time.monotonic())
            load.wait_acknowledged(200)
        self.wait_voters(cluster)
        self.judge(cluster, load)


class Replace(Members):
    def test_a_lost_node_is_replaced_by_one_of_another_name(self):
        cluster = self.cluster(nodes=3)
        lost = cluster.followers(cluster.start_steady())[0]
        code, _, errors = cluster.member("replace", lost.name)  # the node still runs with the old directory
        self.assertEqual(code, 5, errors)
        self.assertIn("Only a node that has lost its data", errors)
        lost.kill()
        cluster.nodes.remove(lost)
        other = self.newcomer(cluster, "n9")
        other.start()
        other.status_now()
        cluster.change("replace", lost.name, "n9", "--client", other.client_endpoint, "--peer", other.peer_endpoint)
        cluster.nodes.append(other)
        cluster.wait_equal()
        self.wait_voters(cluster)

    def test_a_repeated_replacement_does_not_advise_emptying_the_new_member(self):
        cluster = self.cluster(nodes=3)
        node = cluster.followers(cluster.start_steady())[0]
        node.kill()
        shutil.rmtree(node.data)
        node.start()
        node.status_now()
        cluster.change("replace", node.name)

        for leader in (cluster.leader(), node):
            cluster.hand_over(leader)
            code, _, errors = cluster.member("replace", node.name)
            self.assertEqual(code, 5, errors)
            self.assertIn("if you have replaced it before, that has completed", errors)
            self.assertNotRegex(errors, "empty|transfer")

    def test_the_removal_of_the_old_member_does_not_complete_its_replacement(self):
        cluster = self.cluster(nodes=2)
        (old,) = cluster.followers(cluster.start_steady())
        new = self.newcomer(cluster, "n9")
        new.start()
        new.status_now()

        # An interrupted replacement leaves such a learner behind.
        cluster.change("add", "n9", "--learner", "--client", new.client_endpoint, "--peer", new.peer_endpoint)
        cluster.nodes.append(new)
        self.remove(cluster, old)

        code, _, errors = cluster.member("replace", old.name, "n9")
        self.assertEqual(code, 6, errors)
        self.assertIn("n9 is only a learner", errors)

        cluster.change("promote", "n9")
        self.assertIn("already replaced", cluster.change("replace", old.name, "n9"))

    def test_an_emptied_node_is_replaced_without_tls_by_a_leader_that_its_file_lacks(self):
        cluster = self.cluster(nodes=3).start()
        emptied, late = cluster.nodes[0], self.newcomer(cluster, "n4")
        late.start()
        late.status_now()
        _, _, progress = cluster.member("add", "n4", "--client", late.client_endpoint, "--peer", late.peer_endpoint)
        self.assertNotIn("unreachable", progress)
        cluster.nodes.append(late)
        cluster.hand_over(late)
        emptied.kill()
        shutil.rmtree(emptied.data)
        emptied.start()
        emptied.status_now()
        addresses = ("--client", emptied.client_endpoint, "--peer", emptied.peer_endpoint)
        code, _, errors = cluster.member("add", emptied.name, *addresses)
        self.assertEqual(code, 5, errors)
        self.assertIn(f"lockstep member replace {emptied.name}", errors)

        # The emptied node is the first endpoint, but only a member knows the cluster.
        code, out, errors = process.run_through_stalls(
            [settings.PROGRAM, "status", "--to", ",".join(cluster.endpoints()), "-o", "json"]
        )
        self.assertEqual(code, 0, errors)
        self.assertNotEqual(json.loads(out)["node"], emptied.name)

        cluster.change("replace", emptied.name)
        cluster.wait_equal()

    def test_a_new_member_that_lacks_the_machines_file_is_not_said_to_catch_up(self):
        cluster = self.cluster(nodes=1, sections={"storage": {"snapshot_after": "4KiB"}}).start()
        leader, late = cluster.leader(), self.newcomer(cluster, "n2")
        until(
            lambda: (
                leader.write(b"put a " + bytes(2000).hex().encode())
                and re.search(r"snapshot_seconds_count [3-9]", leader.get("/metrics")[1])
            ),
            settings.timeout(30),
            "the log is compacted",
        )
        other_build = cluster.directory / "other.so"
        other_build.write_bytes((settings.BUILD / "kv.so").read_bytes() + b"other")
        late.prefix = privileges.with_mounts(f"mount -t tmpfs none {leader.data}")  # as on another host
        late.start(["--machine", other_build])
        late.status_now()
        command = [
            settings.PROGRAM,
            "member",
            "add",
            "n2",
            "--client",
            late.client_endpoint,
            "--peer",
            late.peer_endpoint,
        ]
        progress = cluster.directory / "progress"
        endpoints = f"{late.client_endpoint},{leader.client_endpoint}"  # the first knows no leader
        self.addCleanup(process.end, process.start([*command, "--to", endpoints], progress))
        until(lambda: "lockstep machine store" in progress.read_text(), settings.timeout(30), progress.read_text)

        store = [settings.PROGRAM, "machine", "store", settings.BUILD / "kv.so", "--to", late.client_endpoint]
        code, _, errors = process.run(store)
        self.assertEqual(code, 0, errors)
        until(lambda: "is a voter now" in progress.read_text(), settings.timeout(30), progress.read_text)


class Move(Members):
    """A node restarts at new ports, while the peers' configuration files still name the old ports."""

    def move(self, cluster, node):
        node.kill()
        node.move()
        node.start()
        command = f"lockstep member move {node.name} --client {node.client_endpoint} --peer {node.peer_endpoint}"

        def suggests():
            return command in node.output.read_text() and any(command in warning for warning in node.warnings())

        until(lambda: suggests() and command in node.readyz()[1], settings.timeout(30), cluster.tails)
        cluster.change(*command.split()[2:])

    def test_members_move_to_other_ports_under_load(self):
        cluster = self.cluster(nodes=3).start()
        cluster.leader()
        with self.load(cluster) as load:
            for node in (cluster.leader(), cluster.followers(cluster.leader())[0]):
                load.wait_acknowledged(200)
                self.move(cluster, node)
                load.wait_writable(time.monotonic())
                until(lambda: node.readyz()[0] == 200, settings.timeout(30), node.tail)
            load.wait_acknowledged(200)
        cluster.wait_equal()
        cluster.stop()
        cluster.start()  # the addresses are in the log
        self.judge(cluster, load)

    def test_cloned_directories_leave_the_original_alone_and_serve_after_a_confirmed_move(self):
        original = self.cluster(nodes=3).start()
        original.ready().write(b"put owner original")
        original.wait_equal()
        cluster_id = original["n1"].status_now().cluster_id

        clone = self.cluster(nodes=3, directory=original.directory / "clone")
        for node in original.nodes:
            node.pause()
            shutil.copytree(node.data, clone[node.name].data)
            node.resume()
        clone.start()

        for node in clone.nodes:
            status = node.status_now()
            self.assertEqual({member.client for member in status.members}, {node.client_endpoint, ""})
            self.assertEqual(status.member_id, 0)  # a tail would find the original's shared memory by this id

        words = [settings.PROGRAM, "propose", "--timeout", "1s", "--to", ",".join(clone.endpoints()), "put owner clone"]
        code, _, errors = process.run(words)
        self.assertNotEqual(code, 0, errors)
        self.assertIn(b"original", original.ready().read(b"get owner").reply)

        # With the original gone, the same directories are a cluster that has moved.
        original.stop()
        flag = re.search(r"--raft.confirm_move \w+", "\n".join(clone["n1"].warnings()))[0]
        for node in clone.nodes:
            node.kill()
            node.start(flag.split())
        for node in clone.nodes:
            clone.change("move", node.name, "--client", node.client_endpoint, "--peer", node.peer_endpoint)

        leader = clone.ready()
        self.assertIn(b"original", leader.read(b"get owner").reply)
        self.assertEqual(leader.status_now().cluster_id, cluster_id)

    def test_an_emptied_node_at_other_ports_is_replaced_and_keeps_its_priority(self):
        cluster = self.cluster(nodes=3, sections=STEADY).start()
        cluster.leader()
        node = self.newcomer(cluster, "n4")
        node.start()
        node.status_now()
        out = cluster.change(
            "add", "n4", "--client", node.client_endpoint, "--peer", node.peer_endpoint, "--priority", "3"
        )
        self.assertIn("is a voter now", out)
        cluster.nodes.append(node)
        node.kill()
        shutil.rmtree(node.data)
        node.move()
        node.output.write_bytes(b"")
        node.start()
        command = f"lockstep member replace n4 --client {node.client_endpoint} --peer {node.peer_endpoint}"
        until(lambda: command in node.output.read_text(), settings.timeout(20), node.tail)

        # The leader tries until just before the timeout, so a stall makes its answer too late.
        def at_the_old_address():
            result = cluster.member("replace", "n4", timeout=5)
            return result[0] != 6 and result

        code, _, errors = until(at_the_old_address, settings.timeout(60), cluster.tails)
        self.assertEqual(code, 3)
        self.assertIn("if it is elsewhere, give --client and --peer", errors)
        cluster.change(*command.split()[2:])
        cluster.wait_equal()
        self.assertEqual({m.name: m.priority for m in self.wait_voters(cluster)}, {"n1": 0, "n2": 0, "n3": 0, "n4": 3})

        cluster.change("set-priority", "n2", "5")
        cluster.change("add", "n4", "--client", node.client_endpoint, "--peer", node.peer_endpoint, "--priority", "0")
        self.assertEqual({m.name: m.priority for m in self.wait_voters(cluster)}, {"n1": 0, "n2": 5, "n3": 0, "n4": 0})


class KillInTheMiddle(Members):
    def test_a_change_goes_on_though_its_leader_is_killed(self):
        """T30, T35, T36: kill -9 at any moment of an addition or a removal; the command line asks the next leader."""
        cluster = self.cluster(nodes=3).start()
        cluster.leader()
        fourth = self.newcomer(cluster, "n4")
        fourth.start()
        with self.load_on(cluster, fourth) as load:
            for number in range(ROUNDS):
                for words in (
                    ("add", "n4", "--client", fourth.client_endpoint, "--peer", fourth.peer_endpoint),
                    ("remove", "n4"),
                ):
                    fourth.status_now()
                    load.wait_acknowledged(200)
                    leader = cluster.leader()
                    if leader is fourth:  # another test covers the removal of a leader
                        leader = cluster["n1"]
                        cluster.hand_over(leader)
                    with futures.ThreadPoolExecutor() as pool:
                        asked = pool.submit(cluster.change, *words)
                        time.sleep(self.random.uniform(0, 0.08))
                        leader.kill()
                        load.wait_writable(time.monotonic())
                        out = asked.result()
                    leader.start()
                    say(f"{number + 1}/{ROUNDS}: {words[0]}, {leader.name} killed: {out.strip()}")
                    if words[0] == "add":
                        cluster.nodes.append(fourth)
                        self.wait_voters(cluster)
                    else:
                        cluster.nodes.remove(fourth)
                        self.assertEqual(fourth.wait_exit(60), 0, fourth.tail())
                        shutil.rmtree(fourth.data)
                        fourth.start()
        self.judge(cluster, load)


class Refusals(Members):
    def test_what_cannot_be_done_is_refused_with_the_reason(self):
        cluster = self.cluster(nodes=3).start()
        follower, dead = cluster.followers(cluster.settled())

        def refused(code, words, *texts):
            got, out, errors = cluster.member(*words)
            self.assertEqual(got, code, f"{words}: {out}{errors}")
            for text in texts:
                self.assertIn(text, errors)
            say(errors.strip().splitlines()[-1])

        refused(5, ("add", "n4"), "lockstep member add n4 --client HOST:PORT --peer HOST:PORT")
        refused(5, ("remove", "n7"), "no member is named n7")
        refused(5, ("add", "n7", "--client", follower.client_endpoint, "--peer", "127.0.0.1:1"), "already")

        foreign = self.cluster(directory=self.directory + "/foreign", nodes=1, name="other").start()
        foreign.leader()
        refused(
            5,
            ("add", "n7", "--client", foreign["n1"].client_endpoint, "--peer", foreign["n1"].peer_endpoint),
            'belongs to cluster "system", the other node does not',
        )
        foreign.stop()

        dead.kill()
        lost = f"member {dead.name} is unreachable: cannot connect to {dead.peer_endpoint}: "
        until(lambda: lost in cluster.leader().output.read_text(), settings.timeout(30), cluster.tails)
        refused(5, ("remove", dead.name), "is unreachable", "--force")
        answer = json.loads(cluster.change("remove", dead.name, "--force", "-o", "json"))
        self.assertEqual(answer["member"], dead.name)
        cluster.nodes.remove(dead)

        dead.start()  # T12: the removed node disturbs nobody, learns of the removal, and exits
        self.assertEqual(dead.wait_exit(30), 0)
        dead.start()
        refused(5, ("add", dead.name, "--client", dead.client_endpoint, "--peer", dead.peer_endpoint), "empty")
        dead.close()
        self.assertEqual(cluster.leader().write(b"put after all").code, 0)


if __name__ == "__main__":
    main()
