# SPDX-License-Identifier: Apache-2.0
"""Finds out whether a managed state machine of storage format 4 has work scheduled for its tick().

That schedule is not stored: the plugin's due_ns() computes it from the map, and no command shows the result. So a small
program loads the snapshot into the old commit's runtime, and asks the plugin."""

import enum
import pathlib

from commands import run
from snapshots import Snapshot

# This compiles only with the headers of the old commit.
PROBE = r"""
#include <dlfcn.h>
#include <stdio.h>

#include "statemachine/managed/managed.h"

static void ignore_log(void *context, const char *line) {}
static void ignore_metric(void *context, const char *name, const char *type, uint64_t value) {}

static int read_input(struct lockstep_reader *reader, void *to, size_t capacity, size_t *ret_count)
{
    *ret_count = fread(to, 1, capacity, stdin);
    return ferror(stdin) ? -1 : 0;
}

static void explain(struct lockstep_reader *reader, const char *why)
{
    fprintf(stderr, "%s\n", why);
}

int main(int count, char **words)
{
    void *plugin = dlopen(words[1], RTLD_NOW);
    const struct lockstep_managed *definition = plugin != NULL ? dlsym(plugin, LOCKSTEP_MANAGED_SYMBOL) : NULL;
    if (definition == NULL) {
        fprintf(stderr, "%s\n", dlerror());
        return 1;
    }
    if (definition->tick == NULL) return puts("no tick") < 0;

    static const uint8_t secret[LOCKSTEP_SECRET_BYTES];
    const struct lockstep_host host = {.size = sizeof host, .abi = LOCKSTEP_MACHINE_ABI, .definition = definition,
                                       .log = ignore_log, .metric = ignore_metric,
                                       .first_quota_bytes = LOCKSTEP_QUOTA_BYTES_DEFAULT, .secret = secret};
    struct lockstep_reader reader = {
        .size = sizeof reader, .read = read_input, .version = definition->version, .explain = explain};

    const struct lockstep_machine table = managed_machine(definition);
    void *machine;
    if (table.open(&host, &machine) != 0 || table.restore(machine, &reader) != 0) return 1;
    return puts(table.due_ns(machine) == LOCKSTEP_NEVER ? "idle" : "pending") < 0;
}
"""


class Schedule(enum.Enum):
    NO_TICK = "no tick"
    IDLE = "idle"
    PENDING = "pending"


def schedule_of(plugin: pathlib.Path, state: Snapshot, build: pathlib.Path) -> Schedule:
    """build: the old commit's build directory, inside its sources."""
    probe = state.content.with_name("probe")
    source = probe.with_suffix(".c")
    source.write_text(PROBE)

    includes = (f"-I{build.parent}", f"-I{build.parent}/include")
    libraries = (build / "statemachine/libstatemachine.a", build / "base/libbase.a", "-lxxhash", "-ldl")
    run("cc", *includes, source, *libraries, "-o", probe)

    with state.content.open("rb") as content:
        return Schedule(run(probe, plugin, stdin=content).splitlines()[-1])
