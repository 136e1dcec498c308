# SPDX-License-Identifier: Apache-2.0
"""The loads of `./dev bench services`: for lockstep as settings of load.c, and for PostgreSQL as scripts of pgbench.

The scripts draw from the same distributions as load.c and requests.c, so change them together.
"""

import dataclasses

from shops import DATED_KEYS, ITEMS

ORDER_LINES_MAX = 15


@dataclasses.dataclass(frozen=True)
class Script:
    variables: dict[str, str]  # expressions of pgbench, which are evaluated in this order
    call: str  # of a function in the service's .sql file
    weight: int = 1
    adds_record: bool = False  # a row that the view `totals` counts


@dataclasses.dataclass(frozen=True)
class Workload:
    name: str
    words: dict[str, int]
    scripts: list[Script]


def transfer(account: str) -> Script:
    variables = {
        "payer": account,
        "drawn": account,
        "payee": "CASE WHEN :drawn = :payer THEN :drawn % 100000 + 1 ELSE :drawn END",
        "amount": "random(1, 1000)",
    }
    return Script(variables, "transfer(:payer, :payee, :amount)")


def place_order() -> Script:
    """The idempotency keys ascend, as dated keys do. `date` begins as the time at which pgbench starts."""
    variables = {
        "date": ":date + 1",
        "id": "random(1, 9000000000000000000)",
        "customer": "random(0, 999999)",
        "sku": f"random(0, {ITEMS - 1})",
    }
    call = "place_order(:date::text || :id::bigint, to_hex(:id::bigint), :customer, :sku, 1)"
    return Script(variables, call, adds_record=True)


def skewed(mask: int, shift: int, low: int, high: int) -> str:
    """TPC-C's non-uniform distribution, NURand."""
    return f"((random(0, {mask}) | random({low}, {high})) + {shift}) % {high - low + 1} + {low}"


def tpcc_mix() -> list[Script]:
    district = {"w": "random(1, 2)", "d": "random(1, 10)"}
    customer_id = skewed(1023, 259, 1, 3000)
    customer = {"c": f"CASE WHEN random(1, 100) <= 40 THEN {customer_id} ELSE 0 END", "name": skewed(255, 223, 0, 999)}

    order = {
        "c": customer_id,
        "lines": f"random(5, {ORDER_LINES_MAX})",
        "bad_line": "CASE WHEN random(1, 100) = 1 THEN :lines ELSE 0 END",
    }
    lines = range(1, ORDER_LINES_MAX + 1)
    for line in lines:
        order[f"item{line}"] = f"CASE WHEN :bad_line = {line} THEN 100001 ELSE {skewed(8191, 7911, 1, 100000)} END"
        order[f"supplier{line}"] = "CASE WHEN random(1, 100) = 1 THEN 3 - :w ELSE :w END"
        order[f"quantity{line}"] = "random(1, 10)"

    def array(name: str) -> str:
        return "ARRAY[" + ", ".join(f":{name}{line}" for line in lines) + "]::int[]"

    payment = {
        "amount": "random(100, 500000)",
        "c_w": "CASE WHEN random(1, 100) <= 15 THEN 3 - :w ELSE :w END",
        "c_d": "CASE WHEN :c_w = :w THEN :d ELSE random(1, 10) END",
    }
    new_order = f"new_order(:w, :d, :c, :lines, {array('item')}, {array('supplier')}, {array('quantity')})"
    return [
        Script(district | order, new_order, 45),
        Script(district | customer | payment, "payment(:w, :d, :amount, :c_w, :c_d, :c, :name)", 43, adds_record=True),
        Script(district | customer, "order_status(:w, :d, :c, :name)", 4),
        Script({"w": district["w"], "carrier": "random(1, 10)"}, "delivery(:w, :carrier)", 4),
        Script(district | {"threshold": "random(10, 20)"}, "stock_level(:w, :d, :threshold)", 4),
    ]


# By the name of their service. The last workload of each also runs while the leader is killed.
WORKLOADS = {
    "bank": [
        Workload("transfers, uniform", {}, [transfer("random(1, 100000)")]),
        Workload("transfers, contended", {"contended": 1}, [transfer("random_zipfian(1, 100000, 1.5)")]),
    ],
    "shop": [Workload("the shop", {"keys": ITEMS, "idempotency": DATED_KEYS}, [place_order()])],
    "tpcc": [Workload("TPC-C-like", {}, tpcc_mix())],
}
