# SPDX-License-Identifier: Apache-2.0
"""Rows of `./dev bench features`: the tools that run a state machine without a cluster."""

from workbench import Row, Scenario, Workbench


def write_scripts(bench: Workbench) -> None:
    numbers = range(bench.count)
    bench.environment["PLUGIN"] = bench.build.catalog()
    bench.write("commands", (f"put key{number} value" for number in numbers))
    bench.write("queries", ["put key value", *("? get key" for _ in numbers)])
    bench.write("calls", (f'Put {{"id": "{number}", "text": "value"}}' for number in numbers))
    bench.write("patterns", ['Put {"id": "{1..999}", "text": "value"}', 'Get {"id": "{1..999}"}'])


SCENARIOS = [
    Scenario(
        20_000,
        write_scripts,
        [
            Row("`machine run`, commands", "line", "lockstep machine run $PLUGIN commands"),
            Row("`machine run`, queries", "line", "lockstep machine run $PLUGIN queries"),
            Row("`machine run -o json`, queries", "line", "lockstep machine run $PLUGIN queries -o json"),
            Row("`machine run`, service calls", "line", "lockstep machine run $PLUGIN calls"),
        ],
    ),
    Scenario(
        2000,
        write_scripts,
        [
            Row(
                "`machine test`, one round",
                "call",
                "lockstep machine test $PLUGIN patterns --rounds 1 --length $COUNT",
                prints_items=False,
            ),
        ],
    ),
]
