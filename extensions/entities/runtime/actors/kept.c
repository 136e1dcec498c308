/* SPDX-License-Identifier: Apache-2.0 */
/* kept.c - replies that a client may ask for again: the reply for an idempotency key, and the result of a deferred
 * reply.
 *
 * A kept reply is a row of a store of its own: a struct kept_head and the encoded reply. The row's timer is the time
 * at which the reply is forgotten, on a clock that stands still during outages and rewinds. A client may repeat its
 * message for as long as it waits, so the key of a pending reply has no timer until the result has come.
 *
 * Replies stay for an hour while they use less than an eighth of the quota. Beyond that the store is "crowded": a new
 * reply stays only for the cluster's key retention, and each client may add only its share in that time.
 *
 * A key that counts for all clients gets a second row under its shared id: an "alias", which has the outcome without
 * the reply. The first row stays under the client's own id, where a shard of a lower format level, or an older version
 * of the plugin, looks for it.
 * Rule, defined in ../README.md: Y34 once-by-key. */
#include <sys/param.h>
#include <xxhash.h>

#include "extensions/entities/runtime/actors/actors.h"

#define KEPT_NS      LOCKSTEP_HOURS(1)
#define KEPT_NS_MIN  LOCKSTEP_MINUTES(1)
#define KEPT_STEP_NS LOCKSTEP_SECONDS(1) /* the replies of one step are forgotten together, so that ticks are rare */

/* A dated key is accepted until KEY_DATE_BEHIND_MS after its date, and must be kept for as long. The margin covers a
 * date that is slightly ahead, and a move to a shard whose clock is behind. */
#define KEPT_DATED_NS (LOCKSTEP_MILLISECONDS(KEY_DATE_BEHIND_MS) + LOCKSTEP_SECONDS(15))

/* A key from a fast clock stays until its date is too old, but at most this long. That covers every wrong time zone,
 * and the longest wait for a deferred reply. */
#define KEPT_AHEAD_NS_MAX LOCKSTEP_HOURS(28)

enum {
    KEPT_FORGOTTEN_MAX = 4096, /* by one tick */
    KEPT_SHARE_DIVISOR = 16,   /* a client's share is this fraction of the quota */
    KEPT_AHEAD_DIVISOR = 128,  /* likewise the share of all keys from fast clocks */
};

struct kept_head {
    uint32_t check; /* for a key, a hash of the request's bytes; for a result, a hash of the client's name */
    int32_t code;
    /* Stored only for a key: */
    uint64_t meaning;         /* kept_meaning_of() the message; 0 = the message could not be read */
    uint64_t index, position; /* of the command */
};

/* The whole record of an alias. Its size tells it from a key with a reply. */
struct kept_alias {
    uint32_t check;
    int32_t code;
    uint64_t meaning;
    uint64_t reply_number; /* for LOCKSTEP_PENDING */
};
static_assert(sizeof(struct kept_alias) < sizeof(struct kept_head), "kept_read() does not take an alias for a key");

static size_t kept_head_bytes(uint8_t type)
{
    return type == KEPT_ROW_KEY ? sizeof(struct kept_head) : offsetof(struct kept_head, meaning);
}

/* The cluster's key retention; 0 = it has none, and so no dated keys and no shares. */
static uint64_t kept_retention_ns(const struct entities *e)
{
    const struct lockstep_host *host = e->host;
    return LOCKSTEP_HAS(host, key_retention_ns) ? host->key_retention_ns(host->context) : 0;
}

/* When a reply that is stored now expires, if it has to stay for kept_ns. */
static uint64_t kept_timer_ns(const struct entities *e, uint64_t kept_ns)
{
    uint64_t clock_ns = e->time_ns - e->kept_lag_ns;
    return clock_ns - clock_ns % KEPT_STEP_NS + KEPT_STEP_NS + kept_ns;
}

static bool kept_is_brief(struct kept_id id)
{
    return (id.high & LOCKSTEP_KEY_IS_BRIEF) != 0;
}

/* How long the reply for an ordinary key stays. */
static uint64_t kept_ordinary_ns(const struct entities *e)
{
    return usage_is_crowded_by_replies(e) ? MAX(kept_retention_ns(e), KEPT_NS_MIN) : KEPT_NS;
}

/* How long the key of a deferred reply stays after the result. A pending reply records a dated key as a brief key. */
static uint64_t kept_deferred_ns(const struct entities *e, struct kept_id id)
{
    if (!kept_is_brief(id)) return kept_ordinary_ns(e);
    return kept_retention_ns(e) != 0 ? KEPT_DATED_NS : KEPT_NS_MIN;
}

void kept_add_result(struct entities *e, struct slice key, uint32_t client, struct kept_id id, int32_t code,
                     struct slice reply)
{
    /* A retry with the key leads to the result, which must therefore stay for as long as the key. */
    uint64_t kept_ns = KEPT_NS;
    if (usage_is_crowded_by_replies(e)) kept_ns = id.high != 0 ? kept_deferred_ns(e, id) : KEPT_NS_MIN;

    system_row_store(&e->background, KEPT_ROW_RESULT, key, &(struct kept_head){.check = client, .code = code},
                     kept_head_bytes(KEPT_ROW_RESULT), reply, kept_timer_ns(e, kept_ns));
}

/* Read a kept reply. Returns false if the row is NULL or has none. ret->reply points into the row, and is valid until
 * the next change. */
static bool kept_read(const struct row *row, uint8_t type, struct kept_head *head, struct runtime_answer *ret)
{
    const size_t head_bytes = kept_head_bytes(type);
    if (row == NULL || row->record_bytes < head_bytes) return false;

    *head = (struct kept_head){0};
    memcpy(head, row_record(row), head_bytes);
    *ret = (struct runtime_answer){
        .index = head->index,
        .position = head->position,
        .code = head->code >= 0 ? head->code : LOCKSTEP_FAULTED, /* a snapshot may be corrupt */
        .reply = {(const uint8_t *)row_record(row) + head_bytes, row->record_bytes - head_bytes}};
    return true;
}

bool kept_find_result(const struct entities *e, struct slice key, uint32_t client, struct runtime_answer *ret)
{
    struct kept_head head;
    return kept_read(system_row_find(e, KEPT_ROW_RESULT, key).row, KEPT_ROW_RESULT, &head, ret) && head.check == client;
}

/* --- forgetting --- */

void kept_pause(struct entities *e, uint64_t old_ns)
{
    /* Add the jump in log time to the lag, so that the clock of the replies does not move. After a rewind the jump
     * is negative, and the sum wraps around on purpose. */
    uint64_t resumed_ns = MIN(e->resumed_ns, e->time_ns);
    e->kept_lag_ns += (e->time_ns < old_ns ? e->time_ns : MAX(resumed_ns, old_ns)) - old_ns;
    if (rows_total(e->kept_rows) == 0) e->kept_lag_ns = 0;
}

uint64_t kept_due_ns(const struct entities *e)
{
    uint64_t left_ns = kept_time_left_ns(e, rows_due_ns(e->kept_rows));
    return left_ns != NEVER ? e->time_ns + left_ns : NEVER;
}

void kept_forget(struct entities *e)
{
    for (unsigned i = 0; i < KEPT_FORGOTTEN_MAX && kept_due_ns(e) <= e->time_ns && !entities_have_failed(e); i++) {
        const struct row *row = rows_earliest(e->kept_rows);

        /* The key passed to a removal must not point into a row. */
        char key[UINT8_MAX];
        memcpy(key, row_key(row), row->key_bytes);
        system_row_remove(&e->background, row->type, (struct slice){key, row->key_bytes});
    }
}

uint64_t kept_time_left_ns(const struct entities *e, uint64_t due_ns)
{
    return due_ns != NEVER ? due_ns - MIN(due_ns, e->time_ns - e->kept_lag_ns) : NEVER;
}

void kept_unpack(const struct entities *e, struct row *row, char *record)
{
    uint64_t due_ns = e->time_ns - e->kept_lag_ns + MIN(row->due_ns, KEPT_AHEAD_NS_MAX + KEPT_STEP_NS);
    if (row->due_ns != NEVER) row->due_ns = due_ns - due_ns % KEPT_STEP_NS + KEPT_STEP_NS;

    /* A position in the other shard's log means nothing here, so use that of the current command. */
    const uint64_t place[] = {e->command->index, e->command->position};
    if (row->type == KEPT_ROW_KEY && row->record_bytes >= sizeof(struct kept_head))
        memcpy(record + offsetof(struct kept_head, index), place, sizeof place);
}

/* --- shares --- */

/* A share is a leaky bucket that drains in one period. Each key adds its fraction of that time to the share's "debt".
 * The debt is the timer of a row, so an idle client leaves nothing behind. The row's key is shorter than the key of any
 * result, and belongs to no bucket. Its record is the period. */
struct kept_share {
    uint64_t key, period_ns, bytes;
};

static struct kept_share kept_share_of_client(const struct entities *e, const char *client)
{
    return (struct kept_share){XXH3_64bits(client, strlen(client)), kept_retention_ns(e),
                               usage_quota_bytes(e) / KEPT_SHARE_DIVISOR + 1};
}

/* Keys from fast clocks stay for many hours. Without a limit, they would keep the store crowded for all clients. */
static struct kept_share kept_share_of_fast_clocks(const struct entities *e)
{
    return (struct kept_share){0, KEPT_AHEAD_NS_MAX, usage_quota_bytes(e) / KEPT_AHEAD_DIVISOR + 1};
}

/* Whether new ordinary keys count against shares. With the retention of version 0.5, only the quota limits them. */
static bool kept_has_shares(const struct entities *e)
{
    return usage_is_crowded_by_replies(e) && kept_retention_ns(e) > KEPT_NS_MIN;
}

/* A change of the period cancels the debt. */
static uint64_t kept_debt_ns(const struct entities *e, struct kept_share share, uint64_t time_ns)
{
    const struct row *row = system_row_find(e, KEPT_ROW_RESULT, slice_of_bytes(&share.key, sizeof share.key)).row;
    if (row == NULL || row->record_bytes != sizeof share.period_ns) return 0;
    if (memcmp(row_record(row), &share.period_ns, sizeof share.period_ns) != 0) return 0;

    return row->due_ns - MIN(row->due_ns, time_ns - e->kept_lag_ns);
}

static void kept_charge(struct entities *e, struct kept_share share, uint64_t bytes)
{
    /* Microseconds keep the product within 64 bits. */
    const uint64_t cost_ns = (share.period_ns / 1000 * MIN(bytes, share.bytes) / share.bytes + 1) * 1000;
    system_row_store(&e->background, KEPT_ROW_RESULT, slice_of_bytes(&share.key, sizeof share.key), &share.period_ns,
                     sizeof share.period_ns, slice_of(""),
                     e->time_ns - e->kept_lag_ns + kept_debt_ns(e, share, e->command->time_ns) + cost_ns);
}

/* --- idempotency keys --- */

/* Whether the command's key counts as dated. As in the runner, a date in the future does not count. */
static bool kept_has_date(const struct entities *e, const struct lockstep_command *command, uint64_t date_ms)
{
    return date_ms != 0 && date_ms <= command->time_ns / LOCKSTEP_MILLISECONDS(1) + KEY_DATE_AHEAD_MS &&
           kept_retention_ns(e) != 0;
}

/* Decide about a key that is not kept here. Returns an enum runtime_key. */
static int kept_admit_key(const struct entities *e, const struct lockstep_command *command, const struct address *to,
                          uint64_t date_ms)
{
    /* Another shard may have the key, and the message will be redirected. */
    if (e->shards != NULL && !bucket_is_served(e, address_bucket(to))) return RUNTIME_KEY_NEW;

    if (kept_has_date(e, command, date_ms)) {
        const bool is_too_old = date_ms + KEY_DATE_BEHIND_MS <= command->time_ns / LOCKSTEP_MILLISECONDS(1);
        return is_too_old ? RUNTIME_KEY_TOO_OLD : RUNTIME_KEY_NEW;
    }
    if (kept_is_brief(kept_id_of(command)) || !kept_has_shares(e)) return RUNTIME_KEY_NEW;

    const uint64_t debt_ns = kept_debt_ns(e, kept_share_of_client(e, command->client), command->time_ns);
    if (debt_ns >= kept_retention_ns(e)) return RUNTIME_KEY_SHARE_USED;
    return debt_ns >= kept_retention_ns(e) / 2 ? RUNTIME_KEY_SHARE_NEAR : RUNTIME_KEY_NEW;
}

struct kept_id kept_id_for_later(const struct entities *e)
{
    struct kept_id id = kept_id_of(e->command);
    if (id.high != 0 && kept_has_date(e, e->command, e->key_date_ms)) id.high |= LOCKSTEP_KEY_IS_BRIEF;
    return id;
}

/* struct lockstep_command describes the highest bit of `session`. */
struct kept_id kept_id_of(const struct lockstep_command *command)
{
    return command->session >> 63 != 0 ? (struct kept_id){command->session, command->seq} : (struct kept_id){0, 0};
}

/* The id under which every client finds the command's key; zero = the key has no second id. */
static struct kept_id kept_shared_id_of(const struct lockstep_command *command)
{
    struct kept_id id = {0, 0};
    if (LOCKSTEP_HAS(command, shared_key)) memcpy(&id, command->shared_key, sizeof id);
    return id;
}

/* The row's key starts with the partition key, so that the row moves with its bucket (Y34). The id of the
 * idempotency key follows. */
static struct slice kept_key_of(const struct address *address, struct kept_id id, char ret[UINT8_MAX])
{
    static_assert(LOCKSTEP_KEY_BYTES_MAX + sizeof id <= UINT8_MAX, "the key of a row");
    id.high &= ~LOCKSTEP_KEY_IS_BRIEF;
    struct slice partition = slice_before(address_key(address), '/');
    return slice_between(ret, mempcpy(mempcpy(ret, partition.data, partition.size), &id, sizeof id));
}

static uint32_t kept_check_of(const struct lockstep_command *command)
{
    return (uint32_t)XXH3_64bits(command->payload, command->payload_bytes);
}

uint64_t kept_meaning_of(const struct envelope *envelope, const void *record)
{
    uint64_t hash = XXH3_64bits(envelope->to.text, envelope->to.bytes);
    hash = XXH3_64bits_withSeed(envelope->layout->name, strlen(envelope->layout->name), hash);
    return XXH3_64bits_withSeed(record, envelope->layout->bytes, hash) | 1;
}

/* A retry usually has the same bytes, but may also spell its JSON differently. */
static bool kept_is_same_message(struct entities *e, const struct lockstep_command *command,
                                 const struct pb_ask_request *request, struct envelope *envelope,
                                 const struct kept_head *head)
{
    struct record_capacity record;
    if (head->check == kept_check_of(command)) return true;

    return message_read(e, request->message, request->fields, false, envelope, &record) == 0 &&
           kept_meaning_of(envelope, &record) == head->meaning;
}

static struct kept_alias kept_alias_of(const struct kept_head *head, struct slice reply)
{
    const uint64_t number = head->code == LOCKSTEP_PENDING ? pb_error_of(head->code, reply).pending.number : 0;
    return (struct kept_alias){head->check, head->code, head->meaning, number};
}

static const struct row *kept_find_key(const struct entities *e, const struct address *address, struct kept_id id)
{
    char key[UINT8_MAX];
    return id.high != 0 ? system_row_find(e, KEPT_ROW_KEY, kept_key_of(address, id, key)).row : NULL;
}

/* Read the row under a shared id. That is an alias, or else the key of a client without a name. */
static struct kept_alias kept_read_alias(const struct row *row)
{
    struct kept_alias alias = {0};
    struct kept_head head;
    struct runtime_answer answer;
    if (kept_read(row, KEPT_ROW_KEY, &head, &answer))
        return kept_alias_of(&head, slice_of_bytes(answer.reply.bytes, answer.reply.count));

    memcpy(&alias, row_record(row), MIN(row->record_bytes, sizeof alias));
    return alias;
}

/* The code of an alias. A deferred reply may still become a rejection, so its outcome is unknown until it has come. */
static int32_t kept_alias_code(const struct entities *e, const struct address *to, const struct kept_alias *alias)
{
    struct kept_head head;
    struct runtime_answer result;
    char key[UINT8_MAX];
    if (alias->code != LOCKSTEP_PENDING) return alias->code >= 0 ? alias->code : LOCKSTEP_FAULTED;

    const struct row *row = system_row_find(e, KEPT_ROW_RESULT, replies_result_key(to, alias->reply_number, key)).row;
    return kept_read(row, KEPT_ROW_RESULT, &head, &result) ? result.code : LOCKSTEP_NO_REPLY;
}

/* Tell the runner whether a command with an idempotency key is a retry, before the command is applied. For
 * RUNTIME_KEY_REPEATED, *ret is the original answer. RUNTIME_KEY_NOT_KEPT means that the command addresses no
 * entity, so the runner's own table must deduplicate it. */
int entities_recall_key(void *machine, const struct lockstep_command *command, struct runtime_answer *ret)
{
    struct entities *e = machine;
    struct pb_ask_request request;
    struct envelope envelope;
    struct kept_head head;
    envelope_begin(&envelope, LOCKSTEP_MESSAGE, NULL);

    if (command->kind != KIND_ASK && command->kind != KIND_ASK_AS_OPERATOR) return RUNTIME_KEY_NOT_KEPT;
    if (!pb_read(slice_of_bytes(command->payload, command->payload_bytes), &request)) return RUNTIME_KEY_NOT_KEPT;
    if (address_read(e, request.address, &envelope.to) != 0) return RUNTIME_KEY_NOT_KEPT;

    const struct row *own = kept_find_key(e, &envelope.to, kept_id_of(command));
    const struct row *row = own != NULL ? own : kept_find_key(e, &envelope.to, kept_shared_id_of(command));
    if (row == NULL) return kept_admit_key(e, command, &envelope.to, request.key_date_ms);

    /* A different message counts as new here, and kept_check_key() then rejects it. */
    if (kept_read(own, KEPT_ROW_KEY, &head, ret))
        return kept_is_same_message(e, command, &request, &envelope, &head) ? RUNTIME_KEY_REPEATED : RUNTIME_KEY_NEW;

    /* The key is another client's. For a client without a name, the own id is the shared id, and leads here too. */
    const struct kept_alias alias = kept_read_alias(row);
    head = (struct kept_head){.check = alias.check, .meaning = alias.meaning};
    if (!kept_is_same_message(e, command, &request, &envelope, &head)) return RUNTIME_KEY_NEW;

    *ret = (struct runtime_answer){.position = command->position, .code = kept_alias_code(e, &envelope.to, &alias)};
    return RUNTIME_KEY_OF_OTHER_CLIENT;
}

int32_t kept_check_key(struct entities *e, const struct address *address)
{
    if (kept_find_key(e, address, kept_id_of(e->command)) == NULL &&
        kept_find_key(e, address, kept_shared_id_of(e->command)) == NULL)
        return 0;

    return REFUSE(
        e, LOCKSTEP_KEY_REUSED,
        "this idempotency key was used for another message; repeat that message, or take a new key for a new message");
}

/* How long the current key must stay because its date is in the future; 0 = it is not, or too many such keys stay. */
static uint64_t kept_ahead_ns(const struct entities *e, int32_t code)
{
    if (e->key_date_ms == 0 || kept_retention_ns(e) == 0 || kept_has_date(e, e->command, e->key_date_ms)) return 0;
    if (kept_debt_ns(e, kept_share_of_fast_clocks(e), e->command->time_ns) >= KEPT_AHEAD_NS_MAX) return 0;

    /* The date is no longer known when a deferred reply comes, so this timer must outlast the wait. */
    if (code == LOCKSTEP_PENDING) return KEPT_AHEAD_NS_MAX;

    return MIN(LOCKSTEP_MILLISECONDS(e->key_date_ms) - e->command->time_ns + KEPT_DATED_NS, KEPT_AHEAD_NS_MAX);
}

void kept_add_key(struct entities *e, const struct address *address, uint64_t meaning, int32_t code)
{
    const struct lockstep_command *command = e->command;
    const struct kept_head head = {kept_check_of(command), code, meaning, command->index, command->position};
    char key[UINT8_MAX];

    const bool has_date = kept_has_date(e, command, e->key_date_ms);
    const bool is_ordinary = !has_date && !kept_is_brief(kept_id_of(command));
    const bool is_charged = is_ordinary && kept_has_shares(e);
    const uint64_t used_bytes = rows_used_bytes(e->kept_rows);
    uint64_t kept_ns = has_date ? KEPT_DATED_NS : KEPT_NS_MIN;
    if (is_ordinary) kept_ns = kept_ordinary_ns(e);

    const uint64_t ahead_ns = kept_ahead_ns(e, code);
    const uint64_t timer_ns = kept_timer_ns(e, MAX(kept_ns, ahead_ns));
    const bool awaits_result = code == LOCKSTEP_PENDING && ahead_ns == 0;

    if (code != 0 && !e->has_error) (void)entities_reply_error(e, (struct pb_error){.code = (uint32_t)code});
    const struct slice reply = slice_between(e->reply, e->reply_end);
    system_row_store(&e->background, KEPT_ROW_KEY, kept_key_of(address, kept_id_of(command), key), &head, sizeof head,
                     reply, awaits_result ? NEVER : timer_ns);

    /* An alias need not wait for a result: when it expires, its date is too old. */
    const struct kept_id shared = kept_shared_id_of(command);
    if (shared.high != 0) {
        const struct kept_alias alias = kept_alias_of(&head, reply);
        system_row_store(&e->background, KEPT_ROW_KEY, kept_key_of(address, shared, key), &alias, sizeof alias,
                         slice_of(""), timer_ns);
    }

    const uint64_t added_bytes = rows_used_bytes(e->kept_rows) - used_bytes;
    if (is_charged) kept_charge(e, kept_share_of_client(e, command->client), added_bytes);
    if (ahead_ns > kept_ns) kept_charge(e, kept_share_of_fast_clocks(e), added_bytes);
}

void kept_start_key_timer(struct entities *e, const struct address *address, struct kept_id id)
{
    char bytes[UINT8_MAX];
    const struct row *row = kept_find_key(e, address, id);
    if (row != NULL && row->due_ns == NEVER)
        system_row_set_timer(&e->background, KEPT_ROW_KEY, kept_key_of(address, id, bytes),
                             kept_timer_ns(e, kept_deferred_ns(e, id)));
}
