# SPDX-License-Identifier: Apache-2.0
"""Moves a cluster from aarch64 to x86_64, as docs/cpu-architecture.md describes. Run it with `tests/arm64.sh run`."""

import pathlib
import re

from harness import process, settings
from harness.case import Case, main
from harness.waiting import until

ARM64_BUILD = settings.SOURCE / "build/arm64"
MISMATCH = "built for aarch64, but this host is x86_64"


class Move(Case):
    def lockstep(self, *words, code=0):
        found, out, errors = process.run([settings.PROGRAM, *words], settings.timeout(120))
        self.assertEqual(found, code, out + errors)
        return out + errors

    def cluster_of(self, build, nodes):
        cluster = self.cluster(nodes=nodes, machine=str(build / "kv.so"))
        for node in cluster.nodes:
            node.program = build / "lockstep"

        # arm64.sh limits the address space, so the nodes must choose the size of LMDB's map themselves.
        del cluster.sections["testing"]
        cluster.write_config()
        return cluster

    def back_up_arm64_cluster(self):
        backup = pathlib.Path(self.directory, "move.backup")
        old = self.cluster_of(ARM64_BUILD, nodes=1)
        old.nodes[0].environment["LOCKSTEP_ALLOW_USERS"] = "*"  # qemu does not pass sock_diag on to the kernel
        node = old.start().ready()
        node.write(b"put greeting hello")

        self.lockstep("backup", "create", "--from", node.client_endpoint, "--to", backup)
        old.stop()
        node.data.rename(f"{node.data}.old")
        return backup

    def test_a_backup_of_another_architecture_is_restored_with_a_substitute(self):
        backup = self.back_up_arm64_cluster()
        new = self.cluster_of(settings.BUILD, nodes=3)
        first, *others = new.nodes

        restored = self.lockstep("backup", "restore", backup, "--config", new.config, "--node", first.name)
        self.assertIn(MISMATCH, restored)
        substitute = re.search(r"--substitute-for \w+", restored)[0].split()

        # Without the substitute, the node explains why it cannot apply commands.
        first.start()
        until(lambda: MISMATCH in first.output.read_text(), settings.timeout(60), first.tail)
        first.terminate()

        first.start(substitute)
        new.ready()
        self.lockstep("machine", "upgrade", "--configured", "--to", first.client_endpoint)
        for node in others:
            node.start(substitute)
            new.change("add", node.name, "--client", node.client_endpoint, "--peer", node.peer_endpoint)
        until(
            lambda: all("snapshot: index" in node.output.read_text() for node in new.nodes),
            settings.timeout(60),
            new.tails,
        )

        new.stop()
        leader = new.start().ready()
        self.assertEqual(self.lockstep("query", "get greeting", "--to", leader.client_endpoint), "hello\n")


if __name__ == "__main__":
    main()
