# SPDX-License-Identifier: Apache-2.0
"""Nodes on one host use shared memory automatically, and fall back to TCP.

A process that writes garbage costs the other nodes only a reconnect. test_kill.py and test_pause.py have the processes
that die and pause.
"""

import contextlib
import os
import pathlib
import re
import socket
import struct

from harness import peer, process, settings
from harness.case import Case, main
from harness.cluster import Office, until

ATTACKS = settings.by_length(2, 4, 100)
SHARED, TCP = "shared memory", "tcp"


def address(cluster_id, member_id):
    return f"\0lockstep/{cluster_id:016x}/{member_id:016x}"


def main_thread(pid, field):
    """The first word of a field in the kernel's status of a process's main thread."""
    return re.search(rf"(?m)^{field}:\s+(\S+)", pathlib.Path(f"/proc/{pid}/status").read_text())[1]


class SharedMemory(Case):
    """Helpers for the test classes below."""

    def wait_shared(self, cluster):
        cluster.wait_paths(lambda leader, name: SHARED)


class OfOneHost(SharedMemory):
    def test_a_process_that_takes_a_followers_place_and_writes_garbage_costs_reconnects(self):
        """S4, S5. The attacker has our user and a member's id and start, and writes to the reader page and socket."""
        cluster = self.cluster()
        leader = cluster.start_steady()
        self.wait_shared(cluster)
        status = leader.status_now()
        office = Office(leader)
        follower = cluster.followers(leader)[0]
        boots = {n.name: struct.unpack_from("<Q", (n.data / "boot").read_bytes(), 16)[0] for n in cluster.nodes}
        handshake = struct.pack(
            "<IIIIQQQQQQ",
            0x4C48534C,
            peer.LOCAL_VERSION,
            1,
            0,
            status.cluster_id,
            follower.status_now().member_id,
            boots[follower.name],
            status.member_id,
            boots[leader.name],
            0,
        )

        def attack():
            """Returns whether the leader granted its memory. The leader may hang up at any moment."""
            fds = []
            with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as s, contextlib.suppress(OSError):
                s.settimeout(settings.timeout(10))
                s.connect(address(status.cluster_id, status.member_id))
                s.send(handshake)
                fds = socket.recv_fds(s, 4096, 2)[1]
                for fd in fds:
                    self.addCleanup(os.close, fd)
                if fds:
                    self.assertRaises(OSError, os.pwrite, fds[0], b"mine", 0)
                    goal = load.acknowledged + 200
                    load.wait(
                        lambda: os.pwrite(fds[1], self.random.randbytes(4096), 0) and load.acknowledged >= goal,
                        settings.timeout(60),
                        "acknowledgements beside the garbage",
                        hurry=True,
                    )
                    for size in (1, 1, 2, 300):
                        s.send(self.random.randbytes(size))
            return len(fds) == 2

        with self.load(cluster) as load:
            for _ in range(ATTACKS):
                until(attack, settings.timeout(30), "the attacker is let in")
            self.wait_shared(cluster)
            load.wait_acknowledged(100)
        office.check_kept()
        self.judge(cluster, load)


class BusyPolling(SharedMemory):
    def test_nodes_and_state_machines_poll_during_writes_and_sleep_afterwards(self):
        cluster = self.cluster(sections={"transport": {"busy_poll": "100ms"}})
        leader = cluster.start_steady()
        self.wait_shared(cluster)
        machines = [pid for node in cluster.nodes for pid in process.machines(node.data)]

        def wake_ups():
            """The leader's doorbells, and how often each state machine has slept."""
            doorbells = [value for name, value in leader.metrics().items() if name.startswith("peer_doorbells_total")]
            return doorbells + [main_thread(pid, "voluntary_ctxt_switches") for pid in machines]

        def writes_wake_nobody():
            for _ in range(10):
                leader.write(b"put a 1")
            before = wake_ups()
            for _ in range(10):
                leader.write(b"put a 2")
            return wake_ups() == before

        # A host with one CPU or a CPU quota does not poll.
        if "transport.busy_poll has no effect" not in leader.tail(100):
            until(writes_wake_nobody, settings.timeout(60), "writes that need no wake-up")

        leader.write(b"put a 3")
        for pid in machines + [node.pid for node in cluster.nodes]:
            until(lambda pid=pid: main_thread(pid, "State") == "S", settings.timeout(20), f"process {pid} sleeps")
        cluster.wait_equal()


class WhereNot(SharedMemory):
    def shown(self, node):
        """Return the LINK column of `lockstep status --wide` at this node, by member name."""
        _, out, _ = process.run(
            [settings.PROGRAM, "status", "--wide", "--to", node.client_endpoint], seconds=settings.timeout(30)
        )
        return dict(re.findall(r"^[* ] +(n\d) .* (memory|tcp|-) +\S+@\d+ +\S+@\d+$", out, re.M))

    def test_nodes_of_one_host_use_it_by_themselves_and_those_that_are_told_not_to_do_not(self):
        cluster = self.cluster()
        cluster["n3"].environment["LOCKSTEP_TRANSPORT_SHARED_MEMORY"] = "off"
        cluster.start_steady()
        for name in ("n1", "n3", "n2"):
            cluster.hand_over(cluster[name])
            cluster.wait_paths(lambda leader, name: TCP if "n3" in (leader, name) else SHARED)
            self.assertEqual(cluster.leader().write(b"put a 1").code, 0)
        follower = cluster["n1"]
        until(lambda: follower.paths() == {"n2": SHARED, "n3": TCP}, settings.timeout(20), "a follower says the same")
        until(
            lambda: self.shown(follower) == {"n1": "memory", "n2": "-", "n3": "tcp"},
            settings.timeout(30),
            lambda: f"whoever is asked, what is shown is how the leader is followed: {self.shown(follower)}",
        )
        cluster.wait_equal()
        until(
            lambda: (
                {
                    value
                    for name, value in cluster["n2"].metrics().items()
                    if name.startswith(("peer_lapped", "peer_lag"))
                }
                == {0}
            ),
            settings.timeout(20),
            lambda: f"no member lags or was lapped: {cluster['n2'].status()}",
        )
        metrics = until(
            lambda: (answer := cluster["n2"].get("/metrics"))[0] == 200 and answer[1], settings.timeout(20), "/metrics"
        )
        values = dict(line.rsplit(" ", 1) for line in metrics.splitlines() if not line.startswith("#"))
        self.assertEqual(values['lockstep_peer_shared_memory{peer="n1"}'], "1")
        self.assertEqual(values['lockstep_peer_shared_memory{peer="n3"}'], "0")
        self.assertGreater(int(values['lockstep_peer_doorbells_total{peer="n1"}']), 0)
        self.assertEqual(int(values["lockstep_ring_size_bytes"]), cluster.ring)
        for holder in ("journal", "log", "peers"):
            self.assertIn(f'lockstep_ring_held_bytes{{by="{holder}"}}', values)
            self.assertLess(float(values[f'lockstep_ring_held_seconds{{by="{holder}"}}']), settings.timeout(60))

    def test_a_name_that_somebody_has_is_said_and_tcp_goes_on_until_it_is_free(self):
        cluster = self.cluster()
        cluster.start_steady()
        self.wait_shared(cluster)
        node = cluster["n2"]
        status = node.status_now()
        self.assertEqual(node.terminate(), 0)
        squatter = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with squatter:
            squatter.bind(address(status.cluster_id, status.member_id))
            squatter.listen(1)
            node.start()
            cluster.leader().write(b"put a 0")
            cluster.wait_equal()
            cluster.hand_over(node)
            until(
                lambda: "another process has this node's local name" in node.tail(100),
                settings.timeout(20),
                lambda: f"it says so\n{node.tail()}",
            )
            cluster.wait_paths(lambda leader, name: TCP if leader == "n2" else SHARED)
            self.assertEqual(cluster.leader().write(b"put a 1").code, 0)
        self.wait_shared(cluster)


if __name__ == "__main__":
    main()
