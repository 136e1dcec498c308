# SPDX-License-Identifier: Apache-2.0
"""Runs the offline commands on directories that real nodes wrote under load. The commands must show the contents,
report corruption, and change no byte."""

import hashlib
import json
import os
import pathlib
import shutil
import subprocess
import time

from harness import process, settings
from harness.case import Case, main, say
from harness.cluster import STEADY, until

FLIPS = settings.by_length(4, 12, 1000)
KILLS = settings.by_length(2, 5, 200)
PUTS = settings.by_length(300, 1000, 20000)
LACK_OF_FUNDS = 'return lockstep_reject(state, LACK_OF_FUNDS, "lack of funds");'


def lockstep(*words, stdin=b""):
    return process.run([settings.PROGRAM, *words], seconds=settings.timeout(60), stdin=stdin)


def typed(line, *words):
    """Run the program on a terminal, and type the line. Return the exit code."""
    ours, theirs = os.openpty()
    with open(ours, "w") as keyboard, open(theirs) as terminal:
        print(line, file=keyboard, flush=True)
        return subprocess.run(
            [settings.PROGRAM, *words],
            stdin=terminal,
            capture_output=True,
            timeout=settings.timeout(60),
            env=process.clean_environment(None),
        ).returncode


def as_json(*words):
    """Return the exit code, the printed JSON objects (one per line) and standard error."""
    code, out, errors = lockstep(*words, "-o", "json")
    return code, [json.loads(line) for line in out.splitlines()], errors


def fingerprint(directory):
    """Return the file metadata that a write would change, without access times."""
    seen = {}
    for folder, _, names in os.walk(directory):
        for name in [".", *names]:
            path = os.path.join(folder, name)
            stat = os.stat(path)
            seen[path] = (stat.st_size, stat.st_mtime_ns, stat.st_ctime_ns, stat.st_ino)
    return seen


def flip(path, bits):
    """bits: pairs of an offset and a mask. A second call undoes the first."""
    with open(path, "r+b", buffering=0) as file:
        for offset, mask in bits:
            os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, offset)[0] ^ mask]), offset)


class Offline(Case):
    def put(self, cluster, first, count):
        lines = b"".join(b"put key%d value-%d\n" % (n, n) for n in range(first, first + count))
        code, _, errors = lockstep(
            "propose", "--to", ",".join(cluster.endpoints()), "--timeout", "60s", "-", stdin=lines
        )
        self.assertEqual(code, 0, errors)

    def killed_cluster(self):
        """Three nodes that were killed, all at once, right after their last answer."""
        cluster = self.cluster(nodes=3, ring=8 << 20).start()
        cluster.leader()
        self.put(cluster, 0, PUTS // 2)
        index = cluster.wait_equal()["n1"].last_index
        until(
            lambda: all(n.metric("stored_index") >= index for n in cluster.nodes),
            settings.timeout(30),
            "entries in every data.mdb",
        )
        self.put(cluster, PUTS // 2, PUTS - PUTS // 2)  # the journal alone holds the newest of these
        for node in cluster.nodes:
            node.kill()
        return cluster


class Log(Offline):
    def test_a_log_is_shown_and_found_whole_and_nothing_is_touched(self):
        cluster, complete = self.killed_cluster(), 0
        for node in cluster.nodes:
            before = fingerprint(node.data)
            code, out, errors = lockstep("inspect", "--verify", node.data)
            self.assertEqual((code, errors), (0, ""), out)
            self.assertRegex(out, r": intact: entries 1\.\.\d+, ")
            code, objects, _ = as_json("inspect", node.data, "--commands")
            self.assertEqual(code, 0)
            summary = objects[0]
            self.assertEqual((summary["node"], summary["cluster"], summary["issues"]), (node.name, "system", []))
            self.assertEqual([m["name"] for m in summary["members"]], ["n1", "n2", "n3"])
            entries = [o for o in objects if "index" in o]
            self.assertEqual([b["index"] for b in entries], list(range(1, summary["last"] + 1)))
            payloads = [c["payload"] for b in entries for c in b.get("commands_in", []) if c["kind"] == "machine"]
            payloads = list(dict.fromkeys(payloads))  # a resent command may be in the log twice
            self.assertEqual(payloads, [f"put key{n} value-{n}" for n in range(len(payloads))])
            complete += len(payloads) == PUTS
            say(f"{node.name}: {summary['last']} entries, {summary['last'] - summary['stored']} in the journal alone")
            self.assertEqual(fingerprint(node.data), before)
        self.assertGreaterEqual(complete, 2, "what was acknowledged is in the logs of a majority")
        # The nodes can start from the inspected directories.
        cluster.start()
        cluster.leader()
        self.put(cluster, PUTS, 10)
        cluster.wait_equal()

    def test_a_running_node_refuses_it_by_its_lock(self):
        cluster = self.cluster(nodes=1).start()
        cluster.leader()
        for words in (["inspect"], ["inspect", "--verify"]):
            code, _, errors = lockstep(*words, cluster["n1"].data)
            self.assertEqual(code, 5)
            self.assertIn("in use by another process, which holds its file 'lock'", errors)
            code, objects, _ = as_json(*words, cluster["n1"].data)
            self.assertEqual((code, objects[0]["error"], objects[0]["exit"]), (5, "refused", 5))

    def test_what_is_no_data_directory_is_a_usage_error(self):
        code, _, errors = lockstep("inspect", "--verify", self.directory)
        self.assertEqual(code, 2)
        self.assertIn("holds no file 'identity'", errors)
        self.assertEqual(os.listdir(self.directory), [])

    def test_a_corrupt_byte_is_named_with_file_place_and_entry(self):
        cluster = self.killed_cluster()
        data = cluster["n1"].data
        _, objects, _ = as_json("inspect", data, "--from", "1")
        entry = next(b for b in objects[1:] if b["file"] == "data.mdb" and b["bytes"] > 110)
        flip(data / "data.mdb", [(entry["offset"] + 100, 1)])
        code, out, errors = lockstep("inspect", "--verify", data)
        self.assertEqual(code, 7, out)
        self.assertIn(f"data.mdb at byte {entry['offset']}: entry {entry['index']} is corrupt", errors)
        self.assertIn("member replace", errors)  # the error names the remedy
        code, objects, _ = as_json("inspect", "--verify", data)
        self.assertEqual(code, 7)
        issue = objects[0]["issues"][0]
        self.assertEqual(
            (issue["file"], issue["offset"], issue["index"], issue["error"]),
            ("data.mdb", entry["offset"], entry["index"], "ECORRUPT"),
        )

    def test_flipped_bits_anywhere_end_in_an_answer(self):
        """A hostile or corrupt file must never cause a crash or hang. Only flips in unused bytes may go unreported."""
        cluster = self.killed_cluster()
        data = cluster["n2"].data
        seen = {0: 0, 7: 0, 1: 0}
        for number in range(FLIPS):
            path = data / self.random.choice(["data.mdb", "data.mdb", "journal", "identity", "boot"])
            size = min(path.stat().st_size, 300000)  # the rest of the file is zeros
            bits = [
                (self.random.randrange(size), 1 << self.random.randrange(8))
                for _ in range(self.random.choice([1, 1, 8, 64]))
            ]
            flip(path, bits)
            before = fingerprint(data)
            code, out, errors = lockstep("inspect", "--verify", data)
            self.assertIn(code, seen, f"flip {number} in {path.name}: {out}{errors}")
            self.assertEqual(code == 0, errors == "", errors)
            self.assertEqual(fingerprint(data), before)
            seen[code] += 1
            flip(path, bits)
        say(f"{FLIPS} corruptions: {seen[7]} named, {seen[1]} taken for a newer format, {seen[0]} harmless")


class Epochs(Offline):
    """A restore or recover makes a new cluster, which refuses the directories of the old members."""

    def check_snapshot(self, data):
        """The snapshot must be listed and valid. With a flipped bit, the error must name the place."""
        code, objects, _ = as_json("inspect", data)
        listed = objects[0]["snapshots"]
        self.assertEqual((code, [s["state"] for s in listed]), (0, ["counts"]))
        code, out, errors = lockstep("inspect", "--verify", data)
        self.assertEqual((code, errors), (0, ""))
        self.assertIn("intact", out)
        path = data / listed[0]["file"]
        bits = [(path.stat().st_size - 3, 4)]
        flip(path, bits)
        code, objects, _ = as_json("inspect", "--verify", data)
        flip(path, bits)
        self.assertEqual(code, 7)
        issue = objects[0]["issues"][0]
        self.assertEqual(
            (issue["file"], issue["index"], issue["error"]), (listed[0]["file"], listed[0]["index"], "ECORRUPT")
        )
        self.assertGreaterEqual(issue["offset"], 4096)

    def keys_of(self, node):
        """Return the keys written in a stopped node's log, which must not be compacted."""
        _, objects, _ = as_json("inspect", node.data, "--commands")
        commands = [c["payload"] for o in objects for c in o.get("commands_in", []) if c["kind"] == "machine"]
        return {int(c.split()[1][3:]) for c in commands}

    def check_keys(self, node, keys):
        for n in self.random.sample(sorted(keys), min(30, len(keys))):
            self.assertEqual(node.read(b"get key%d" % n).reply, b"value-%d" % n)

    def leads_alone(self, node):
        return until(
            lambda: (s := node.status()) is not None and s.role == "leader" and s.commit_index == s.last_index and s,
            settings.timeout(30),
            lambda: f"{node.name} leads\n{node.tail()}",
        )

    def check_refused(self, node, old):
        """The old member must exit when it meets its successor, and its log must stay readable."""
        old.start()
        self.assertEqual(old.wait_exit(30), 7, old.tail())
        self.assertIn(f"the new cluster answers at the address of {node.name}", old.last_message())
        self.assertEqual(node.status_now().role, "leader")

        (record,) = old.data.glob("yielded-*")
        self.assertIn("was replaced", record.read_text())
        old.start()
        self.assertEqual(old.wait_exit(30), 7, old.tail())
        self.assertIn(f"delete {record}", old.last_message())

        code, out, _ = lockstep("inspect", old.data)
        self.assertEqual(code, 0)
        self.assertIn(record.name, out)
        code, out, errors = lockstep("config", "check", "--config", old.config, "--node", old.name)
        self.assertNotEqual(code, 0)
        self.assertIn("has yielded", out + errors)

    def grow(self, cluster, node, others):
        """Add the other nodes with empty directories."""
        for voters, other in enumerate(others, 2):
            shutil.rmtree(other.data)
            other.start()
            other.status_now()
            code, _, errors = lockstep(
                "member",
                "add",
                other.name,
                "--client",
                other.client_endpoint,
                "--peer",
                other.peer_endpoint,
                "--to",
                node.client_endpoint,
                "--timeout",
                "60s",
            )
            self.assertEqual(code, 0, errors)
            until(lambda: node.overview().cluster.voters == voters, settings.timeout(20), node.tail)
        cluster.wait_equal(settings.timeout(60))

    def test_a_backup_becomes_a_cluster_and_the_old_members_are_refused(self):
        cluster = self.cluster(nodes=3, sections={"storage": {"snapshot_after": "8KiB"}}).start()
        cluster.leader()
        cluster.wait_equal()  # a machine that is still starting takes no snapshot of the entries that wait for it
        self.put(cluster, 0, PUTS)
        one, two, three = cluster.nodes
        until(lambda: three.metric("snapshot_index") > 0, settings.timeout(30), "a snapshot")
        cluster.wait_equal()
        self.assertEqual(three.terminate(), 0)
        self.put(cluster, PUTS, 100)  # these commands are not in the backup
        backup = cluster.directory / "backup"
        self.check_snapshot(three.data)
        before = fingerprint(three.data)
        code, objects, errors = as_json("backup", "create", three.data, "--to", backup)
        self.assertEqual(code, 0, errors)
        self.assertGreater(objects[0]["snapshot"], 0)
        self.assertEqual(fingerprint(three.data), before)
        code, checked, _ = as_json("backup", "verify", backup)
        self.assertEqual((code, checked), (0, objects))
        code, _, errors = lockstep("backup", "create", three.data, "--to", backup)
        self.assertEqual(code, 5)
        self.assertIn("already exists", errors)
        for node in (one, two):
            node.kill()
        say(
            f"backup: {backup.stat().st_size} bytes, snapshot of entry {objects[0]['snapshot']}, "
            f"last {objects[0]['last']}"
        )

        restore = ("backup", "restore", backup, "--config", cluster.config, "--node", "n1")
        before = fingerprint(one.data)
        code, _, errors = lockstep(*restore)
        self.assertEqual(code, 5)
        self.assertIn("already contains a node's files", errors)
        self.assertEqual(fingerprint(one.data), before)
        one.data.rename(one.data.with_name("n1-old"))
        code, restored, errors = as_json(*restore)
        self.assertEqual(code, 0, errors)
        self.assertNotEqual(restored[0]["cluster_id"], restored[0]["old_cluster_id"])
        self.assertEqual(restored[0]["old_cluster_id"], objects[0]["cluster_id"])
        self.assertEqual(lockstep("inspect", "--verify", one.data)[0], 0)

        one.start()
        self.leads_alone(one)
        self.check_keys(one, range(PUTS))
        self.assertEqual(one.read(b"get key%d" % PUTS).reply, b"no such key")
        self.check_refused(one, two)
        self.put(cluster, 5 * PUTS, 50)
        self.grow(cluster, one, [two, three])
        cluster.wait_hashes()
        for node in cluster.nodes:
            self.assertEqual(node.read(b"get key%d" % (5 * PUTS)).reply, b"value-%d" % (5 * PUTS))

    def test_a_backup_of_a_killed_single_node_has_its_last_acknowledged_command(self):
        cluster = self.cluster(nodes=1).start()
        node, backup = cluster.leader(), cluster.directory / "backup"
        node.write(b"put last acknowledged")
        node.kill()

        code, _, errors = lockstep("backup", "create", node.data, "--to", backup)
        self.assertEqual((code, errors), (0, ""))
        shutil.rmtree(node.data)
        self.assertEqual(lockstep("backup", "restore", backup, "--config", cluster.config, "--node", "n1")[0], 0)
        node.start()
        self.leads_alone(node)
        self.assertEqual(node.read(b"get last").reply, b"acknowledged")

    def test_a_backup_of_a_killed_member_leaves_out_entries_only_if_stale(self):
        cluster = self.cluster(nodes=3).start()
        node = cluster.leader()

        # A kill that comes late finds the commit index on the disk already.
        def kill_after_a_command():
            cluster.start().leader().write(b"put last acknowledged")
            node.kill()
            log = as_json("inspect", node.data)[1][0]
            return log if log["last"] > log["commit"] else None

        log = until(kill_after_a_command, settings.timeout(60), "entries after the commit index")
        backup, tail = cluster.directory / "backup", rf"entries {log['commit'] + 1}\.\.{log['last']}\b"
        code, _, errors = lockstep("backup", "create", node.data, "--to", backup)
        self.assertEqual((code, backup.exists()), (5, False))
        self.assertRegex(errors, rf"(?s){tail}.*lockstep recover.*--stale")

        code, (made,), errors = as_json("backup", "create", node.data, "--to", backup, "--stale")
        self.assertEqual((code, made["last"]), (0, log["commit"]), errors)
        self.assertRegex(errors, f"warning: .* {tail}")
        self.assertEqual(made["entries_left_out"], log["last"] - log["commit"])

    def test_a_corrupt_backup_is_named_and_nothing_is_made_from_it(self):
        cluster = self.killed_cluster()
        backup, corrupt = cluster.directory / "backup", cluster.directory / "corrupt"
        self.assertEqual(lockstep("backup", "create", cluster["n1"].data, "--to", backup, "--stale")[0], 0)
        shutil.rmtree(cluster["n2"].data)
        whole = backup.read_bytes()
        for number in range(FLIPS):
            content = bytearray(whole)
            if number % 4 == 0:
                del content[self.random.randrange(len(content)) :]
            else:
                content[self.random.randrange(len(content))] ^= 1 << self.random.randrange(8)
            corrupt.write_bytes(content)
            code, out, errors = lockstep("backup", "verify", corrupt)
            self.assertEqual(code, 7, f"corruption {number}: {out}{errors}")
            self.assertIn("at byte ", errors)
        code, _, errors = lockstep("backup", "restore", corrupt, "--config", cluster.config, "--node", "n2")
        self.assertEqual(code, 7)
        self.assertFalse(cluster["n2"].data.exists())
        say(f"{FLIPS} corrupt backups of {len(whole)} bytes, each of them named")

    def bank(self, name, refusal):
        """Build the bank with this code for a lack of funds. Return the file and its SHA-256."""
        source = (settings.SOURCE / "examples/bank/bank.c").read_text().replace(LACK_OF_FUNDS, refusal)
        file = pathlib.Path(self.directory) / name
        subprocess.run(["cc", "-x", "c", "-", *settings.MACHINE_FLAGS, "-o", file], input=source.encode(), check=True)
        return file, hashlib.sha256(file.read_bytes()).hexdigest()

    def test_restore_and_recover_go_on_with_the_logs_version_although_a_newer_file_is_configured(self):
        configured, _ = self.bank("bank.so", "__builtin_trap();")
        cluster = self.cluster(nodes=3, machine=str(configured))
        cluster.start_steady()
        one, two, three = cluster.nodes
        to = ("--to", ",".join(cluster.endpoints()), "--timeout", "60s")
        self.assertEqual(lockstep("propose", *to, "-", stdin=b"open alice\nopen bob\ndeposit alice 100\n")[0], 0)
        self.assertIn("apply() ended with signal", lockstep("propose", *to, "transfer alice bob 400")[2])
        strict, version = self.bank("strict.so", LACK_OF_FUNDS)
        code, out, errors = lockstep("machine", "upgrade", strict, *to)
        self.assertEqual(code, 0, out + errors)
        change = cluster.leader().overview().cluster.configuration
        until(
            lambda: all(n.metric("snapshot_index") >= change for n in cluster.nodes),
            settings.timeout(30),
            "the snapshots of the new version",
        )
        self.assertEqual(cluster.leader().write(b"transfer alice bob 500").code, 4)
        cluster.wait_equal()
        for node in cluster.nodes:
            self.assertEqual(node.terminate(), 0)
        strict.unlink()
        self.bank("bank.so", ";")  # this version would carry out the transfer after the snapshot

        entries = as_json("inspect", three.data, "--from", "1")[1]
        self.assertEqual([b["machine_change"]["kind"] for b in entries if b.get("machine_change")], ["skip", "version"])
        self.assertRegex(
            lockstep("inspect", three.data, "--from", "1")[1], r"machine change: command \d+ is skipped: apply"
        )
        self.assertIn(version[:12], lockstep("inspect", three.data)[1])
        backup = cluster.directory / "backup"
        (one.data / "plugins" / f"{version}.so").unlink()
        for words in (("inspect", "--verify", one.data), ("backup", "create", one.data, "--to", backup)):
            code, _, errors = lockstep(*words)
            self.assertEqual(code, 7)
            self.assertIn(f"{version}.so is missing", errors)
        self.assertIn(version[:12], lockstep("backup", "create", three.data, "--to", backup)[1])
        held = as_json("backup", "verify", backup)[1][0]
        self.assertEqual(
            (held["format"], held["versions"]["skipped"], held["versions"]["versions_needed"][-1]["sha256"]),
            (200, 1, version),
        )

        shutil.rmtree(one.data)
        for node, words in ((one, ("backup", "restore", backup)), (two, ("recover", "--confirm", "system"))):
            code, out, errors = lockstep(*words, "--config", cluster.config, "--node", node.name)
            self.assertEqual(code, 0, out + errors)
            node.start(["--raft.election_timeout", "1s"])
            self.leads_alone(node)
            self.assertEqual(node.read(b"balance alice").reply, b"100")
            self.assertEqual(node.terminate(), 0)

    def test_one_survivor_of_three_goes_on_alone(self):
        cluster = self.killed_cluster()
        one, two, three = cluster.nodes
        held, before = self.keys_of(two), fingerprint(two.data)
        recover = ("recover", "--config", cluster.config, "--node", "n2")
        for words in ((), ("--confirm", "another")):
            code, out, errors = lockstep(*recover, *words)
            self.assertEqual(code, 5)
            self.assertIn("what may be lost", out)
            self.assertIn("nothing was changed", errors)
        self.assertEqual(typed("another", *recover), 5)
        self.assertEqual(fingerprint(two.data), before)
        code, objects, errors = as_json(*recover, "--confirm", "system")
        self.assertEqual(code, 0, errors)
        plan, done = objects
        self.assertEqual((plan["left_behind"], done["old_cluster_id"]), (["n1", "n3"], plan["cluster_id"]))
        self.assertEqual(done["last"], plan["last"] + 2)  # two entries enter and leave a joint configuration
        self.assertGreater(done["term"], plan["last_term"])
        self.assertNotEqual(done["cluster_id"], plan["cluster_id"])
        self.assertEqual(typed("system", *recover), 0)  # a recovery can be repeated
        self.assertEqual(lockstep("inspect", "--verify", two.data)[0], 0)

        two.start()
        self.leads_alone(two)
        self.check_keys(two, held)
        self.check_refused(two, one)
        self.put(cluster, PUTS, 50)
        self.grow(cluster, two, [one, three])
        cluster.wait_hashes()
        self.check_keys(one, held | set(range(PUTS, PUTS + 50)))

    def test_a_node_that_is_recovered_by_mistake_yields_to_the_working_cluster(self):
        cluster = self.cluster(nodes=3, sections=STEADY).start()
        leader = cluster.leader()
        wrong = next(node for node in cluster.nodes if node is not leader)
        cluster.wait_equal()
        self.assertEqual(wrong.terminate(), 0)
        self.assertEqual(
            lockstep("recover", "--config", cluster.config, "--node", wrong.name, "--confirm", "system")[0], 0
        )

        wrong.start()

        self.assertEqual(wrong.wait_exit(60), 7, wrong.tail())
        self.assertIn("the cluster that it would replace still works", wrong.last_message())
        self.assertEqual(leader.write(b"put after 1").code, 0)

    def test_a_recover_that_is_killed_has_changed_nothing_or_is_done(self):
        cluster = self.killed_cluster()
        two = cluster["n2"]
        held = self.keys_of(two)
        recover = [settings.PROGRAM, "recover", "--config", str(cluster.config), "--node", "n2", "--confirm", "system"]
        begun = 0
        for _ in range(KILLS):
            before = as_json("inspect", two.data)[1][0]
            popen = subprocess.Popen(
                process.dies_with_us(recover), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
            )
            time.sleep(self.random.uniform(0, 0.1))
            popen.kill()
            popen.wait()
            code, objects, errors = as_json("inspect", two.data)
            self.assertEqual(code, 0, errors)
            after = objects[0]
            if after["cluster_id"] == before["cluster_id"]:
                self.assertEqual(
                    [after[what] for what in ("last", "last_term", "term", "vote", "members")],
                    [before[what] for what in ("last", "last_term", "term", "vote", "members")],
                )
                continue
            begun += 1
            self.assertEqual(([m["name"] for m in after["members"]], after["commit"]), (["n2"], after["last"]))
        say(f"{begun} of {KILLS} were done when they were killed")
        code, out, errors = lockstep(*recover[1:])
        self.assertEqual(code, 0, out + errors)
        two.start()
        self.leads_alone(two)
        self.check_keys(two, held)


if __name__ == "__main__":
    main()
