# SPDX-License-Identifier: Apache-2.0
"""Running clusters of lockstep and of etcd, and the load on them (load.c), for the benchmarks."""

import collections
import contextlib
import importlib
import json
import os
import pathlib
import re
import statistics
import subprocess
import sys
import tempfile
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "system"))
from harness import process, settings  # noqa: E402
from harness.cluster import Cluster, until  # noqa: E402
from harness.tls import Authority  # noqa: E402


def harness_module(name, extension):
    """Return None if the extension is missing. A benchmark then omits the parts that need it."""
    return importlib.import_module(f"harness.{name}") if extension in settings.EXTENSIONS else None


def available(parts):
    """parts: the extension that each part needs, or None. Returns those parts that this tree can run."""
    return [part for part, extension in parts.items() if extension is None or extension in settings.EXTENSIONS]


etcd = harness_module("etcd", "etcd")
stock = harness_module("stock", "entities")
typescript = harness_module("typescript", "typescript")

# Under full load a node of a small host may be silent for a second, and an election would fail the calls in flight.
ELECTION_MS = 10_000

TCP = {"delay_ms": 0}
CLOUD = {"flush_ms": 2, "delay_ms": 0.5}  # three availability zones with network storage

# For clusters that take turns. An idle one would otherwise take snapshots during the others' turns, and into its own.
NO_TIMED_SNAPSHOTS = {"storage": {"snapshot_work": "24h"}}


def check_cloud_latency(results):
    """A server that flushed in another way, such as O_DSYNC, would escape the slow disk and win unfairly."""
    least_us = 1000 * (CLOUD["flush_ms"] + 2 * CLOUD["delay_ms"])
    for name, result in results.items():
        assert result["p50"] >= least_us, f"{name} is faster than the cloud profile allows: {result}"


def slow_flush(ms):
    """Return the command that runs a server with this much added to each flush (slow_flush.c)."""
    return (settings.BUILD / "tests/bench/bench_slow_flush", round(1000 * ms)) if ms else ()


class Servers(contextlib.ExitStack):
    """A running cluster in a folder of its own. members: the processes of each member, by its client endpoint."""

    api, members = "etcd", {}
    identity = None  # the client certificate, if the cluster requires TLS

    def __init__(self, parent, *arguments, **more):
        super().__init__()
        self.directory = pathlib.Path(
            self.enter_context(tempfile.TemporaryDirectory(dir=parent, prefix="lockstep-bench."))
        )
        try:
            self.start(*arguments, **more)
            endpoints = self.members if self.api == "etcd" else ()
            self.clients = [
                self.enter_context(contextlib.closing(etcd.Client(endpoint, self.identity))) for endpoint in endpoints
            ]
            self.leader = until(self.find_leader, settings.timeout(30), "a leader")
        except BaseException:
            self.close()
            raise

    def find_leader(self):
        statuses = (client.call("Maintenance/Status") for client in self.clients)
        return next(
            (endpoint for endpoint, status in zip(self.members, statuses) if status.leader == status.header.member_id),
            None,
        )

    def delay(self, ports, ms):
        """Return the host through which these ports are reached with this delay each way (delay.c)."""
        command = process.dies_with_us([settings.BUILD / "tests/bench/bench_delay", round(1000 * ms), *ports])
        relay = self.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE))
        self.callback(relay.kill)
        assert relay.stdout.readline()
        return "127.0.0.2"

    def cpu_ns(self):
        """By member. The clock's number is that of clock_getcpuclockid(3), which Python lacks."""
        return {
            member: sum(time.clock_gettime_ns(~pid << 3 | 2) for pid in pids) for member, pids in self.members.items()
        }

    def mib_per_member(self, *fields):
        """A proportional size counts a page that several processes share only once."""
        files = (pathlib.Path(f"/proc/{pid}/smaps_rollup") for pids in self.members.values() for pid in pids)
        lines = (line.split() for file in files for line in file.read_text().splitlines())
        return sum(int(words[1]) for words in lines if words[0][:-1] in fields) / 1024 / len(self.members)

    def warm_cache(self):
        """Read lockstep's SSTables or etcd's database. Some hosts evict idle pages between two turns."""
        files = [*self.directory.glob("**/state/*"), *self.directory.glob("**/snap/db")]
        subprocess.run(["cat", "/dev/null", *files], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, check=False)

    def disk_mib_per_member(self):
        return int(process.run(["du", "-sm", self.directory])[1].split()[0]) / len(self.members)

    def compact(self, **fields):
        """Let a server of etcd's API forget the old versions of its keys."""
        if self.clients:
            self.clients[0].call(
                "KV/Compact", 120, revision=self.clients[0].call("KV/Range", key=b"k").header.revision, **fields
            )


class Lockstep(Servers):
    api = "kv"

    def start(
        self,
        machine="kv",
        nodes=3,
        program=settings.PROGRAM,
        delay_ms=None,
        flush_ms=0,
        tls=False,
        election_ms=ELECTION_MS,
        durability="fsync",
        **sections,
    ):
        """delay_ms: None = the nodes replicate through shared memory; 0 = by TCP, without a delay."""
        self.cluster = self.enter_context(contextlib.closing(Cluster(self.directory, nodes, machine)))
        self.cluster.sections = {"raft": {"election_timeout": f"{election_ms}ms"}, **sections}
        if delay_ms is not None:
            self.cluster.sections["transport"] = {"shared_memory": "off"}
        if tls:
            self.identity = self.cluster.identity = self.cluster.secure()
        self.cluster.write_config()
        if delay_ms:
            host, file = self.delay([node.peer_port for node in self.cluster.nodes], delay_ms), self.cluster.config
            file.write_text(re.sub(r'(?m)^peer = ".*(:\d+)"', rf'peer = "{host}\1"\nlisten_\g<0>', file.read_text()))
        for node in self.cluster.nodes:
            node.program = program
            node.environment["LOCKSTEP_DURABILITY"] = durability
            node.wrapper = slow_flush(flush_ms)
        self.cluster.start().ready()
        self.members = self.cluster.members()
        if delay_ms is not None:
            self.cluster.wait_paths(lambda leader, peer: "tcp")

    def find_leader(self):
        return self.cluster.settled().client_endpoint

    def bury_leader(self):
        next(node for node in self.cluster.nodes if node.client_endpoint == self.leader).close()


class EtcdApi(Lockstep):
    api, plugin = "etcd", "etcd-api.so"


class Etcd(Servers):
    def start(self, version, flags=(), delay_ms=None, flush_ms=0, tls=False):
        certificate = None
        if tls:
            authority = Authority(self.directory / "tls", "bench")
            certificate = authority.node("etcd", host="127.0.0.1,127.0.0.2")
            self.identity = authority.client("load")

        relay = (lambda ports: self.delay(ports, delay_ms)) if delay_ms else None
        cluster = etcd.Etcd(
            self.directory,
            version,
            members=3,
            flags=flags,
            relay=relay,
            identity=certificate,
            wrapper=slow_flush(flush_ms),
        )
        self.callback(cluster.close)
        self.members = cluster.members()

    def bury_leader(self):
        """close() does not ask whether a member still runs."""


def etcd_name(version):
    return "etcd " + subprocess.check_output([etcd.program(version), "--version"], text=True).split()[2]


class Load:
    """A run of bench_load that has begun. to: the endpoints; None = the leader. words: the settings of load.c."""

    def __init__(self, servers, mode, to=None, **words):
        ports = ",".join(endpoint.rpartition(":")[2] for endpoint in to or [servers.leader])
        command = [
            settings.BUILD / "tests/bench/bench_load",
            servers.api,
            mode,
            ports,
            *(f"{k}={v}" for k, v in words.items()),
        ]
        self.servers, self.before = servers, servers.cpu_ns()
        environment = process.clean_environment(servers.identity and servers.identity.environment())
        self.popen = subprocess.Popen(process.dies_with_us(command), stdout=subprocess.PIPE, env=environment)
        self.popen.stdout.readline()
        if "victim" not in words:
            self.before = servers.cpu_ns()

    def wait(self):
        """Return what bench_load has printed."""
        line = self.popen.stdout.readline()
        if not line:
            sys.exit(f"{' '.join(self.popen.args[4:])}: exit {self.popen.wait()}")
        return json.loads(line)

    def result(self):
        """Return the rate a second, and times in us. The processor times are for one command."""
        with self.popen:
            found = self.wait()
            cpu = {
                member: (ns - self.before[member]) / 1e3 / found["count"]
                for member, ns in self.servers.cpu_ns().items()
            }
        return {
            "rate": found["count"] * 1e9 / found["ns"],
            **{key: found[f"{key}_ns"] / 1e3 for key in ("p50", "p99", "max")},
            "cpu": sum(cpu.values()),
            "leader": cpu.pop(self.servers.leader),
            "follower": sum(cpu.values()) / max(len(cpu), 1),
        }


def in_turns(rounds, rows, systems, average=statistics.median):
    """Call each function of `rows` with each of `systems`, and return the averages as result[row][system][figure].
    The systems take turns, so that a slow moment of the host affects all of them."""
    results = collections.defaultdict(lambda: collections.defaultdict(list))
    for number in range(rounds):
        for row, measure in rows.items():
            print(f"round {number + 1} of {rounds}: {row}", file=sys.stderr)
            for name in reversed(systems) if number % 2 else systems:
                results[row][name].append(measure(systems[name]))
    return {
        row: {
            name: {figure: average(run[figure] for run in runs) for figure in runs[0]}
            for name, runs in by_system.items()
        }
        for row, by_system in results.items()
    }


def number_text(value):
    """Three significant digits at most, because no figure is more exact."""
    value = float(f"{value:.3g}")
    return format(value, ",.0f" if value >= 100 else ".1f" if value >= 1 else ".2f")


def table(head, rows):
    lines = [[cell if isinstance(cell, str) else number_text(cell) for cell in row] for row in (head, *rows)]
    first, *others = ("| " + " | ".join(line) + " |\n" for line in lines)
    return first + "|---" * len(head) + "|\n" + "".join(others)


def replace_table(path, name, text):
    """Replace what a document has between the lines <!-- bench: NAME --> and <!-- bench: end -->."""
    section = rf"(?s)(?<=<!-- bench: {name} -->\n).*?(?=<!-- bench: end -->)"

    # Without the count, an empty section would be followed by a match up to the next end.
    path.write_text(re.sub(section, f"{text}\n", path.read_text(), count=1))


def winner(ours, theirs, more_is_better):
    """The cell that says whether lockstep or etcd is better."""
    name = "lockstep" if (ours > theirs) == more_is_better else "**etcd**"
    return f"{name}, {max(ours, theirs) / min(ours, theirs):.1f} times" if min(ours, theirs) > 0 else ""


def host_text(directory):
    """The kind of this host, and its time for a flush of 4 KiB."""
    took_ns = []
    with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
        file.write(bytes(200 * 4096))
        os.fsync(file.fileno())
        for page in range(200):
            began_ns = time.monotonic_ns()
            os.pwrite(file.fileno(), b"x" * 4096, page * 4096)
            os.fdatasync(file.fileno())
            took_ns.append(time.monotonic_ns() - began_ns)
    virtual = " virtual" if " hypervisor" in pathlib.Path("/proc/cpuinfo").read_text() else ""
    file_system = process.run(["findmnt", "--noheadings", "--output", "FSTYPE", "--target", directory])[1].split()[-1]
    count = len(os.sched_getaffinity(0))
    return (
        f"{count}{virtual} processor{'s' * (count > 1)} ({os.uname().machine}), {file_system}, "
        f"a flush takes {statistics.median(took_ns) / 1e6:.2f} ms"
    )
