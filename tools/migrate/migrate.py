#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Converts data that is too old for this release into a backup that `lockstep backup restore` accepts.

It builds the old commit from git, and lets that build read a copy of the data. The input is never changed. The backup
appears only after a node has restored it and reached the original state. See docs/upgrading.md."""

import argparse
import contextlib
import dataclasses
import fcntl
import filecmp
import functools
import hashlib
import json
import os
import pathlib
import shutil
import signal
import struct
import subprocess
import sys
import tempfile
import zlib
from collections.abc import Iterator
from typing import Any

import snapshots
from commands import SOURCE, MigrationError, build, run
from nodes import SHARDS_ADVICE, Binary, Cluster, Node
from schedule import Schedule, schedule_of
from snapshots import Snapshot

# The last commit that reads level 200. It writes level 400, which every later release opens.
LEVEL_200_READER = "a75845cff4122c45e8ec2cdfef9f59c481d80aa8"
STORAGE_FORMAT_READERS = {
    2: "8185b8e9106bff0f21cebdbeade4052f7be305ef",
    3: "2a84de35c048b1b498e9826ec2873d42698c7b42",
    4: "4593fc821e6579e394684370b1c1fd89a5d1e844",
}
BUNDLED_MACHINES = ("kv", "counter", "etcd-api", "sql")

CHUNK_BYTES = 256 << 10  # in hex, this fits into a command
PAIR_OVERHEAD_BYTES = 64  # LOCKSTEP_STATE_OVERHEAD_BYTES
DEFAULT_QUOTA_BYTES = 2 << 30

TICK_IS_GONE = "managed state machines no longer have due_ns() and tick()"


def say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def is_data_directory(path: pathlib.Path) -> bool:
    return (path / "identity").is_file()


def storage_format(path: pathlib.Path) -> int:
    """2, 3 or 4; or 200 and more for anything since the first release."""
    files = [path / "identity", path, *sorted(path.glob("base-*")), *sorted(path.glob("*/base-*"))]
    for file in filter(pathlib.Path.is_file, files):
        with file.open("rb") as opened:
            magic, version = struct.unpack("<4s4xI", opened.read(12).ljust(12))

        if magic == b"LSID":
            return version
        if magic == b"LSBK":
            return version + 1 if version < 200 else version  # backup format 1 belongs to storage format 2
    raise MigrationError(f"{path} is neither a data directory nor a backup")


def copy_stopped(directory: pathlib.Path, to: pathlib.Path) -> None:
    with contextlib.ExitStack() as stack:
        try:
            with contextlib.suppress(FileNotFoundError):
                fcntl.flock(stack.enter_context((directory / "lock").open("rb")), fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            raise MigrationError(f"{directory} is in use; stop all nodes first") from None

        to.parent.mkdir()
        run("cp", "--recursive", "--dereference", "--sparse=always", directory, to)
    run("chmod", "--recursive", "u+w", to)


def cluster_of(facts: Any) -> Cluster:
    return Cluster(facts["cluster"], facts["machine"], facts["durability"])


def carrier_commands(pairs: Iterator[tuple[bytes, bytes]], next_position: int) -> Iterator[str]:
    """Positions continue after the old ones, because state machines use them as ids and as fencing tokens."""
    position = 1
    for key, value in pairs:
        for offset in range(0, max(len(value), 1), CHUNK_BYTES):
            yield f"carry:{key.hex()} {value[offset : offset + CHUNK_BYTES].hex()}\n"
            position += 1

    for _ in range(position, next_position):
        yield "carry:\n"


def chunks_of(state: Snapshot) -> Iterator[tuple[bytes, bytes]]:
    with state.content.open("rb") as file:
        while chunk := file.read(CHUNK_BYTES):
            yield b"-", chunk


def map_checksum(state: Snapshot) -> int:
    crc = 0
    for key, value in state.pairs():
        crc = zlib.crc32(snapshots.PAIR_SIZES.pack(len(key), len(value)) + key + value, crc)
    return crc


def map_quota_bytes(state: Snapshot) -> int:
    used_bytes = sum(len(key) + len(value) + PAIR_OVERHEAD_BYTES for key, value in state.pairs())
    return max(state.quota_bytes(), used_bytes) if state.quota_bytes() else max(DEFAULT_QUOTA_BYTES, 2 * used_bytes)


@dataclasses.dataclass
class Migration:
    options: argparse.Namespace
    work: pathlib.Path
    commit: str  # which reads the input

    @functools.cached_property
    def old(self) -> Binary:
        say(f"building commit {self.commit[:8]} in {self.options.builds}")
        return Binary(build(self.commit, self.options.builds), self.commit != LEVEL_200_READER)

    @property
    def today(self) -> Binary:
        return Binary(self.options.lockstep)

    def node(self, binary: Binary, home: str, cluster: Cluster, plugin: object, name: str = "n1") -> Node:
        return Node(binary, self.work / home, cluster, plugin, self.options.timeout, name)

    def new_plugin(self, cluster: Cluster) -> object:
        if self.options.machine is None and cluster.machine not in BUNDLED_MACHINES:
            builder = self.today if self.old.is_before_releases else self.old
            raise MigrationError(
                f"rebuild the plugin of {cluster.machine} with {builder.path}, and pass it as --machine"
            )
        return self.options.machine or cluster.machine

    def old_plugin(self, cluster: Cluster) -> object:
        """The `machine` setting for the old binary."""
        if cluster.machine == "etcd-api" and self.old.is_before_releases:
            raise MigrationError(
                "etcd-api cannot be migrated from storage format 4; start the old cluster, and copy it into a new one "
                "with `lockstep import etcd`"
            )

        # The old plugin is enough to find a state that cannot be migrated, which saves its author a port.
        if self.old.is_before_releases and self.options.old_machine is not None:
            return self.options.old_machine

        self.new_plugin(cluster)
        if self.options.machine is None:
            build(self.commit, self.options.builds, f"{cluster.machine}.so")
            return cluster.machine

        # Since level 200, a node runs the plugin that its data contains, until `machine upgrade --configured`.
        if not self.old.is_before_releases:
            return self.options.machine
        raise MigrationError(f"pass --old-machine with the plugin of {cluster.machine} that has written the data")

    # ---- reading the input ----

    def from_backup(self, backup: pathlib.Path) -> Node:
        until = ("--until", self.options.until) if self.options.until else ()
        cluster = cluster_of(self.old.json("backup", "verify", backup, *until))
        node = self.node(self.old, "old", cluster, self.old_plugin(cluster))
        node.restore(backup, *until)
        return node

    def from_directories(self, directories: list[pathlib.Path]) -> Node:
        """Recover the most up-to-date log, which has every acknowledged command."""
        recovered = []
        for number, directory in enumerate(directories):
            home = f"old-{number}"
            copy_stopped(directory, self.work / home / "data")
            facts = self.old.inspect(self.work / home / "data")
            if "cluster" not in facts:
                raise MigrationError(f"{directory} belongs to no cluster")

            cluster = cluster_of(facts)
            node = self.node(self.old, home, cluster, self.old_plugin(cluster), facts["node"])
            recovered.append((self.old.json("recover", *node.own, "--confirm", cluster.name), node))

        if len({plan["cluster_id"] for plan, _ in recovered}) > 1:
            raise MigrationError("the data directories belong to different clusters")

        newest, node = max(recovered, key=lambda each: (each[0]["last_term"], each[0]["last"]))
        missing = set(newest["left_behind"]) - {plan["node"] for plan, _ in recovered}
        if missing and not self.options.stale:
            raise MigrationError(
                f"{', '.join(sorted(missing))} may have newer commands; pass the data directories of all members, "
                "or --stale to migrate without them"
            )
        return node

    # ---- converting ----

    def restored(self, home: str, backup: pathlib.Path, cluster: Cluster) -> Node:
        node = self.node(self.today, home, cluster, self.new_plugin(cluster))
        node.restore(backup)
        return node

    def upgrade_level_200(self, old: Node) -> pathlib.Path:
        before = old.state()
        has_entities = before.magic() == snapshots.ENTITIES_MAGIC
        with old.running():
            entities = self.entities_digest(old) if has_entities else None
            old.ask("cluster", "finalize-upgrade")
            old.upgrade()

        new = self.restored("new", old.back_up(), old.cluster)
        with new.running():
            new.ask("cluster", "finalize-upgrade")
            if self.options.machine is None:
                new.upgrade()
        backup = new.back_up()

        say("comparing the states")
        check = self.restored("check", backup, old.cluster)
        if has_entities:
            with check.running():
                self.check_same(self.entities_digest(check) == entities)
        else:
            self.check_same(check.state().state_hash == before.state_hash)
        return backup

    def entities_digest(self, node: Node) -> int:
        """The state hash of entities depends on their runtime, so let the same client list them before and after."""
        reach = ("--to", node.address, "--timeout", f"{node.timeout}s", "-o", "json")
        types = [json.loads(line) for line in run(self.old.path, "list", "--types", *reach).splitlines()]

        with tempfile.TemporaryFile(dir=self.work) as listing:
            run(self.old.path, "jobs", *reach, stdout=listing)
            for entity_type in types:
                run(self.old.path, "list", entity_type["type"], *reach, stdout=listing)

            # The order depends on the runtime, too.
            listing.seek(0)
            return sum(int.from_bytes(hashlib.sha256(line).digest()) for line in listing)

    def carry_over(self, old: Node) -> pathlib.Path:
        before = old.state()
        if before.magic() == snapshots.ENTITIES_MAGIC:
            raise MigrationError("entities cannot be migrated from storage formats 3 and 4; export them with a client")

        plugin = self.new_plugin(old.cluster)
        schedule = self.old_schedule(old, before)
        is_bundled_kv = before.magic() == snapshots.KV_MAGIC and self.options.machine is None
        is_map = is_bundled_kv or before.magic() == snapshots.MANAGED_MAGIC

        carrier = self.build_carrier(old, is_map)
        new = self.node(self.today, "new", old.cluster, carrier)
        with new.running(bootstrap=True), tempfile.TemporaryFile(dir=self.work) as lines:
            if is_map:
                new.ask("state", "quota", f"{map_quota_bytes(before)}B")
            commands = carrier_commands(before.pairs() if is_map else chunks_of(before), before.next_position)
            lines.writelines(map(str.encode, commands))
            lines.seek(0)
            new.ask("propose", "-", stdin=lines, stdout=subprocess.DEVNULL)

        new.configure(plugin)
        with new.running():
            new.upgrade("--configured", "--detach")  # a read-only node runs no backfill
            self.check_timers(new, schedule)
        backup = new.back_up()

        say("comparing the states")
        check = self.restored("check", backup, old.cluster)
        if is_map:
            with check.running():
                check.upgrade(carrier, "--force", "--detach")  # the carrier has no handlers for timers and jobs
                self.check_same(int(check.ask("query", "carry:")) == map_checksum(before))
        else:
            # A port may change its hash function or the order within its snapshots, but not both.
            after = check.state()
            self.check_same(after.state_hash == before.state_hash or filecmp.cmp(after.content, before.content, False))

        say("note: idempotency keys are not migrated, and host->secret has a new value")
        return backup

    def old_schedule(self, old: Node, state: Snapshot) -> Schedule:
        if state.magic() != snapshots.MANAGED_MAGIC or self.options.old_machine is None:
            return Schedule.NO_TICK

        # After an upgrade, the active plugin is a file in the data directory, whatever the node was started with.
        with old.running():
            versions = json.loads(old.ask("machine", "versions", "-o", "json"))
        stored = old.data / "plugins" / f"{versions['active']['sha256']}.so"
        return schedule_of(stored if stored.exists() else self.options.old_machine, state, self.old.path.parent)

    @staticmethod
    def check_timers(new: Node, schedule: Schedule) -> None:
        """An equal map is not enough if nothing would ever do the work that the map has scheduled."""
        if schedule is Schedule.NO_TICK:
            return

        has_timers = new.ask("state", "list", "--timers", "--limit", 1, "-o", "json") != ""
        if schedule is Schedule.PENDING and not has_timers:
            raise MigrationError(
                f"{TICK_IS_GONE}, and the ported plugin has set no timer for the work that is scheduled. Give it a new "
                "version text, and set the timers in its convert()"
            )

        outcome = "the ported plugin's timers take over" if schedule is Schedule.PENDING else "no work was scheduled"
        say(f"note: {TICK_IS_GONE}; {outcome}")

    def build_carrier(self, old: Node, is_map: bool) -> pathlib.Path:
        with old.running():
            status = old.binary.json("status", "--to", old.address, "--timeout", f"{old.timeout}s")
        version = (status if self.commit == STORAGE_FORMAT_READERS[2] else status["cluster"])["machine_version"]

        source = self.work / "carrier.c"
        source.write_text(
            f"#define CARRIER_NAME {json.dumps(old.cluster.machine)}\n#define CARRIER_VERSION {json.dumps(version)}\n"
            + ("#define CARRIER_IS_MANAGED\n" if is_map else "")
            + pathlib.Path(__file__).with_name("carrier.c").read_text()
        )
        run(self.today.path, "machine", "build", source, "--out", source.with_suffix(".so"))
        return source.with_suffix(".so")

    @staticmethod
    def check_same(is_same: bool) -> None:
        if not is_same:
            raise MigrationError(
                "the migrated state differs from the original. The rebuilt plugin must keep the state as it is; "
                "convert the state in a later upgrade"
            )


def reader_of(inputs: list[pathlib.Path]) -> str:
    formats = {storage_format(path) for path in inputs}
    if len(formats) > 1:
        raise MigrationError("the data directories have different formats")

    (version,) = formats
    if version >= 200:
        return LEVEL_200_READER
    if version not in STORAGE_FORMAT_READERS:
        raise MigrationError(f"storage format {version} cannot be migrated; only the build that wrote it can read it")
    return STORAGE_FORMAT_READERS[version]


def migrate(options: argparse.Namespace) -> None:
    commit = reader_of(options.input)
    are_directories = all(map(is_data_directory, options.input))
    if not are_directories and len(options.input) > 1:
        raise MigrationError("pass either one backup or the data directories of one cluster")
    if any(options.input[0].glob("shard-*")):
        raise MigrationError(SHARDS_ADVICE)
    if are_directories and options.until:
        raise MigrationError("--until needs a backup")
    if options.to.exists():
        raise MigrationError(f"{options.to} exists already")
    if any(options.to.is_relative_to(path) for path in options.input):
        raise MigrationError(f"{options.to} is inside the input; choose another place")

    with tempfile.TemporaryDirectory(prefix="migrate-", dir=options.to.parent) as work:
        migration = Migration(options, pathlib.Path(work), commit)
        old = migration.from_directories(options.input) if are_directories else migration.from_backup(options.input[0])

        say(f"migrating cluster {old.cluster.name}, machine {old.cluster.machine}")
        backup = migration.carry_over(old) if old.binary.is_before_releases else migration.upgrade_level_200(old)
        backup.rename(options.to)
        run("sync", options.to.parent)

    print(f"{options.to}: has the same state as the input; restore it with `lockstep backup restore`")


def absolute(text: str) -> pathlib.Path:
    return pathlib.Path(text).resolve()


def existing(text: str) -> pathlib.Path:
    if not os.path.exists(text):
        raise argparse.ArgumentTypeError(f"{text} does not exist")
    return absolute(text)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("input", nargs="+", type=existing, help="a backup, or the data directories of all stopped members")
    add("--to", required=True, type=absolute, metavar="FILE", help="the backup to write")
    add(
        "--machine",
        type=existing,
        metavar="FILE",
        help="your own plugin, rebuilt with 0.4 for level 200, else with this release",
    )
    add("--old-machine", type=existing, metavar="FILE", help="for storage formats 2 to 4, also your old plugin")
    add("--until", metavar="POSITION", help="the last position or time to keep of a continuous backup")
    add("--stale", action="store_true", help="accept that a member's data directory is missing")
    add("--timeout", type=int, default=600, metavar="SECONDS", help="the limit for each step (default: 600)")
    add(
        "--lockstep",
        type=existing,
        default=shutil.which(SOURCE / "build/lockstep") or shutil.which("lockstep") or "build/lockstep",
        metavar="FILE",
        help="this release's binary (default: build/lockstep, or the one in $PATH)",
    )
    add("--builds", type=absolute, default=SOURCE / "build/programs", metavar="DIR", help="where to build old commits")
    options = parser.parse_args()

    # Also stop the temporary nodes and remove their data after SIGTERM.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        migrate(options)
    except (MigrationError, OSError) as error:
        sys.exit(f"migrate.py: {error}")
    except KeyboardInterrupt:
        sys.exit("migrate.py: interrupted")


if __name__ == "__main__":
    main()
