#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Makes small backups and data directories with a release's program. Every later build must reach their final hashes.

    sample.py COMMIT          records the release of this commit in releases.json, with the hashes of its samples
    sample.py COMMIT FOLDER   only makes the samples, and keeps them in FOLDER

The samples are not in the tree, because they are binary. So their commands are fixed, and no recorded hash depends on a
clock or on a cluster's secret.
"""

import hashlib
import json
import pathlib
import re
import shutil
import sys
import tempfile

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent.parent / "system"))
from harness import process, programs, settings
from harness.cluster import Cluster, until

KEY = "--idempotency-key"
# For each machine: the commands before a snapshot, those after it, and the commands that print the whole state.
MACHINES = {
    "kv": (
        [("propose", f"put key/{n} value {n}") for n in range(20)] + [("propose", "incr count 5", KEY, "first")],
        [("propose", "del key/3"), ("propose", "create count 1"), ("propose", "append key/4 more")],
        [("query", "list values"), ("propose", "incr count 5", KEY, "first"), ("query", "get count")],
    ),
    "shop": (
        [("ask", f"order/{n}", "place", f"customer={n % 3}", f"cents={n}", KEY, f"order-{n}") for n in range(10)],
        [("ask", f"order/{n}", "cancel") for n in range(10)],
        [("list", "order"), ("ask", "order/1", "place", "customer=1", "cents=1", KEY, "order-1")],
    ),
}


def lockstep(program, cluster, *words):
    """Return what the command prints, without times. The machine may refuse the command."""
    code, out, errors = process.run(
        [program.path, *words, "--to", cluster.endpoints()[0], "--timeout", f"{settings.timeout(30)}s"],
        settings.timeout(60),
    )
    assert code in (0, 5), f"{words}: exit {code}: {out}{errors}"
    return out


def serve(program, cluster):
    cluster.nodes[0].program = program.path
    cluster.start().ready()


def final_hashes(program, cluster, name):
    """`answers` covers the state as clients see it, and the idempotency keys.

    The other two are the node's own hashes.
    """
    (view,) = cluster.wait_hashes()
    answers = "".join(lockstep(program, cluster, *words) for words in MACHINES[name][2])
    return {
        "state": view.state_hash,
        "replies": view.reply_hash,
        "answers": hashlib.sha256(" ".join(answers.split()).encode()).hexdigest()[:32],
    }


def lasting(hashes):
    """The hashes that are equal in every run of this script."""
    return {
        "kv": {key: hashes["kv"][key] for key in ("state", "answers")},
        "shop": {"answers": hashes["shop"]["answers"]},
    }


def cluster_in(folder, name):
    return Cluster(
        folder, nodes=1, machine="kv" if name == "kv" else "./order.so", sections={"storage": {"snapshot_age": "1s"}}
    )


def make(program, cluster, name):
    """Write `backup` and `stopped` in the cluster's directory, and return the final hashes."""
    before, after, _ = MACHINES[name]
    folder = cluster.directory
    (node,) = cluster.nodes
    try:
        if name == "shop":
            program.machine(pathlib.Path(shutil.copy(program.shop / "order.c", folder)))
        serve(program, cluster)
        for words in before:
            lockstep(program, cluster, *words)
        index = node.status_now().applied_index
        until(
            lambda: lockstep(program, cluster, *before[-1]) and node.metric("snapshot_index") >= index,
            settings.timeout(30),
            "a snapshot",
            pause=0.2,
        )
        cluster.stop()
        cluster.sections["storage"]["snapshot_age"] = "24h"
        cluster.write_config()
        serve(program, cluster)
        for words in after:
            lockstep(program, cluster, *words)
        cluster.stop()
        programs.run(program.path, "backup", "create", node.data, "--to", folder / "backup")
        shutil.copytree(node.data, folder / "stopped")
        serve(program, cluster)
        return final_hashes(program, cluster, name)
    finally:
        cluster.close()


def record(commit):
    program = programs.of_commit(programs.git(settings.SOURCE, "rev-parse", commit).strip())
    if not re.fullmatch(r"[\d.]+", program.facts["version"]) and len(sys.argv) == 2:
        sys.exit(f"{commit} is lockstep {program}, and no release")
    with tempfile.TemporaryDirectory(dir=programs.FOLDER) as temporary:
        folder = pathlib.Path(sys.argv[2] if len(sys.argv) > 2 else temporary).resolve()
        hashes = lasting({name: make(program, cluster_in(folder / name, name), name) for name in MACHINES})
    release = {"version": program.facts["version"], "commit": program.source.name, "hashes": hashes}
    print(json.dumps(release, indent=2))
    if len(sys.argv) == 2:
        others = [other for other in programs.releases() if other["version"] != release["version"]]
        (programs.RECORDS / "releases.json").write_text(json.dumps([*others, release], indent=2) + "\n")


if __name__ == "__main__":
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    record(sys.argv[1])
