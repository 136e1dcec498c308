# SPDX-License-Identifier: Apache-2.0
"""Data that old commits have stored opens with today's binary, directly or through tools/migrate.

CI runs `Recent`, and the extended suite `upgrade` runs the rest. Extensions add their own subclasses of Stored."""

import json
import pathlib
import shutil

from harness import process, programs, settings
from harness.case import Case, main, say
from harness.cluster import Cluster, until
from harness.programs import FORMAT_COMMITS, RECENT_LEVELS
from test_builds import contents

MIGRATE = settings.SOURCE / "tools/migrate/migrate.py"
SECONDS = settings.timeout(120)


def writer_of(number):
    """The extended suite also needs the extensions, which take much longer to build."""
    if settings.FULL and number in RECENT_LEVELS:
        return programs.of_commit(FORMAT_COMMITS[number])
    return programs.quick_build(number)


class OldCluster(Cluster):
    """Its configuration has only settings that every commit knows, and `storage`."""

    storage = ""

    def write_config(self):
        text = f'cluster = "{self.name}"\nmachine = "{self.machine}"\n[storage]\n{self.storage}\n'
        for node in self.nodes:
            text += f'[node.{node.name}]\nclient = "{node.client_endpoint}"\npeer = "{node.peer_endpoint}"\n'
            text += f'data = "{node.name}"\n'
        self.config.write_text(text)


class Stored(Case):
    """A subclass has plugin(), fill(), change() and check(). A snapshot lies between fill() and change()."""

    def lockstep(self, *words, code=0, stdin=b""):
        ended, out, errors = process.run([self.program.path, *words], SECONDS, stdin=stdin)
        self.assertEqual(ended, code, f"{words}: {out}{errors}")
        return out if code == 0 else errors

    def ask(self, *words, **options):
        return self.lockstep(*words, "--to", ",".join(self.nodes.endpoints()), "--timeout", f"{SECONDS}s", **options)

    def propose(self, lines, *flags):
        self.ask("propose", "-", *flags, stdin="".join(f"{line}\n" for line in lines).encode())

    def configure(self, machine, storage=""):
        self.nodes.machine, self.nodes.storage = machine, storage
        self.nodes.write_config()

    def start(self, program, bootstrap=False):
        self.program = program
        for node in self.nodes.nodes:
            node.program = program.path
            node.environment.update(programs.MIXES)
            node.start(["--bootstrap"] if bootstrap and self.format in (3, 4) else [], bootstrap=False)

        for node in self.nodes.nodes:
            self.wait_for(lambda node=node: node.readyz()[0] != 0)
        if bootstrap and self.format >= 200:
            self.lockstep("cluster", "init", "--at-once", "--to", self.nodes.endpoints()[0])
        self.wait_until_ready()

    def wait_for(self, condition):
        until(lambda: self.nodes.check_alive() or condition(), SECONDS, self.nodes.tails, pause=0.05)

    def wait_until_ready(self):
        self.wait_for(lambda: all(node.readyz()[0] == 200 for node in self.nodes.nodes))

    def stop(self):
        for node in self.nodes.nodes:
            self.assertEqual(node.terminate(), 0, node.tail())

    def new_cluster(self, number, nodes=1):
        self.format, self.folder = number, pathlib.Path(self.directory, str(number))
        self.old = writer_of(number)
        self.nodes = OldCluster(self.folder, nodes)
        self.addCleanup(self._close, self.nodes)
        self.old_plugin = self.plugin(self.old, self.folder / "old")

    # ---- storing ----

    def store(self):
        """Leave a snapshot, SSTables if the format has them, and a log after the snapshot."""
        has_sstables = self.format >= 400 and self.has_map
        self.configure(self.old_plugin, 'snapshot_after = "16KiB"\n' + ('memtable = "64KiB"' if has_sstables else ""))
        self.start(self.old, bootstrap=True)
        self.fill()
        for node in self.nodes.nodes:
            self.wait_for(lambda node=node: any(node.data.glob("state/*.sst" if has_sstables else "snapshot-*")))
        self.stop()

        self.configure(self.old_plugin)
        self.start(self.old)
        self.change()

    def store_in_every_way(self):
        """Return the data directory, and each kind of backup that the commit has."""
        self.store()
        (node,) = self.nodes.nodes
        kinds = ["directory", "offline"]

        if self.format >= 4:
            kinds += ["online", "continuous"]
            self.lockstep("backup", "create", "--from", node.client_endpoint, "--to", self.folder / "online")
            self.follow(self.folder / "continuous", self.last_position(self.folder / "online"))

        self.stop()
        self.lockstep("backup", "create", node.data, "--to", self.folder / "offline")
        node.data.rename(self.folder / "directory")
        return [self.folder / kind for kind in kinds]

    def last_position(self, backup):
        code, out, _ = process.run([self.old.path, "backup", "verify", backup, "-o", "json"], SECONDS)
        return int(json.loads(out)["last_position"]) if code == 0 else -1

    def follow(self, backup, position):
        command = [self.old.path, "backup", "follow", backup, "--from", self.nodes.endpoints()[0], "--every", "100ms"]
        follower = process.start(command, self.folder / "follow.log")
        self.addCleanup(process.end, follower)
        until(
            lambda: self.last_position(backup) >= position, SECONDS, (self.folder / "follow.log").read_text, pause=0.2
        )
        process.end(follower)

    # ---- opening ----

    def rebuilt_plugin(self, *edits):
        return self.plugin(writer_of(400) if self.format == 200 else programs.TODAY, self.folder / "new", *edits)

    def migrate(self, *words, code=0):
        """Return the backup, or the error. self.said has the tool's messages."""

        def inputs():
            return {path: facts for path, facts in contents(self.folder).items() if path != backup}

        backup = self.folder / "migrated"
        backup.unlink(missing_ok=True)
        before = inputs()
        command = [MIGRATE, *words, "--to", backup, "--lockstep", settings.PROGRAM, "--builds", programs.FOLDER]
        ended, _, errors = process.run(command, settings.timeout(900))
        self.said = errors

        self.assertEqual((ended, backup.exists()), (code, code == 0), errors)
        self.assertEqual(inputs(), before)
        return backup if code == 0 else errors

    def open(self, stored, plugin):
        node = self.nodes.nodes[0]
        own = ("--config", node.config, "--node", node.name)
        self.program = programs.TODAY
        self.configure(plugin)
        if (stored / "identity").exists():
            shutil.copytree(stored, node.data)
        else:
            self.lockstep("backup", "restore", stored, *own)

        self.lockstep("config", "check", *own)
        self.start(programs.TODAY)
        self.ask("cluster", "finalize-upgrade")
        self.check()
        self.stop()
        shutil.rmtree(node.data)

    def check_rejection(self, stored, plugin):
        (node,) = self.nodes.nodes
        own = ("--config", node.config, "--node", node.name)
        self.program = programs.TODAY
        self.configure(plugin)
        commands = [("backup", "verify", stored), ("backup", "restore", stored, *own)]
        if (stored / "identity").exists():
            shutil.copytree(stored, node.data)
            commands = [("serve", *own), ("backup", "create", node.data, "--to", self.folder / "rejected")]

        for command in commands:
            self.assertIn("tools/migrate/migrate.py", self.lockstep(*command, code=2))
        shutil.rmtree(node.data, ignore_errors=True)

    def check_formats(self, numbers):
        for number in numbers:
            self.new_cluster(number)
            needs_migration = number not in RECENT_LEVELS
            plugin = self.rebuilt_plugin() if needs_migration else self.old_plugin
            own = ("--machine", plugin, "--old-machine", self.old_plugin) if "/" in str(plugin) else ()

            for stored in self.store_in_every_way():
                say(f"format {number}: {stored.name}")
                if needs_migration:
                    self.check_rejection(stored, plugin)
                self.open(self.migrate(stored, *own) if needs_migration else stored, plugin)


def written(folder, name, text):
    folder.mkdir(exist_ok=True)
    (folder / name).write_text(text)
    return folder / name


def compiled(program, source):
    """Before level 200, a plugin had no runtime to link."""
    if not (program.source / "include").exists():
        return program.machine(source)
    programs.run("cc", "-shared", "-fPIC", f"-I{program.source}/include", source, "-o", source.with_suffix(".so"))
    return source.with_suffix(".so")


class StoredKv(Stored):
    has_map = True
    PAIRS = {f"key/{n:03}": f"{n:01000}" for n in range(200)}
    LONG = "0123456789" * 60_000

    def plugin(self, program, folder):
        return "kv"

    def fill(self):
        self.propose([f"put {key} {value}" for key, value in self.PAIRS.items()] + ["put gone 1", "incr count 5"])

    def change(self):
        self.propose(["del gone", "incr count 2", 'put empty ""', r'put "\x00\xff" "\n\x00 \xfe"'])
        self.propose([f"put long {self.LONG}"])

    def check(self):
        node = self.nodes.nodes[0]
        listed = node.read(b"list key/ values").reply.decode().splitlines()
        self.assertTrue(listed == [f"{key} {value}" for key, value in self.PAIRS.items()])
        self.assertTrue(node.read(b"get long").reply == self.LONG.encode())
        self.assertEqual(node.read(rb'get "\x00\xff"').reply, b"\n\0 \xfe")
        self.assertEqual([node.read(command).code for command in (b"get empty", b"get gone")], [0, 1])

        answer = node.write(b"incr count 1")
        self.assertEqual(answer.reply, b"8")
        self.assertGreater(answer.position, len(self.PAIRS) + 7)


class Recent(StoredKv):
    def test_kv_opens(self):
        self.check_formats(RECENT_LEVELS if settings.FULL else programs.previous_levels())

    def test_a_running_cluster_of_the_previous_level_is_upgraded(self):
        self.new_cluster(programs.previous_levels()[-1], nodes=3)
        self.store()
        for node in self.nodes.nodes:
            self.assertEqual(node.terminate(), 0, node.tail())
            self.propose([f"put without {node.name}"])
            node.program = programs.TODAY.path
            node.start()
            self.wait_until_ready()

        self.program, level = programs.TODAY, programs.TODAY.facts["format_level"]
        self.wait_for(lambda: len({view.version for view in self.nodes.leader().overview().nodes}) == 1)
        self.ask("cluster", "finalize-upgrade")
        self.wait_for(lambda: all(node.metric("format_level") == level for node in self.nodes.nodes))
        self.check()


class Migrated(StoredKv):
    def test_kv_is_migrated(self):
        self.check_formats(number for number in FORMAT_COMMITS if number not in RECENT_LEVELS)

    def test_the_directory_of_a_lagging_member_loses_no_command(self):
        for number in (2, 200):
            self.new_cluster(number, nodes=3)
            self.store()
            lagging, *others = directories = [node.data for node in self.nodes.nodes]
            command = [MIGRATE, *directories, "--to", self.folder / "early", "--lockstep", settings.PROGRAM]
            self.assertIn("is in use", process.run(command, SECONDS)[2])

            self.nodes.nodes[0].kill()
            self.propose(["put last 1"])
            for node in self.nodes.nodes[1:]:
                node.kill()

            self.assertIn("n2, n3 may have newer commands", self.migrate(lagging, code=1))
            for inputs, code in (((lagging, "--stale"), 1), ((lagging, *others), 0)):
                backup = self.migrate(*inputs)
                cluster = self.cluster(directory=self.folder / f"restored-{code}", nodes=1, ring=64 << 20)
                (node,) = cluster.nodes
                programs.run(settings.PROGRAM, "backup", "restore", backup, "--config", node.config, "--node", "n1")
                self.assertEqual(cluster.start().ready().read(b"get last").code, code)
                cluster.stop()  # its files would change during the next migration

    def test_storage_format_1_is_rejected_by_name(self):
        self.folder = pathlib.Path(self.directory)
        identity = written(self.folder / "directory", "identity", "LSID\0\0\0\0\1\0\0\0")
        self.assertIn("storage format 1 cannot be migrated", self.migrate(identity.parent, code=1))

    def test_a_directory_that_was_finalized_with_its_old_plugin_is_rejected_and_migrated(self):
        self.new_cluster(200)
        self.store()
        self.stop()
        self.start(writer_of(400))
        self.ask("cluster", "finalize-upgrade")
        self.stop()

        stored = self.nodes.nodes[0].data.rename(self.folder / "directory")
        self.check_rejection(stored, "kv")
        self.open(self.migrate(stored), "kv")


class Plain(Stored):
    """Each commit's `counter`, under another name, stands for a plugin that its author has ported."""

    has_map = False

    def plugin(self, program, folder, edit=("", "")):
        text = (program.source / "statemachine/machines/counter.c").read_text().replace('"counter"', '"tally"')
        return compiled(program, written(folder, "tally.c", text.replace(*edit)))

    def fill(self):
        self.propose([f"add {1:0200}"] * 1000)

    def change(self):
        self.propose(["add 234"])

    def check(self):
        self.assertEqual(self.ask("query", "get").strip(), "1234")

    def test_a_plain_state_machine_opens(self):
        self.check_formats(FORMAT_COMMITS)

    def test_a_port_that_changes_the_state_is_rejected(self):
        for number in (2, 200):
            self.new_cluster(number)
            self.store()
            self.stop()
            data = self.nodes.nodes[0].data
            wrong = self.rebuilt_plugin(("value = (int64_t)value;", "value = 7;"))

            self.assertIn("pass it as --machine", self.migrate(data, code=1))
            said = self.migrate(data, "--machine", wrong, "--old-machine", self.old_plugin, code=1)
            self.assertIn("differs from the original", said)

    def test_a_state_machine_without_snapshots_is_rejected_by_name(self):
        self.new_cluster(4)
        callbacks = ".snapshot_write = counter_snapshot_write,\n    .restore = counter_restore,"
        forgetful = self.plugin(self.old, self.folder / "forgetful", (callbacks, ""))
        self.configure(forgetful)
        self.start(self.old, bootstrap=True)
        self.change()
        self.stop()

        said = self.migrate(self.nodes.nodes[0].data, "--old-machine", forgetful, code=1)
        self.assertIn("a state machine without snapshots cannot be migrated", said)


# A command is a key, which is also its value. Storage format 4 has neither timers nor jobs.
NOTES = """#include <lockstep/state.h>
static int apply(struct lockstep_state *state, struct lockstep_bytes key)
{
    lockstep_put(state, key, key);
#ifndef LOCKSTEP_MANAGED_ABI
    if (key.count == 4) lockstep_timer_set(state, lockstep_text("reminder"), UINT64_C(4) << 60, key);
    if (key.count == 4) lockstep_job(state, "mails", key);
#endif
    return 0;
}
static int query(struct lockstep_state *state, struct lockstep_bytes prefix)
{
    struct lockstep_range range = {.prefix = prefix};
    int count = 0;
    while (lockstep_next(state, &range)) count += memcmp(range.key.at, range.value.at, range.key.count) == 0;
    return lockstep_reply(state, lockstep_format(state, "%d", count));
}
#ifdef LOCKSTEP_MANAGED_ABI
const struct lockstep_managed lockstep_managed = {LOCKSTEP_MANAGED("notes", "7"), .apply = apply, .query = query};
#else
static int on_timer(struct lockstep_state *state, struct lockstep_bytes name, struct lockstep_bytes bytes) { return 0; }
static int convert(struct lockstep_state *state, const char *from)
{
    lockstep_delete(state, lockstep_text("last"));
    return 0;
}
LOCKSTEP_MANAGED("notes", "7", .apply = apply, .query = query, .on_timer = on_timer, .convert = convert);
#endif
"""


class Managed(Stored):
    has_map = True

    def plugin(self, program, folder, version="7"):
        return compiled(program, written(folder, "notes.c", NOTES.replace('"7"', f'"{version}"')))

    def fill(self):
        self.propose(f"note/{n:0500}" for n in range(200))

    def change(self):
        self.propose(["last"])

    def check(self):
        self.assertEqual([self.ask("query", prefix).strip() for prefix in ("note/", "last")], ["200", "1"])
        if self.format >= 200:
            self.assertIn("reminder", self.ask("state", "list", "--timers"))
            self.assertIn("mails", self.ask("jobs"))

    def test_a_managed_state_machine_opens_with_its_timers_and_jobs(self):
        self.check_formats(number for number in FORMAT_COMMITS if number >= 4)

    def test_a_port_that_changes_the_map_is_rejected(self):
        self.new_cluster(4)
        self.store()
        self.stop()

        own = ("--machine", self.rebuilt_plugin("8"), "--old-machine", self.old_plugin)
        self.assertIn("differs from the original", self.migrate(self.nodes.nodes[0].data, *own, code=1))


# Replaces the end of the template of storage format 4, from due_ns() on.
SEATS_PORT = """
static int on_timer(struct lockstep_state *state, struct lockstep_bytes name, struct lockstep_bytes seat)
{
    lockstep_delete(state, lockstep_format(state, "seat/%s", lockstep_string(state, seat)));
    lockstep_delete(state, name);
    return 0;
}
static int convert(struct lockstep_state *state, const char *from)
{
    struct lockstep_range due = {.prefix = lockstep_text("due/")};
    while (SETS_TIMERS && lockstep_next(state, &due)) lockstep_timer_set(state, due.key, 0, due.value);
    return 0;
}
LOCKSTEP_MANAGED("seats", "VERSION", .apply = seats_apply, .query = seats_query, .on_timer = on_timer,
                 .convert = convert);
"""


class Ticks(Stored):
    """The template of storage format 4 frees seats from tick(). It holds them for days, and its port not at all."""

    def template(self):
        text = (self.old.source / "examples/templates/managed.c").read_text()
        return text.replace("UINT64_C(10000000000)", "(UINT64_C(1) << 50)").replace("NAME", "seats")

    def plugin(self, program, folder):
        return compiled(program, written(folder, "seats.c", self.template()))

    def flags(self, version, sets_timers):
        text = self.template().partition("/* When lockstep shall call")[0] + SEATS_PORT
        text = text.replace("VERSION", version).replace("SETS_TIMERS", str(int(sets_timers)))
        self.port = programs.TODAY.machine(written(self.folder / "new", "seats.c", text))
        return "--machine", self.port, "--old-machine", self.old_plugin

    def store_holds(self, count):
        self.new_cluster(4)
        self.configure(self.old_plugin)
        self.start(self.old, bootstrap=True)
        self.propose(f"hold {seat} for buyer" for seat in range(count))
        self.stop()
        return self.nodes.nodes[0].data.rename(self.folder / "directory")

    def check(self):
        self.wait_for(lambda: self.ask("query", "list").strip() == "0 held")

    def test_scheduled_work_needs_a_port_that_sets_timers(self):
        stored = self.store_holds(20)
        for version, sets_timers in (("1", True), ("2", False)):  # convert() does not run for the same version text
            said = self.migrate(stored, *self.flags(version, sets_timers), code=1)
            self.assertRegex(said, r"no longer have due_ns\(\) and tick\(\), and the ported plugin has set no timer")

        backup = self.migrate(stored, *self.flags("2", True))
        self.assertIn("tick(); the ported plugin's timers take over", self.said)
        self.open(backup, self.port)

    def test_a_tick_without_scheduled_work_needs_no_timer(self):
        self.migrate(self.store_holds(0), *self.flags("1", False))
        self.assertIn("tick(); no work was scheduled", self.said)


if __name__ == "__main__":
    main()
