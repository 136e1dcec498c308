# SPDX-License-Identifier: Apache-2.0
"""The extended suite `upgrade`: today's program with the real last release, its backups, directories and plugins.

A Procedure follows docs/upgrading.md with a large state, and with a kill during each step. LOCKSTEP_KEYS is the number
of kv's keys. The other states and the memtable are in proportion, so a small run also reaches SSTables.

The last release may have today's format level. test_builds.py always raises the level, and runs in CI."""

import concurrent.futures
import contextlib
import datetime
import hashlib
import itertools
import json
import os
import pathlib
import shutil
import sys
import threading
import time

import grpc

import test_builds
from harness import etcd, process, programs, settings
from harness.api import again
from harness.browser import Browser
from harness.case import Case, main, say
from harness.cluster import until
from harness.etcd_history import judge
from harness.node import npm_install
from test_builds import IN_FLIGHT, KV_CLIENT, Load, counts_on
from test_etcd_faults import Clients

sys.path.insert(0, str(programs.RECORDS))
import sample

KEYS = int(os.environ.get("LOCKSTEP_KEYS") or settings.by_length(50_000, 50_000, 5_000_000))
ROWS = KEYS // 20  # of etcd-api, TypeScript and entities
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
                elif made_by.facts["format_level"] >= read_by.facts["format_level_min"]:
                    shutil.copytree(folder / kind, folder / "n1")
                else:
                    continue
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


class EtcdHistory(FromRelease):
    def goes_on(self):
        self.clients.wait_for_writes()

    def while_mixed(self):
        """A lease that outlasts a restart, and whose end is a timer."""
        self.leases += 1
        self.probe.call("Lease/LeaseGrant", settings.timeout(30), ID=self.leases, TTL=2)

    def test_the_history_is_linearizable_and_every_watch_is_complete(self):
        cluster = self.cluster(machine="etcd-api").start()
        cluster.ready()
        self.clients, self.probe, self.leases = Clients(cluster, self.seed), etcd.Client(cluster.endpoints()[1]), 0
        self.addCleanup(self.clients.close)
        self.addCleanup(self.probe.close)
        self.forward_back_forward_and_finalize()
        self.to_new_plugin_and_back("etcd-api")
        self.clients.wait_for_every_node()
        until(lambda: not self.probe.call("Lease/LeaseLeases").leases, settings.timeout(30), "all leases end")
        last_revision = self.clients.finish()
        say(judge(self.clients.calls, self.clients.watches, last_revision))
        self.check_equal()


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
        code, _, errors = self.run_long(self.old, "propose", "-", stdin="\n".join(commands).encode())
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


class Etcd(Procedure):
    listing = ("state", "list", "--limit", "3"), "key/"
    TXN_KEYS = 100

    def goes_on(self):
        goal = len(self.revisions) + 10
        until(lambda: len(self.revisions) >= goal or self.writer.done(), LONG_SECONDS, "more writes are acknowledged")
        self.assertFalse(self.writer.done(), self.writer)

    def write(self, stopping):
        """Send each value once. As with etcd, a call that fails may or may not have been applied."""
        for number, client in enumerate(itertools.cycle(self.clients)):
            if stopping.wait(0.02):
                return
            with contextlib.suppress(grpc.RpcError):
                self.revisions[number] = client.call("KV/Put", 2, key=b"log", value=b"%d" % number).header.revision

    def call(self, method, **fields):
        return again(lambda: self.clients[0].call(method, LONG_SECONDS, **fields))

    def check_history(self):
        history, last = {}, self.call("KV/Range", key=b"log").kvs[0]
        with contextlib.closing(self.clients[0].stream("Watch/Watch")) as watch:
            watch.send(create_request={"key": b"log", "start_revision": last.create_revision})
            while int(last.value) not in history:
                response = watch.receive(LONG_SECONDS)
                self.assertFalse(response.canceled, response)
                for event in response.events:
                    self.assertNotIn(int(event.kv.value), history)
                    history[int(event.kv.value)] = event.kv.mod_revision

        self.assertEqual(self.revisions.items() - history.items(), set())

    def test_every_write_keeps_its_revision_and_a_lease_keeps_its_key(self):
        cluster = self.cluster(machine="etcd-api").start()
        cluster.ready()
        self.clients = [self.enterContext(contextlib.closing(etcd.Client(to))) for to in cluster.endpoints()]

        pairs = [{"key": b"key/%09d" % n, "value": value_of(n).encode()} for n in range(ROWS)]
        batches = [pairs[first : first + self.TXN_KEYS] for first in range(0, ROWS, self.TXN_KEYS)]
        for batch in batches:
            self.call("KV/Txn", success=[{"request_put": pair} for pair in batch])
        lease = self.call("Lease/LeaseGrant", TTL=24 * 3600).ID
        self.call("KV/Put", key=b"leased", lease=lease)

        self.revisions, stopping = {}, threading.Event()  # the revisions of acknowledged writes, by value
        self.writer = self.enterContext(concurrent.futures.ThreadPoolExecutor(1)).submit(self.write, stopping)
        self.addCleanup(stopping.set)
        self.forward_back_and_forward()
        self.finalize()
        self.upgrade_machine("--configured")
        stopping.set()
        self.writer.result()

        self.check_history()
        for batch in batches:
            found = self.call("KV/Range", key=batch[0]["key"], range_end=batch[-1]["key"] + b"\0").kvs
            self.assertEqual([{"key": kv.key, "value": kv.value} for kv in found], batch)

        self.assertEqual(self.call("KV/Range", key=b"leased").count, 1)
        self.call("Lease/LeaseRevoke", ID=lease)
        self.assertEqual(self.call("KV/Range", key=b"leased").count, 0)
        self.check_replicas()
        self.step(f"{ROWS} keys and {len(self.revisions)} writes are intact")


# Each order passes a timer and a job, and counts how often.
APPLICATION = """import { command, query, queue, table, timer } from 'lockstep-machine';
import * as z from 'zod';

export const rows = table().unique('name');
export const orders = table().index('answers');

export const fill = command(z.array(z.string()), (names) => {
  for (const name of names) {
    const id = rows.nextId();
    rows.put({ id, name, cents: BigInt(-id), since: new Date(0) });
  }
});

export const place = command(() => {
  const { id } = orders.put({ id: orders.nextId(), timers: 0, answers: 0 });
  remind.set(id, Date.now() + 2000);
  return id;
});

function tally(id, field) {
  const order = orders.get(id);
  orders.put({ ...order, [field]: order[field] + 1 });
}

export const remind = timer((id) => {
  tally(id, 'timers');
  mail.add({ id });
});
export const mail = queue({ onAnswer: ({ id }) => tally(id, 'answers') });

export const count = query(z.any(), (where) => rows.count({ where }));
export const unanswered = query(() => orders.count({ where: { answers: 0 } }));
export const fail = command(() => {
  throw new Error('a planted fault');
});
"""
MIGRATED = APPLICATION.replace(".unique('name')", ".unique('name').index('runs')") + (
    "export const migrations = { 2: rows.migrate((row) => ({ ...row, runs: (row.runs ?? 0) + 1 })) };\n"
)
WORKER = """import { Client, Machine } from 'lockstep-client';
await new Machine(new Client(process.argv[2])).worker('mail', async () => ({})).run();
"""


class TypeScript(Procedure):
    listing = ("state", "list", "--limit", "20"), "timers"
    FILL_ROWS = 200

    def goes_on(self):
        self.orders.goes_on()

    def build(self, program, library, name, text):
        """Build with one release, in a project whose copy of lockstep-machine/ may be from another."""
        project = self.folder / name
        shutil.copytree(library.typescript_package, project / "lockstep-machine")
        npm_install(project)
        (project / "shop.ts").write_text(text)
        programs.run(program.path, "machine", "build", "shop.ts", directory=project)
        return project / "shop.so"

    def start_worker(self):
        (self.folder / "node_modules").mkdir()
        (self.folder / "node_modules/lockstep-client").symlink_to(self.old.node_package())
        (self.folder / "worker.mjs").write_text(WORKER)
        command = ["node", self.folder / "worker.mjs", self.reach()[1]]
        self.addCleanup(process.end, process.start(command, self.folder / "worker.log"))

    def while_mixed(self):
        """A new node lists the faults of an old plugin."""
        self.ask("propose", "fail", code=EXIT_REFUSED)
        node = next(node for node in self.nodes() if node.program == self.new.path)
        words = ("machine", "calls", "--to", node.client_endpoint)
        until(lambda: "a planted fault" in self.lockstep(*words, program=self.new), LONG_SECONDS, node.tail, pause=0.5)

    def check_table(self, table, expected):
        code, out, errors = self.run_long(self.new, "list", table, "--export")
        self.assertEqual(code, 0, errors)
        for line, row in zip(out.splitlines(), expected, strict=True):
            self.assertEqual(json.loads(line), row)

    def test_every_command_timer_answer_and_migration_counts_once(self):
        cluster = self.cluster(machine=self.build(self.old, self.old, "old", APPLICATION)).start()
        cluster.machine_may_fail = False
        names = [value_of(n) for n in range(ROWS)]
        self.fill(f"fill {json.dumps(names[n : n + self.FILL_ROWS])}" for n in range(0, ROWS, self.FILL_ROWS))
        plugins = (
            self.build(self.new, self.old, "rebuilt", APPLICATION),
            self.build(self.new, self.new, "migrated", MIGRATED),
        )

        self.start_worker()
        self.orders = Load(self, [self.old.path, "propose", "-", *self.reach()], "place", counts_on)
        self.forward_back_and_forward()
        self.finalize()
        for plugin in plugins:
            self.upgrade_machine(plugin)
        count = self.orders.finish()

        until(lambda: int(self.ask("query", "unanswered")) == 0, LONG_SECONDS, "all jobs are answered", pause=1)
        self.check_table("orders", ({"id": n + 1, "timers": 1, "answers": 1} for n in range(count)))

        common = {"since": {"$date": "1970-01-01T00:00:00.000Z"}, "runs": 1}
        rows = ({"id": n, "name": name, "cents": {"$bigint": f"-{n}"}, **common} for n, name in enumerate(names, 1))
        self.check_table("rows", rows)
        for where, expected in (({"runs": 1}, ROWS), ({"name": names[-1]}, 1)):
            self.assertEqual(int(self.ask("query", json.dumps({"count": where}))), expected)
        self.check_replicas()
        self.step(f"{ROWS} rows and {count} orders are intact")


SHOP_FILLER = """
import concurrent.futures, lockstep, sys
client = lockstep.Client(sys.argv[1], timeout=300)
def create(first):
    for number in range(first, int(sys.argv[2]), 32):
        client.ask(f"customer/idle-{number}", "bought")
list(concurrent.futures.ThreadPoolExecutor(32).map(create, range(32)))
"""


class Shop(Procedure, test_builds.ShopCase):
    listing = ("list", "customer", "--count", "1"), "customer/"

    def test_every_order_on_two_shards_is_paid_once_or_cancelled_by_its_timer(self):
        self.start_first_shard()
        programs.run(*self.old.python, "-c", SHOP_FILLER, self.reach()[1], ROWS)
        self.start_second_shard_and_load()
        plugin = self.rebuilt_plugin()

        self.forward_back_and_forward()
        self.finalize()
        self.upgrade_machine(plugin)
        self.move_a_bucket()
        self.check_orders()

        idle = {entity["address"]: int(entity["fields"]["orders"]) for entity in self.entities("customer/idle-")}
        self.assertTrue(idle == {f"customer/idle-{n}": 1 for n in range(ROWS)})
        self.step(f"{ROWS} idle entities are intact")


if __name__ == "__main__":
    main()
