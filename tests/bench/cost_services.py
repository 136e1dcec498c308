# SPDX-License-Identifier: Apache-2.0
"""The C++ services that `cost` counts, with their loads for load.c. Each is built as a user would build it."""

import dataclasses
import importlib
import pathlib
import random
import shutil
import sys
from collections.abc import Iterable
from typing import Any

from harness import programs, settings

CALLS = "width=64 connections=4 idempotency=1"

# A small database: one warehouse, and what one call of Load creates of everything else.
ROWS, DISTRICTS = 1000, 3
TPCC_MIX = {"NewOrder": 45, "Payment": 43, "OrderStatus": 4, "Delivery": 4, "StockLevel": 4}
SYLLABLES = ("BAR", "OUGHT", "ABLE", "PRI", "PRES", "ESE", "ANTI", "CALLY", "ATION", "EING")

Call = tuple[str, Any]  # a method, and its request


@dataclasses.dataclass(frozen=True)
class Service:
    plugin: pathlib.Path
    preparation: list[str]  # loads that are not counted; they also run all the code once
    load: str


def build_plugin(program: programs.Program, source: pathlib.Path, directory: pathlib.Path) -> pathlib.Path:
    """Debug information changes no instruction, and would take a third of the time."""
    proto = source.with_suffix(".proto")
    directory.mkdir(parents=True)
    for file in (source, proto):
        shutil.copy(file, directory)

    programs.run(program.path, "machine", "build", source.name, proto.name, "--flags=-g0", directory=directory)
    return directory / f"{source.stem}.so"


def shop(program: programs.Program, directory: pathlib.Path) -> Service:
    return Service(
        build_plugin(program, program.source / "examples/shop/shop.cpp", directory),
        preparation=[f"put restock=1 requests={ROWS} {CALLS}", f"put requests=1280 {CALLS}"],
        load=f"put first=1280 requests=1280 {CALLS}",
    )


def tpcc_transactions(messages: Any, chance: random.Random, hundreds: int) -> Iterable[Call]:
    """Every hundred transactions have exactly the mix of TPC-C."""

    def customer(d: int) -> Any:
        if chance.random() < 0.6:
            return messages.CustomerName(w=1, d=d, last="".join(chance.choices(SYLLABLES, k=3)))
        return messages.CustomerName(w=1, d=d, c=chance.randint(1, ROWS))

    def lines() -> list[Any]:
        items = chance.sample(range(1, ROWS + 1), chance.randint(5, 15))
        return [messages.Line(i=i, supply_w=1, quantity=chance.randint(1, 10)) for i in items]

    requests = {
        "NewOrder": lambda d: messages.NewOrderRequest(w=1, d=d, c=chance.randint(1, ROWS), lines=lines()),
        "Payment": lambda d: messages.PaymentRequest(w=1, d=d, amount=chance.randint(1, 500_000), customer=customer(d)),
        "OrderStatus": customer,
        "Delivery": lambda d: messages.DeliveryRequest(w=1, carrier=d),
        "StockLevel": lambda d: messages.StockLevelRequest(w=1, d=d, threshold=chance.randint(10, 20)),
    }
    for _ in range(hundreds):
        for method in chance.sample(list(TPCC_MIX), counts=TPCC_MIX.values(), k=100):
            yield method, requests[method](chance.randint(1, DISTRICTS))


def tpcc_script(file: pathlib.Path, calls: Iterable[Call]) -> str:
    """Write a script for load.c, and return the load that runs it."""
    records = []
    for method, request in calls:
        encoded = request.SerializeToString()
        records.append(f"/tpcc.v1.Tpcc/{method}\0".encode() + bytes([len(encoded)]) + encoded)

    file.write_bytes(b"".join(records))
    return f"put script={file} requests={len(records)} bytes=255"


def tpcc(program: programs.Program, directory: pathlib.Path) -> Service:
    plugin = build_plugin(program, settings.SOURCE / "tests/bench/services/tpcc.cpp", directory)
    programs.run("protoc", "--python_out=.", "tpcc.proto", directory=directory)
    sys.path.append(str(directory))
    messages = importlib.import_module("tpcc_pb2")

    parts = [(0, 0), *((1, d) for d in range(DISTRICTS + 1))]
    rows = [("Load", messages.LoadRequest(w=w, d=d, first=1)) for w, d in parts]
    chance = random.Random(1)
    warm_up = tpcc_script(directory / "warm-up", tpcc_transactions(messages, chance, 2))
    counted = tpcc_script(directory / "counted", tpcc_transactions(messages, chance, 3))
    return Service(plugin, [tpcc_script(directory / "rows", rows), f"{warm_up} {CALLS}"], f"{counted} {CALLS}")


SERVICES = {"the shop's PlaceOrder": shop, "TPC-C-like": tpcc}
