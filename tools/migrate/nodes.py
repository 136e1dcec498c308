# SPDX-License-Identifier: Apache-2.0
"""A temporary single-node cluster on the loopback interface, run by any version of lockstep."""

import contextlib
import dataclasses
import http.client
import json
import pathlib
import re
import socket
import subprocess
import time
from collections.abc import Iterator
from typing import IO, Any

import snapshots
from commands import ENVIRONMENT, MigrationError, run

SNAPSHOT_WAITS_SECONDS = (1, 2, 4, 8, 16, 32, 64)
MACHINE_FAULT = re.compile(r" fault: machine .* failed.*")
MACHINE_FAULTS_MAX = 5
SHARDS_ADVICE = "shards cannot be migrated; upgrade them with 0.4, as docs/upgrading.md describes"


@dataclasses.dataclass(frozen=True)
class Binary:
    path: pathlib.Path
    is_before_releases: bool = False  # storage format 4 or older: no `inspect`, and no --read-only

    def json(self, *words: object) -> Any:
        """The first object that the command prints."""
        return json.JSONDecoder().raw_decode(run(self.path, *words, "-o", "json"))[0]

    def inspect(self, directory: pathlib.Path) -> Any:
        return self.json(*(("log", "inspect") if self.is_before_releases else ("inspect",)), directory)

    def snapshot_index(self, directory: pathlib.Path) -> int:
        facts = self.inspect(directory)
        if self.is_before_releases:
            return facts["snapshot"]
        return max((snapshot["index"] for snapshot in facts["snapshots"]), default=0)


@dataclasses.dataclass(frozen=True)
class Cluster:
    """What a node's configuration must have in common with its data."""

    name: str
    machine: str
    durability: str


def free_addresses() -> tuple[str, str]:
    with socket.create_server(("127.0.0.1", 0)) as first, socket.create_server(("127.0.0.1", 0)) as second:
        return f"127.0.0.1:{first.getsockname()[1]}", f"127.0.0.1:{second.getsockname()[1]}"


class Node:
    def __init__(
        self, binary: Binary, home: pathlib.Path, cluster: Cluster, plugin: object, timeout: int, name: str = "n1"
    ) -> None:
        self.binary, self.cluster, self.timeout, self.name = binary, cluster, timeout, name
        self.data, self.log, self.config = home / "data", home / "node.log", home / "lockstep.toml"
        self.own = ("--config", self.config, "--node", name)
        self.address, self.peer = free_addresses()

        home.mkdir(exist_ok=True)
        self.configure(plugin)

    def configure(self, plugin: object) -> None:
        self.config.write_text(
            f'cluster = "{self.cluster.name}"\nmachine = "{plugin}"\ndurability = "{self.cluster.durability}"\n'
            '[storage]\nsnapshot_age = "1s"\n'
            f'[node.{self.name}]\nclient = "{self.address}"\npeer = "{self.peer}"\ndata = "data"\n'
        )

    def restore(self, backup: pathlib.Path, *flags: str) -> None:
        run(self.binary.path, "backup", "restore", backup, *self.own, *flags)

    def back_up(self) -> pathlib.Path:
        """The backup begins with a snapshot of the final state, so it needs no earlier plugin."""
        self.snapshot()
        backup = self.data.with_name("backup")
        run(self.binary.path, "backup", "create", self.data, "--to", backup)
        return backup

    def ask(self, *words: object, **streams: IO[bytes] | int) -> str:
        return run(self.binary.path, *words, "--to", self.address, "--timeout", f"{self.timeout}s", **streams)

    def upgrade(self, plugin: object = "--configured", *flags: str) -> None:
        self.ask("machine", "upgrade", plugin, *flags, "--confirm", self.cluster.name)

    def readiness(self) -> tuple[int, str]:
        try:
            with contextlib.closing(http.client.HTTPConnection(self.address, timeout=10)) as connection:
                connection.request("GET", "/readyz")
                response = connection.getresponse()
                return response.status, response.read().decode(errors="replace").strip()
        except (OSError, http.client.HTTPException) as error:
            return 0, str(error)

    def failure(self, text: str) -> MigrationError:
        tail = self.log.read_text(errors="replace").splitlines()[-5:]
        return MigrationError("\n".join([f"a temporary node of {self.binary.path} {text}. Its log ends with:", *tail]))

    @contextlib.contextmanager
    def running(self, bootstrap: bool = False) -> Iterator[None]:
        """Except after a bootstrap, the node is read-only where possible, so that no timer changes the state."""
        flags = () if bootstrap or self.binary.is_before_releases else ("--read-only",)
        command = [str(word) for word in (self.binary.path, "serve", *self.own, *flags)]
        with self.log.open("a") as log, subprocess.Popen(command, stdout=log, stderr=log, env=ENVIRONMENT) as server:
            try:
                self.wait_for(server, (200, 503))
                if bootstrap:
                    self.ask("cluster", "init", "--at-once")
                self.wait_for(server, (200,))
                yield
            finally:
                server.terminate()

    def wait_for(self, server: subprocess.Popen[bytes], statuses: tuple[int, ...]) -> None:
        deadline = time.monotonic() + self.timeout
        while (answer := self.readiness())[0] not in statuses:
            if server.poll() is not None:
                raise self.failure("has exited")

            # A node restarts a failing state machine forever. Without allow_shards, that of a shard cannot start.
            faults = MACHINE_FAULT.findall(self.log.read_text(errors="replace"))
            if any("allow_shards" in fault for fault in faults):
                raise MigrationError(SHARDS_ADVICE)
            if len(faults) >= MACHINE_FAULTS_MAX:
                raise self.failure("has a state machine that keeps failing")

            if time.monotonic() > deadline:
                raise self.failure(f"is not ready after {self.timeout} s (see --timeout): {answer[1]}")
            time.sleep(0.05)

    def snapshot(self) -> pathlib.Path:
        """Return a snapshot file that covers the whole log of this stopped node.

        No command requests a snapshot. But every start appends a log entry, and a node takes a snapshot at the first
        entry that is snapshot_age later than the previous snapshot."""
        last = self.binary.inspect(self.data)["last"]

        def covering() -> list[pathlib.Path]:
            return [path for path in self.data.glob("snapshot-*") if int(path.name.partition("-")[2]) >= last]

        for seconds in SNAPSHOT_WAITS_SECONDS:
            with self.running():
                deadline = time.monotonic() + seconds
                while not covering() and (time.monotonic() < deadline or (self.data / "snapshot.taken").exists()):
                    time.sleep(0.05)

            # The file counts only once the log refers to it.
            index = self.binary.snapshot_index(self.data)
            if index >= last:
                return self.data / f"snapshot-{index}"
        raise self.failure("takes no snapshot, and a state machine without snapshots cannot be migrated")

    def state(self) -> snapshots.Snapshot:
        return snapshots.read(self.snapshot(), self.data.parent)
