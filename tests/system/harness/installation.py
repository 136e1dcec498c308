# SPDX-License-Identifier: Apache-2.0
"""What every kind of installation must have: the Debian packages, the archive and a meson prefix."""

import re

# Patterns below the prefix.
FILES = [
    "bin/lockstep",
    "bin/lockstep-sim",
    "include/lockstep/client.h",
    "include/lockstep/v1/lockstep.proto",
    "lib/**/cmake/lockstep/lockstepConfig.cmake",
    "lib/**/pkgconfig/lockstep-machine.pc",
    "lib/systemd/system/lockstep@.service",
    "lib/systemd/system/lockstep-backup.service",
    "lib/sysusers.d/lockstep.conf",
    "share/doc/lockstep/docs/start.md",
    "share/doc/lockstep/source/clients/python/README.md",
    "share/lockstep/alerts.yml",
    "share/lockstep/chart/Chart.yaml",
    "share/lockstep/etcd-api/etcd.proto",
    "share/lockstep/go/locksteptest/machine.go",
    "share/lockstep/lockstep.toml",
    "share/lockstep/rust/Cargo.toml",
]

CLIENT = """
#include <lockstep/client.h>

int main(void)
{
    struct lockstep_client_options options = {.size = sizeof options, .endpoints = "127.0.0.1:7401"};
    struct lockstep_proposal proposal = {.command = "put from C", .command_bytes = 10};
    struct lockstep_client *client;
    struct lockstep_result result;
    char why[256];

    if (lockstep_client_open(&options, &client, why, sizeof why) != 0) return 1;
    return lockstep_propose_wait(client, &proposal, &result) != 0;
}
"""


def missing_files(prefix):
    return [pattern for pattern in FILES if not any(prefix.glob(pattern))]


def broken_links(prefix):
    broken = []
    for page in (prefix / "share/doc/lockstep").rglob("*.md"):
        prose = re.sub(r"(?s)```.*?```", "", page.read_text())
        targets = re.findall(r"\]\(([^):#]+)[#)]", prose)
        broken += [f"{page.name}: {target}" for target in targets if not (page.parent / target).exists()]
    return broken
