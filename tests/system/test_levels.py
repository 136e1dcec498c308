# SPDX-License-Identifier: Apache-2.0
"""Durability "os" acknowledges without a flush. Killed processes lose nothing, but a host that goes
down without a clean stop loses the node, and an operator replaces it. A
reboot is simulated by a new boot id in a private mount namespace."""

import json
import shutil

from harness import process, settings
from harness.api import pb
from harness.case import Case, main, say
from harness.cluster import until

KILLS = settings.by_length(1, 1, 40)
RESTARTS = settings.by_length(2, 2, 60)


class LevelOs(Case):
    level = "os"

    def make(self, nodes=3):
        cluster = self.cluster(nodes=nodes, ring=8 << 20)
        for node in cluster.nodes:
            node.environment = {"LOCKSTEP_DURABILITY": self.level}
        cluster.start()
        cluster.settled()
        return cluster

    def files(self, node):
        """List the node's data directory, except the files that every start writes."""
        return sorted(
            (p.name, p.stat().st_mtime_ns, p.stat().st_size)
            for p in node.data.iterdir()
            if p.name not in ("lock", "data.mdb-lock", "plugins")
        )

    def test_killed_processes_lose_nothing_and_after_a_clean_stop_the_host_may_go_down(self):
        cluster = self.make()
        with self.load(cluster) as load:
            for _ in range(KILLS):
                load.wait_in_flight()
                for node in cluster.nodes:  # kill all nodes, so that no data survives in a process's memory
                    node.kill()
                cluster.start()
                cluster.leader()
                load.wait_acknowledged(100)
        cluster.wait_equal()
        before = {n.name: n.status_now().member_id for n in cluster.nodes}
        cluster.stop()
        for node in cluster.nodes:
            node.restart_host()
        cluster.start()
        cluster.leader()
        self.assertEqual({n.name: n.status_now().member_id for n in cluster.nodes}, before)
        self.judge(cluster, load)

    def test_the_level_is_in_status_and_replies_and_cannot_be_changed(self):
        [node] = self.make(nodes=1).nodes
        level = pb.Durability.Value(f"DURABILITY_{self.level.upper()}")
        self.assertEqual((node.status_now().durability, node.write(b"put a b").durability), (level, level))
        node.terminate()
        node.environment = {}
        before = self.files(node)
        node.start()
        self.assertEqual(node.wait_exit(), 1)
        self.assertIn(
            f'bootstrapped with durability "{self.level}", the configuration says "fsync"', node.output.read_text()
        )
        self.assertEqual(self.files(node), before)

    def test_a_host_that_went_down_is_a_wiped_node_and_is_replaced(self):
        cluster = self.make()
        load = self.load(cluster)
        with load:
            load.wait_acknowledged(200)
            down = cluster.followers(cluster.leader())[0]
            down.kill()
            down.restart_host()
            down.start()
            self.assertEqual(down.wait_exit(), 7)
            self.assertIn(b"counts as wiped", down.output.read_bytes())
            self.assertIn(b"member replace", down.output.read_bytes())
            code, _, errors = process.run([settings.PROGRAM, "inspect", "--verify", down.data], prefix=down.prefix)
            self.assertEqual(code, 7)
            self.assertIn("counts as wiped", errors)
            shutil.rmtree(down.data)  # as the error message advises
            down.start()
            code, out, errors = cluster.member("replace", down.name)
            self.assertEqual(code, 0, f"{out}{errors}\n{cluster.tails()}")
            load.wait_acknowledged(200)
        cluster.wait_equal(60)

    def lose_the_newest_frames(self, node, count):
        """Zero the newest frames, as if the host went down before they were flushed."""
        with open(node.data / "journal", "r+b") as journal:
            pages = enumerate(iter(lambda: journal.read(4096), b""))
            frames = sorted(
                (int.from_bytes(page[40:48], "little"), 4096 * i) for i, page in pages if page[:4] == b"LSFM"
            )
            for _, offset in frames[-count:]:
                journal.seek(offset)
                journal.write(bytes(4096))
        return len(frames)

    def end_of_log(self, node, expected=0):
        """Return the last term and index, by which an operator chooses the directory to recover from."""
        code, out, errors = process.run([settings.PROGRAM, "inspect", node.data, "-o", "json"], prefix=node.prefix)
        self.assertEqual(code, expected, errors)
        summary = json.loads(out.splitlines()[0])
        return summary["last_term"], summary["last"]

    def test_when_all_hosts_go_down_at_once_the_best_directory_goes_on(self):
        cluster = self.make()
        with self.load(cluster) as load:
            load.wait_acknowledged(200)
            cluster.followers(cluster.leader())[0].kill()  # so the logs differ, however much has left the journals
            cluster.leader().write(b"put last 1")
            for node in cluster.running():
                node.kill()
        best = max(cluster.nodes, key=self.end_of_log)
        others = [node for node in cluster.nodes if node is not best]
        for node in others:
            say(f"{node.name} loses the newest 3 of {self.lose_the_newest_frames(node, 3)} frames")
        for node in cluster.nodes:
            node.restart_host()
            node.start()
            self.assertEqual(node.wait_exit(), 7)
            self.assertIn(b"keep their data and run lockstep recover", node.output.read_bytes())
        shown = {node.name: self.end_of_log(node, 7) for node in cluster.nodes}
        self.assertEqual(max(shown.values()), shown[best.name], shown)
        self.assertGreater(len(set(shown.values())), 1, shown)
        recover = [settings.PROGRAM, "recover", "--config", cluster.config, "--node", best.name]
        code, out, errors = process.run(recover, prefix=best.prefix)
        self.assertEqual(code, 5, errors)  # the confirmation is missing
        self.assertIn("This host crashed", out)
        code, out, errors = process.run([*recover, "--confirm", cluster.name], prefix=best.prefix)
        self.assertEqual(code, 0, errors)
        best.start()
        until(lambda: (s := best.status()) is not None and s.role == "leader", settings.timeout(30), best.tail)
        self.assertEqual(best.read(b"get last").reply, b"1")
        for node in others:
            shutil.rmtree(node.data)
            node.start()
            code, out, errors = cluster.member(
                "add", node.name, "--client", node.client_endpoint, "--peer", node.peer_endpoint
            )
            self.assertEqual(code, 0, f"{out}{errors}\n{cluster.tails()}")
        cluster.wait_equal(60)


if __name__ == "__main__":
    main()
