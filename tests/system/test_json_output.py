# SPDX-License-Identifier: Apache-2.0
"""`-o json`: the log of `serve`, and the output of all other commands."""

import contextlib
import json
import os
import pathlib
import shlex
import signal

from harness import ports, process, settings
from harness.case import Case, main
from harness.waiting import until
from test_machine import FAULTY, build

WAIT_SECONDS = settings.timeout(60)
PIPE_BUF = 4096


class Log(Case):
    def parse(self, output):
        """Check that every finished line is an object of the log, and return the objects."""
        records = []
        for line in output.split(b"\n")[:-1]:
            self.assertLess(len(line), PIPE_BUF)
            record = json.loads(line.decode())
            self.assertEqual(record.keys() - {"partial"}, {"time", "level", "node", "module", "message"}, line)
            self.assertRegex(record["time"], r"\A\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z\Z")
            records.append(record)
        return records

    def wait_for(self, node, module, words):
        def find():
            records = self.parse(node.output.read_bytes())
            return next((one for one in records if one["module"] == module and words in one["message"]), None)

        return until(find, WAIT_SECONDS, node.tail)

    def start(self, **options):
        (node,) = self.cluster(nodes=1, **options).nodes
        node.start(["-o", "json"], bootstrap=False)
        self.wait_for(node, "server", "started: ")
        return node

    def test_a_fault_its_backtrace_and_the_output_of_the_state_machine_are_objects(self):
        node = self.start(machine=str(build(FAULTY, f"{self.directory}/faulty.so")))
        node.begin_init()
        node.cluster.ready()

        process.run([settings.PROGRAM, "propose", "null after words", "--to", node.client_endpoint], WAIT_SECONDS)

        printed = self.wait_for(node, "output", "printed")
        self.assertEqual(
            (printed["level"], printed["node"], printed["message"]), ("info", "n1", "printed null after words")
        )
        self.wait_for(node, "machine", "a word")
        self.wait_for(node, "fault", "signal 11")
        self.assertEqual(self.wait_for(node, "backtrace", "")["level"], "warn")
        node.terminate()
        self.wait_for(node, "server", "stopped")

    def test_any_bytes_long_lines_and_the_last_words_of_a_crashing_node_arrive(self):
        node = self.start()
        lines = [bytes(range(256)).replace(b"\n", b""), b"", 'x€"\1'.encode() * 20_000, b"y" * 8192]

        pathlib.Path(f"/proc/{node.pid}/fd/1").write_bytes(b"\n".join(lines) + b"\n")
        pathlib.Path(f"/proc/{node.pid}/fd/2").write_bytes(b"last words without a newline")
        node.popen.send_signal(signal.SIGABRT)
        self.assertEqual(node.wait_exit(), -signal.SIGABRT)

        output = [one for one in self.parse(node.output.read_bytes()) if one["module"] == "output"]
        joined = "".join(one["message"] + ("" if one.get("partial") else "\n") for one in output)
        self.assertEqual(joined.split("\n")[:-1], [line.decode(errors="replace") for line in lines])
        self.assertEqual(self.wait_for(node, "stderr", "last words without a newline")["level"], "error")

    def test_a_flood_into_a_full_or_closed_log_stops_neither_commands_nor_the_exit(self):
        (node,) = self.cluster(nodes=1, machine="kv").nodes
        serve = process.dies_with_us([settings.PROGRAM, "serve", "-o", "json", "--config", node.config])
        propose = [settings.PROGRAM, "propose", "put a 1", "--to", node.client_endpoint, "--timeout", "1m"]

        for is_closed in (False, True):
            reader, writer = os.pipe()
            self.addCleanup(os.close, writer)
            node.popen = process.start_on(serve, writer)
            if is_closed:
                os.close(reader)
            else:
                self.addCleanup(os.close, reader)
                node.begin_init()
            node.cluster.ready()

            # The lines are far more than both pipes hold. Only a closed log takes them all.
            output = os.open(f"/proc/{node.pid}/fd/1", os.O_WRONLY | (0 if is_closed else os.O_NONBLOCK))
            self.addCleanup(os.close, output)
            with contextlib.suppress(BlockingIOError):
                for _ in range(200):
                    os.write(output, (b"\xff" * 999 + b"\n") * 4)

            self.assertEqual(process.run(propose, WAIT_SECONDS)[:2], (0, "ok\n"))
            self.assertEqual(node.terminate(), 0)

    def test_a_failed_start_is_one_object(self):
        running = self.start()
        serve = [settings.PROGRAM, "serve", "-o", "json", "--config", running.config]

        for flags, exit_code, node, words in (
            (["--nod", "n1"], 2, "", "there is no flag --nod; did you mean --node?"),
            (["--durability", "fast"], 2, "", "fsync"),
            (["--machine", str(running.config)], 2, "n1", running.config.name),
            ([], 1, "n1", "in use"),
        ):
            code, out, errors = process.run([*serve, *flags])
            (error,) = [one for one in self.parse(errors.encode()) if one["level"] == "error"]
            self.assertEqual((code, out, error["node"]), (exit_code, "", node), errors)
            self.assertIn(words, error["message"])

    def test_a_line_for_the_journal_has_a_priority_before_its_object(self):
        (node,) = self.cluster(nodes=1).nodes
        node.output.touch()
        stream = node.output.stat()
        node.environment = {"JOURNAL_STREAM": f"{stream.st_dev}:{stream.st_ino}"}

        node.start(["-o", "json"], bootstrap=False)
        until(lambda: "started: " in node.output.read_text(), WAIT_SECONDS, node.tail)
        node.terminate()

        self.assertRegex(node.output.read_text(), r'\A(<[346]>\{"time":.*\}\n)+\Z')


# Each command in turn, against one node with kv. A new command must be added to one of these three lists.
SUCCEEDING = """
    cluster init --at-once
    status
    propose put a 1
    query get a
    tail --from 1 --count 1
    state list
    state quota
    bench --duration 100ms --warmup 0s --connections 1
    member list
    member promote n1
    member set-priority n1 1
    member snapshot n1
    member move n1 --client {client} --peer {peer}
    machine new sample
    machine check {kv}
    machine run {kv} lines.txt
    machine test {kv} lines.txt --rounds 1 --length 5
    machine store {kv}
    machine upgrade {kv}
    machine versions
    machine calls
    machine skip --list
    cluster finalize-upgrade
    cluster key-retention 20m
    support bundle
    backup create --to full.backup
    backup verify full.backup
    machine replay full.backup --query 'get a'
    backup restore full.backup --config other.toml
    inspect other
    recover --config other.toml --confirm {cluster}
    config check --config other.toml
    cert ca --config other.toml
    cert node n1 --config other.toml
    cert client ann --config other.toml
    cert show tls/ann.pem
    cert revoke ann --config other.toml
    explain
    help
    complete -- mem
    version
"""

# These need another kind of cluster, or a compiler. Here they must at least report their error as JSON.
FAILING = """
    call Deposit
    ask a/b c
    show a/b
    list a
    jobs a --retry 1
    dead-letters --again 1
    state limits
    machine build missing.c
    machine schema {kv}
    leader transfer n1
    time rewind
    member add n2
    member remove n1
    member replace n2
    shard list
    shard add 127.0.0.1:1
    shard rebalance
    shard move 1 1
    shard remove 1
    shard rejoin
    shard relay --to nowhere
    import etcd
    export etcd
    import sql missing.db
    export sql full.backup --to out.db
"""

# These wait for events, jobs or a signal. Other tests read their JSON.
WAITING = ("serve", "local", "watch", "work", "backup follow")


class Commands(Case):
    def test_no_command_ignores_the_flag(self):
        cluster = self.cluster(nodes=1, machine="kv")
        (node,) = cluster.nodes
        node.start(bootstrap=False)
        until(lambda: "started: " in node.output.read_text(), WAIT_SECONDS, node.tail)

        directory = pathlib.Path(self.directory)
        (directory / "lines.txt").write_text("put a 1\n? get a\n")
        (directory / "other.toml").write_text(
            f'cluster = "{cluster.name}"\nmachine = "kv"\n[node.n1]\ndata = "other"\n'
            f'client = "127.0.0.1:{ports.free_port()}"\npeer = "127.0.0.1:{ports.free_port()}"\n'
        )
        values = {
            "kv": settings.BUILD / "kv.so",
            "cluster": cluster.name,
            "client": node.client_endpoint,
            "peer": node.peer_endpoint,
        }

        listed = process.run([settings.PROGRAM, "help", "-o", "json"])[1]
        names = [json.loads(line)["name"] for line in listed.splitlines()]
        untested = set(names) - set(WAITING)

        for lines, succeeds in ((SUCCEEDING, True), (FAILING, False)):
            for line in map(str.strip, lines.format(**values).strip().splitlines()):
                name = next((name for name in names if f"{line} ".startswith(f"{name} ")), None)
                if name is None:  # this build lacks the extension
                    continue

                untested.discard(name)
                command = [settings.PROGRAM, *name.split(), "-o", "json", *shlex.split(line.removeprefix(name))]
                environment = {"LOCKSTEP_ENDPOINTS": node.client_endpoint}
                code, out, errors = process.run(command, WAIT_SECONDS, environment, directory)

                with self.subTest(line):
                    self.assertEqual(code == 0, succeeds, out + errors)
                    self.assertRegex(out, r"\A(\{.*\}\n)+\Z", errors)
                    for printed in out.splitlines():
                        json.loads(printed)

        self.assertEqual(untested, set())


if __name__ == "__main__":
    main()
