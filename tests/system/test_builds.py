# SPDX-License-Identifier: Apache-2.0
"""U9, U10: a cluster gets a new build of lockstep, node by node, and its format level is raised afterwards.
OlderLevel lets this build write the older level. TwoBuilds, only at full length, builds the older program from the
repository's history."""
import hashlib
import pathlib
import shutil
import subprocess
import threading
import time

from harness import peer, process, settings
from harness.case import Case, main, say
from harness.cluster import until

OLD_COMMIT = "2b74a1b"  # this build knows only format level 1
OLD_FOLDER = settings.BUILD / "tests" / "system" / f"lockstep-{OLD_COMMIT}"
OLD, NEW = OLD_FOLDER / "build" / "lockstep", settings.PROGRAM
IN_FLIGHT = 64


def build_old():
    if OLD.exists():
        return
    shutil.rmtree(OLD_FOLDER, ignore_errors=True)
    OLD_FOLDER.mkdir(parents=True)
    archive = subprocess.run(["git", "-C", settings.SOURCE, "archive", OLD_COMMIT], stdout=subprocess.PIPE, check=True)
    subprocess.run(["tar", "-x"], input=archive.stdout, cwd=OLD_FOLDER, check=True)
    for command in ("meson setup build -Dtests=disabled -Dwerror=false -Ddebug=false -Doptimization=0", "ninja -C build kv.so",
                    "ninja -C build lockstep"):
        code, out, errors = process.run(command.split(), seconds=settings.patience(600), directory=OLD_FOLDER)
        assert code == 0, out + errors


class Counting:
    """`lockstep propose -` increments one key all the time. Every command must be answered, and counted once."""

    def __init__(self, cluster, program):
        self.cluster, self.sent, self.answers = cluster, 0, []
        self._stopping = threading.Event()
        command = [program, "propose", "-", "--to", ",".join(cluster.endpoints()), "--timeout", f"{settings.patience(30)}s"]
        self._client = subprocess.Popen(process.dies_with_us(command), stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                                        env=process.clean_environment())
        self._thread = threading.Thread(target=self._count, daemon=True)

    def _count(self):
        with self._client:
            while not self._stopping.wait(0.02):
                self._client.stdin.write(b"incr count 1\n" * IN_FLIGHT)
                self._client.stdin.flush()
                self.sent += IN_FLIGHT
                self.answers += [int(self._client.stdout.readline()) for _ in range(IN_FLIGHT)]

    def goes_on(self):
        sent = self.sent
        until(lambda: len(self.answers) > sent, settings.patience(40), "the client gets more answers")

    def __enter__(self):
        self._thread.start()
        self.goes_on()
        return self

    def __exit__(self, failure, *_):
        self._stopping.set()
        self._thread.join(0 if failure else settings.patience(40))
        code = process.end(self._client)
        if failure:
            return
        assert code == 0, f"the client ended with {code}"
        assert sorted(self.answers) == list(range(1, self.sent + 1)), "a command was lost or applied twice"
        self.cluster.wait_equal()
        self.cluster.wait_hashes()
        for node in self.cluster.nodes:
            assert node.read(b"get count").reply == b"%d" % self.sent
            assert b"differ" not in node.output.read_bytes(), node.tail()
        say(f"{self.sent} commands, none lost or refused")


class Builds(Case):
    def lockstep(self, nodes, *words):
        """Return the exit code and all that the program prints."""
        code, out, errors = process.run([NEW, *words, "--to", ",".join(node.client_endpoint for node in nodes), "--timeout",
                                         f"{settings.patience(30)}s"], seconds=settings.patience(60))
        return code, out + errors

    def refused(self, cluster, reason, *words):
        code, text = self.lockstep(cluster.running(), *words)
        say(text.strip())
        self.assertNotEqual(code, 0, text)
        self.assertIn(reason, text)

    def done(self, cluster, *words):
        code, text = self.lockstep(cluster.running(), *words)
        self.assertEqual(code, 0, text)
        say(text.strip())

    def restart(self, node, program=NEW, *arguments):
        if node.running():
            self.assertEqual(node.terminate(), 0, node.tail())
        node.program = program
        node.start(arguments)
        until(lambda: node.cluster.check_alive() or node.readyz()[0] == 200, settings.patience(30), node.tail)

    def other_kv(self):
        """Return a file with kv's rules and another SHA-256."""
        file = pathlib.Path(self.directory) / "other.so"
        file.write_bytes((settings.BUILD / "kv.so").read_bytes() + b"other")
        return file

    def wait_warning(self, node, words):
        until(lambda: words in str(node().status_now().warnings), settings.patience(20), f"the warning: {words}")


class OlderLevel(Builds):
    def test_a_cluster_of_level_1_is_restarted_raised_and_upgraded_while_a_client_counts(self):
        cluster = self.cluster(sections={"storage": {"format_level": 1}}).start()
        other = self.other_kv()
        cluster.settled()
        self.wait_warning(cluster.leader, "lockstep cluster raise")
        with Counting(cluster, NEW) as counting:
            self.refused(cluster, "lockstep cluster raise", "machine", "upgrade", other)
            node = cluster.leader()
            self.assertEqual(node.terminate(), 0)
            node.start(["--machine", other])  # U7
            self.assertEqual(node.wait_exit(), 2, node.tail())
            self.assertIn("--accept-machine", node.last_message())
            hello = peer.overhear(node.host, node.peer_port, settings.patience(20))
            connection, _, reason, _ = peer.greet(cluster.leader(), dict(hello, name=node.name, member_id=77, machine_version="7"),
                                                  settings.patience(10))
            connection.close()
            self.assertIn("runs machine kv 7, the other node does not", reason)
            self.restart(node)
            for words in (("cluster", "raise"), ("machine", "upgrade", other), ("cluster", "raise")):
                for node in cluster.nodes:
                    self.restart(node)
                    counting.goes_on()
                self.done(cluster, *words)
                counting.goes_on()
        until(lambda: not any(node.status_now().warnings for node in cluster.nodes), settings.patience(30), cluster.tails)
        self.assertIn(hashlib.sha256(other.read_bytes()).hexdigest()[:12], self.lockstep(cluster.nodes, "machine", "versions")[1])


class TwoBuilds(Builds):
    """Both builds run the older build's file of kv, as they would run a user's machine."""

    def found(self, **sections):
        build_old()
        cluster = self.cluster(machine=str(OLD.with_name("kv.so")), sections=sections)
        del cluster.sections["limits"]["events"], cluster.sections["raft"]["bootstrap_wait"]  # unknown to the older build
        cluster.write_config()
        cluster.machine_may_fail = False
        for node in cluster.nodes:
            node.program = OLD
        cluster.start().settled(40).write(b"put by old")
        return cluster

    def replace(self, node, program):
        """Give the node an empty directory. Returns the exit code and the error of `member replace`."""
        node.close()
        shutil.rmtree(node.data)
        node.program = program
        node.start()
        node.status_now()
        return node.cluster.member("replace", node.name, timeout=15)[::2]

    def test_the_builds_work_together_until_the_raise(self):
        cluster = self.found(storage={"snapshot_after": "64KiB"})
        n1, n2, n3 = cluster.nodes
        with Counting(cluster, OLD) as counting:
            until(lambda: all(n.status_now().base_index > 0 for n in cluster.nodes), settings.patience(60), "compacted logs")
            self.restart(n1, NEW)
            for leader, program in ((n2, NEW), (n1, OLD)):
                # A new member of the other build gets a snapshot that the leader's build wrote.
                cluster.hand_over(leader)
                index, installs = leader.status_now().last_index, n3.output.read_bytes().count(b"installed: index=")
                until(lambda: leader.status_now().snapshot_index > index, settings.patience(60), "a new snapshot")
                code, errors = self.replace(n3, program)
                self.assertEqual(code, 0, errors)
                self.assertGreater(n3.output.read_bytes().count(b"installed: index="), installs)
                counting.goes_on()
            self.restart(n2, NEW)
            cluster.hand_over(n1)
            self.refused(cluster, "n3 runs a build that cannot read format level 2", "cluster", "raise")
            cluster.hand_over(n3)
            self.refused(cluster, f"{n3.client_endpoint} may run an older build", "cluster", "raise")
            self.restart(n3, NEW)
            for program in (OLD, NEW):  # all the way back, and forward again
                for node in cluster.nodes:
                    self.restart(node, program)
                    counting.goes_on()
            self.done(cluster, "cluster", "raise")
            self.done(cluster, "machine", "upgrade", self.other_kv())
            counting.goes_on()

    def test_an_old_node_is_refused_by_name_during_and_after_the_raise(self):
        cluster = self.found(raft={"election_timeout": "6s"})
        for node in cluster.nodes:
            self.restart(node, NEW)
        leader = cluster.settled()
        slow, old = cluster.followers(leader)
        time.sleep(2)  # the leader gets a report from each new process; no status shows that
        index = cluster.wait_equal()[leader.name].last_index

        def member():
            return next(m for m in leader.status_now().members if m.name == old.name)

        # The old build connects after the leader has appended the raise, and before the raise is committed.
        slow.pause()
        old.kill()
        raising = process.start([NEW, "cluster", "raise", "--to", leader.client_endpoint, "--timeout", "60s"],
                                cluster.directory / "raise.log")
        self.addCleanup(process.end, raising)
        until(lambda: leader.status_now().last_index > index, settings.patience(10), "the raise is appended")
        old.program = OLD
        old.start()
        until(lambda: old.status_now().leader == leader.name or "level 2" in member().note, settings.patience(10), old.tail)
        slow.resume()
        self.assertEqual(raising.wait(settings.patience(30)), 0)
        leader.write(b"put by new")
        self.wait_warning(lambda: leader, f"{old.name} runs a build that cannot read format level 2")
        self.assertEqual(old.status_now().last_index, index)

        # The old build starts again with its directory from before the raise.
        old.kill()
        old.start()
        until(lambda: "level 2" in member().note and "level 2" in old.tail(), settings.patience(20), old.tail)
        say(f"{old.name}: {member().note}")
        self.assertEqual(old.status_now().last_index, index)

        # The old build does no harm to a directory that holds the raise.
        self.restart(old, NEW)
        cluster.wait_equal()
        self.assertEqual(old.terminate(), 0)
        old.program = OLD
        old.start()
        self.assertNotEqual(old.wait_exit(), 0)
        say(old.last_message())
        self.assertRegex(old.last_message(), "newer|version")
        self.restart(old, NEW)
        self.assertEqual(old.read(b"get by").reply, b"new")

        code, errors = self.replace(old, OLD)
        say(errors)
        self.assertNotEqual(code, 0)
        self.assertRegex(errors.replace("\n  ", "; "), f"{old.name}.*level 2")


if not settings.FULL:
    del TwoBuilds

if __name__ == "__main__":
    main()
