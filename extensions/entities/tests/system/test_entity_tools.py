# SPDX-License-Identifier: Apache-2.0
"""The core's tools with entities: `watch --until`, `bench`, and the alert rules and dashboard queries."""

import contextlib
import fcntl
import json
import os
import pathlib
import re
import signal
import subprocess

from harness import process, settings
from harness.api import pb, shards_pb2
from harness.case import Case, main
from harness.prometheus import promtool
from harness.waiting import until
from test_demo import run
from test_entities import pumps
from test_machine import build
from test_metrics import ScrapedCase
from test_watch import WatchCase

EXTENSION = settings.SOURCE / "extensions/entities"
ORDER = EXTENSION / "examples/shop/order.c"
ZOO = EXTENSION / "tests/unit/sandbox/zoo.c"


class Until(WatchCase):
    def flood(self, **fields):
        """Commands without events, whose outcomes overwrite a history of 64 KiB."""
        request = pb.ProposeStreamRequest(commands=[pb.ProposeRequest(command=b"x", **fields)] * 500)
        list(self.leader.client.lockstep.ProposeStream(iter([request] * 4), timeout=settings.timeout(30)))

    def test_until_waits_for_the_phase_of_one_entity(self):
        self.begin(ORDER, events="64KiB", nodes=1)
        self.leader.ask("order/420", "place", customer=7, cents=1)
        session = self.leader.client.lockstep.OpenSession(pb.OpenSessionRequest(), timeout=settings.timeout(30)).session
        self.flood(session=session, seq=1)  # the machine sees no repetition, so the position of Show leaves the history
        popen, output = self.spawn("until", self.command("watch", "order/42", "--until", "paid,cancelled"))
        self.wait_for("order/42 does not exist yet", output)
        self.leader.ask("order/420", "cancel")
        self.leader.ask("order/42", "place", customer=7, cents=1)
        self.leader.ask("order/42", "cancel")
        self.assertEqual(popen.wait(settings.timeout(30)), 0)
        self.assertRegex(output.read_text(), r"^.*waiting\n.* order/42  placed .*\n.* order/42  cancelled .*\n$")

        self.assertEqual(self.records("watch", "order/42", "--until", "cancelled")[0]["entity"]["phase"], "cancelled")
        self.assertIn("its phases are new placed", self.lockstep("watch", "order/42", "--until", "paid,payed", code=2))
        timeout = ("--timeout", f"{settings.timeout(3)}s")  # includes the time to connect
        for popen, output in [
            self.spawn(words[1], self.command("watch", *words, *timeout))
            for words in (["order", "--count", "1"], ["order/42", "--until", "paid"])
        ]:
            self.assertEqual(popen.wait(settings.timeout(30)), 3, output.read_text())

    def test_until_fails_at_a_signal_even_if_nobody_reads_its_output(self):
        self.begin(ORDER, nodes=1)
        self.leader.ask("order/42", "place", customer=7, cents=1)
        unread, full = os.pipe()
        self.addCleanup(os.close, unread)
        self.addCleanup(os.close, full)
        os.write(full, bytes(fcntl.fcntl(full, fcntl.F_GETPIPE_SZ)))
        popen = subprocess.Popen(
            process.dies_with_us(self.command("watch", "order/42", "--until", "paid")),
            stdout=full,
            env=process.clean_environment(),
        )
        self.addCleanup(process.end, popen)
        status = pathlib.Path(f"/proc/{popen.pid}/status")
        until(
            lambda: int(re.search(r"SigCgt:\s*(\w+)", status.read_text())[1], 16) >> signal.SIGTERM - 1 & 1,
            settings.timeout(30),
            "a handler for SIGTERM",
        )
        popen.terminate()
        self.assertEqual(popen.wait(settings.timeout(30)), 3)

    def test_until_ends_with_its_entity(self):
        self.begin(ZOO, events="64KiB", nodes=1)
        for last, code, words in (("end", 5, "has ended without becoming asleep"), ("sleep end", 0, "asleep")):
            self.leader.ask("cat/1", "act")
            popen, output = self.spawn(words, self.command("watch", "cat/1", "--until", "asleep"))
            self.wait_for("awake", output)
            self.leader.ask("cat/1", "act", **{"as": last})
            self.wait_for(words, output)
            self.assertEqual(popen.wait(settings.timeout(30)), code)

    def test_until_looks_again_after_a_gap(self):
        self.begin(ZOO, events="64KiB", nodes=1)
        self.leader.ask("cat/1", "act")
        popen, output = self.spawn("until", self.command("watch", "cat/1", "--until", "asleep"))
        self.wait_for("awake", output)
        popen.send_signal(signal.SIGSTOP)
        self.leader.kill()  # the node forgets the watcher
        self.leader.environment["LOCKSTEP_RUNNER_CALL_TIMEOUT"] = "10m"
        self.leader.start()
        self.nodes.settled().ask("cat/1", "act", **{"as": "end"})
        self.flood()

        # The node reports the gap, and goes down before it has answered the next read. The command waits for it.
        for machine in process.machines(self.leader.data):
            with contextlib.suppress(ProcessLookupError):
                os.kill(machine, signal.SIGSTOP)
        popen.send_signal(signal.SIGCONT)
        self.wait_for("looking at cat/1 again", output)
        self.leader.kill()
        until(
            lambda: re.search(r"(?s)looking at.*still trying", output.read_text()),
            settings.timeout(30),
            output.read_text,
        )

        self.leader.start()
        self.assertEqual(popen.wait(settings.timeout(30)), 5)
        self.assertIn("its last phase is no longer kept", output.read_text())


class Bench(Case):
    def test_a_machine_of_entities_takes_commands_with_random_digits(self):
        machine = build(EXTENSION / "tests/system/runners.c", f"{self.directory}/runners.so")
        for mode in ([], ["--stream"]):  # the address has 35 bytes, which is also the code of #
            code, out, err = run(
                "bench",
                *mode,
                "--machine",
                machine,
                "--command",
                f'runner/{"1" * 26}## pass {{"to":1#}}',
                "--local",
                "1",
                "--duration",
                "100ms",
                "--warmup",
                "0s",
                "--dir",
                self.directory,
                "-o",
                "json",
            )
            self.assertEqual(code, 0, err)
            self.assertEqual(json.loads(out)["errors"], {"refused": 0, "not_appended": 0, "unknown": 0})


class Scraped(ScrapedCase):
    def test_every_expression_for_entities_and_shards_works(self):
        cluster = self.cluster(nodes=1, machine=pumps(self.directory, 1))
        self.scrape(cluster.start())
        leader = cluster.settled()
        cluster_id = leader.status_now().cluster_id  # the only shard of its application, so that it has all metrics
        shard = {
            "number": 1,
            "status": "SHARD_STATUS_ACTIVE",
            "version": 1,
            "cluster_id": cluster_id,
            "endpoints": ",".join(cluster.endpoints()),
        }
        join = shards_pb2.JoinRequest(
            map={"self": 1, "application": cluster_id, "shards": [shard], "ranges": [{"count": 1024, "shard": 1}]}
        )
        joined = leader.write(join.SerializeToString(), kind=pb.KIND_JOIN)
        self.assertEqual(joined.code, 0, joined.reply)

        leader.ask("pump/repairs", "service")
        leader.show("pump/repairs")
        self.prometheus.wait("lockstep_shard_info and on (instance) lockstep_queue_jobs")
        promtool("check", "metrics", stdin=leader.get("/metrics")[1])
        self.check_dashboard(of_entities=True)
        self.check_rules(of_entities=True)


if __name__ == "__main__":
    main()
