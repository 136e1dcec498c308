/* SPDX-License-Identifier: Apache-2.0 */
/* feed.c - emits the changes of a table as events. They are buffered like the author's, so a rejected call has none.
 *
 * Thread: the state machine thread. Rule: TB1 every-write-maintains. */
#include "lockstep/wire.h"
#include "statemachine/runtime/managed/tables/internal.h"

/* The fields of lockstep.v1.RowChange. It is encoded here, so that a row is copied only once. */
enum row_change_field : uint32_t { ROW_CHANGE_ID = 1, ROW_CHANGE_ROW = 2, ROW_CHANGE_DELETED = 3 };

constexpr size_t FIELD_HEAD_BYTES_MAX = 1 + LOCKSTEP_WIRE_VARINT_BYTES_MAX;

void feed_emit_change(struct managed *managed, const struct lockstep_table_spec *table, struct lockstep_bytes key,
                      const struct lockstep_bytes *row)
{
    struct managed_call *call = &managed->call;
    if (!table_emits_changes(managed->tables.schema, table) || call->failure != 0) return;

    const struct lockstep_bytes id = bytes_after(key, strlen(table->name) + 1);
    uint8_t id_head[FIELD_HEAD_BYTES_MAX];
    uint8_t row_head[FIELD_HEAD_BYTES_MAX];
    const uint8_t *id_head_end = lockstep_wire_put_head(id_head, ROW_CHANGE_ID, id.count);
    const uint8_t *row_head_end = row != nullptr ? lockstep_wire_put_head(row_head, ROW_CHANGE_ROW, row->count)
                                                 : lockstep_wire_put_uint(row_head, ROW_CHANGE_DELETED, 1);
    const struct lockstep_bytes parts[] = {
        {id_head, (size_t)(id_head_end - id_head)},
        id,
        {row_head, (size_t)(row_head_end - row_head)},
        row != nullptr ? *row : lockstep_text(""),
    };

    constexpr size_t CONTENT_BYTES_MAX = LOCKSTEP_EVENT_BYTES_MAX - 2 * FIELD_HEAD_BYTES_MAX;
    if (row != nullptr && id.count + row->count > CONTENT_BYTES_MAX) {
        managed_call_refuse(call, LOCKSTEP_BAD_SIZE,
                            "the table %s emits its changes, so a row and its id may have at most %zu bytes together",
                            table->name, CONTENT_BYTES_MAX);
        return;
    }

    char name[sizeof EVENT_ROW + TABLE_WORD_BYTES_MAX];
    (void)stpcpy(stpcpy(name, EVENT_ROW), table->name);
    managed->tables.map_calls->emit(&call->interface, lockstep_text(name), parts, sizeof parts / sizeof parts[0]);
}

/* The name of an event often comes from a client, who must not be able to forge a change. */
void feed_emit_authors_event(struct lockstep_state *state, struct lockstep_bytes name,
                             const struct lockstep_bytes *parts, size_t part_count)
{
    struct managed *managed = managed_of_state(state);
    if (event_is_row_change(slice_of_pair_bytes(name)))
        managed_call_refuse(&managed->call, LOCKSTEP_GRPC_INVALID_ARGUMENT,
                            "the names of events that begin with " EVENT_ROW " are reserved for tables");
    else
        managed->tables.map_calls->emit(state, name, parts, part_count);
}
