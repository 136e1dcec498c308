/* SPDX-License-Identifier: Apache-2.0 */
/* documents.c - a state machine with a table. The command "ID|JSON" stores a row without checking it. */
#include "lockstep/state.h"

static int documents_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    const char *text = command.at, *bar = memchr(text, '|', command.count);
    if (bar == NULL) return 1;

    const size_t id_bytes = (size_t)(bar - text);
    lockstep_put(state, (struct lockstep_bytes){text, id_bytes},
                 (struct lockstep_bytes){bar + 1, command.count - id_bytes - 1});
    return 0;
}

static struct lockstep_bytes documents_to_json(struct lockstep_state *state, struct lockstep_bytes id,
                                               struct lockstep_bytes value)
{
    (void)state, (void)id;
    return value;
}

static int documents_tables(struct lockstep_state *state, struct lockstep_page *page)
{
    lockstep_prefix_table(state, page, "documents", "", documents_to_json);
    return 0;
}

LOCKSTEP_MANAGED("documents", "1", .apply = documents_apply, .tables = documents_tables);
