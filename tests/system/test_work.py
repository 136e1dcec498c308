# SPDX-License-Identifier: Apache-2.0
"""`lockstep work` and `lockstep jobs`, with the managed state machine errands.c."""

import json
import pathlib
import signal
import subprocess
import tempfile
import time

from harness import process, settings
from harness.api import CALL_SECONDS, again, jobs_pb2
from harness.case import Case, main, say
from harness.cluster import Cluster, until
from test_machine import MachineCase, build, metric

ERRANDS = settings.SOURCE / "tests/system/errands.c"

# A job that says when it has begun, and continues when the test lets it.
HELD = 'touch "begun-$JOB_ID"; until [ -e go ]; do sleep 0.05; done; printf finished'


class Work(MachineCase):
    """The tests share a node. Each has a queue of its own."""

    @classmethod
    def setUpClass(cls):
        settings.TEMPORARY.mkdir(parents=True, exist_ok=True)
        directory = cls.enterClassContext(tempfile.TemporaryDirectory(dir=settings.TEMPORARY))
        machine = build(ERRANDS, f"{directory}/errands.so")

        cls.nodes = Cluster(directory, nodes=1, machine=machine)
        cls.nodes.machine_may_fail = False
        cls.addClassCleanup(cls.nodes.close)
        cls.nodes.start().leader()

    def command(self, *words, to=None):
        return super().command(*words, "--timeout", f"{settings.timeout(30)}s", to=to)

    def objects(self, *words):
        return [json.loads(line) for line in self.lockstep(*words, "-o", "json").splitlines() if line[0] == "{"]

    def add_jobs(self, queue, *requests):
        self.lockstep("propose", "-", stdin="".join(f"{queue} {request}\n" for request in requests).encode())

    def held_worker(self, queue, *flags, jobs=1):
        """Start a worker, and wait until its jobs have begun."""
        worker = self.background(
            self.command("work", queue, "--exec", HELD, *flags), cwd=self.directory, stderr=subprocess.STDOUT
        )
        self.wait(lambda: len(list(pathlib.Path(self.directory).glob("begun-*"))) == jobs)
        return worker

    def release_jobs(self):
        pathlib.Path(self.directory, "go").touch()

    def output_of(self, worker, code=0):
        self.assertEqual(worker.wait(settings.timeout(60)), code)
        return worker.stdout.read()

    def test_wrong_arguments_are_named(self):
        for words, text in (
            ("work q", "--exec"),
            ("work a/b --exec true", "not a queue name"),
            ("dead-letters --again 1 --drop 1", "mutually exclusive"),
            ("jobs --failed", "QUEUE is missing"),
            ("jobs a/b", "not a queue name"),
            ("jobs --retry a-b", "neither a job nor a queue"),
            ("jobs q --drop q", "no further argument"),
            ("jobs q --failed --attempts 1", "mutually exclusive"),
            ("jobs q --attempts 0", "--attempts"),
            ("state quota 4", "not a size"),
        ):
            self.assertIn(text, self.lockstep(*words.split(), code=2))

    def test_a_worker_of_an_empty_queue_names_the_other_queues(self):
        self.add_jobs("mail", "letter")
        self.assertRegex(
            self.lockstep("work", "mial", "--drain", "--exec", "true"),
            r"^lockstep: work: the queue mial has no jobs, but these queues have: .*\bmail\b.*\n$",
        )

    def test_each_end_of_a_program_is_reported(self):
        ends = {
            "true": ("done", ""),
            "printf wrong": ("dead_letter", "that is wrong"),
            "yes | head -c 999999": ("dead_letter", "an answer may have 65536 bytes"),
            "echo answer; exit 1": ("failed", "exited with code 1; the next attempt is in 1 s"),
            "kill $$": ("failed", "signal 15"),
        }
        self.add_jobs("ends", *ends)
        dead_letters = len(self.objects("dead-letters"))

        jobs = self.objects("work", "ends", "--exec", 'eval "$(cat)"', "--count", len(ends))
        self.assertEqual([job["outcome"] for job in jobs], [outcome for outcome, _ in ends.values()])
        for job, (_, why) in zip(jobs, ends.values()):
            self.assertIn(why, job["why"])
        self.assertEqual(len(self.objects("dead-letters")), dead_letters + 2)
        self.assertCountEqual([job["job"] for job in self.objects("jobs", "ends")], [job["job"] for job in jobs[-2:]])

        self.assertIn(
            "--limit", self.json("work", "ends", "--exec", "yes; true", "--limit", "50ms", "--count", 1)["why"]
        )
        self.assertIn("cannot be run", self.lockstep("work", "ends", "--exec", "./missing", code=1))

    def test_a_job_that_returns_to_its_worker_does_not_run_twice(self):  # BG2
        self.add_jobs("twice", "errand")
        worker = self.held_worker("twice", "--parallel", "2", "--lease", "1h", "--drain")

        [job] = self.objects("jobs", "twice")
        node = self.nodes.leader()
        renewal = jobs_pb2.RenewRequest(queue="twice", id=job["job"], attempt=1, lease_ms=1)
        again(lambda: node.client.jobs.Renew(renewal, timeout=CALL_SECONDS))
        self.wait(lambda: self.json("jobs", "twice")["attempt"] == 2)

        self.release_jobs()
        self.assertRegex(self.output_of(worker), r"^job .* -> finished\n$")

    def test_an_idle_worker_watches_its_queue_and_adds_nothing_to_the_log(self):
        [node] = self.nodes.nodes
        self.wait(lambda: metric(node, "client_calls") == 0)
        worker = self.background(self.command("work", "idle", "--exec", "true", "--count", "1"))
        self.wait(lambda: metric(node, "client_calls") == 1)

        position = node.write(b"idle errand").position
        begin = time.monotonic()
        self.assertIn("-> done", worker.stdout.readline())
        say(f"the job was done after {1000 * (time.monotonic() - begin):.0f} ms")

        self.assertEqual(self.output_of(worker), "")
        self.assertNotRegex(self.lockstep("tail", "--from", "1", "--count", position), '/Take .*"idle"')

    def test_a_signal_lets_parallel_jobs_finish_and_no_more_begin(self):
        self.add_jobs("signal", *["errand"] * 4)
        worker = self.held_worker("signal", "--parallel", "3", jobs=3)

        worker.send_signal(signal.SIGTERM)
        self.assertIn("finishing", worker.stdout.readline())
        self.release_jobs()

        self.assertEqual(self.output_of(worker).count("-> finished\n"), 3)
        self.assertEqual([job["state"] for job in self.objects("jobs", "signal")], ["waiting"])

    def test_answers_that_are_ready_together_share_a_log_entry_and_a_bad_one_fails_alone(self):
        self.add_jobs("together", "printf wrong", "exit 1", *["true"] * 14)
        program = 'echo $$ >"pid-$JOB_ID"; touch "begun-$JOB_ID"; until [ -e go ]; do sleep 0.05; done; eval "$(cat)"'
        words = [
            "work",
            "together",
            "--exec",
            program,
            "--parallel",
            "16",
            "--count",
            "16",
            "--lease",
            "1h",
            "-o",
            "json",
        ]
        worker = self.background(self.command(*words), cwd=self.directory)
        self.wait(lambda: len(list(pathlib.Path(self.directory).glob("begun-*"))) == 16)

        # All programs end while the worker is stopped.
        worker.send_signal(signal.SIGSTOP)
        self.release_jobs()
        for file in pathlib.Path(self.directory).glob("pid-*"):
            self.wait(lambda: ") Z " in pathlib.Path(f"/proc/{file.read_text().strip()}/stat").read_text())

        [node] = self.nodes.nodes
        index = metric(node, "commit_index")
        worker.send_signal(signal.SIGCONT)
        outcomes = [json.loads(line)["outcome"] for line in self.output_of(worker).splitlines()]
        self.assertCountEqual(outcomes, ["dead_letter", "failed", *["done"] * 14])
        self.assertLess(metric(node, "commit_index") - index, 8)

    def test_a_lease_is_prolonged_until_the_worker_is_ended_by_force(self):
        self.add_jobs("lease", "errand")
        worker = self.held_worker("lease", "--lease", "1s")
        tail = self.background(self.command("tail", "--from", "1"))
        self.assertTrue(any("/Renew " in line and '"lease_ms":1000' in line for line in tail.stdout))

        worker.send_signal(signal.SIGTERM)
        worker.send_signal(signal.SIGHUP)

        self.assertIn("left unfinished", self.output_of(worker, code=1))
        self.assertEqual(self.json("work", "lease", "--exec", "true", "--drain")["attempt"], 2)


class Outage(Case):
    def test_a_signal_ends_a_worker_and_a_backup_that_wait_for_the_cluster(self):
        cluster = self.cluster(nodes=1, machine=build(ERRANDS, f"{self.directory}/errands.so")).start()
        node, output = cluster.leader(), cluster.directory / "output.txt"
        node.write(b"outage errand")

        def start(*words):
            popen = process.start([settings.PROGRAM, *words, node.client_endpoint, "--timeout", "10m"], output)
            self.addCleanup(process.end, popen)
            return popen

        worker = start("work", "outage", "--exec", "printf finished", "--to")
        backup = start("backup", "follow", cluster.directory / "backup", "--from")
        for text in ("-> finished", "has the state"):
            until(lambda text=text: text in output.read_text(), settings.timeout(30), output.read_text)

        node.kill()
        time.sleep(1.5)  # each of them begins a call once per second
        worker.terminate()
        backup.terminate()

        self.assertEqual(worker.wait(settings.timeout(30)), 0)
        self.assertIn(backup.wait(settings.timeout(30)), (3, 4), "the last copy has failed")
        self.assertIn("stays in the backup", output.read_text())


if __name__ == "__main__":
    main()
