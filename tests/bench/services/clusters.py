# SPDX-License-Identifier: Apache-2.0
"""The services of `./dev bench services` on lockstep: three nodes that replicate by TCP, with mutual TLS."""

import json
import pathlib
import time
from collections.abc import Iterable

from servers import NO_TIMED_SNAPSHOTS, Load, Lockstep
from shops import FILL, ITEMS, Figures
from tally import Tally, Totals
from workbench import SECONDS_MAX, cpu_seconds_when_idle
from workloads import Workload

from harness import programs

IN_FLIGHT_64 = {"width": 64, "connections": 4}
IDLE_SHARE = 0.1  # of a CPU, for all clusters together


def settle() -> None:
    """Wait for the work that a load has left behind, so that it does not slow down the next system."""
    cpu_seconds_when_idle(IDLE_SHARE)


def main_thread_ns(pid: int) -> int:
    return int(pathlib.Path(f"/proc/{pid}/task/{pid}/schedstat").read_text().split()[0])


class ServiceCluster(Lockstep):
    """A subclass knows how to fill and to check one service, whose name is `api`."""

    def __init__(self, parent: str, program: programs.Program, plugin: pathlib.Path, **profile: float) -> None:
        super().__init__(parent, plugin, program=program.path, tls=True, **profile, **NO_TIMED_SNAPSHOTS)
        self.call_count = 0  # keeps the requests of a load apart from those of earlier ones

    def add_rows(self, orders: int) -> None:
        raise NotImplementedError

    def totals(self, endpoint: str) -> Totals:
        raise NotImplementedError

    def command(self, endpoint: str, *words: str, lines: Iterable[object] = ()) -> list[dict]:
        """Run a command of lockstep with these lines of JSON as its input, and return those of its output."""
        flags = ["--to", endpoint, "--timeout", f"{SECONDS_MAX}s", *self.identity.flags()]
        text = "".join(f"{json.dumps(line)}\n" for line in lines)
        return [json.loads(line) for line in programs.run(programs.TODAY.path, *words, *flags, input=text).splitlines()]

    def fill(self, orders: int) -> None:
        """orders: the size of the shop. The other services have a fixed size."""
        self.command(self.leader, "state", "quota", "8GiB", "-o", "json")
        self.add_rows(orders)
        self.tally = Tally(self.totals(self.leader).records)
        settle()

    def start_load(self, workload: Workload, to: Iterable[str] | None, **words: int) -> Load:
        return Load(self, "put", to, first=self.call_count, **workload.words, **words)

    def finish_load(self, load: Load) -> Figures:
        with load.popen:
            found: Figures = load.wait()

        self.call_count += int(found["count"])
        self.tally.acknowledged += int(found["records"])
        self.tally.unknown += int(found["failed"])
        return found

    def cpu_times_ns(self) -> Figures:
        node, machine = self.members[self.leader][:2]
        return {"cpu": sum(self.cpu_ns().values()), "loop": main_thread_ns(node), "machine": main_thread_ns(machine)}

    def measure(self, workload: Workload, to_all_nodes: bool = False, **words: int) -> Figures:
        """Return the throughput, the median latency in µs, and µs of CPU time per call: of all nodes, of the leader's
        loop, and of its state machine's thread. They include the flushes and compactions that follow the load."""
        self.warm_cache()
        before = self.cpu_times_ns()
        found = self.finish_load(self.start_load(workload, self.members if to_all_nodes else None, **words))
        settle()

        costs = {name: (ns - before[name]) / 1e3 / found["count"] for name, ns in self.cpu_times_ns().items()}
        return {"rate": 1e9 * found["count"] / found["ns"], "p50": found["p50_ns"] / 1e3, **costs}

    def check(self, name: str) -> None:
        for node in self.cluster.nodes:
            self.tally.check(f"{name}, {node.name}", self.totals(node.client_endpoint))
        self.cluster.wait_hashes(SECONDS_MAX)

    def lose_leader(self, workload: Workload, seconds: float) -> None:
        """Kill the leader while calls reach it through the followers, and start it again afterwards."""
        leader = self.cluster.settled()
        followers = [node.client_endpoint for node in self.cluster.followers(leader)]
        load = self.start_load(workload, followers, may_fail=1, **IN_FLIGHT_64)

        time.sleep(seconds)
        leader.kill()
        self.cluster.settled(SECONDS_MAX)
        time.sleep(seconds)
        load.popen.terminate()
        self.finish_load(load)

        self.leader = self.cluster.start().ready().client_endpoint
        self.members = self.cluster.members()


class Bank(ServiceCluster):
    api = "bank"

    def add_rows(self, orders: int) -> None:
        requests = ({"first": first, "count": 5000} for first in range(1, 100_000, 5000))
        self.command(self.leader, "call", "Open", "-", lines=requests)

    def totals(self, endpoint: str) -> Totals:
        (totals,) = self.command(endpoint, "call", "Check", "-", lines=[{}])
        return Totals(totals.get("holds", False), records=0)


class Shop(ServiceCluster):
    api = "shop"

    def add_rows(self, orders: int) -> None:
        Load(self, "put", restock=1, keys=ITEMS, requests=ITEMS, **FILL).result()
        Load(self, "put", keys=ITEMS, requests=orders, **FILL).result()
        self.call_count = orders

    def totals(self, endpoint: str) -> Totals:
        """Each order takes one unit of an item. None expires within a run."""
        rows = {table["table"]: int(table["rows"]) for table in self.command(endpoint, "list", "-o", "json")}
        items = self.command(endpoint, "list", "item", "--export")
        sold = sum(int(item["received"]) - int(item["available"]) for item in items)
        return Totals(sold == rows["order"], rows["order"])


class Tpcc(ServiceCluster):
    api = "tpcc"

    def add_rows(self, orders: int) -> None:
        """Each request adds 1,000 items, rows of stock, or customers with their orders."""
        requests = [{"w": w, "first": first} for w in (0, 1, 2) for first in range(1, 100_000, 1000)]
        requests += [
            {"w": w, "d": d, "first": first} for w in (1, 2) for d in range(1, 11) for first in (1, 1001, 2001)
        ]
        self.command(self.leader, "call", "Load", "-", lines=requests)

    def totals(self, endpoint: str) -> Totals:
        (totals,) = self.command(endpoint, "call", "Check", "-", lines=[{}])
        return Totals(totals.get("holds", False), totals["orders"] + totals["payments"])


CLUSTERS = {cluster.api: cluster for cluster in (Bank, Shop, Tpcc)}
