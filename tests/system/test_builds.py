# SPDX-License-Identifier: Apache-2.0
"""U9, U10, U13, U14: upgrades of lockstep itself, as docs/upgrading.md describes them, from today's program to one with
the next format level (harness/programs.py). The old program's command line and packages make the load.

test_upgrade.py starts from the last real release."""

import contextlib
import datetime
import hashlib
import json
import os
import pathlib
import re
import shutil
import signal
import struct
import subprocess
import threading

import test_machine
from harness import peer, process, programs, settings
from harness.api import Client, pb
from harness.case import Case, main, say
from harness.cluster import until
from test_runtimes import with_other_runtime

IN_FLIGHT = 64
ROUNDS = settings.by_length(1, 1, 5)  # of going forward and back
LOAD_PAUSE_SECONDS = settings.by_length(0.1, 0.1, 0.02)
SNAPSHOTS = {
    "storage": {"snapshot_after": "64KiB", "snapshot_age": "1s"}
}  # so that a restarted node needs another build's snapshot
REPLICA_TROUBLE = r"differ[s ]|is halted|given up|abandoned"


class Load:
    """A program that answers each line. Every answer is checked, and `count` is their number."""

    def __init__(self, case, command, line, is_right, batch=1):
        self.count, self._failure, self._stopping = 0, None, threading.Event()
        self._client = subprocess.Popen(
            process.dies_with_us(command),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            env=process.clean_environment(),
        )
        self._thread = threading.Thread(target=self._send, args=(line, is_right, batch), daemon=True)
        self._thread.start()
        case.addCleanup(process.end, self._client)
        case.addCleanup(self._stopping.set)

    def _send(self, line, is_right, batch):
        with contextlib.suppress(BrokenPipeError), self._client:
            while not self._failure and not self._stopping.wait(LOAD_PAUSE_SECONDS):
                print(*[line] * batch, sep="\n", file=self._client.stdin, flush=True)
                answers = [self._client.stdout.readline().strip() for _ in range(batch)]
                self._failure = not is_right(answers, self.count) and f"after {self.count} answers: {answers}"
                self.count += batch

    def goes_on(self):
        goal = self.count + 2
        until(lambda: self._failure or self.count >= goal, settings.timeout(60), "the client gets more answers")
        assert not self._failure, self._failure

    def finish(self):
        self._stopping.set()
        self._thread.join(settings.timeout(60))
        assert not self._failure and self._client.returncode == 0, (self._failure, self._client.returncode)
        return self.count


def counts_on(answers, before):
    return sorted(answers) == sorted(str(before + number + 1) for number in range(len(answers)))


def contents(folder):
    return {
        path: (path.stat().st_mtime_ns, path.is_file() and hashlib.sha256(path.read_bytes()).digest())
        for path in folder.rglob("*")
    }


def trusted_build(node):
    """The field `build` of struct replay_record: the last build whose replica has passed the comparison."""
    return (node.data / "hashes").read_bytes()[16:24]


class Upgrade(Case):
    """A subclass sets `clusters`, and has goes_on(), which waits for the load, and while_mixed(), which may add to the
    load."""

    sections = SNAPSHOTS

    def old_and_new(self):
        return programs.TODAY, programs.next_level()

    def setUp(self):
        self.old, self.new = self.old_and_new()
        super().setUp()
        self.clusters, self.folder = [], pathlib.Path(self.directory)
        say(f"from {self.old} to {self.new}")

    def cluster(self, **options):
        cluster = super().cluster(sections=self.sections, ring=8 << 20, **options)
        for node in cluster.nodes:
            node.program = self.old.path
            node.environment.update(programs.MIXES)
        self.clusters.append(cluster)
        return cluster

    def reach(self):
        return ["--to", ",".join(self.clusters[0].endpoints()), "--timeout", f"{settings.timeout(60)}s"]

    def lockstep(self, *words, code=0, program=None):
        ended, out, errors = process.run_through_stalls([(program or self.old).path, *words], settings.timeout(120))
        self.assertEqual(ended, code, f"{words}: {out}{errors}")
        return out + errors

    def ask(self, *words, **options):
        return self.lockstep(*words, *self.reach(), **options)

    def while_mixed(self):
        pass

    def wait_compared_and_ready(self, node, previous_build):
        """Another thread writes the log, so a line may appear after /readyz has answered.

        Its time tells what came first.
        """
        until(lambda: node.cluster.check_alive() or node.readyz()[0] == 200, settings.timeout(60), node.tail)
        ready = datetime.datetime.now(datetime.timezone.utc)
        line = until(
            lambda: re.search(
                r"(\S+) .*passed the comparison", node.output.read_text().rpartition("server: started")[2]
            ),
            settings.timeout(30),
            node.tail,
        )
        self.assertLessEqual(datetime.datetime.fromisoformat(line[1]), ready, node.tail())

        # The node stores the result a little later. Until then, it would return to the previous build uncompared.
        until(lambda: trusted_build(node) != previous_build, settings.timeout(30), node.tail)

    def wait_for_versions(self):
        """Wait until every node knows which release each member runs."""
        versions = {program.path: program.facts["version"] for program in (self.old, self.new)}

        def knows(node):
            seen = {view.name: view.version for view in node.overview().nodes}
            return seen == {member.name: versions[member.program] for member in node.cluster.nodes}

        for cluster in self.clusters:
            until(lambda cluster=cluster: all(map(knows, cluster.nodes)), settings.timeout(60), cluster.tails)

    def check_not_finalized(self):
        """Some member runs the old release."""
        self.wait_for_versions()
        for program in (self.old, self.new):
            refusal = self.ask("cluster", "finalize-upgrade", code=5, program=program)
            self.assertIn(f"still runs lockstep {self.old.facts['version']}", refusal)

    def roll(self, program, clusters):
        """Restart one node of each cluster at a time."""
        for number, nodes in enumerate(zip(*(self.random.sample(cluster.nodes, 3) for cluster in clusters))):
            for node in nodes:
                self.assertEqual(node.terminate(), 0, node.tail())
            self.goes_on()
            previous_builds = [trusted_build(node) for node in nodes]
            for node in nodes:
                node.program = program.path
                node.start()
            for node, previous_build in zip(nodes, previous_builds):
                self.wait_compared_and_ready(node, previous_build)
            self.goes_on()
            if number == 1:
                self.check_not_finalized()
                self.while_mixed()

    def forward_back_forward_and_finalize(self):
        self.wait_for_versions()
        self.assertIn("still runs lockstep", self.ask("cluster", "finalize-upgrade", code=5, program=self.new))
        for program in [self.new, self.old] * ROUNDS:
            self.roll(program, self.clusters)
        for number, cluster in enumerate(self.clusters):
            if number > 0:
                self.check_not_finalized()
            self.roll(self.new, [cluster])
        self.ask_for_backup(self.old, self.folder / "before")
        self.wait_for_versions()
        say(self.ask("cluster", "finalize-upgrade").strip())
        for node in (node for cluster in self.clusters for node in cluster.nodes):
            until(
                lambda node=node: node.metric("format_level") == self.new.facts["format_level"],
                settings.timeout(30),
                node.tail,
            )
            index = node.status_now().last_index
            until(lambda node=node, index=index: node.metric("snapshot_index") > index, settings.timeout(30), node.tail)
        self.goes_on()

        if self.new.facts["format_level"] > self.old.facts["format_level"]:
            self.check_refusal(self.clusters[0].nodes[0])
            self.goes_on()

    def ask_for_backup(self, program, path):
        self.lockstep("backup", "create", "--from", self.reach()[1], "--to", path, *self.reach()[2:], program=program)

    def check_refusal(self, node):
        """The old program writes nothing, and names the release to use. A backup from before still leads back."""
        major, minor = divmod(self.new.facts["format_level"] // 100, 100)
        advice = f"use lockstep {major}.{minor}"
        own = ("--config", node.config, "--node", node.name)
        self.ask_for_backup(self.new, self.folder / "after")
        self.assertIn(advice, self.lockstep("config", "check", *own, code=2))
        self.assertEqual(node.terminate(), 0, node.tail())
        before = contents(node.data)
        for command in (
            ("serve", *own),
            ("recover", *own, "--confirm", node.cluster.name),
            ("inspect", "--verify", node.data),
            ("backup", "create", node.data, "--to", self.folder / "offline"),
        ):
            self.assertIn(advice, self.lockstep(*command, code=2))
        self.assertEqual(contents(node.data), before)

        kept = node.data.rename(self.folder / "kept")
        shard = ("--shard", "1") if len(self.clusters) > 1 else ()
        self.assertIn(advice, self.lockstep("backup", "verify", self.folder / "after", code=2))
        self.assertIn(advice, self.lockstep("backup", "restore", self.folder / "after", *own, *shard, code=2))
        self.assertFalse(node.data.exists())
        for program, backup in ((self.old, "before"), (self.new, "before"), (self.new, "after")):
            self.lockstep("backup", "verify", "--restore", self.folder / backup, program=program)

        node.program = self.old.path  # with an empty directory, only the handshake tells of the level
        node.start()
        until(
            lambda: advice + " on both" in node.tail() and advice in node.readyz()[1], settings.timeout(30), node.tail
        )
        node.kill()
        shutil.rmtree(node.data)
        kept.rename(node.data)
        node.program = self.new.path
        node.start()

    def to_new_plugin_and_back(self, name):
        """Each restore compares the pairs with the hashes that the other release's runtime has written."""
        self.clusters[0].ready()
        for words, program in ((["--configured"], self.new), ([self.old.build / f"{name}.so"], self.old)):
            self.ask("machine", "upgrade", *words)
            active = json.loads(self.ask("machine", "versions", "-o", "json"))["active"]
            self.assertEqual(active["runtime"], f"managed {program.facts['version']}")
            self.goes_on()

    def check_equal(self):
        for cluster in self.clusters:
            cluster.wait_equal()
            cluster.wait_hashes()
            for node in cluster.nodes:
                self.assertNotRegex(node.output.read_text(), REPLICA_TROUBLE)


KV_CLIENT = """
import lockstep, sys
client = lockstep.Client(sys.argv[1], timeout=300)
for number, _ in enumerate(sys.stdin, 1):
    first, again, older = (client.propose("incr keyed 1", idempotency_key=f"key-{key}").reply
                           for key in (number, number, number // 2 + 1))
    try:
        client.propose("create keyed 0")
    except lockstep.Refused as refused:
        print(int(first) if (again, int(older), refused.code) == (first, number // 2 + 1, 7) else "wrong", flush=True)
"""


class Kv(Upgrade):
    def goes_on(self):
        for load in self.loads:
            load.goes_on()

    def while_mixed(self):
        status = " ".join(self.ask("status").split())
        for program in (self.old, self.new):
            self.assertRegex(status, r"n\d runs? lockstep " + str(program).replace("(", r"\(").replace(")", r"\)"))

    def test_no_command_is_lost_or_applied_twice(self):
        cluster = self.cluster().start()
        cluster.ready()
        self.loads = [
            Load(self, [self.old.path, "propose", "-", *self.reach()], "incr count 1", counts_on, IN_FLIGHT),
            Load(self, [*self.old.python, "-c", KV_CLIENT, self.reach()[1]], "", counts_on),
        ]
        self.forward_back_forward_and_finalize()
        self.to_new_plugin_and_back("kv")
        counts = [load.finish() for load in self.loads]
        self.assertEqual([int(self.ask("query", f"get {key}")) for key in ("count", "keyed")], counts)
        self.check_equal()

        before = cluster.leader().view().state_hash
        self.assertTrue(before)
        for plugin in ("--configured", self.old.build / "kv.so"):
            self.ask("machine", "upgrade", plugin)
            self.check_equal()
            self.assertEqual(cluster.leader().view().state_hash, before)
        say(f"{counts} commands, none lost or refused")

    def test_a_machine_that_only_the_new_program_loads_waits_for_the_level(self):
        cluster = self.cluster(nodes=1).start()
        node, file = cluster.ready(), self.new.build / "kv.so"
        self.assertEqual(node.terminate(), 0)
        for command in (("serve",), ("config", "check")):
            self.assertIn(
                "use lockstep",
                self.lockstep(*command, "--config", node.config, "--node", "n1", "--machine", file, code=2),
            )
        node.program = self.new.path
        cluster.start().ready()
        self.assertIn("finalize-upgrade` first", self.ask("machine", "upgrade", "--configured", code=5))
        self.ask("cluster", "finalize-upgrade")
        self.ask("machine", "upgrade", "--configured")

    def test_finalizing_fails_while_a_member_runs_an_older_release_of_the_same_level(self):
        version = self.old.facts["version"]
        cluster = self.cluster(nodes=2)
        asked, other = cluster.nodes
        other.environment["LOCKSTEP_MACHINES"] = str(self.old.build)

        def finalize_beside(other_version, code):
            """The other node runs a copy of the binary that differs only in its version."""
            before, after = (text.encode().ljust(len(version) + 1, b"\0") for text in (version, other_version))
            other.program = self.folder / other_version
            other.program.write_bytes(self.old.path.read_bytes().replace(before, after))
            other.program.chmod(0o755)

            cluster.start().ready()
            until(lambda: asked.view(other.name).version == other_version, settings.timeout(60), cluster.tails)
            said = self.lockstep(
                "cluster", "finalize-upgrade", "--to", asked.client_endpoint, *self.reach()[2:], code=code
            )
            other.kill()
            return said

        self.assertIn("n2 of cluster system still runs lockstep 0.1.0", finalize_beside("0.1.0", code=5))
        finalize_beside(version.rpartition(".")[0] + ".9", code=0)

    def test_a_development_build_refuses_another_commit(self):
        cluster = self.cluster(nodes=2)
        cluster.start().ready()
        for node, program in zip(cluster.nodes, (self.old, self.new)):
            self.assertEqual(node.terminate(), 0)
            node.program, node.environment = program.path, {}
        cluster.start()
        if programs.TODAY.facts["version"].endswith("-dev"):
            until(
                lambda: "a development build of another commit" in cluster.nodes[0].tail(),
                settings.timeout(30),
                cluster.tails,
            )
        else:
            cluster.ready()


class Plugins(Upgrade):
    # With the default snapshot_after, the node keeps its whole log, so the continuous backups never have a gap.
    sections = {"storage": {"snapshot_age": "1s"}}

    def test_an_old_and_a_new_plugin_share_sstables_also_in_a_replay(self):
        old_plugin, self.old = self.old.build / "kv.so", self.new
        cluster = self.cluster(nodes=1, machine=str(old_plugin))
        cluster["n1"].environment["LOCKSTEP_STORAGE_MEMTABLE"] = "1MiB"
        node, values = cluster.start().ready(), {}

        def put(keys):
            for key in keys:
                values[key] = self.random.randbytes(20000).hex().encode()
                self.assertEqual(node.write(b"put %d %s" % (key, values[key])).code, 0)

        def upgrade(plugin):
            before = cluster.wait_hashes()[0].state_hash
            self.ask("machine", "upgrade", plugin)
            index = node.status_now().last_index
            until(lambda: node.metric("snapshot_index") >= index, settings.timeout(60), node.tail)
            self.assertTrue(any(node.data.glob("state/*.sst")))

            node.kill()
            cluster.start().ready()
            self.assertEqual(cluster.wait_hashes()[0].state_hash, before)
            self.assertTrue({key: node.read(b"get %d" % key).reply for key in values} == values)

        def follow(name):
            """Start a continuous backup, whose only base is of the present version."""
            folder = self.folder / name
            command = [self.new.path, "backup", "follow", folder, "--from", node.client_endpoint, "--every", "100ms"]
            self.addCleanup(process.end, process.start(command, self.folder / f"{name}.log"))
            until(lambda: any(folder.glob("*/base-*[0-9]")), settings.timeout(60), "a base")
            return folder

        def mark():
            counts[node.write(b"put mark here").position] = len(values) + 1

        counts = {}  # of the keys, by position
        from_old = follow("from-old")
        put(range(80))
        mark()
        upgrade(self.new.build / "kv.so")
        from_new = follow("from-new")

        put(range(70, 90))
        self.assertEqual(node.write(b"del 0").code, 0)
        del values[0]
        mark()
        upgrade(old_plugin)

        put(range(90, 92))
        mark()
        upgrade(self.new.build / "kv.so")
        mark()

        state_hash = cluster.wait_hashes()[0].state_hash
        self.check_replay(from_old, counts, state_hash)
        del counts[min(counts)]
        self.check_replay(from_new, counts, state_hash)

    def check_replay(self, backup, counts, state_hash):
        """The replay passes every upgrade, and goes back to each of these positions."""
        environment = process.clean_environment({"TMPDIR": str(self.folder), "LOCKSTEP_STORAGE_MEMTABLE": "256KiB"})

        def run(*words, **options):
            return programs.run(self.new.path, *words, backup, env=environment, **options)

        def verify(*words):
            return json.loads(run("backup", "verify", "-o", "json", *words))

        until(lambda: verify()["last_position"] >= max(counts), settings.timeout(60), "a whole backup", pause=0.2)
        restored = verify("--restore")["restored"]
        self.assertEqual((restored["versions"], restored["state_hash"]), (len(counts), state_hash))

        positions = sorted(counts, reverse=True)
        lines = "".join(f'.goto {position + 1}\n? count ""\n' for position in positions)
        said = run("machine", "replay", "--before", "end", input=lines)
        self.assertEqual(re.findall(r"(?m)^\W*(\d+)$", said), [str(counts[position]) for position in positions], said)


def level_lower(path):
    """Give every configuration in an identity or a backup the format level 200, and renew the checksums around it."""
    data = bytearray(path.read_bytes())
    for found in re.finditer(b"LSCG", data):
        struct.pack_into("<I", data, found.start() + 60, 200)  # storage/configuration.c
        bootstrap = data.rindex(b"LSBT", 0, found.start())
        outermost = data.rindex(data[:4], 0, bootstrap)
        for at in (found.start(), bootstrap, outermost):
            record_seal(data, at)
    path.write_bytes(data)


def record_seal(data, at):
    """A record begins with its magic, checksum, version and size."""
    (size,) = struct.unpack_from("<I", data, at + 12)
    struct.pack_into("<I", data, at + 4, peer.crc32c(data[at + 8 : at + size]))


class TooOld(Upgrade):
    """Compatibility begins at 0.4.0. Today's files are edited to look like those of an earlier release."""

    sections = {}

    def old_and_new(self):
        return programs.TODAY, programs.TODAY

    def test_a_directory_and_a_backup_below_level_400_are_rejected_and_stay_unchanged(self):
        cluster = self.cluster(nodes=1)
        node, backup = cluster.start().ready(), self.folder / "backups/old"
        self.assertEqual(node.write(b"put k v").code, 0)
        cluster.stop()
        backup.parent.mkdir()
        self.lockstep("backup", "create", node.data, "--to", backup)

        level_lower(backup)
        level_lower(node.data / "identity")
        boot = bytearray((node.data / "boot").read_bytes())
        for at in (0, len(boot) // 2):
            struct.pack_into("<I", boot, at + 72, 200)  # storage/directory/boot.c
            record_seal(boot, at)
        (node.data / "boot").write_bytes(boot)

        advice, own = "tools/migrate/migrate.py", ("--config", node.config, "--node", node.name)
        before = contents(node.data), contents(backup.parent)
        for command in (
            ("serve", *own),
            ("config", "check", *own),
            ("recover", *own, "--confirm", cluster.name),
            ("inspect", "--verify", node.data),
            ("backup", "create", node.data, "--to", self.folder / "offline"),
            ("backup", "verify", backup),
            ("machine", "replay", backup),
        ):
            self.assertIn(advice, " ".join(self.lockstep(*command, code=2).split()))
        self.assertEqual((contents(node.data), contents(backup.parent)), before)

        shutil.rmtree(node.data)
        self.assertIn(advice, self.lockstep("backup", "restore", backup, *own, code=2))
        self.assertFalse(node.data.exists())

    def test_a_plugin_with_an_older_runtime_is_rejected(self):
        source = (settings.SOURCE / "tests/system/pending.c").read_text()
        older = "#include <lockstep/state.h>\n#undef LOCKSTEP_RUNTIME_ABI\n#define LOCKSTEP_RUNTIME_ABI 200\n"
        (self.folder / "old.c").write_text(older + source)
        plugin = test_machine.build(self.folder / "old.c", self.folder / "old.so")
        (node,) = self.cluster(nodes=1, machine=str(plugin)).nodes

        said = self.lockstep("serve", "--config", node.config, "--node", node.name, code=2)

        self.assertIn("its runtime is older than 0.4", said)
        self.assertFalse(node.data.exists())


# Counts how often each command was applied.
TALLY = """#include <lockstep/state.h>
#include <stdlib.h>
static int apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    if (CRASHES && strcmp(lockstep_string(state, command), "crash") == 0) __builtin_trap();

    struct lockstep_bytes count = lockstep_text("0");
    lockstep_get(state, command, &count);
    lockstep_put(state, command, lockstep_format(state, "%d", atoi(lockstep_string(state, count)) + 1));
    return 0;
}
static int query(struct lockstep_state *state, struct lockstep_bytes command)
{
    struct lockstep_bytes count = lockstep_text("0");
    lockstep_get(state, command, &count);
    return lockstep_reply(state, count);
}
LOCKSTEP_MANAGED("tally", "1", .apply = apply, .query = query);
"""


class Halted(Upgrade):
    """One node, which halts at a command that crashes its state machine."""

    def build(self, program, name, text):
        (self.folder / name).write_text(text)
        return program.machine(self.folder / name)

    def start(self, plugin, **sections):
        self.sections = {"runner": {"on_fault": "stop"}, **sections}
        cluster = self.cluster(nodes=1, machine=str(plugin))
        cluster.machine_may_fail = True
        self.node = cluster.start().ready()

    def wait_until_halted(self):
        until(lambda: "halted" in self.node.readyz()[1], settings.timeout(60), self.node.tail)

    def halt(self, *words):
        client = process.start([self.old.path, *words, *self.reach()], self.folder / "client.log")
        self.addCleanup(process.end, client)
        self.wait_until_halted()
        process.end(client)

    def append_unanswered(self, command):
        appended = self.node.metric("commands_appended_total")
        with Client(self.node.client_endpoint) as client:
            call = client.lockstep.Propose.future(pb.ProposeRequest(command=command))
            until(lambda: self.node.metric("commands_appended_total") > appended, settings.timeout(60), self.node.tail)
            call.cancel()

    def restart_with_new_binary(self, *flags):
        self.node.kill()
        self.node.program = self.new.path
        self.node.start(list(flags))

    def test_a_rebuilt_plugin_takes_over_at_a_command_from_before_finalizing(self):
        new_plugin = self.build(self.new, "new.c", "#define CRASHES 0\n" + TALLY)
        self.start(self.build(self.old, "old.c", "#define CRASHES 1\n" + TALLY), **SNAPSHOTS)
        self.ask("propose", "early")
        index = self.node.status_now().last_index

        def has_snapshot():
            self.ask("propose", "filler")
            return self.node.metric("snapshot_index") > index

        until(has_snapshot, settings.timeout(60), self.node.tail, pause=0.2)
        self.halt("propose", "crash")

        self.restart_with_new_binary()
        self.wait_until_halted()
        self.ask("cluster", "finalize-upgrade")
        self.ask("machine", "upgrade", new_plugin, "--confirm", self.node.cluster.name, program=self.new)
        self.restart_with_new_binary()
        self.node.cluster.ready()

        self.assertEqual([self.node.read(command).reply for command in (b"early", b"crash")], [b"1", b"1"])

    def test_a_substitute_with_another_snapshot_format_is_rejected(self):
        old_plugin = self.old.build / "kv.so"
        self.start(old_plugin)
        old_sha256 = hashlib.sha256(old_plugin.read_bytes()).hexdigest()
        substitute = with_other_runtime(pathlib.Path(shutil.copy(old_plugin, self.folder)), formats=(1, 0))

        self.restart_with_new_binary("--machine", substitute, "--substitute-for", old_sha256)

        self.assertEqual(self.node.wait_exit(), 2, self.node.tail())
        self.assertIn("build the substitute with that release", self.node.tail())

    def test_the_dry_run_sees_pending_work_that_is_in_no_snapshot(self):
        source = (settings.SOURCE / "tests/system/pending.c").read_text()
        self.start(self.build(self.old, "new.c", source))
        self.assertEqual(self.node.write(b"job").code, 0)
        self.halt("propose", "crash")

        plugin = self.build(self.old, "forgetful.c", "#define FORGETFUL\n" + source)
        self.assertIn("add --force", self.ask("machine", "upgrade", plugin, code=5))

        self.ask("machine", "upgrade", plugin, "--force", "--confirm", self.node.cluster.name)
        self.node.cluster.ready()

    def test_the_dry_run_warns_if_it_cannot_replay_the_log(self):
        source = (settings.SOURCE / "tests/system/pending.c").read_text()
        half_fixed = self.build(self.old, "half.c", source.replace('"crash"', '"stumble"'))
        fixed = self.build(self.old, "fixed.c", source.replace('"crash"', '"unused"'))
        self.start(self.build(self.old, "new.c", source))
        self.assertEqual(self.node.write(b"job").code, 0)

        # Both commands are appended before the first one halts the node, so an upgrade will lie between them.
        (runner,) = process.machines(self.node.data)
        os.kill(runner, signal.SIGSTOP)
        for command in (b"crash", b"stumble"):
            self.append_unanswered(command)
        os.kill(runner, signal.SIGCONT)
        self.wait_until_halted()

        upgrade = ("machine", "upgrade", "--confirm", self.node.cluster.name)
        self.ask(*upgrade, half_fixed, code=5)

        self.assertIn("warning: the dry run could not check", self.ask(*upgrade, fixed))
        self.node.cluster.ready()


if __name__ == "__main__":
    main()
