# SPDX-License-Identifier: Apache-2.0
"""What an operator does when entities reach a limit; and the cluster's secret."""

import base64
import json
import pathlib
import shutil
import tarfile

from harness import process, settings
from harness.api import CALL_SECONDS, again, entities_pb2
from harness.case import main
from test_entities import ABSENT, FAULT, NO_RULE, OVER_QUOTA, REFUSED, STOP, EntityCase, pumps


class LimitCase(EntityCase):
    def start(self, **options):
        self.nodes = self.cluster(**{"nodes": 1, "machine": pumps(self.directory, 1), **options})
        return self.nodes.start().leader()


class Operator(LimitCase):
    def queue(self, name):
        return next(queue for queue in self.objects("jobs") if queue["queue"] == name)

    def fail_all(self, queue):
        """Let each job's only attempt end without an answer."""

        def none_is_open():
            self.lockstep("propose", f'.take {queue} {{"count":1024,"lease_ms":1}}')
            return self.queue(queue)["jobs"] == 0

        self.wait(none_is_open, 60)

    def test_failed_jobs_are_listed_retried_and_dropped(self):
        count = 5000  # more than a page has, and more than one command retries
        self.start()
        self.assertEqual(self.lockstep("jobs"), "no queue has jobs\n")
        self.assertRegex(
            self.lockstep("jobs", "q", "--attempts", "1", "--backoff", "250ms", "--backoff-max", "1h"),
            r"^QUEUE .*\nq +0 +0 +0 +- +1  250ms to 1h0m\n$",
        )
        self.propose_all(["pump/q service"] * count)
        ids = [job["job"] for job in self.objects("jobs", "q")]
        self.assertEqual(len(set(ids)), count)
        self.assertIn("last attempt", self.json("work", "q", "--exec", "exit 3", "--count", "1")["why"])
        self.assertRegex(
            self.lockstep("jobs", "q", "--failed"),
            rf"^job {ids[0]} of pump/q: service .*  failed \w+ ago, attempt 1: the program exited with code 3\n$",
        )
        self.assertEqual(self.json("jobs", "--retry", ids[1], code=5)["code"], NO_RULE)
        self.fail_all("q")
        self.assertCountEqual([job["job"] for job in self.objects("jobs", "q", "--failed")], ids)
        self.assertIn("failed jobs: 5,000", self.lockstep("jobs", "q"))

        self.assertEqual(self.lockstep("jobs", "--drop", ids[0]), f"job {ids[0]} was dropped\n")
        self.assertEqual(self.json("jobs", "--drop", ids[0], code=5)["code"], ABSENT)
        self.assertEqual(
            self.json("jobs", "--retry", ids[1]),
            {"target": ids[1], "outcome": "retried", "count": 1, "left": count - 2, "phase": None},
        )
        self.assertEqual(self.lockstep("jobs", "--retry", "q"), "4,998 failed jobs of q were offered again\n")
        self.assertEqual((self.queue("q")["waiting"], self.queue("q")["failed"]), (count - 1, 0))

        self.fail_all("q")
        self.lockstep("ask", "pump/q", "service")
        self.assertIn("confirmation is required", self.lockstep("jobs", "--drop", "q", code=5))
        self.assertIn("name is not", self.lockstep("jobs", "--drop", "q", "--confirm", "other", code=5))
        self.assertEqual(self.json("jobs", "--drop", "q", "--confirm", self.nodes.name)["count"], count - 1)
        self.assertEqual((self.queue("q")["jobs"], self.queue("q")["failed"]), (1, 0))

    def test_all_dead_letters_are_sent_again_or_dropped(self):
        self.start()
        for words in (
            ("station", STOP),
            ("set", FAULT),
            ("set", REFUSED),
            *[("set", "level=6")] * 3,
            ("set", "level=7"),
        ):
            self.lockstep("ask", "station/1", *words)
        self.assertEqual([dead_letter["count"] for dead_letter in self.objects("dead-letters")], [1, 1, 3, 1])
        self.assertIn(", 3 times: set level=6 from station/1 to pump/1: ", self.lockstep("dead-letters"))
        self.lockstep("dead-letters", "--drop", self.objects("dead-letters")[0]["dead_letter"])
        self.lockstep("ask", "pump/1", ".resume")
        self.assertEqual(
            self.json("dead-letters", "--again", "all", code=5),
            {"target": "all", "outcome": "handled", "count": 4, "left": 1, "phase": None},
        )
        self.assertEqual(self.fields("pump/1")["level"], 7, "all copies of a dead letter go before the next one")
        self.assertIn("confirmation is required", self.lockstep("dead-letters", "--drop", "all", code=5))
        self.assertEqual(
            self.lockstep("dead-letters", "--drop", "all", "--confirm", self.nodes.name),
            "dead letters dropped: 1 of 1\n",
        )
        self.assertEqual(self.lockstep("dead-letters"), "no dead letters\n")

    def test_the_first_quota_fits_the_memory_and_an_operator_changes_it(self):  # H12
        node = self.start(sections={"runner": {"memory": "16MiB"}})
        self.assertEqual(self.json("state", "quota")["quota"], 4 << 20)
        self.lockstep("ask", "pump/1", "set")
        self.assertIn("above its quota", self.lockstep("state", "quota", "1B"))
        self.assertEqual(self.json("ask", "pump/2", "set", code=5)["code"], OVER_QUOTA)
        self.assertIn("may now need 4.00 MiB", self.lockstep("state", "quota", "1MiB"))
        self.lockstep("ask", "pump/2", "set")
        self.lockstep("state", "limits", "--messages", "77", "--turns", "5")
        node.kill()
        self.nodes.start().leader()
        usage = self.json("state", "quota")
        self.assertEqual([usage[name] for name in ("quota", "entities", "messages", "turns")], [1 << 20, 2, 77, 5])

    def test_a_line_whose_reply_is_left_out_counts_as_applied(self):
        self.start(machine="kv").write(b"put large " + b"x" * 100000)
        output = self.lockstep("propose", "-", stdin=b"get large\n" * 50, code=5)
        self.assertIn("50 of 50 lines applied", output)
        self.assertNotIn("not applied", output)

    def test_kept_replies_do_not_use_up_the_memory_for_a_snapshot(self):
        node = self.start(
            nodes=1, machine="kv", sections={"runner": {"memory": "16MiB"}, "storage": {"snapshot_after": "512KiB"}}
        )
        node.write(b"put large " + b"x" * 100000)
        client = self.background(self.command("propose", "-"))
        for _ in range(500):  # the open session keeps 50 MB of replies
            print("get large", file=client.stdin, flush=True)
            self.assertEqual(len(client.stdout.readline()), 100001)
        index = node.write(b"put other " + b"x" * 600000).index
        self.wait(lambda: node.metric("snapshot_index") >= index, 60)
        node.kill()
        self.assertEqual(len(self.nodes.start().leader().read(b"get large").reply), 100000)

    def test_only_an_operator_sets_the_quota(self):  # F3
        self.nodes = self.cluster(nodes=1, machine=pumps(self.directory, 1), tls=True)
        writer, admin = (
            ["--ca", who.ca, "--certificate", who.certificate, "--key", who.key]
            for who in (self.nodes.grant("app", ["read", "write"]), self.nodes.identity)
        )
        self.nodes.start().leader()
        self.assertIn('"operate"', self.lockstep("state", "quota", "1B", *writer, code=5))
        self.assertIn('"operate"', self.lockstep("propose", '.limits {"quota":1}', *writer, code=5))
        self.lockstep("ask", "pump/1", "set", *writer)
        self.assertEqual(self.json("state", "quota", "1GiB", *admin)["quota"], 1 << 30)

    def test_limited_permissions_are_enough_for_their_commands_at_a_follower(self):  # F10
        self.nodes = self.cluster(nodes=3, machine=pumps(self.directory, 1), tls=True)
        app, worker, stranger, tailer = (
            self.nodes.grant(name, permissions).flags()
            for name, permissions in (
                ("app", ["write:pump", "read:pump", "read:pump"]),
                ("worker", ["work:mechanics"]),
                ("stranger", ["write:valve", "read:valve", "work:others"]),
                ("tailer", ["tail"]),
            )
        )
        leader = self.nodes.start().leader()
        follower = next(node for node in self.nodes.nodes if node is not leader)
        self.wait(lambda: follower.get("/readyz", self.nodes.identity)[0] == 200)

        def run(flags, *words, code=0):
            found, out, errors = process.run(
                [settings.PROGRAM, *words, "--to", follower.client_endpoint, *flags], settings.timeout(60)
            )
            self.assertEqual(found, code, errors)
            return out + errors

        for _ in range(2):
            run(app, "ask", "pump/mechanics", "service")
        self.assertIn("pump/mechanics", run(app, "list", "pump"))
        phase = json.loads(run(app, "show", "pump/mechanics", "-o", "json"))["phase"]
        run(app, "watch", "pump/mechanics", "--until", phase)
        for words, lacks in (
            (["ask", "pump/1", "set"], "write:pump"),
            (["show", "pump/1"], "read:pump"),
            (["dead-letters"], "operate"),
            (["watch", "pump/"], "read:pump"),
            (["work", "mechanics", "--exec", "true"], "work:mechanics"),
            (["tail", "--results"], "tail"),
            (["ask", "valve/1", ".restart"], "operate"),
        ):
            self.assertIn(f'lacks the permission "{lacks}"', run(stranger, *words, code=5))
        job = run(worker, "propose", ".take mechanics").split()[0]
        self.assertIn("there is no job", run(stranger, "propose", f".done others/{job}", code=5))
        run(worker, "propose", f".done mechanics/{job}")
        run(worker, "work", "mechanics", "--exec", "true", "--drain")
        self.assertIn("session open", run(tailer, "tail", "--results", "--from", "1", "--count", "1"))

    def test_a_machine_without_a_quota_gets_no_command(self):
        node = self.start(machine="counter")
        for words in (["quota", "1GiB"], ["list"]):
            self.assertRegex(self.lockstep("state", *words, code=5), "a plain machine, .* has no quota")
        self.assertEqual(node.status_now().applied_position, 0)


class Secret(LimitCase):
    def derived_secret(self):
        """The runtime derives the secret that shards share from the cluster's own."""
        return again(
            lambda: self.nodes.leader().client.shards.GetSecret(entities_pb2.Empty(), timeout=CALL_SECONDS)
        ).secret

    def offline(self, *words):
        code, out, errors = process.run([settings.PROGRAM, *words], seconds=settings.timeout(60))
        self.assertEqual(code, 0, out + errors)
        return out + errors

    def test_the_secret_outlives_restore_and_recover_and_is_never_shown(self):  # H12
        self.start(directory=f"{self.directory}/other")
        other = self.derived_secret()
        self.nodes.stop()
        node, backup, bundle = self.start(), f"{self.directory}/backup", pathlib.Path(self.directory, "bundle.tar")
        self.lockstep("ask", "pump/1", "set")
        derived, quota = self.derived_secret(), self.json("state", "quota")["quota"]
        self.assertNotEqual(derived, other)

        identity = (node.data / "identity").read_bytes()
        secret = identity[identity.index(b"LSCG") + 72 :][:32]  # storage/configuration.c
        shown = self.lockstep("status", "-o", "json") + self.lockstep("support", "bundle", "--file", bundle)
        with tarfile.open(bundle) as files:
            shown += "".join(files.extractfile(file).read().decode("latin-1") for file in files if file.isfile())
        self.nodes.stop()
        shown += self.offline("inspect", node.data, "-o", "json") + self.offline(
            "backup", "create", node.data, "--to", backup
        )

        shutil.rmtree(node.data)
        for words in (("backup", "restore", backup), ("recover", "--confirm", self.nodes.name)):
            shown += self.offline(*words, "--config", self.nodes.config, "--node", node.name)
            self.nodes.start().leader()
            self.assertEqual((self.derived_secret(), self.json("state", "quota")["quota"]), (derived, quota))
            self.nodes.stop()
        shown += node.output.read_text()
        for word in (secret[at : at + 8] for at in range(0, 32, 8)):
            for form in (word.decode("latin-1"), word.hex(), word[::-1].hex(), str(int.from_bytes(word, "little"))):
                self.assertNotIn(form, shown)
        self.assertNotIn(base64.b64encode(secret[:30]).decode(), shown)


if __name__ == "__main__":
    main()
