# SPDX-License-Identifier: Apache-2.0
"""The extended suite `upgrade`: today's program with the real last release, its backups, directories and plugins.

A Procedure follows docs/upgrading.md with a large state, and with a kill during each step. LOCKSTEP_KEYS is the number
of kv's keys. The other states and the memtable are in proportion, so a small run also reaches SSTables. Each
extension has its Procedure in a file test_NAME_upgrade.py.

The last release may have today's format level. test_builds.py always raises the level, and runs in CI."""

import concurrent.futures
import contextlib
import datetime
import hashlib
import json
import os
import pathlib
import shutil
import sys
import time


import test_addresses
import test_builds
from harness import process, programs, settings
from harness.browser import Browser
from harness.case import Case, main, say
from harness.cluster import until
from test_builds import IN_FLIGHT, KV_CLIENT, Load, counts_on

sys.path.insert(0, str(programs.RECORDS))
import sample

KEYS = int(os.environ.get("LOCKSTEP_KEYS") or settings.by_length(50_000, 50_000, 5_000_000))
ROWS = KEYS // 20  # of the extensions' state machines
LONG_SECONDS = settings.timeout(120 + KEYS // 5000)
EXIT_NOT_READY, EXIT_UNREACHABLE, EXIT_REFUSED, EXIT_UNKNOWN = 3, 4, 5, 6


def value_of(number):
    return hashlib.sha256(b"%d" % number).hexdigest()[:32]


class Samples(Case):
    def check(self, made_by, read_by):
        """Returns the hashes of the samples, after `read_by` has reached them from the backup and from the
        directory."""
        hashes = {}
        for name in sample.MACHINES:
            folder = pathlib.Path(self.directory, made_by.facts["commit"], name)
            cluster = sample.cluster_in(folder, name)  # for all starts, since a directory serves only at its own ports
            self.addCleanup(cluster.close)
            hashes[name] = sample.make(made_by, cluster, name)
            for kind in ("backup", "stopped"):
                shutil.rmtree(folder / "n1")
                if kind == "backup":
                    programs.run(
                        read_by.path, "backup", "restore", folder / kind, "--config", cluster.config, "--node", "n1"
                    )
                else:
                    shutil.copytree(folder / kind, folder / "n1")
                sample.serve(read_by, cluster)
                self.assertEqual(sample.final_hashes(read_by, cluster, name), hashes[name], f"{name}, {kind}")
                cluster.stop()
        return hashes

    def test_the_backups_and_directories_of_releases_reach_their_final_hashes(self):
        for release in programs.releases():
            self.assertEqual(
                sample.lasting(self.check(programs.of_commit(release["commit"]), programs.TODAY)), release["hashes"]
            )


class FromRelease(test_builds.Upgrade):
    def old_and_new(self):
        return programs.last_release(), programs.TODAY


class Plugins(FromRelease, test_builds.Plugins):
    pass


class Addresses(FromRelease, test_addresses.Changes):
    sections = {}

    def test_a_cluster_that_changes_its_addresses_around_an_upgrade_survives_a_power_cut(self):
        cluster = self.cluster().start()
        cluster.ready()

        for node in cluster.nodes:
            self.restart_at(cluster, node, client=f"localhost:{node.client_port}")
        for node in cluster.nodes:
            node.program = self.new.path
            self.restart_at(cluster, node, peer=f"localhost:{node.peer_port}")
        self.check_power_cut(cluster)
        self.check_clone_waits(cluster)

        # The old release ignores the file `addresses`.
        cluster["n1"].program = self.old.path
        self.restart_at(cluster, cluster["n1"])
        cluster["n1"].program = self.new.path
        self.restart_at(cluster, cluster["n1"])

        for node in cluster.nodes:
            cluster.change("move", node.name, "--client", node.client_endpoint, "--peer", node.peer_endpoint)
        self.wait_for_versions()
        self.ask("cluster", "finalize-upgrade", program=self.new)
        self.check_power_cut(cluster)


class Procedure(FromRelease):
    """A subclass has goes_on(), and `listing`: a command that prints data, and a part of its output."""

    items = ROWS

    def setUp(self):
        super().setUp()
        self.sections = {"storage": {"snapshot_after": f"{16 * self.items}B", "memtable": f"{12 * self.items}B"}}
        self.kills, self.began = 0, time.monotonic()

    def step(self, text):
        say(f"{time.monotonic() - self.began:4.0f} s, {self.kills} kills: {text}")

    def nodes(self):
        return [node for cluster in self.clusters for node in cluster.nodes]

    def run_long(self, program, *words, stdin=b""):
        command = [program.path, *words, *self.reach()[:2], "--timeout", f"{LONG_SECONDS}s"]
        return process.run_once(command, 2 * LONG_SECONDS, stdin=stdin)

    def fill(self, commands):
        self.clusters[0].ready()
        self.ask("state", "quota", f"{(64 << 20) + 200 * KEYS}B")
        code, _, errors = self.run_long(self.old, "propose", "-", "--lines", stdin="\n".join(commands).encode())
        self.assertEqual(code, 0, errors)

    def wait_until_healthy(self):
        for node in self.nodes():
            until(lambda node=node: node.cluster.check_alive() or node.readyz()[0] == 200, LONG_SECONDS, node.tail)
        self.wait_for_versions()
        self.goes_on()

    def crash(self, *nodes):
        for node in nodes:
            node.kill()
        for node in nodes:
            node.start()
        self.kills += len(nodes)

    # ---- upgrading lockstep ----

    def install(self, node, program):
        self.lockstep("config", "check", "--config", node.config, "--node", node.name, program=program)
        self.assertEqual(node.terminate(LONG_SECONDS), 0, node.tail())

        node.program = program.path
        node.start()

    def roll_with_kills(self, program, while_mixed=lambda: None):
        """While a node starts with the other binary, any node of its cluster is killed."""
        self.step(f"restart the nodes with {program}")
        for number, nodes in enumerate(zip(*(self.random.sample(cluster.nodes, 3) for cluster in self.clusters))):
            for node in nodes:
                self.install(node, program)
                time.sleep(self.random.uniform(0, 1))
                self.crash(self.random.choice(node.cluster.nodes))
            self.wait_until_healthy()

            if number == 1:
                self.check_not_finalized()
                while_mixed()

    def use_mixed_cluster(self):
        """Both command lines work with nodes of both releases, and so does the dashboard of a new node."""
        self.while_mixed()
        by_binary = {node.program: node for node in self.clusters[0].nodes}
        words, expected = self.listing
        shard = ("--shard", "1") if len(self.clusters) > 1 else ()

        for node in by_binary.values():
            reach = ["--to", node.client_endpoint, *self.reach()[2:]]
            for program in (self.old, self.new):
                status = self.lockstep("status", *shard, *reach, program=program)
                self.assertIn(self.old.facts["version"], status)
                self.assertIn(self.new.facts["version"], status)
                self.assertIn(expected, self.lockstep(*words, *reach, program=program))

            calls = self.lockstep("machine", "calls", *reach, program=self.new)
            self.assertIn("METHOD", calls)

        self.use_dashboard(by_binary[self.new.path])

    def use_dashboard(self, node):
        with contextlib.closing(Browser()) as browser:

            def see(part):
                until(lambda: browser.do("view")[part], LONG_SECONDS, lambda: browser.do("view")["text"], pause=0.3)

            browser.do("open", f"http://{node.client_endpoint}/")
            see("methods")
            browser.do("activate", "#browse button")
            see("listed")
            self.assertNotRegex(browser.do("view")["text"], r"\bNaN\b|\bundefined\b")

    def forward_back_and_forward(self):
        self.roll_with_kills(self.new, self.use_mixed_cluster)
        self.roll_with_kills(self.old)
        self.roll_with_kills(self.new)

    def run_interrupted(self, words, *kills):
        """Each kill is a condition and a node. The command may fail, but then it must be possible to repeat it."""
        with concurrent.futures.ThreadPoolExecutor(1) as thread:
            command = thread.submit(self.run_long, self.new, *words)
            for is_due, node in kills:
                until(lambda is_due=is_due: command.done() or is_due(), LONG_SECONDS, node.tail)
                self.crash(node)
            code, out, errors = command.result()

        say(f"{errors}{out}exit {code}")
        self.assertNotRegex(errors, "cannot read its own|corrupt", "a kill must not be blamed on the plugin")
        self.assertIn(code, (0, EXIT_NOT_READY, EXIT_UNREACHABLE, EXIT_REFUSED, EXIT_UNKNOWN))
        self.wait_until_healthy()

    def complete(self, words):
        code, out, errors = self.run_long(self.new, *words)
        self.assertEqual(code, 0, out + errors)

    def finalize(self):
        """The leader dies as soon as it knows the new level."""
        self.step("finalize")
        words, level = ("cluster", "finalize-upgrade"), self.new.facts["format_level"]
        leader = self.clusters[0].leader()

        def has_level(node):
            return node.overview().cluster.format_level == level

        self.run_interrupted(words, (lambda: has_level(leader), leader))
        self.complete(words)
        until(lambda: all(map(has_level, self.nodes())), LONG_SECONDS, "all nodes have the new level")

    # ---- upgrading the state machine ----

    def upgrade_machine(self, plugin):
        """The leader dies during the dry run, any node at the switch, and all nodes once the state is on disk."""
        self.step("upgrade the state machine")
        cluster = self.clusters[0]
        words = ("machine", "upgrade", plugin, "--confirm", cluster.name)
        leader, other = cluster.leader(), self.random.choice(cluster.nodes)
        before = leader.overview().cluster.machine_sha256

        def has_switched(node):
            return node.overview().cluster.machine_sha256.strip("0") not in ("", before.strip("0"))

        # A dry run has its own process. So has the verification of a snapshot, which can make this kill early.
        dry_run = (lambda: len(process.machines(leader.data)) > 1, leader)
        switch = (lambda: has_switched(other), other)
        self.run_interrupted(words, dry_run, switch)
        if not has_switched(other):
            self.run_interrupted(words, switch)
        self.complete(words)

        for node in self.nodes():
            until(lambda node=node: has_switched(node) and any(node.data.glob("state/*.sst")), LONG_SECONDS, node.tail)
        self.crash(*self.nodes())
        self.wait_until_healthy()
        self.step("the new version runs on SSTables")

    def check_replicas(self):
        for cluster in self.clusters:
            cluster.wait_equal(LONG_SECONDS)
            cluster.wait_hashes(LONG_SECONDS)
        for node in self.nodes():
            self.assertNotRegex(node.output.read_text(), test_builds.REPLICA_TROUBLE)

    def restore_with_new_binary(self, backup):
        """Replace the cluster with one node, which runs the backup's plugin."""
        self.step("restore a backup of the old release")
        original = self.clusters.pop()
        original.close()

        (node,) = self.cluster(directory=self.folder / "restored", nodes=1, machine=original.machine).nodes
        self.lockstep("backup", "restore", backup, "--config", node.config, "--node", node.name, program=self.new)

        node.program = self.new.path
        node.start()
        until(lambda: node.cluster.check_alive() or node.readyz()[0] == 200, LONG_SECONDS, node.tail)


class Kv(Procedure):
    items = KEYS
    listing = ("state", "list", "key/", "--limit", "1"), value_of(0)

    def goes_on(self):
        for load in self.loads:
            load.goes_on()

    def follow(self, program):
        command = [program.path, "backup", "follow", self.folder / "backup", "--from", self.reach()[1]]
        follower = process.start(command, self.folder / "follow.log")
        self.addCleanup(process.end, follower)
        return follower

    def wait_for_backup(self):
        position = self.clusters[0].leader().write(b"put mark here").position
        verify = [self.new.path, "backup", "verify", self.folder / "backup", "-o", "json"]

        def has_position():
            code, out, _ = process.run(verify, LONG_SECONDS)
            return code == 0 and json.loads(out)["last_position"] >= position

        until(has_position, LONG_SECONDS, (self.folder / "follow.log").read_text, pause=1)

    def check_keys(self, node):
        page_keys, after = 10_000, ""
        for first in range(0, KEYS, page_keys):
            numbers = range(first, min(first + page_keys, KEYS))
            page = node.read(f"list key/ {after} limit {page_keys} values".encode()).reply.decode().splitlines()
            self.assertTrue(page[:page_keys] == [f"key/{n:09} {value_of(n)}" for n in numbers], f"from key {first}")
            after = f"after key/{numbers[-1]:09}"

    def restored_count(self, program, *flags):
        """The new binary restores the continuous backup, and `program` serves the result."""
        cluster = Case.cluster(self, directory=self.folder / program.facts["version"], nodes=1)
        (node,) = cluster.nodes
        own = ("--config", node.config, "--node", node.name)
        programs.run(self.new.path, "backup", "restore", self.folder / "backup", *own, *flags)

        node.program = program.path
        node.start()
        until(lambda: cluster.check_alive() or node.readyz()[0] == 200, LONG_SECONDS, node.tail)
        self.check_keys(node)
        count = int(node.read(b"get count").reply)
        node.kill()
        shutil.rmtree(node.data)
        return count

    def test_no_command_is_lost_or_repeated_and_the_backup_leads_to_both_releases(self):
        cluster = self.cluster().start()
        self.fill(f"put key/{n:09} {value_of(n)}" for n in range(KEYS))
        follower = self.follow(self.old)
        self.loads = [
            Load(self, [self.old.path, "propose", "-", *self.reach()], "incr count 1", counts_on, IN_FLIGHT),
            Load(self, [*self.old.python, "-c", KV_CLIENT, self.reach()[1]], "", counts_on),
        ]
        self.forward_back_and_forward()

        self.wait_for_backup()
        process.end(follower)
        follower = self.follow(self.new)
        count_before = self.loads[0].count
        time_before = datetime.datetime.now(datetime.timezone.utc).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
        self.wait_for_backup()

        self.finalize()
        self.upgrade_machine("--configured")
        counts = [load.finish() for load in self.loads]
        self.assertEqual([int(self.ask("query", f"get {key}")) for key in ("count", "keyed")], counts)
        self.check_keys(cluster.leader())
        self.check_replicas()

        self.wait_for_backup()
        process.end(follower)
        cluster.close()
        self.assertEqual(self.restored_count(self.new), counts[0])
        self.assertIn(self.restored_count(self.old, "--until", time_before), range(count_before, counts[0]))
        self.step(f"{KEYS} keys and {sum(counts)} increments are intact")


# Each line restocks twice: with a key of its own, and with one that the channel file generates. It then repeats the
# first key of all, and one from half of the way, so that keys are retried across every step of the upgrade.
SHOP_CLIENT = """
import sys
import channel, shop_pb2, shop_pb2_grpc
channel.RETRY_SECONDS = 300
shop = shop_pb2_grpc.ShopStub(channel.connect(sys.argv[1]))
def restock(sku, key=None):
    return channel.call(shop.Restock, shop_pb2.RestockRequest(sku=sku, quantity=1), key=key).received
for number, _ in enumerate(sys.stdin, 1):
    numbers = [number, number, number // 2 + 1, 1]
    received = [restock("lamp", f"key-{key}") for key in numbers]
    print(restock("desk") if received == numbers else received, flush=True)
"""


class Service(Procedure):
    """The shop of the last release, with that release's plugin and channel file."""

    listing = ("state", "list", "item/", "--limit", "1"), "item/desk"

    def goes_on(self):
        self.load.goes_on()

    def build(self, program):
        folder = shutil.copytree(self.old.source / "examples/shop", self.folder / program.facts["version"])
        programs.run(program.path, "machine", "build", "shop.cpp", "shop.proto", directory=folder)
        return folder / "shop.so"

    def start_load(self, folder):
        shutil.copy(self.old.source / "examples/service/channel.py", folder)
        plugin = f"--plugin=protoc-gen-grpc={shutil.which('grpc_python_plugin')}"
        programs.run("protoc", "shop.proto", "--python_out=.", "--grpc_out=.", plugin, directory=folder)
        (folder / "load.py").write_text(SHOP_CLIENT)
        self.load = Load(self, [sys.executable, folder / "load.py", self.reach()[1]], "", counts_on)

    def test_the_keys_of_an_old_stub_are_applied_once_across_every_step(self):
        old_plugin, rebuilt_plugin = self.build(self.old), self.build(self.new)
        self.cluster(machine=str(old_plugin)).start().ready()
        self.start_load(old_plugin.parent)
        self.goes_on()

        self.forward_back_and_forward()
        self.finalize()
        self.ask("machine", "upgrade", rebuilt_plugin, program=self.new)
        self.goes_on()
        self.crash(*self.nodes())
        self.wait_until_healthy()

        count = self.load.finish()
        for sku in ("lamp", "desk"):
            item = self.ask("call", "Restock", json.dumps({"sku": sku}), program=self.new)
            self.assertEqual(int(json.loads(item)["received"]), count)
        self.check_replicas()
        self.step(f"{2 * count} commands were applied once")


if __name__ == "__main__":
    main()
