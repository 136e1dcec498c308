# SPDX-License-Identifier: Apache-2.0
"""A cluster of examples/shop, as the guides recommend running it."""

import pathlib
import shutil
import sys
import tempfile
import time

from servers import Load, Lockstep

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "system"))
from harness import programs  # noqa: E402

ITEMS = 1000
ORDER_BYTES_MAX = 500  # of the state quota, with its index entry and its timer
DEFAULT_QUOTA_MIB = 2048
NO_KEYS, DATED_KEYS, RANDOM_KEYS = range(3)  # the setting `idempotency` of load.c
DATED_KEYS_FORMAT_LEVEL = 600
FILL = {"width": 768, "connections": 2}
PEAK = {"width": 64, "connections": 1}

Figures = dict[str, float]


class Shop(Lockstep):
    """Three nodes that replicate by TCP, with mutual TLS. Every call places a new order."""

    api = "shop"

    def __init__(
        self, parent: str, program: programs.Program, plugin: pathlib.Path, has_keys: bool, **sections: dict[str, str]
    ) -> None:
        super().__init__(parent, plugin, program=program.path, delay_ms=0, tls=True, **sections)
        self.order_count = 0

        # Each release gets the keys that its channel files generate.
        has_dated_keys = program.facts["format_level"] >= DATED_KEYS_FORMAT_LEVEL
        self.idempotency = NO_KEYS if not has_keys else DATED_KEYS if has_dated_keys else RANDOM_KEYS

    def raise_quota(self, new_orders: int) -> None:
        mib = max(DEFAULT_QUOTA_MIB, (self.order_count + new_orders) * ORDER_BYTES_MAX >> 20)
        program = self.cluster.nodes[0].program
        programs.run(program, "state", "quota", f"{mib}MiB", "--to", self.leader, *self.identity.flags())

    def fill(self, orders: int) -> None:
        """Without keys, because 0.5.0 admits only a million per minute."""
        self.raise_quota(orders)
        Load(self, "put", restock=1, keys=ITEMS, requests=ITEMS, **FILL).result()
        Load(self, "put", keys=ITEMS, requests=orders, **FILL).result()
        self.order_count = orders
        self.settle()

    def settle(self) -> None:
        """Wait for the flushes and compactions that a load has left behind."""
        before = 0
        while (used := sum(self.cpu_ns().values())) - before > 20e6:
            before = used
            time.sleep(0.2)

    def place_orders(self, **words: int) -> Figures:
        """Return the figures of load.c, and the CPU time of all nodes until they have settled."""
        self.warm_cache()
        before = sum(self.cpu_ns().values())
        load = Load(
            self, "put", self.members, keys=ITEMS, first=self.order_count, idempotency=self.idempotency, **words
        )
        with load.popen:
            figures: Figures = load.wait()

        self.order_count += int(figures["count"])
        self.settle()
        return {**figures, "cpu_ns": sum(self.cpu_ns().values()) - before}


def build_shop(program: programs.Program, parent: str) -> pathlib.Path:
    """Build a release's own shop, with its own runtime."""
    directory = pathlib.Path(tempfile.mkdtemp(dir=parent))
    for name in ("shop.cpp", "shop.proto"):
        shutil.copy(program.source / "examples/shop" / name, directory)

    programs.run(program.path, "machine", "build", "shop.cpp", "shop.proto", directory=directory)
    return directory / "shop.so"
