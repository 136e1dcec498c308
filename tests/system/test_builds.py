# SPDX-License-Identifier: Apache-2.0
"""U9, U10: a rolling restart under load. The tests of simulated nodes raise a level that exists only for them."""
import hashlib
import pathlib
import subprocess
import threading

from harness import process, settings
from harness.case import Case, main, say
from harness.cluster import until

IN_FLIGHT = 64


class Counting:
    """`lockstep propose -` increments one key all the time. Every command must be answered, and counted once."""

    def __init__(self, cluster):
        self.cluster, self.sent, self.answers = cluster, 0, []
        self._stopping = threading.Event()
        command = [settings.PROGRAM, "propose", "-", "--to", ",".join(cluster.endpoints()), "--timeout", f"{settings.timeout(30)}s"]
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
        until(lambda: len(self.answers) > sent, settings.timeout(40), "the client gets more answers")

    def __enter__(self):
        self._thread.start()
        self.goes_on()
        return self

    def __exit__(self, failure, *_):
        self._stopping.set()
        self._thread.join(0 if failure else settings.timeout(40))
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


class RollingRestart(Case):
    def lockstep(self, nodes, *words):
        """Return the exit code and all that the program prints."""
        code, out, errors = process.run([settings.PROGRAM, *words, "--to", ",".join(node.client_endpoint for node in nodes),
                                         "--timeout", f"{settings.timeout(30)}s"], seconds=settings.timeout(60))
        return code, out + errors

    def done(self, cluster, *words):
        code, text = self.lockstep(cluster.running(), *words)
        self.assertEqual(code, 0, text)
        say(text.strip())

    def restart(self, node):
        if node.running():
            self.assertEqual(node.terminate(), 0, node.tail())
        node.start()
        until(lambda: node.cluster.check_alive() or node.readyz()[0] == 200, settings.timeout(30), node.tail)

    def other_kv(self):
        """Return a file with kv's rules and another SHA-256."""
        file = pathlib.Path(self.directory) / "other.so"
        file.write_bytes((settings.BUILD / "kv.so").read_bytes() + b"other")
        return file

    def test_a_cluster_is_restarted_and_upgraded_while_a_client_counts(self):
        cluster = self.cluster().start()
        other = self.other_kv()
        cluster.settled()
        with Counting(cluster) as counting:
            for words in (("machine", "upgrade", other), ("cluster", "finalize-upgrade")):
                for node in cluster.nodes:
                    self.restart(node)
                    counting.goes_on()
                self.done(cluster, *words)
                counting.goes_on()
        until(lambda: not any(node.warnings() for node in cluster.nodes), settings.timeout(30), cluster.tails)
        self.assertIn(hashlib.sha256(other.read_bytes()).hexdigest()[:12], self.lockstep(cluster.nodes, "machine", "versions")[1])


if __name__ == "__main__":
    main()
