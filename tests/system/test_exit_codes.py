# SPDX-License-Identifier: Apache-2.0
"""Exit codes of the program in trouble: 3 not ready, 4 unreachable, 6 outcome unknown. The rest is in test_cli.py."""

import json
import os
from concurrent import futures

from harness import privileges, process, settings
from harness.case import Case, main


NO_NAME = "x" * 64 + ".invalid"  # a label has at most 63 letters: no name server is asked


def lockstep(*arguments):
    return process.run([settings.PROGRAM, *arguments], seconds=settings.timeout(30))


class ExitCodes(Case):
    def test_a_name_that_does_not_resolve_is_exit_4_even_if_it_is_the_only_one(self):
        """Resolution fails before any socket exists, so no event would wake a client that then waits."""
        for command in (["status"], ["propose", "put a b"], ["query", "get a"], ["leader", "transfer"]):
            code, _, err = lockstep(*command, "--to", f"{NO_NAME}:7401")
            self.assertEqual(code, 4, err)
            self.assertIn(f"{NO_NAME}:7401: resolve: ", err)

    def test_a_cluster_without_a_quorum_is_exit_3_and_an_unknown_outcome_exit_6(self):
        cluster = self.cluster(nodes=3)
        leader = cluster.start_steady()
        leader.write(b"put before x")
        for node in cluster.followers(leader):
            node.pause()

        def at_once(*commands):
            """Each command waits for its whole timeout, which must outlast a stall of the host."""
            with futures.ThreadPoolExecutor(len(commands)) as pool:
                return list(
                    pool.map(
                        lambda words: lockstep(*words.split(), "--to", leader.client_endpoint, "--timeout", "6s"),
                        commands,
                    )
                )

        # The leader still appends, but no follower acknowledges. With a session the command is never sent, because
        # opening the session needs a commit.
        without, with_session = at_once("propose --no-session put a b", "propose put a b")
        self.assertEqual((without[0], with_session[0]), (6, 3), (without, with_session))
        self.assertIn("may have been applied", without[2])

        leader.kill()
        leader.start()  # now no node leads
        leader.status_now()
        *requests, (code, out, err) = at_once("propose put a b", "query get a", "status -o json")
        self.assertEqual(code, 3, out + err)
        self.assertEqual(sorted(n["reachable"] for n in json.loads(out)["nodes"]), [False, False, True])
        for code, out, err in requests:
            self.assertEqual(code, 3, out + err)
            self.assertIn("leader", err)

    def test_a_file_of_another_user_is_named_with_its_owner(self):
        """Models a start as root and then as the service's user."""
        cluster = self.cluster(nodes=1).start()
        cluster.leader()
        node = cluster.nodes[0]
        self.assertEqual(node.terminate(), 0)
        file = node.data / "data.mdb"
        if os.geteuid() == 0:  # root loses the right to bypass permissions
            os.chown(file, 65534, -1)
            node.prefix += ("setpriv", "--bounding-set", "-dac_override,-dac_read_search")
        else:  # in a user namespace, the user is root, and a file of the real root belongs to nobody
            node.prefix += privileges.with_mounts(f'mount --bind /etc/os-release "{file}"')
        node.start()
        self.assertEqual(node.wait_exit(), 1)
        self.assertIn(
            f"{file} belongs to nobody, and this node runs as root\n  change the owner: chown -R root {node.data}",
            node.output.read_text(),
        )

    def test_a_refused_line_is_exit_5_as_a_refused_command_is(self):
        """A result in a stream gives the reason for a refusal, as the status of a unary call does."""
        cluster = self.cluster(nodes=1, sections={"limits": {"command": "1KiB"}}).start()
        to = cluster.leader().client_endpoint
        long = "put a " + 2000 * "x"
        code, _, err = lockstep("propose", "--to", to, long)
        self.assertEqual(code, 5, err)
        code, out, err = process.run(
            [settings.PROGRAM, "propose", "-", "--to", to],
            seconds=settings.timeout(20),
            stdin=f"put b 1\n{long}\n".encode(),
        )
        self.assertEqual((code, out), (5, "ok\n"), err)
        self.assertIn("line 2: the command is over the limit of 1024 bytes", err)


if __name__ == "__main__":
    main()
