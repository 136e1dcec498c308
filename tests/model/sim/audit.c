/* SPDX-License-Identifier: Apache-2.0 */
/* audit.c - see audit.h. The sums come from the lines of the machine's lists, not from the machine's own counters.
 * Rules, worded in README.md: A19 money-stays; A20 timers-as-set; A26 quota-refuses-only-growth; A27 right-receiver. */
#include "tests/model/sim/audit.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "lockstep/entity.h"

static char reply[LOCKSTEP_REPLY_BYTES_MAX + 1];
static int32_t reply_code;

static void audit_answer(struct lockstep_replies *replies, enum lockstep_outcome outcome, int32_t code,
                         const void *bytes, size_t count)
{
    (void)replies;
    (void)outcome;
    reply_code = code;
    *(char *)mempcpy(reply, bytes, count) = 0;
}

char *audit_query(const struct audit *audit, const char *query, int32_t *ret_code)
{
    struct lockstep_replies replies = {
        .size = sizeof replies, .answer = audit_answer, .client = clients_name(audit->m->world)};
    int rc = audit->table->query(audit->machine, 0, (const uint8_t *)query, strlen(query), &replies);
    lk_assert(rc == 0);
    *ret_code = reply_code;
    return reply;
}

char *audit_ask(const struct audit *audit, const char *query)
{
    int32_t code;
    char *text = audit_query(audit, query, &code);
    if (code != 0) world_violated(audit->m->world, "n%u's machine refuses %s: %s", audit->m->i + 1, query, text);
    return text;
}

int64_t audit_number_after(const char *line, const char *label)
{
    const char *at = strstr(line, label);
    return at != NULL ? strtoll(at + strlen(label), NULL, 10) : 0;
}

bool audit_has_start(const char *text, const char *start)
{
    return strncmp(text, start, strlen(start)) == 0;
}

/* --- the lists --- */

enum audit_list { LIST_ENTITIES, LIST_WAITING, LIST_DEAD_LETTERS, LIST_OPEN_JOBS, LIST_FAILED_JOBS, LISTS };
static const struct {
    const char *query; /* without the end */
    const char *label; /* of the list's length in `.usage` */
} audit_lists[LISTS] = {
    [LIST_ENTITIES] = {".list {", "\"entities\":"},
    [LIST_WAITING] = {".waiting {", "\"waiting_messages\":"},
    [LIST_DEAD_LETTERS] = {".dead-letters {", "\"dead_letters\":"},
    [LIST_OPEN_JOBS] = {".jobs statements {", "\"jobs\":"},
    [LIST_FAILED_JOBS] = {".jobs statements {\"failed\":1,", "\"failed_jobs\":"},
};

struct audit_sum {
    int64_t items, cents;
};

static void audit_entity(const struct audit *audit, const char *line)
{
    const struct member *m = audit->m;
    /* Y12: after a skipped tick, a tick runs a single timer. After two, a timer may be off, and a client may send its dead
     * dead letter again at any time. */
    uint64_t skipped = m->world->counts[COUNT_TICKS_AFTER_SKIP];
    int64_t due_ns = audit_number_after(line, " running ");
    const char *wrong = NULL;
    if (skipped == 0 && due_ns != 0 && (uint64_t)due_ns <= audit->tick_ns) wrong = "was left out by a tick";
    if (skipped < 2 && strstr(line, "\"due\":") != NULL && audit_number_after(line, "\"due\":") != due_ns)
        wrong = "has another time than its handlers expect";
    if (skipped < 2 && audit_number_after(line, "\"early\":") != 0) wrong = "fired early, or twice";
    if (wrong != NULL) world_violated(m->world, "A20: a timer on n%u %s: %s", m->i + 1, wrong, line);
    if (audit_number_after(line, "\"overtaken\":") != 0)
        world_violated(m->world, "A27: a message on n%u came after a later message, or twice: %s", m->i + 1, line);
    if (audit_number_after(line, "\"strays\":") != 0)
        world_violated(m->world, "A27: an entity on n%u got what belongs to an earlier entity: %s", m->i + 1, line);
}

static void audit_add_line(struct audit_sum *sum, enum audit_list list, char *line)
{
    line[strcspn(line, "\t")] = 0; /* a reason may quote fields */
    int64_t copies = list == LIST_DEAD_LETTERS ? audit_number_after(line, " ") : 1;
    sum->items += copies;
    if (list >= LIST_OPEN_JOBS || strstr(line, " answer - ") != NULL)
        sum->cents += copies;
    else
        sum->cents += copies * (audit_number_after(line, "\"cents\":") + audit_number_after(line, "\"sum\":") +
                                audit_number_after(line, "\"amount\":") + audit_number_after(line, "\"tip\":"));
}

/* Add up the lines that begin with `start`. */
static struct audit_sum audit_add_up(const struct audit *audit, enum audit_list list, const char *start)
{
    struct audit_sum sum = {0};
    const char *name = list == LIST_ENTITIES ? "page" : "from", *none = list == LIST_ENTITIES ? "\"\"" : "0";
    char next[64];
    strcpy(next, none);
    do {
        char query[160];
        snprintf(query, sizeof query, "%s\"%s\":%s}", audit_lists[list].query, name, next);
        char *rest = audit_ask(audit, query);
        while (*rest != '{') {
            char *line = strsep(&rest, "\n");
            if (list == LIST_ENTITIES) audit_entity(audit, line);
            if (audit_has_start(line, start)) audit_add_line(&sum, list, line);
        }
        if (sscanf(rest, "{\"next\":%63[^}]", next) != 1) break;
    } while (strcmp(next, none) != 0);
    return sum;
}

void audit_accounts(const struct audit *audit, log_position position, int64_t dropped_cents, bool is_converted)
{
    const struct member *m = audit->m;
    struct audit_sum sums[LISTS];
    int64_t cents = dropped_cents, work = 0;
    if (strcmp(audit->table->name, AUDIT_MACHINE) != 0) return;
    for (enum audit_list list = 0; list < LISTS; list++) {
        sums[list] = audit_add_up(audit, list, "");
        cents += sums[list].cents;
        work += list != LIST_ENTITIES ? sums[list].items : 0;
    }
    m->world->counts[COUNT_CONVERTED_WAITING] += is_converted && sums[LIST_WAITING].items > 0;
    lists_check(audit, position);
    const char *usage = audit_ask(audit, ".usage");
    m->world->counts[COUNT_CONVERTED_PENDING] += is_converted && audit_number_after(usage, "\"pending_replies\":") > 0;
    if (cents != 0)
        world_violated(m->world, "A19: the money on n%u adds up to %" PRId64 ", not to 0: %s", m->i + 1, cents, usage);
    bool agrees = work == audit_number_after(usage, "\"caused\":") - audit_number_after(usage, "\"settled\":");
    for (enum audit_list list = 0; list < LISTS; list++)
        agrees &= sums[list].items == audit_number_after(usage, audit_lists[list].label);
    if (!agrees)
        world_violated(m->world, "A19: n%u lists %" PRId64 " messages and jobs, and counts otherwise: %s", m->i + 1,
                       work, usage);
}

/* --- a single command --- */

static struct audit_usage audit_read_usage(const struct audit *audit)
{
    const char *usage = audit_ask(audit, ".usage");
    return (struct audit_usage){
        .bytes = audit_number_after(usage, "\"bytes\":"),
        .quota = audit_number_after(usage, "\"quota\":"),
        .entities = audit_number_after(usage, "\"entities\":"),
        .failed_jobs = audit_number_after(usage, "\"failed_jobs\":"),
        .waiting = audit_number_after(usage, "\"waiting_messages\":"),
        .turns = audit_number_after(usage, "\"turns\":"),
        .pending_replies = audit_number_after(usage, "\"pending_replies\":"),
        .kept_replies = audit_number_after(usage, "\"kept_replies\":"),
    };
}

/* The command's words, with one blank after each. A garbled command may have any control character for a blank. */
static void audit_read_words(const struct lockstep_command *command, char *ret, size_t capacity)
{
    size_t count = 0;
    for (size_t i = 0; i <= command->payload_bytes && count + 1 < capacity; i++) {
        if (i < command->payload_bytes && command->payload[i] > ' ')
            ret[count++] = (char)command->payload[i];
        else if (count > 0 && ret[count - 1] != ' ')
            ret[count++] = ' ';
    }
    ret[count] = 0;
}

/* The money in the dead letter or in the jobs that the command names for deletion. The text ends with a blank. */
static struct audit_sum audit_find_dropped(const struct audit *audit, const char *text)
{
    const char *blank = strchr(text, ' '), *id = blank != NULL ? blank + 1 : "";
    if (id[0] == 0) return (struct audit_sum){0};
    if (audit_has_start(text, ".drop ")) return audit_add_up(audit, LIST_DEAD_LETTERS, id);
    if (!audit_has_start(text, ".discard ")) return (struct audit_sum){0};
    if (audit_has_start(id, "statements ")) return audit_add_up(audit, LIST_FAILED_JOBS, "");
    struct audit_sum open = audit_add_up(audit, LIST_OPEN_JOBS, id);
    return open.items > 0 ? open : audit_add_up(audit, LIST_FAILED_JOBS, id);
}

int64_t audit_begin(struct audit *audit, const struct lockstep_command *command, bool counts)
{
    struct audit_command *c = &audit->command;
    struct world *world = audit->m->world;
    char text[sizeof c->text];
    if (strcmp(audit->table->name, AUDIT_MACHINE) != 0) return 0;
    audit_read_words(command, text, sizeof text);
    *c = (struct audit_command){.is_open = true,
                                .is_first = counts && command->position > checks_applied_last(world),
                                .kind = command_is_tick(command->kind)         ? AUDIT_TICK
                                        : text[0] != '.'                       ? AUDIT_MESSAGE
                                        : audit_has_start(text, ".configure ") ? AUDIT_CONFIGURE
                                        : audit_has_start(text, ".done ")      ? AUDIT_ANSWER
                                        : audit_has_start(text, ".again ")     ? AUDIT_AGAIN
                                                                               : AUDIT_OTHER,
                                .position = command->position,
                                .time_ns = command->time_ns,
                                .usage = audit_read_usage(audit),
                                .hash = audit->table->hash(audit->machine)};
    strcpy(c->text, text);
    struct audit_sum dropped = audit_find_dropped(audit, text);
    if (c->is_first) world->counts[COUNT_DROPPED] += (uint64_t)dropped.items;
    return dropped.cents;
}

const struct lockstep_command *audit_mark(struct audit *audit, const struct lockstep_command *command)
{
    if (!audit->command.is_open) return command;
    audit->marked = *command;
    audit->marked.resumed_ns = command->resumed_ns / 2 * 2 + (audit->command.kind == AUDIT_AGAIN);
    return &audit->marked;
}

void audit_event(struct audit *audit, struct lockstep_payload name, struct lockstep_payload content)
{
    uint64_t *counts = audit->m->world->counts;
    char title[64], line[1024];
    audit->command.events++;
    if (!audit->command.is_first) return;
    snprintf(title, sizeof title, "%.*s", (int)name.count, (const char *)name.bytes);
    snprintf(line, sizeof line, "%.*s", (int)content.count, (const char *)content.bytes);
    transfers_event(audit, title, line);
    if (strcmp(title, ".dead-letter") != 0) return;
    counts[COUNT_BEYOND_TOTAL] += strstr(line, "cycle") != NULL;
    counts[COUNT_LATE] += strstr(line, "ended or restarted") != NULL;
    counts[COUNT_UNREADABLE] += strstr(line, "no field") != NULL;
}

void audit_answered(struct audit *audit, int32_t code, const void *bytes, size_t count)
{
    audit->command.code = code;
    snprintf(audit->command.reply, sizeof audit->command.reply, "%.*s", (int)count,
             count > 0 ? (const char *)bytes : "");
}

/* Y33: the growth that kept replies may cause above the quota. Their number shows whether they have an eighth of it already. */
static int64_t audit_kept_growth(const struct audit_usage *before, const struct audit_usage *after)
{
    enum { KEPT_BYTES_MIN = 48, KEPT_BYTES_MAX = 256 };
    if (before->kept_replies * KEPT_BYTES_MIN > before->quota / 8) return 0;
    return (after->kept_replies - before->kept_replies) * KEPT_BYTES_MAX;
}

static void audit_check_quota(const struct audit *audit, const struct audit_usage *after)
{
    const struct audit_command *c = &audit->command;
    struct lockstep_hash hash = audit->table->hash(audit->machine);
    bool is_limited = c->usage.bytes > c->usage.quota &&
                      (c->kind == AUDIT_MESSAGE || c->kind == AUDIT_CONFIGURE || c->kind == AUDIT_AGAIN);
    bool has_effect = c->events != 0 || memcmp(&hash, &c->hash, sizeof hash) != 0;
    const char *wrong = NULL;
    if (c->code == LOCKSTEP_OVER_QUOTA && has_effect) wrong = "is refused for the quota, and has had an effect";
    if (c->code == LOCKSTEP_OVER_QUOTA && !is_limited) wrong = "is refused for the quota, and had to pass";
    if (is_limited && after->bytes > c->usage.bytes + audit_kept_growth(&c->usage, after) &&
        after->entities >= c->usage.entities)
        wrong = "grows the state above its quota";
    if (c->kind == AUDIT_ANSWER && c->code != 0 && c->code != LOCKSTEP_ABSENT)
        wrong = "is a worker's answer, and is refused";
    if (wrong != NULL) world_violated(audit->m->world, "A26: a command on n%u %s", audit->m->i + 1, wrong);
}

static void audit_count(const struct audit *audit, const struct audit_usage *after)
{
    const struct audit_command *c = &audit->command;
    struct world *world = audit->m->world;
    uint64_t *counts = world->counts;
    counts[COUNT_WAITED] += after->waiting > c->usage.waiting;
    counts[COUNT_PASSED_QUOTA] += c->kind == AUDIT_ANSWER && c->code == 0 && c->usage.bytes > c->usage.quota;
    counts[COUNT_HELD_TICKS] += c->kind == AUDIT_TICK && after->bytes / 2 > after->quota;
    counts[COUNT_FAILED_JOBS] += after->failed_jobs > c->usage.failed_jobs;
    counts[COUNT_SENT_AGAIN] += c->kind == AUDIT_AGAIN && c->code == 0;
    world->accounts.is_audited = true;
    world->accounts.is_drained |=
        after->quota == AUDIT_QUOTA_LAST && after->waiting == 0 && after->pending_replies == 0;
}

void audit_end(struct audit *audit)
{
    enum {
        AMPLE = 1000
    }; /* with more turns and fewer waiting messages, a tick has the budget for all its work (Y12) */
    struct audit_command *c = &audit->command;
    if (!c->is_open) return;
    struct audit_usage after = audit_read_usage(audit);
    audit_check_quota(audit, &after);
    if (c->is_first) audit_count(audit, &after);
    if (c->kind == AUDIT_TICK && after.turns > AMPLE && c->usage.waiting < AMPLE && after.bytes / 2 <= after.quota)
        audit->tick_ns = c->time_ns;
    if (c->is_first)
        transfers_end(audit, after.pending_replies,
                      audit->m->world->counts[COUNT_TICKS_AFTER_SKIP] == 0 ? audit->tick_ns : 0);
    *c = (struct audit_command){0};
}
