# SPDX-License-Identifier: Apache-2.0
"""Rows of `./dev bench features`: listing entities."""

from workbench import Row, Scenario, Workbench


def place_orders(bench: Workbench) -> None:
    bench.start(bench.build.plugin("order", "extensions/entities/examples/shop/order.c"))
    bench.write("commands", (f'order/{number} place {{"customer": 7, "cents": 5}}' for number in range(bench.count)))
    bench.shell("lockstep propose - <commands")


SCENARIOS = [
    Scenario(
        50_000,
        place_orders,
        [
            Row("`list TYPE`", "entity", "lockstep list order"),
            Row("`list TYPE -o json`", "entity", "lockstep list order -o json"),
        ],
    ),
]
