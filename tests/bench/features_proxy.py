# SPDX-License-Identifier: Apache-2.0
"""Rows of `./dev bench features`: transfers from one client, and from a proxy that names a new caller in each call."""

import functools

from workbench import CURL, Row, Scenario, Workbench

from harness import settings

SERVICE = "bank.v1.Bank"
PERMISSIONS = [f"write:/{SERVICE}/*"]
IN_FLIGHT = 64
LOAD = f"{settings.BUILD}/tests/bench/bench_load bank put $PORT width={IN_FLIGHT} requests=$COUNT"


def start_bank(bench: Workbench, is_proxy: bool) -> None:
    sources = ("tests/bench/services/bank.cpp", "tests/bench/services/bank.proto")
    bench.start(bench.build.plugin("bank", *sources), clients={"load": PERMISSIONS + ["proxy"] * is_proxy})
    bench.write("accounts", (f'{{"first": {first}, "count": 5000}}' for first in range(1, 100_000, 5000)))
    bench.shell("lockstep call Open - <accounts")

    bench.environment |= bench.clients["load"].environment() | {"PORT": str(bench.node.client_port)}


def write_requests(bench: Workbench, is_proxy: bool) -> None:
    """A configuration file of curl, whose requests share a connection."""
    start_bank(bench, is_proxy)
    identity = bench.clients["load"]

    def request(number: int) -> str:
        options = {
            "url": f"https://{bench.node.client_endpoint}/{SERVICE}/Transfer",
            "json": f'{{"from":{number + 1},"to":{number + 2},"amount":1}}',
            "header": f"{'lockstep-caller' if is_proxy else 'ignored--caller'}:caller-{number}",
            "cacert": identity.ca,
            "cert": identity.certificate,
            "key": identity.key,
            "noproxy": "*",
        }
        return "fail\n" + "".join(f"{name} = {value}\n" for name, value in options.items())

    bench.write("requests", ["next\n".join(map(request, range(bench.count)))])


def scenarios(sender: str, is_proxy: bool) -> list[Scenario]:
    over_grpc = LOAD + " callers=$COUNT" * is_proxy
    over_http = f"{CURL} --fail-early --config requests"
    return [
        Scenario(
            100_000,
            functools.partial(start_bank, is_proxy=is_proxy),
            [Row(f"gRPC with mTLS, {sender}", "call", over_grpc, prints_items=False)],
        ),
        Scenario(
            2000,
            functools.partial(write_requests, is_proxy=is_proxy),
            [Row(f"HTTP with mTLS, {sender}", "call", over_http, prints_items=False)],
        ),
    ]


SCENARIOS = [*scenarios("one client", is_proxy=False), *scenarios("a proxy's callers", is_proxy=True)]
