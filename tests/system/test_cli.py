# SPDX-License-Identifier: Apache-2.0
"""Runs the program's commands against real nodes, and checks text output, JSON output and exit codes."""

import contextlib
import json
import os
import re
import signal
import subprocess
import time

from harness import ports, process, settings
from harness.case import Case, SharedCase, main
from harness.cluster import until

LOCKSTEP = settings.PROGRAM
LONG_TIMEOUT = "--timeout", "2m"
NO_NAME = "x" * 64 + ".invalid"  # a label has at most 63 letters: no name server is asked


def run(*words, stdin=b"", **environment):
    return process.run([LOCKSTEP, *words], seconds=settings.timeout(60), stdin=stdin, environment=environment)


def lines(text):
    return [json.loads(line) for line in text.splitlines()]


class WithoutCluster(Case):
    def test_every_command_has_help_for_people_and_as_json(self):
        code, out, _ = run("help")
        self.assertEqual(code, 0)
        for name in ("local", "status", "propose", "query", "leader transfer", "serve", "bench", "version"):
            self.assertIn(name, out)
            self.assertEqual(run("help", *name.split())[0], 0)
        code, out, _ = run("help", "-o", "json")
        self.assertEqual(code, 0)
        commands = lines(out)
        self.assertIn("propose", [c["name"] for c in commands])
        for command in commands:
            self.assertIn("output", [f["name"] for f in command["flags"]])
        self.assertEqual(
            lines(run("version", "-o", "json")[1])[0].keys(), {"version", "commit", "format_level_min", "format_level"}
        )
        self.assertRegex(run("help", "machine", "upgrade")[1], r"--timeout .*default: no\s+limit")
        self.assertEqual(run("machine")[:2], (2, run("help", "machine")[1]))

    def test_a_mistyped_word_gets_two_lines_with_the_nearest(self):
        for words, wanted in (
            (["statsu"], "'status'"),
            (["querry", "get x"], "'query'"),
            (["leader", "x"], "'leader transfer'"),
            (["member", "replcae", "n2"], "'member replace'"),
            (["status", "--tu", "x"], "--to"),
            (["bench", "--conections=3"], "--connections"),
            (["local", "--node", "3"], "--nodes"),
        ):
            code, out, err = run(*words)
            self.assertEqual(code, 2, words)
            self.assertEqual(out, "")
            self.assertRegex(err, r"^lockstep: [^\n]+\n  did you mean [^\n]+\n$")
            self.assertIn(wanted, err)

    def test_usage_errors_say_what_instead(self):
        for words, wanted in (
            (["export", "notes"], "'lockstep list notes --export'"),
            (["import", "notes"], "'lockstep propose -'"),
            (["machine", "rollback"], "'lockstep machine upgrade SHA256'"),
            (["member", "decommission", "n2"], "'lockstep help member'"),
            (["propose"], "COMMAND... is missing\n  see 'lockstep help propose' for usage"),
            (["-o", "json", "status"], "flags come after the command, as in 'lockstep status -o json'"),
            (["status", "--timeout"], "its value is missing\n  see 'lockstep help status' for usage"),
            (["query", "q", "--max-staleness", "1s"], "add --consistency bounded-stale"),
            (["status", "now"], "one argument too many"),
            (["status", "--timeout", "5"], "such as"),
            (["status", "-o", "yaml"], "json or table"),
            (["local", "--nodes", "0"], "from 1 to 16"),
            (["query", "--min-index", "x", "get a"], "not a whole number"),
            (["status", "--to", "localhost"], "127.0.0.1:7401"),
            (["bench", "--batch", "3"], "--stream"),
            (["bench", "--to", "127.0.0.1:1", "--local", "3"], "--local"),
            (["propose", "--idempotency-key"], "missing"),
            (["propose", "put", "a", "-x"], "write -- before it if it is an argument"),
        ):
            code, _, err = run(*words)
            self.assertEqual(code, 2, words)
            self.assertIn(wanted, err)

    def test_nobody_there_is_said_for_each_endpoint_at_once(self):
        """The command must not wait for --timeout, which is longer than the limit of run()."""
        for words in (["status"], ["propose", "put a 1"], ["query", "get a"], ["leader", "transfer"]):
            code, out, err = run(*words, "-o", "json", "--timeout", "1000s", "--to", f"127.0.0.1:1,{NO_NAME}:2")
            self.assertEqual(code, 4, words)
            self.assertIn("127.0.0.1:1: connect: Connection refused", err)
            self.assertIn(f"{NO_NAME}:2: resolve:", err)
            self.assertEqual(lines(out)[-1]["error"], "EUNREACHABLE")
            self.assertEqual(lines(out)[-1]["exit"], 4)
        code, _, err = run("propose", "-", "--timeout", "1000s", "--to", "127.0.0.1:1", stdin=b"put a 1\n")
        self.assertEqual(code, 4)

    def test_explain_knows_every_problem_error_and_exit_code(self):
        everything = lines(run("explain", "-o", "json")[1])
        rows = {row["code"]: row for row in everything}
        errors = re.findall(
            r"X\(LOCKSTEP_(\w+),", header := (settings.SOURCE / "sdk/include/lockstep/errors.h").read_text()
        )
        self.assertEqual(
            [row["code"] for row in everything if row["kind"] == "refusal"], re.findall(r" = (1\d{3})\b", header)
        )
        self.assertLessEqual({"no_leader", "disk_space", "not-ready", *errors}, rows.keys())
        self.assertEqual([row["exit_code"] for row in everything if row["kind"] == "exit"], list(range(8)))
        listed = run("explain")[1]
        for code, row in rows.items():
            self.assertTrue(row["meaning"] and row["to_do"] and f" {code} " in listed, code)
        for word, code in (
            ("disk_space", "disk_space"),
            ("efull", "EFULL"),
            ("LOCKSTEP_EIO", "EIO"),
            ("3", "not-ready"),
            ("1007", "1007"),
        ):
            out = run("explain", word)[1]
            self.assertIn(rows[code]["to_do"], " ".join(out.split()))
            self.assertLessEqual(max(map(len, (listed + out).splitlines())), 80)
        code, _, err = run("explain", "disk_spac")
        self.assertEqual(code, 2)
        self.assertIn("did you mean 'disk_space'?", err)

    def test_endpoints_come_from_the_environment_and_flags_beat_it(self):
        self.assertIn("127.0.0.1:3", run("status", LOCKSTEP_ENDPOINTS="127.0.0.1:3")[2])
        self.assertIn("127.0.0.1:4", run("status", "--to", "127.0.0.1:4", LOCKSTEP_ENDPOINTS="127.0.0.1:3")[2])


class WithCluster(SharedCase):
    def run_to(self, *words, **options):
        return run(*words, "--to", ",".join(self.nodes.endpoints()), *LONG_TIMEOUT, **options)

    def test_proposals_and_queries(self):
        self.assertEqual(self.run_to("propose", "put", "colour", "light blue")[:2], (0, "ok\n"))
        self.assertEqual(self.run_to("propose", "incr n 5")[:2], (0, "5\n"))
        self.assertEqual(self.run_to("query", "get", "colour")[:2], (0, "light blue\n"))
        cluster_id = lines(self.run_to("query", "get n", "-o", "json")[1])[0]["cluster_id"]
        self.assertEqual(
            self.run_to("query", "--local", "--min-index", "1", "--cluster-id", cluster_id, "get n")[:2], (0, "5\n")
        )
        code, _, err = self.run_to("query", "--min-index", "1", "get n")
        self.assertEqual(code, 2)
        self.assertIn("add --cluster-id", err)
        self.assertEqual(self.run_to("query", "-", stdin=b"get n\n")[:2], (0, "5\n"))
        code, out, err = self.run_to("propose", "cas colour red green")
        self.assertEqual((code, out), (5, ""))
        self.assertIn("rejected the request with code 3", err)
        self.assertEqual(self.run_to("query", "get nothing")[0], 5)
        answer = lines(self.run_to("propose", "incr n 1", "-o", "json")[1])[0]
        self.assertEqual(
            (answer["outcome"], answer["code"], answer["reply"], answer["durability"]), ("applied", 0, "6", "fsync")
        )
        following = lines(self.run_to("propose", "incr n 1", "--no-session", "-o", "json")[1])[0]
        self.assertEqual(following["reply"], "7")
        self.assertGreater(following["position"], answer["position"])

        def sessions():
            return [n.metric("sessions") for n in self.nodes.nodes]

        until(lambda: sessions() == [0, 0, 0], settings.timeout(20), "every program has said goodbye to its session")
        answer = lines(self.run_to("query", "get n", "-o", "json")[1])[0]
        self.assertEqual((answer["code"], answer["reply"]), (0, "7"))

    def test_the_machine_sees_the_words_that_the_shell_saw(self):
        for value in ("light blue", 'say "hi"', "a\\ b", "two\nlines", "", "-1"):
            self.assertEqual(self.run_to("propose", "put", "my key", value)[:2], (0, "ok\n"), value)
            self.assertEqual(self.run_to("query", "get", "my key")[:2], (0, value + "\n" if value else ""), value)
        self.assertEqual(self.run_to("propose", 'put whole a "b')[0], 0)  # a single word is sent unchanged
        self.assertEqual(self.run_to("query", "get whole")[:2], (0, 'a "b\n'))

    def test_every_node_answers_reads_as_fresh_as_they_are_asked_for(self):
        for number in range(3):
            self.assertEqual(self.run_to("propose", "put", "fresh", str(number))[0], 0)
            for node in self.nodes.nodes:
                for how in (
                    ["--consistency", "follower"],
                    ["--consistency", "linearizable"],
                    ["--consistency", "bounded-stale", "--max-staleness", "1ms"],
                ):
                    answer = run("query", *how, "get fresh", "--to", node.client_endpoint, *LONG_TIMEOUT)
                    self.assertEqual(answer[:2], (0, f"{number}\n"), (how, node.name, answer))
        code, out, _ = run(
            "query",
            "get fresh",
            "--consistency",
            "follower",
            "-o",
            "json",
            "--to",
            self.follower.client_endpoint,
            *LONG_TIMEOUT,
        )
        self.assertEqual(code, 0)
        self.assertNotEqual(lines(out)[0]["endpoint"], self.leader.client_endpoint)
        code, _, err = self.run_to("query", "--consistency", "bounded", "get fresh")
        self.assertEqual(code, 2)
        self.assertIn("linearizable, follower, bounded-stale or local", err)
        self.assertEqual(self.run_to("query", "--max-staleness", "1s", "get fresh")[0], 2)
        answer = lines(self.run_to("query", "get fresh", "-o", "json")[1])[0]
        future = (
            "query",
            "--local",
            "--min-index",
            answer["index"] + 1000,
            "--cluster-id",
            answer["cluster_id"],
            "get fresh",
        )
        until(
            lambda: run(*future, "--to", self.leader.client_endpoint, "--timeout", "1s")[0] == 3,
            settings.timeout(20),
            "the node says that it has not reached the index",
        )

    def test_lines_of_standard_input_are_applied_in_order(self):
        text = "".join(f"append log {i}.\n" for i in range(5000)) + "get log"
        code, out, err = self.run_to("propose", "-", "-o", "json", stdin=text.encode())
        self.assertEqual(code, 0, err)
        answers = lines(out)
        self.assertEqual([a["line"] for a in answers], list(range(1, 5002)))
        positions = [a["position"] for a in answers]
        tail = self.run_to("tail", "--results", "-o", "json", "--from", 1, "--count", positions[-1])[1]
        # A line that the client has sent twice takes a second position, without an effect.
        self.assertEqual(
            positions, [c["position"] for c in lines(tail)[positions[0] - 1 :] if c["effect"] != "repeated"]
        )
        self.assertEqual(answers[-1]["reply"], "".join(f"{i}." for i in range(5000)))
        code, out, err = self.run_to("propose", "-", stdin=b"put a 1\nnonsense\nincr a 1\n")
        self.assertEqual(code, 5)
        self.assertRegex(out, r"^ok\nrefused 4: .*\n2\n$")
        self.assertIn("3 of 3 lines applied, 1 rejected", err)

    def test_a_reply_that_is_no_text_is_base64_in_json(self):
        self.assertEqual(self.run_to("propose", 'put k "\\xff\\x00a"')[0], 0)
        answer = lines(self.run_to("query", "get k", "-o", "json")[1])[0]
        self.assertEqual(answer["reply_base64"], "/wBh")

    def test_leadership_is_moved_by_name(self):
        target = self.follower.name
        answer = lines(self.run_to("leader", "transfer", target, "-o", "json")[1])[0]
        self.assertEqual(answer["leader"], target)
        code, _, err = self.run_to("leader", "transfer", "n9")
        self.assertEqual(code, 5)
        self.assertIn("no other voter has this name\n  `lockstep status`", err)


class WithTrouble(Case):
    def test_an_unknown_outcome_exits_6_and_names_the_line(self):
        """The node dies after the second line was sent, so a client without a session cannot learn that line's
        outcome."""
        node = self.cluster(nodes=1).start().leader()
        with subprocess.Popen(
            [LOCKSTEP, "propose", "-", "--no-session", "--to", node.client_endpoint, *LONG_TIMEOUT],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            env=process.clean_environment(),
        ) as client:
            self.addCleanup(process.end, client)
            print("put a 1", file=client.stdin, flush=True)
            self.assertEqual(client.stdout.readline(), "ok\n")
            node.pause()
            print("put a " + 1000 * "2", file=client.stdin, flush=True)
            until(
                lambda: max(ports.accepted(node.client_port).values()) > 1000, settings.timeout(20), "the line is sent"
            )
            node.kill()
            self.assertEqual(client.wait(settings.timeout(20)), 6)
            self.assertRegex(client.stderr.read(), "line 2: .*\n  it may have been applied")


class Local(Case):
    def start_local(self, *words, port, environment=None):
        output = os.path.join(self.directory, "local.out")
        local = process.start(
            [LOCKSTEP, "local", "--dir", os.path.join(self.directory, "data"), "--port", port, "-o", "json", *words],
            output,
            environment,
        )
        self.addCleanup(process.end, local)

        def events():
            with open(output, encoding="utf-8") as file:
                text = file.read()
            self.assertIsNone(local.poll() if "writable" not in text else None, text)
            return [
                json.loads(line)
                for line in text.splitlines(keepends=True)
                if line.startswith("{") and line.endswith("\n")
            ]

        until(lambda: any(e["event"] == "writable" for e in events()), settings.timeout(30), "writable")
        return local, events

    def test_a_cluster_is_made_continued_and_ended_in_order(self):
        port = str(ports.free_base())
        local, events = self.start_local("--nodes", "1", port=port)
        to = f"127.0.0.1:{port}"
        self.assertEqual(run("propose", "put a 1", "--to", to, *LONG_TIMEOUT)[0], 0)
        code, _, err = run("local", "--dir", os.path.join(self.directory, "other"), "--port", port)
        self.assertEqual(code, 2)
        self.assertIn("in use", err)
        self.assertFalse(os.path.exists(os.path.join(self.directory, "other")))
        local.send_signal(signal.SIGINT)
        self.assertEqual(local.wait(settings.timeout(20)), 0)
        self.assertFalse(any(process.is_alive(e["pid"]) for e in events() if e["event"] == "started"))
        code, _, err = run("local", "--dir", os.path.join(self.directory, "data"), "--nodes", "3")
        self.assertEqual(code, 2)
        self.assertIn("has 1 nodes, --nodes says 3", err)
        code, _, err = run("local", "--dir", os.path.join(self.directory, "data"), "--durability", "os")
        self.assertEqual(code, 2)
        self.assertIn("--durability says os", err)
        code, _, err = run("local", "--dir", os.path.join(self.directory, "data"), "--machine", "counter")
        self.assertEqual(code, 2)
        self.assertIn("--machine says counter", err)
        self.assertIn("machine upgrade", err)
        os.remove(os.path.join(self.directory, "local.out"))
        local, _ = self.start_local(port=port)
        self.assertEqual(run("query", "get a", "--to", to, *LONG_TIMEOUT)[1], "1\n")
        local.terminate()
        self.assertEqual(local.wait(settings.timeout(20)), 0)

    def test_a_dead_node_is_started_again_and_all_die_with_local(self):
        local, events = self.start_local(port=str(ports.free_base()))
        pids = {e["node"]: e["pid"] for e in events() if e["event"] == "started"}
        self.assertEqual(len(pids), 3)
        for node, pid in pids.items():
            held = {}
            for fd in os.listdir(f"/proc/{pid}/fd"):
                with contextlib.suppress(FileNotFoundError):  # closed meanwhile
                    held[fd] = os.readlink(f"/proc/{pid}/fd/{fd}")
            self.assertEqual(sorted(fd for fd, name in held.items() if name.endswith(f"/{node}.log")), ["1", "2"], held)
        os.kill(pids["n2"], signal.SIGKILL)
        until(
            lambda: sum(e["event"] == "started" and e["node"] == "n2" for e in events()) == 2,
            settings.timeout(20),
            "n2 again",
        )
        ended = next(e for e in events() if e["event"] == "ended")
        self.assertEqual((ended["node"], ended["exit_code"]), ("n2", -signal.SIGKILL))
        local.kill()
        local.wait(settings.timeout(15))
        started = [e["pid"] for e in events() if e["event"] == "started"]
        until(lambda: not any(process.is_alive(pid) for pid in started), settings.timeout(20), "no node left")

    def test_no_restart_leaves_a_dead_node_dead(self):
        local, events = self.start_local("--no-restart", port=str(ports.free_base()))
        os.kill(next(e["pid"] for e in events() if e["event"] == "started"), signal.SIGKILL)
        until(lambda: any(e["event"] == "ended" for e in events()), settings.timeout(20), "ended")
        time.sleep(3)  # a restart would come after 2 s
        self.assertEqual(sum(e["event"] == "started" for e in events()), 3)
        local.terminate()
        self.assertEqual(local.wait(settings.timeout(20)), 0)

    def test_an_unknown_machine_is_named_before_anything_is_made(self):
        code, _, err = run("local", "--dir", os.path.join(self.directory, "data"), "--machine", "nonesuch")
        self.assertEqual(code, 2)
        self.assertIn("nonesuch", err)
        self.assertFalse(os.path.exists(os.path.join(self.directory, "data")))


if __name__ == "__main__":
    main()
