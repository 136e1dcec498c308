/* SPDX-License-Identifier: Apache-2.0 */
/* kept.c - replies that a client may ask for again: the reply for an idempotency key, and the result of a deferred reply.
 *
 * A kept reply is a row of a store of its own: a struct kept_head and the reply's text. The row's timer is the time at
 * which the reply is forgotten, on a clock that stands still during outages and rewinds. A client may repeat its message for as
 * long as it waits, so the key of a pending reply has no timer until the result has come.
 * Rules, worded in README.md: Y33 kept-replies; Y34 once-by-key. */
#include <sys/param.h>
#include <xxhash.h>

#include "statemachine/entities/actors/actors.h"

#define KEPT_NS      LOCKSTEP_HOURS(1)
#define KEPT_NS_MIN  LOCKSTEP_MINUTES(1)
#define KEPT_STEP_NS LOCKSTEP_SECONDS(1) /* the replies of one step are forgotten together, so that ticks are rare */

enum { KEPT_FORGOTTEN_MAX = 4096 }; /* by one tick */

struct kept_head {
    uint32_t check;
    int32_t code;
    uint64_t index, position; /* of the command; stored only for a key */
};

static size_t kept_head_bytes(uint8_t type)
{
    return type == KEPT_ROW_KEY ? sizeof(struct kept_head) : offsetof(struct kept_head, index);
}

/* The timer of a reply whose hour begins now. */
static uint64_t kept_timer_ns(const struct entities *e)
{
    uint64_t clock_ns = e->time_ns - e->kept_lag_ns;
    return clock_ns - clock_ns % KEPT_STEP_NS + KEPT_STEP_NS + KEPT_NS;
}

static void kept_store(struct entities *e, uint8_t type, struct word key, struct kept_head head, struct word text)
{
    system_row_store(e, type, key, &head, kept_head_bytes(type), text,
                     head.code == LOCKSTEP_PENDING ? NEVER : kept_timer_ns(e));
}

void kept_add_result(struct entities *e, struct word key, uint32_t client, int32_t code, struct word text)
{
    kept_store(e, KEPT_ROW_RESULT, key, (struct kept_head){.check = client, .code = code}, text);
}

bool kept_find(const struct entities *e, uint8_t type, struct word key, uint32_t check, struct runtime_answer *ret)
{
    struct kept_head head = {0};
    const size_t head_bytes = kept_head_bytes(type);
    const struct row *row = rows_find(e->kept_rows, type, key.text, key.bytes).row;
    if (row == NULL || row->record_bytes < head_bytes) return false;
    memcpy(&head, row_record(row), head_bytes);
    if (head.check != check) return false;
    *ret = (struct runtime_answer){
        .index = head.index,
        .position = head.position,
        .code = head.code >= 0 ? head.code : LOCKSTEP_FAULTED, /* a snapshot is input */
        .reply = {(const uint8_t *)row_record(row) + head_bytes, row->record_bytes - head_bytes}};
    return true;
}

/* --- forgetting --- */

void kept_pause(struct entities *e, uint64_t old_ns)
{
    uint64_t resumed_ns = MIN(e->resumed_ns, e->time_ns);
    e->kept_lag_ns += (e->time_ns < old_ns ? e->time_ns : MAX(resumed_ns, old_ns)) - old_ns;
    if (rows_total(e->kept_rows) == 0) e->kept_lag_ns = 0;
}

uint64_t kept_due_ns(const struct entities *e)
{
    uint64_t left_ns = kept_time_left_ns(e, rows_due_ns(e->kept_rows));
    if (left_ns == NEVER) return NEVER;
    if (usage_keeps_too_much(e)) left_ns -= MIN(left_ns, KEPT_NS - KEPT_NS_MIN);
    return e->time_ns + left_ns;
}

void kept_forget(struct entities *e)
{
    for (unsigned i = 0; i < KEPT_FORGOTTEN_MAX && kept_due_ns(e) <= e->time_ns && !entities_have_failed(e); i++) {
        const struct row *row = rows_earliest(e->kept_rows);
        char key[UINT8_MAX];
        system_row_remove(e, row->type, (struct word){memcpy(key, row_key(row), row->key_bytes), row->key_bytes});
    }
}

uint64_t kept_time_left_ns(const struct entities *e, uint64_t due_ns)
{
    return due_ns != NEVER ? due_ns - MIN(due_ns, e->time_ns - e->kept_lag_ns) : NEVER;
}

void kept_unpack(const struct entities *e, struct row *row, char *record)
{
    uint64_t due_ns = e->time_ns - e->kept_lag_ns + MIN(row->due_ns, KEPT_NS + KEPT_STEP_NS);
    if (row->due_ns != NEVER) row->due_ns = due_ns - due_ns % KEPT_STEP_NS + KEPT_STEP_NS;
    const uint64_t place[] = {e->command->index, e->command->position}; /* that of the giver's log means nothing here */
    if (row->type == KEPT_ROW_KEY && row->record_bytes >= sizeof(struct kept_head))
        memcpy(record + offsetof(struct kept_head, index), place, sizeof place);
}

/* --- idempotency keys --- */

/* struct lockstep_command describes the highest bit of `session`. */
struct kept_id kept_id_of(const struct lockstep_command *command)
{
    return command->session >> 63 != 0 ? (struct kept_id){command->session, command->seq} : (struct kept_id){0, 0};
}

/* The partition key, and then the id of the idempotency key. */
static struct word kept_key_of(const struct address *address, struct kept_id id, char ret[UINT8_MAX])
{
    static_assert(LOCKSTEP_KEY_BYTES_MAX + sizeof id <= UINT8_MAX, "the key of a row");
    struct word partition = word_before(address_key(address), '/');
    return word_between(ret, mempcpy(mempcpy(ret, partition.text, partition.bytes), &id, sizeof id));
}

static uint32_t kept_check_of(const struct lockstep_command *command)
{
    return (uint32_t)XXH3_64bits(command->payload, command->payload_bytes);
}

int entities_recall_key(void *machine, const struct lockstep_command *command, struct runtime_answer *ret)
{
    struct entities *e = machine;
    struct scan scan = scan_of(command->payload, command->payload_bytes, e->why);
    struct address address;
    char key[UINT8_MAX];
    if (scan_is_at_end(&scan) || *scan.at == '.' || address_read(e, scan_word(&scan), &address) != 0)
        return RUNTIME_KEY_NOT_KEPT;
    return kept_find(e, KEPT_ROW_KEY, kept_key_of(&address, kept_id_of(command), key), kept_check_of(command), ret)
               ? RUNTIME_KEY_REPEATED
               : RUNTIME_KEY_NEW;
}

int32_t kept_check_key(struct entities *e, const struct address *address)
{
    char bytes[UINT8_MAX];
    struct word key = kept_key_of(address, kept_id_of(e->command), bytes);
    if (rows_find(e->kept_rows, KEPT_ROW_KEY, key.text, key.bytes).row == NULL) return 0;
    return REFUSE(e, LOCKSTEP_KEY_REUSED,
                  "this idempotency key was used for another message; repeat that message exactly, or take a new key");
}

void kept_add_key(struct entities *e, const struct address *address, int32_t code)
{
    const struct lockstep_command *command = e->command;
    char key[UINT8_MAX];
    struct word text = code != 0 && !e->has_refusal_text ? word_of(e->why) : word_between(e->reply, e->reply_end);
    kept_store(e, KEPT_ROW_KEY, kept_key_of(address, kept_id_of(command), key),
               (struct kept_head){kept_check_of(command), code, command->index, command->position}, text);
}

void kept_start_key_timer(struct entities *e, const struct address *address, struct kept_id id)
{
    char bytes[UINT8_MAX];
    if (id.high != 0) system_row_set_timer(e, KEPT_ROW_KEY, kept_key_of(address, id, bytes), kept_timer_ns(e));
}
