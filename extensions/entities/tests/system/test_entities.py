# SPDX-License-Identifier: Apache-2.0
"""Entities with real processes: the program's commands, and the faults that only a cluster can show.

The entities are those of pumps.c. extensions/entities/tests/unit/runtime has the rules of a single machine.
"""

import json
import pathlib
import shutil
import subprocess
import tempfile
import time

from harness import process, saved, settings
from harness.api import CALL_SECONDS, again, jobs_pb2
from harness.case import main
from harness.cluster import STEADY, Cluster
from test_machine import MachineCase, build, metric

REFUSED, FAULT, CRASH, TIMER_CRASH = (f"level={level}" for level in (-1, -2, -3, -4))
RESUME, RESTART, STOP = (f"strategy={strategy}" for strategy in range(3))
# A job that says when it has begun, and goes on when the test lets it.
HELD = 'touch "begun-$JOB_ID"; until [ -e go ]; do sleep 0.05; done; echo set level=9'
NO_RULE, FAULTED, ABSENT, OVER_QUOTA = 1000, 1002, 1004, 1007  # error codes of the entity runtime


def pumps(directory, version):
    return build(
        settings.SOURCE / "extensions/entities/tests/system/pumps.c",
        f"{directory}/pumps-{version}.so",
        f"-DVERSION={version}",
    )


class EntityCase(MachineCase):
    def command(self, *words, to=None):
        timeout = [] if "--timeout" in words else ["--timeout", f"{settings.timeout(30)}s"]
        return super().command(*words, *timeout, to=to)

    def objects(self, *words, **options):
        return [
            json.loads(line) for line in self.lockstep(*words, "-o", "json", **options).splitlines() if line[0] == "{"
        ]

    def fields(self, address):
        return self.json("show", address)["fields"]

    def propose_all(self, commands, *flags):
        self.lockstep("propose", "-", *flags, stdin="\n".join(commands).encode())

    def dead_letters_to(self, address):
        return [dead_letter for dead_letter in self.objects("dead-letters") if dead_letter["to"] == address]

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


class Status(EntityCase):
    def see(self, *codes):
        """Wait until every node shows exactly these problems. Returns a follower's overview."""

        def overviews():
            return [self.json("status", to=node.client_endpoint) for node in self.nodes.nodes]

        self.wait(
            lambda: all(sorted(problem["code"] for problem in o["problems"]) == sorted(codes) for o in overviews())
        )
        return self.json("status", to=self.nodes.followers(self.nodes.leader())[0].client_endpoint)

    def test_every_node_names_stuck_work_until_it_is_done_and_stays_ready(self):
        self.nodes = self.cluster(
            machine=pumps(self.directory, 1), sections={**STEADY, "runner": {"stuck_after": "1s"}}
        )
        self.nodes.start().settled()
        self.lockstep("jobs", "q39", "--attempts", 1)
        self.propose_all([f"pump/q{number:02} service" for number in range(40)] + ['.take q39 {"lease_ms":1}'])
        application = self.see("jobs_stuck", "jobs_failed")["application"]
        self.assertEqual((application["jobs"], application["failed_jobs"], len(application["queues"])), (39, 1, 40))
        self.assertEqual(application["types"][0]["phases"][0], {"name": "idle", "entities": 40})
        self.assertIn("use 'lockstep list'", self.lockstep("state", "list", code=5))
        status, wide = self.lockstep("status"), self.lockstep("status", "--wide")
        self.assertLessEqual(max(map(len, status.splitlines())), 80, status)
        self.assertRegex(
            status,
            r"(?s)pump +40 +40 idle\n.*\n! +q00 +1 +1 +\d+ s +0\n.*and 30 more queues.*\$ lockstep jobs q39 --failed",
        )
        self.assertRegex(wide, r"\n! +q39 +0 +0 +- +1\n")

        self.nodes.stop()
        self.nodes.start().settled()
        self.see("jobs_stuck", "jobs_failed")
        self.wait_level()
        client = self.nodes.leader().client
        jobs = [
            again(lambda: client.jobs.ListJobs(jobs_pb2.ListJobsRequest(queue=f"q{number:02}"), timeout=CALL_SECONDS))
            .jobs[0]
            .job.id
            for number in range(39)
        ]
        self.propose_all([f".discard {name}" for name in (*jobs, "q39")])
        self.assertEqual(self.see()["health"]["text"], "Working normally")
        self.assertEqual(metric(self.nodes["n1"], 'queue_jobs{queue="q00"}'), -1)


class Commands(EntityCase):
    """The tests share a node. Each has entities and queues of its own."""

    @classmethod
    def setUpClass(cls):
        settings.TEMPORARY.mkdir(parents=True, exist_ok=True)
        directory = cls.enterClassContext(tempfile.TemporaryDirectory(dir=settings.TEMPORARY))
        cls.nodes = Cluster(directory, nodes=1, machine=pumps(directory, 1))
        cls.nodes.machine_may_fail = False
        cls.addClassCleanup(cls.nodes.close)
        cls.nodes.start().leader()

    def test_ask_prints_the_answer_or_the_refusal(self):
        self.assertEqual(
            self.lockstep("ask", "pump/ask", "service", "parts=1,2", "note=a b"), 'idle parts=1,2 note="a b"\n'
        )
        fields = {"parts": [2**64 - 1], "note": 'ä"\n'}
        self.assertEqual(self.json("ask", "pump/ask", "service", json.dumps(fields))["answer"], fields)
        self.assertEqual(self.json("ask", "pump/ask", "set", REFUSED, code=5)["code"], 7)
        self.assertIn("to 2147483647 (code 1001)", self.lockstep("ask", "pump/ask", "set", "level=x", code=5))

    def test_commands_take_and_show_plain_keys(self):  # Y1
        key = "odd/Zoë = {50%}\n\x1b"
        pump, shown = f"pump/{key}", r'"pump/odd/Zoë = {50%}\n\x1b"'
        self.assertEqual(self.json("ask", pump, "service")["address"], pump)
        self.assertEqual(self.json("show", pump)["address"], pump)
        self.assertEqual([entity["address"] for entity in self.objects("list", "pump/odd/Zoë = {5")], [pump])
        for words in (
            ("show", pump),
            ("show", shown),
            ("list", "pump/odd/"),
            ("watch", pump, "--until", "idle"),
            ("jobs", "odd"),
        ):
            self.assertIn(shown, self.lockstep(*words))
        self.lockstep(
            "work",
            "odd",
            "--drain",
            "--exec",
            'printf %s "$JOB_ENTITY" >entity; echo nonsense',
            directory=self.directory,
        )
        self.assertEqual(pathlib.Path(self.directory, "entity").read_text(), pump)
        self.assertIn(f"to {shown}: ", self.lockstep("dead-letters"))
        self.lockstep("dead-letters", "--drop", self.dead_letters_to(pump)[0]["dead_letter"])
        self.assertNotIn("\x1b", self.lockstep("ask", pump, "set", REFUSED, code=5))
        self.assertIn("the key has more than 200 bytes", self.lockstep("show", "pump/" + "ë" * 500, code=5))

    def test_wrong_arguments_are_named(self):
        for words, text in (
            ("ask .take q", "not TYPE/KEY"),
            ("ask pump/1 set 5", "not NAME=VALUE"),
            ("show pump", "not TYPE/KEY"),
            ("list pump --types", "omit the other"),
            ('list --phase a"', "not a valid name"),
        ):
            self.assertIn(text, self.lockstep(*words.split(), code=2))

    def test_a_list_of_several_pages_has_each_entity_once(self):
        addresses = [f"pump/many/{number}" for number in range(5000)]
        self.propose_all([*(f"{address} set" for address in addresses), 'pump/many/7 run {"ms":3600000}'])
        self.assertCountEqual([entity["address"] for entity in self.objects("list", "pump/many/")], addresses)
        self.assertEqual(len(self.objects("list", "--count", "4500")), 4500)
        self.assertRegex(
            self.lockstep("list", "--phase", "running"), r"^pump/many/7  running  level=0 .*  timer in \w+\n$"
        )
        self.assertEqual(self.objects("list", "--types")[0]["phases"], ["idle", "running", "done"])
        self.assertIn("only for tables", self.lockstep("list", "--export", "--out", f"{self.directory}/flat", code=2))

    def test_a_supervisor_decides_about_a_fault(self):
        for key, strategy, level in (("resume", RESUME, 5), ("restart", RESTART, 0)):
            self.lockstep("ask", f"station/{key}", "station", strategy)
            self.lockstep("ask", f"pump/{key}", "set", "level=5")
            error = self.json("ask", f"pump/{key}", "set", FAULT, code=5)
            self.assertEqual(error["code"], FAULTED)
            self.assertRegex(error["text"], "it leaks$")
            self.assertIn(f"  idle  level={level} ", self.lockstep("show", f"pump/{key}"))

    def test_a_person_resumes_a_stopped_entity_and_settles_its_dead_letters(self):
        for words in (("station", STOP), ("set", FAULT), ("set", "level=6")):
            self.lockstep("ask", "station/stop", *words)
        self.assertEqual([entity["address"] for entity in self.objects("list", "--stopped")], ["pump/stop"])
        first, second = (dead_letter["dead_letter"] for dead_letter in self.dead_letters_to("pump/stop"))
        self.assertIn(
            f"dead letter {first}: set {FAULT} from station/stop to pump/stop: it leaks\n",
            self.lockstep("dead-letters"),
        )
        self.assertIn("stopped", self.lockstep("dead-letters", "--again", second, code=5))
        self.lockstep("ask", "pump/stop", ".resume")
        self.assertEqual(self.json("dead-letters", "--again", second)["phase"], "idle")
        self.lockstep("dead-letters", "--drop", first)
        self.assertEqual((self.dead_letters_to("pump/stop"), self.fields("pump/stop")["level"]), ([], 6))

    def test_a_program_gets_its_job_as_input_and_as_variables(self):
        self.lockstep("ask", "pump/input", "service", "parts=1,2", 'note=$(x) "y"')
        program = (
            "(cat; printenv JOB_ID JOB_ATTEMPT JOB_ENTITY JOB_MESSAGE FIELD_parts "
            "FIELD_note JOB_FIELDS) >seen; echo set level=3"
        )
        job = self.json("work", "input", "--drain", "--exec", program, directory=self.directory)
        *seen, fields = pathlib.Path(self.directory, "seen").read_text().splitlines()
        self.assertEqual(
            seen, [r'service parts=1,2 note="$(x) \"y\""', job["job"], "1", "pump/input", "service", "1,2", '$(x) "y"']
        )
        self.assertEqual((json.loads(fields), self.fields("pump/input")["level"]), (job["fields"], 3))

    def test_commands_and_answers_are_read_as_people_save_them(self):
        pathlib.Path(self.directory, "answer").write_bytes(saved.at_worst("set·level=7\n"))
        self.lockstep("propose", "-", stdin=saved.at_worst('pump/saved·set·{"level":·2}\npump/saved·service\n'))
        self.lockstep("work", "saved", "--drain", "--exec", "cat answer", directory=self.directory)
        self.assertEqual(self.fields("pump/saved")["level"], 7)

    def test_each_end_of_a_program_is_reported(self):
        ends = {
            "true": ("done", ""),
            f"echo set {REFUSED}": ("dead_letter", "too low"),
            "echo hello": ("dead_letter", "no message `hello`"),
            "echo set level=1 new=2": ("dead_letter", "new"),
            "yes | head -c 999999": ("dead_letter", "too long"),
            r"printf '\0set'": ("dead_letter", "zero byte"),
            "echo set level=1 2": ("dead_letter", "not NAME=VALUE"),
            "printf 'set new=%099000d' 0": ("dead_letter", "no field `new`"),
            "echo set; exit 1": ("failed", "exited with code 1; the next attempt is in 1 s"),
            "kill $$": ("failed", "signal 15"),
        }
        self.propose_all(f"pump/ends service {json.dumps({'note': program})}" for program in ends)
        jobs = self.objects("work", "ends", "--exec", 'eval "$FIELD_note"', "--count", len(ends))
        self.assertEqual([job["outcome"] for job in jobs], [outcome for outcome, _ in ends.values()])
        for job, (_, why) in zip(jobs, ends.values()):
            self.assertIn(why, job["why"])
        self.assertEqual(len(self.dead_letters_to("pump/ends")), 7)
        self.assertIn(": answer set level=1 2 to pump/ends: not NAME=VALUE\n", self.lockstep("dead-letters"))
        self.assertCountEqual([job["job"] for job in self.objects("jobs", "ends")], [job["job"] for job in jobs[-2:]])


class Faults(EntityCase):
    def start(self, steady=False, **options):
        self.nodes = self.cluster(**{"machine": pumps(self.directory, 1), **options})
        return self.nodes.start_steady() if steady else self.nodes.start().settled()

    def wait_done(self, address):
        self.wait(lambda: self.nodes.leader().show(address).phase == "done", 60)
        self.assertEqual(self.fields(address)["runs"], 1)

    def test_another_kind_of_machine_gets_no_command(self):
        node = self.start(nodes=1, machine="kv")
        self.assertIn("has no entities", self.lockstep("ask", "pump/1", "set", code=5))
        self.assertEqual(node.status_now().applied_position, 0)

    def test_entities_check_their_snapshots_without_a_second_process(self):  # N5
        node = self.start(nodes=1, sections={"storage": {"snapshot_after": "64KiB"}})
        self.propose_all(f"pump/{key} service" for key in range(3000))
        self.wait(lambda: metric(node, "snapshot_bytes") > 0)
        self.assertEqual(metric(node, "snapshots_verified_total"), 0)

    def test_a_timer_goes_off_under_the_next_leader_and_not_early(self):
        leader = self.start()
        self.lockstep("ask", "pump/2", "run", "ms=3600000")
        begin = time.time()
        self.lockstep("ask", "pump/1", "run", "ms=2500")
        leader.kill()
        self.wait_done("pump/1")
        self.assertEqual(self.fields("pump/2")["runs"], 0)
        self.assertGreater(time.time() - begin, 1.5)  # log time follows the clock within a second
        leader.start()
        self.wait_level()

    def test_a_worker_keeps_its_answer_through_an_outage(self):
        node = self.start(nodes=1)
        self.lockstep("ask", "pump/1", "service")
        worker = self.held_worker("1", "--count", "1", "--timeout", "5s")
        node.kill()
        self.release_jobs()
        self.assertIn("still trying", worker.stdout.readline())
        node.start()
        self.assertIn("-> set level=9", self.output_of(worker))
        self.assertEqual(self.fields("pump/1")["level"], 9)

    def test_an_answer_over_the_command_limit_becomes_a_dead_letter(self):
        self.start(nodes=1, sections={"limits": {"command": "1KiB"}})
        self.lockstep("ask", "pump/1", "service")
        job = self.json("work", "1", "--exec", "printf 'service note=x%02000d' 0", "--count", "1")
        self.assertEqual(job["outcome"], "dead_letter")
        dead_letter = self.json("dead-letters")
        self.assertRegex(f"{dead_letter['message']} {dead_letter['text']}", r"^\(truncated\) service note=x0+$")
        self.assertIn("over the limit", dead_letter["why"])
        self.assertEqual(self.lockstep("work", "1", "--exec", "true", "--drain"), "the queue 1 has no jobs\n")

    def test_a_worker_without_descriptors_blames_its_limits(self):
        self.start(nodes=1)
        self.propose_all(["pump/1 service"] * 32)
        command = self.command("work", "1", "--exec", "true", "--parallel", "32")
        worker = self.background(["prlimit", "--nofile=24", *command], stderr=subprocess.STDOUT)
        self.assertIn("lower --parallel", self.output_of(worker, code=1))

    def test_a_crash_costs_one_message_one_answer_or_one_timer(self):  # X5, BG1
        self.start(steady=True)
        self.wait_level()
        self.assertEqual(self.json("ask", "pump/1", "set", CRASH, code=5)["error"], "ESKIPPED")
        self.lockstep("ask", "pump/1", "service")
        self.assertIn("too low", self.lockstep("ask", "pump/1", "set", REFUSED, code=5))
        self.assertEqual(self.fields("pump/1")["level"], 0, "both turns wrote the level before they failed")
        self.assertIn("signal 11", self.json("work", "1", "--exec", f"echo set {CRASH}", "--count", "1")["why"])
        self.lockstep("ask", "pump/2", "set", TIMER_CRASH)
        self.propose_all(f'pump/{key} run {{"ms":{300 + key}}}' for key in (1, 2, 3))
        self.wait_done("pump/1")
        self.wait_done("pump/3")
        answer, dead_letter = self.objects("dead-letters")
        self.assertEqual((answer["message"], answer["fields"]), ("set", {"level": "-3"}))
        self.assertEqual((dead_letter["kind"], dead_letter["to"]), ("timer", "pump/2"))
        self.wait_level()
        self.lockstep("machine", "upgrade", pumps(self.directory, 2))
        self.assertEqual(self.json("dead-letters", "--again", dead_letter["dead_letter"])["phase"], "done")
        self.lockstep("dead-letters", "--again", answer["dead_letter"])
        self.wait_level()

    def test_an_upgrade_matches_names_and_keeps_timers_and_jobs(self):  # Y24
        self.start()
        self.propose_all(['pump/1 set {"level":-70000}', "pump/1 service", 'pump/1 run {"ms":3600000}'])
        self.lockstep("ask", "pump/1", "set", REFUSED, code=5)
        self.wait_level()
        before, second = self.json("show", "pump/1"), pumps(self.directory, 2)
        self.assertIn("level", self.lockstep("machine", "upgrade", pumps(self.directory, 3), code=5))
        self.lockstep("machine", "upgrade", second)
        for node in self.nodes.nodes:
            node.kill()
        self.nodes.start().settled()
        self.assertEqual(self.json("show", "pump/1"), {**before, "fields": {"added": 0, "runs": 0, "level": -70000}})
        self.assertEqual(self.json("work", "1", "--exec", f"echo set {REFUSED}", "--drain")["outcome"], "done")
        self.wait_level()

    def test_a_restored_cluster_keeps_open_jobs_and_gives_new_jobs_new_ids(self):  # BG2
        def offline(*words):
            code, out, errors = process.run([settings.PROGRAM, "backup", *words], seconds=settings.timeout(30))
            self.assertEqual(code, 0, out + errors)

        def ids_of_an_incarnation():
            shutil.rmtree(node.data)
            offline("restore", backup, "--config", self.nodes.config, "--node", node.name)
            node.start()
            self.nodes.leader().ask("pump/1", "service")
            jobs = self.objects("work", "1", "--exec", "true", "--drain")
            self.nodes.stop()
            return [job["job"] for job in jobs]

        node, backup = self.start(nodes=1), f"{self.directory}/backup"
        node.ask("pump/1", "service")  # the backup must hold this last command, too
        self.nodes.stop()
        offline("create", node.data, "--to", backup)
        kept, lost = ids_of_an_incarnation()
        restored, new = ids_of_an_incarnation()
        self.assertEqual(restored, kept)
        self.assertEqual(new.split("-")[0], lost.split("-")[0], "both jobs have the same number")
        self.assertNotEqual(new, lost)


if __name__ == "__main__":
    main()
