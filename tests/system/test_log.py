# SPDX-License-Identifier: Apache-2.0
"""A node's log lines must say which peer is lost, which is back, and why leadership moved."""
from harness import settings
from harness.case import Case, main
from harness.cluster import STEADY, until


class Log(Case):
    def says(self, node, pattern):
        until(lambda: self.said(node, pattern), settings.patience(30), lambda: f"{node.name} says {pattern}:\n{node.tail()}")

    def said(self, node, text):
        return text in node.output.read_text()

    def test_the_leader_says_who_is_lost_and_who_is_back(self):
        cluster = self.cluster(nodes=3).start()
        follower = cluster.followers(cluster.leader())[0]
        follower.kill()
        leader = cluster.leader()  # the leader may have changed
        self.says(leader, f"member {follower.name} is lost: cannot connect to {follower.peer_endpoint}: ")
        follower.start()
        self.says(leader, f"member {follower.name} is back: after_ms=")

    def test_a_change_of_leader_says_why(self):
        cluster = self.cluster(nodes=3, sections=STEADY).start()  # a transfer has only one election timeout
        before = cluster.settled()
        target = cluster.followers(before)[0]
        before.client.transfer(target.name)
        for node in (before, target):
            self.says(node, f"leader=none: {before.name} handed leadership over")
        leader = cluster.leader()
        others = cluster.followers(leader)
        leader.kill()
        until(lambda: any(self.said(node, f"leader=none: {leader.name} ended its connection") for node in others),
              settings.patience(30), cluster.tails)
        leader = cluster.leader()
        leader.pause()
        rest = next(node for node in others if node is not leader)
        self.says(rest, f"leader=none: {leader.name} was silent for an election timeout")

    def test_a_repair_that_needs_nobody_asks_for_nothing(self):
        cluster = self.cluster(nodes=3).start()
        cluster.leader().write(b"put k a-value-to-damage")
        follower = cluster.followers(cluster.leader())[0]
        until(lambda: b"a-value-to-damage" in (follower.data / "data.mdb").read_bytes(), settings.patience(30), "it is stored")
        follower.kill()
        for name in ("data.mdb", "journal"):
            path = follower.data / name
            path.write_bytes(path.read_bytes().replace(b"a-value-to-damage", b"a-value-damaged.."))
        follower.output.write_bytes(b"")
        follower.start()
        self.says(follower, "repair: done")
        self.assertRegex(follower.output.read_text(), "is damaged|damaged: block 2 ")  # in data.mdb, or still in the journal
        self.assertNotIn("member replace", follower.output.read_text())


if __name__ == "__main__":
    main()
