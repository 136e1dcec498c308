# SPDX-License-Identifier: Apache-2.0
"""What the rows of `./dev bench features` are made of, and the meter for their CPU time."""

import contextlib
import ctypes
import dataclasses
import os
import pathlib
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Sequence

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "system"))
from harness import process, programs, settings  # noqa: E402
from harness.cluster import Cluster, Node  # noqa: E402

SECONDS_MAX = 600  # of one command
PR_SET_CHILD_SUBREAPER = 36
CURL = "curl --silent --show-error --fail --noproxy '*'"

# The processes count as idle if they use less than this share of a CPU during one interval.
IDLE_SHARE = 0.03
IDLE_INTERVAL_SECONDS = 0.15


@dataclasses.dataclass(frozen=True)
class Row:
    name: str  # in Markdown
    item: str  # the unit of the cost, such as "command"
    run: "str | Callable[[Workbench], object]"  # a command for Workbench.shell(), or a function that starts processes
    items: int | None = None  # None = the size of the input; a number if the row does the same work at every size
    prints_items: bool = True  # the command must print at least a line for each item
    is_new: bool = False  # the last release lacks the feature


@dataclasses.dataclass(frozen=True)
class Scenario:
    """Rows that share a set-up. They run in order, but any of them may be left out."""

    count: int  # the size of the large input
    prepare: "Callable[[Workbench], object]"
    rows: Sequence[Row]


@dataclasses.dataclass(frozen=True)
class Build:
    name: str
    directory: pathlib.Path
    plugins: pathlib.Path  # a directory for the plugins that this build has compiled

    @property
    def program(self) -> pathlib.Path:
        return self.directory / "lockstep"

    def plugin(self, name: str, *sources: str, flags: str = "") -> str:
        """Compile a plugin once, and return its path. The sources are relative to the top of the tree."""
        path = self.plugins / f"{name}.so"
        if not path.exists():
            paths = [settings.SOURCE / source for source in sources]
            programs.run(self.program, "machine", "build", *paths, "--out", path, *(["--flags", flags] * bool(flags)))
        return str(path)

    def catalog(self, is_indexed: bool = False, has_feed: bool = False) -> str:
        flags = ["-DINDEXED"] * is_indexed + ["-DFEED"] * has_feed
        sources = ("tests/bench/catalog.c", "tests/bench/catalog.proto")
        return self.plugin("catalog" + "".join(flags), *sources, flags=" ".join(flags))


class Workbench(contextlib.ExitStack):
    """A temporary directory in which one scenario runs, with one build and one size of the input."""

    node: Node

    def __init__(self, build: Build, count: int, parent: str) -> None:
        super().__init__()
        self.build, self.count = build, count
        self.directory = pathlib.Path(self.enter_context(tempfile.TemporaryDirectory(dir=parent)))
        self.environment = {"PATH": f"{build.directory}:{os.environ['PATH']}", "COUNT": str(count)}

    def start(self, machine: str, clients: dict[str, list[str]] | None = None, **sections: dict[str, str]) -> None:
        """Start a cluster of one node. It takes no snapshot unless it is asked to.

        clients: permissions by name. The node then requires TLS, and self.clients has their certificates.
        """
        # The harness has a smaller ring than the default.
        cluster = Cluster(self.directory, 1, machine, "bench", sections, ring=64 << 20, tls=bool(clients))
        self.enter_context(contextlib.closing(cluster))
        self.clients = {name: cluster.grant(name, permissions) for name, permissions in (clients or {}).items()}
        if clients:
            self.environment |= cluster.identity.environment()

        (self.node,) = cluster.nodes
        self.node.program = self.build.program
        cluster.start().ready()
        self.environment["LOCKSTEP_ENDPOINTS"] = self.node.client_endpoint

    def write(self, name: str, lines: Iterable[str]) -> None:
        (self.directory / name).write_text("".join(f"{line}\n" for line in lines))

    def shell(self, command: str) -> None:
        """Run a command that must succeed, with its output in the file `out`. It finds this build's `lockstep` in
        $PATH, the node in $LOCKSTEP_ENDPOINTS, and the size of the input in $COUNT."""
        script = f"exec >out; {command}"
        code, _, errors = process.run_once(["sh", "-ec", script], SECONDS_MAX, self.environment, self.directory)
        if code != 0:
            sys.exit(f"{self.build.name}: {command}: exit {code}\n{errors}")

    def spawn(self, *words: str) -> "subprocess.Popen[bytes]":
        """Run a command of lockstep in the background, at most until the scenario ends."""
        popen = process.start([self.build.program, *words], self.directory / "log", self.environment, self.directory)
        self.callback(process.end, popen)
        return popen

    def measure(self, row: Row) -> float:
        """Return the CPU time of one item in microseconds, including the work that the node does afterwards. All
        processes must be idle."""
        items = row.items or self.count
        before = cpu_seconds()
        if isinstance(row.run, str):
            self.shell(row.run)
        else:
            row.run(self)
        seconds = cpu_seconds_when_idle() - before

        if row.prints_items and (lines := (self.directory / "out").read_bytes().count(b"\n")) < items:
            sys.exit(f"{self.build.name}: {row.name}: {lines} lines for {items} items")
        return seconds * 1e6 / items


def adopt_orphans() -> None:
    """Keep a process among our descendants after its parent has exited, so that its CPU time still counts."""
    if ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1)) != 0:
        sys.exit("cannot become a subreaper")


def descendants_cpu_seconds(parent: int) -> float:
    """Of the descendants that have not been reaped, and of those that they have reaped."""
    seconds = 0.0
    for children in pathlib.Path(f"/proc/{parent}/task").glob("*/children"):
        for pid in map(int, children.read_text().split()):
            fields = pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
            reaped = (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")
            own = time.clock_gettime(~pid << 3 | 2)  # the clock of clock_getcpuclockid(3), which Python lacks
            seconds += own + reaped + descendants_cpu_seconds(pid)
    return seconds


def cpu_seconds() -> float:
    """The CPU time of all processes that this one has started, directly or not."""
    while True:
        with contextlib.suppress(OSError):  # a process has exited meanwhile
            reaped = resource.getrusage(resource.RUSAGE_CHILDREN)
            return reaped.ru_utime + reaped.ru_stime + descendants_cpu_seconds(os.getpid())


def cpu_seconds_when_idle(idle_share: float = IDLE_SHARE) -> float:
    """Wait for the end of background work, such as a compaction."""
    seconds = cpu_seconds()
    while True:
        time.sleep(IDLE_INTERVAL_SECONDS)
        before, seconds = seconds, cpu_seconds()
        if seconds - before < idle_share * IDLE_INTERVAL_SECONDS:
            return before
