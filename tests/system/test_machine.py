# SPDX-License-Identifier: Apache-2.0
"""The author of examples/own-machine/bank.c changes a machine that is in use, or introduces a bug."""
import hashlib
import pathlib
import subprocess
import time
import urllib.request

from harness import process, settings
from harness.case import Case, main, say
from harness.cluster import until

LACK_OF_FUNDS = 'reject(replies, REJECT_LACK_OF_FUNDS, "lack of funds");'


def metrics(node):
    with urllib.request.urlopen(f"http://{node.client_endpoint}/metrics", timeout=settings.patience(10)) as answer:
        return answer.read().decode()


class Bank(Case):
    def build(self, instead=LACK_OF_FUNDS):
        """Builds bank.so with this code in place of the refusal of a transfer. Returns the file's SHA-256."""
        source = (settings.SOURCE / "examples/own-machine/bank.c").read_text()
        self.assertIn(LACK_OF_FUNDS, source)
        self.machine = pathlib.Path(self.directory) / "bank.so"
        subprocess.run(["cc", "-shared", "-fPIC", "-I", settings.SOURCE / "include", "-include", "stdlib.h", "-include", "unistd.h",
                        "-x", "c", "-", "-o", self.machine], input=source.replace(LACK_OF_FUNDS, instead).encode(), check=True)
        return hashlib.sha256(self.machine.read_bytes()).hexdigest()

    def open_accounts(self, cluster):
        leader = cluster.start().leader()
        leader.write(b"open alice")
        leader.write(b"open bob")
        return leader

    def test_a_log_is_not_applied_by_a_new_file_until_the_operator_accepts_that_file(self):  # U7
        first = self.build()
        cluster = self.cluster(nodes=1, machine=str(self.machine))
        node = self.open_accounts(cluster)
        self.assertEqual(node.write(b"transfer alice bob 500").reply, b"lack of funds")
        cluster.stop()

        second = self.build("set_balance(bank, to, amount); " + LACK_OF_FUNDS)
        copy = node.data / "plugins" / f"{first}.so"
        for words in ([], [], ["--accept-machine", first], ["--accept-machine", second[:4]]):
            node.start(words)
            self.assertEqual(node.wait_exit(), 2, node.tail())
            self.assertIn(str(copy), node.tail(1))
            self.assertIn(f"--accept-machine {second[:12]}", node.tail(1))
        say(node.tail(1))

        for words, balance in ((["--machine", copy], b"0"), (["--accept-machine", second[:12]], b"500"), ([], b"500")):
            node.start(words)
            self.assertEqual(cluster.leader().read(b"balance bob").reply, balance)
            cluster.stop()
        node.start(["--machine", f"{copy}.old"])  # going back would change the newer commands
        self.assertEqual(node.wait_exit(), 2, node.tail())

    def test_a_replica_that_depends_on_its_environment_is_named(self):  # D1, D2
        self.build('if (getenv("GENEROUS")) set_balance(bank, to, amount); ' + LACK_OF_FUNDS)
        cluster = self.cluster(machine=str(self.machine))
        odd = cluster["n3"]
        odd.environment["GENEROUS"] = "1"
        self.open_accounts(cluster).write(b"transfer alice bob 500")
        began = time.monotonic()
        until(lambda: "in the minority" in odd.readyz()[1], settings.patience(30), odd.tail)
        say(f"named after {time.monotonic() - began:.1f} s\n{odd.tail(4)}")
        self.assertIn("\nlockstep_state_differs_total 1\n", metrics(odd))
        until(lambda: "differ from those of n3" in str(cluster["n1"].status_now().warnings), settings.patience(30), cluster.tails)

    def test_a_leader_whose_machine_hangs_says_so_and_its_client_is_answered_by_another(self):  # X9
        self.build('while (access(getenv("HANGS_WHILE"), F_OK) == 0) usleep(10000); ' + LACK_OF_FUNDS)
        cluster = self.cluster(machine=str(self.machine))
        for node in cluster.nodes:
            node.environment["HANGS_WHILE"] = str(cluster.directory / f"{node.name}.hangs")
        slow = self.open_accounts(cluster)
        trigger = pathlib.Path(slow.environment["HANGS_WHILE"])
        trigger.touch()
        began = time.monotonic()
        code, out, errors = process.run([settings.PROGRAM, "propose", "transfer alice bob 500", "--timeout", "60s", "--to",
                                         ",".join(node.client_endpoint for node in cluster.nodes)], seconds=90)
        say(f"answered after {time.monotonic() - began:.1f} s\n{slow.tail(3)}")
        self.assertEqual(code, 5, f"{out}{errors}")
        self.assertIn("lack of funds", f"{out}{errors}")
        until(lambda: "does not return from apply() at command" in slow.readyz()[1], settings.patience(30), slow.tail)
        self.assertIn("\nlockstep_machine_slow 1\n", metrics(slow))
        self.assertEqual(slow.terminate(settings.patience(40)), 1, slow.tail())
        self.assertIn("the machine does not return", slow.tail(1))
        trigger.unlink()
        slow.start()
        until(lambda: slow.readyz()[0] == 200, settings.patience(30), slow.tail)


if __name__ == "__main__":
    main()
