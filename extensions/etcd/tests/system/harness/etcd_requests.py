# SPDX-License-Identifier: Apache-2.0
"""Random requests of the etcd API with every option, some of them invalid. A request is a dict of its fields."""

import itertools

INT64_MAX = (1 << 63) - 1
# Keys that are prefixes of each other, and that contain the smallest and the largest byte.
KEYS = [
    b"".join(parts) for count in (1, 2) for parts in itertools.product([b"\0", b"a", b"b", b"\xff"], repeat=count)
] + [b"a\0\0", b"a\0\1", b"a\1", b"a/x", b"a/y", b"a" + bytes(8), b"b" * 300, b"\xff" * 9]
LEASES = [1, 2, 3, 256, -1, -7, (1 << 53) + 1, INT64_MAX, -INT64_MAX - 1]
LONG_TTL = 100_000  # no lease expires during a test
OPERATIONS_MAX = 128  # of a Txn


def operations(txn, kind):
    for operation in txn["success"] + txn["failure"]:
        if kind in operation:
            yield operation[kind]
        yield from operations(operation["request_txn"], kind) if "request_txn" in operation else ()


def crashes_etcd(txn):
    """etcd lets a Txn put a key after deleting a range without an end. It panics if that put needs the deleted key."""
    return any(delete.get("range_end") == b"\0" for delete in operations(txn, "request_delete_range")) and any(
        "ignore_value" in put or "ignore_lease" in put for put in operations(txn, "request_put")
    )


class Requests:
    """The caller keeps `revision` and `compacted` up to date, so that revisions are chosen near those that matter."""

    def __init__(self, random):
        self.random, self.revision, self.compacted = random, 1, -1

    def chance(self, probability):
        return self.random.random() < probability

    def one(self, *choices):
        return self.random.choice(choices)

    def some(self, probability, **fields):
        return {name: value for name, value in fields.items() if self.chance(probability)}

    def key(self):
        return b"" if self.chance(0.005) else self.one(*KEYS)

    def keys(self, probability):
        """One key, or with this probability a range: a prefix, all keys from one on, all keys, or any two keys."""
        key = self.key()
        if not self.chance(probability):
            return {"key": key}
        stem = key.rstrip(b"\xff")
        after_prefix = stem[:-1] + bytes([stem[-1] + 1]) if stem else b"\0"
        key, end = self.one((key, after_prefix), (key, after_prefix), (key, b"\0"), (b"\0", b"\0"), (key, self.key()))
        return {"key": key, "range_end": end}

    def value(self):
        return self.random.randbytes(2000) if self.chance(0.01) else self.one(b"", b"\0", b"1", b"10", b"2", b"\xff")

    def lease(self):
        return self.one(*LEASES, 0)

    def some_revision(self):
        if self.chance(0.05):
            return self.one(-1, 0, 1, INT64_MAX, -INT64_MAX - 1)
        return self.one(
            self.revision + self.random.randint(-3, 2),
            self.revision - self.random.randint(0, 30),
            self.compacted + self.random.randint(-1, 1),
            self.random.randint(self.compacted, self.revision),
        )

    def range(self):
        bounds = {
            f"{end}_{kind}_revision": self.some_revision() for end in ("min", "max") for kind in ("mod", "create")
        }
        return {
            **self.keys(0.75),
            **self.some(0.1, count_only=True, **bounds),
            **self.some(
                0.35,
                limit=self.one(1, 2, 3, 5, 20, -1, INT64_MAX),
                revision=self.some_revision(),
                keys_only=True,
                sort_order=self.one(1, 2),
                sort_target=self.random.randint(1, 4),
                serializable=True,
            ),
        }

    def put(self):
        return {
            "key": self.key(),
            **self.some(0.85, value=self.value()),
            **self.some(0.3, lease=self.lease(), prev_kv=True),
            **self.some(0.1, ignore_lease=True),
            **({"ignore_value": True, **self.some(0.9, value=b"")} if self.chance(0.1) else {}),
        }

    def delete(self):
        return {**self.keys(0.2), **self.some(0.5, prev_kv=True)}

    def compare(self):
        operands = [
            ("version", self.one(0, 0, 1, 2, 3, -1)),
            ("create_revision", self.one(0, self.some_revision())),
            ("mod_revision", self.one(0, self.some_revision())),
            ("value", self.value()),
            ("lease", self.lease()),
        ]
        target = self.random.randrange(5)
        operand = self.one([], [self.one(*operands)]) if self.chance(0.05) else [operands[target]]
        return {
            **self.keys(0.3),
            "target": 5 if self.chance(0.01) else target,
            "result": 4 if self.chance(0.01) else self.random.randrange(4),
            **dict(operand),
        }

    def operation(self, depth):
        if self.chance(0.003):
            return {}
        if depth < 3 and self.chance(0.15):
            return {"request_txn": self.txn(depth + 1)}
        name, make = self.one(
            *[("request_range", self.range), ("request_put", self.put)] * 2, ("request_delete_range", self.delete)
        )
        return {name: make()}

    def txn(self, depth=0):
        request = {
            "compare": [self.compare() for _ in range(self.one(0, 1, 1, 1, 2, 3))],
            **{
                branch: [self.operation(depth) for _ in range(self.one(0, 1, 1, 2, 3, 4))]
                for branch in ("success", "failure")
            },
        }
        if self.chance(0.01):
            name, filler = self.one(
                ("compare", {"key": b"a"}), *((b, {"request_range": {"key": b"a"}}) for b in ("success", "failure"))
            )
            request[name] += [filler] * (OPERATIONS_MAX + self.random.randint(-3, 1) - len(request[name]))
        return self.txn() if depth == 0 and crashes_etcd(request) else request

    def compact(self):
        return {"revision": self.some_revision(), **self.some(0.5, physical=True)}

    def grant(self):
        return {
            "ID": self.one(*LEASES),
            "TTL": self.one(LONG_TTL, LONG_TTL * 2, LONG_TTL, 9_000_000_000, 9_000_000_001, INT64_MAX),
        }

    def watch(self):
        """A watch starts at most two revisions in the future."""
        return {
            **self.keys(0.7),
            **self.some(0.15, start_revision=min(self.some_revision(), self.revision + 2)),
            **self.some(
                0.3,
                prev_kv=True,
                fragment=True,
                progress_notify=True,
                watch_id=self.random.randint(1, 12),
                filters=self.one([0], [1], [0, 1], [1, 1], [2]),
            ),
        }
