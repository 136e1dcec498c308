/* SPDX-License-Identifier: Apache-2.0 */
/* script_runner.c - see script_runner.h. */
#include "cli/kit/script_runner.h"

#include <ctype.h>
#include <stdlib.h>

#include "base/text.h"

enum { TICKS_DEFAULT = 1000 };

/* --- lines --- */

enum line_kind { LINE_QUERY, LINE_JUMP, LINE_WAIT, LINE_WORK, LINE_OPERATOR, LINE_COMMAND };
static const char *const line_marks[] = {[LINE_QUERY] = "?",     [LINE_JUMP] = "++",     [LINE_WAIT] = "+",
                                         [LINE_WORK] = ".work ", [LINE_OPERATOR] = "! ", [LINE_COMMAND] = ""};

struct line {
    enum line_kind kind;
    char client[COMMAND_CLIENT_BYTES_MAX];
    uint64_t duration_ns;
    struct buffer payload;
};

char *line_read(FILE *file, char **scratch)
{
    size_t space_bytes = 0;
    free(*scratch);
    *scratch = NULL;
    ssize_t bytes = getline(scratch, &space_bytes, file);
    if (bytes < 0) return NULL;
    while (bytes > 0 && isspace((unsigned char)(*scratch)[bytes - 1])) (*scratch)[--bytes] = 0;
    char *line = *scratch + text_mark_bytes(*scratch, (size_t)bytes);
    line += strspn(line, " \t");
    if (line[0] == '#') line[0] = 0;
    return line;
}

static bool line_parse_hex(const char *text, struct buffer *payload, char *why)
{
    for (; *(text += strspn(text, " ")) != 0; text += 2) {
        if (!isxdigit((unsigned char)text[0]) || !isxdigit((unsigned char)text[1]))
            return why_say(why, "after %%, write two hexadecimal digits for each byte");
        uint8_t byte = (uint8_t)strtoul((char[]){text[0], text[1], 0}, NULL, 16);
        kit_append(payload, BYTES_OF(byte));
    }
    return true;
}

/* The caller closes ret->payload, also after a failure. */
static bool line_parse(const struct subject *subject, const char *text, struct line *ret, char *why)
{
    *ret = (struct line){0};
    if (text_is_utf16(text, strlen(text))) return why_say(why, TEXT_UTF16_ERROR);
    if (text[0] == '@') {
        size_t bytes = strcspn(++text, " ");
        if (bytes < sizeof ret->client) memcpy(ret->client, text, bytes);
        if (!text_is_name(ret->client)) return why_say(why, "after @, write the name of a client; " TEXT_NAME_FORM);
        text += bytes + strspn(text + bytes, " ");
    }
    while (strncmp(text, line_marks[ret->kind], strlen(line_marks[ret->kind])) != 0) ret->kind++;
    text += strlen(line_marks[ret->kind]);
    text += strspn(text, " ");
    if (ret->kind == LINE_JUMP || ret->kind == LINE_WAIT)
        return text_parse_duration(text, &ret->duration_ns) || why_say(why, "after +, write " TEXT_DURATION_FORM);
    if (ret->kind == LINE_QUERY && !subject->facts.has_query) return why_say(why, "the machine has no query()");
    if (text[0] == '%') return line_parse_hex(text + 1, &ret->payload, why);
    if (subject->facts.type_count == 0) {
        kit_append(&ret->payload, word_of(text));
        return ret->kind != LINE_WORK || why_say(why, "only entities have jobs");
    }
    char *command = entity_text_from_line(text, why);
    if (command == NULL) return false;
    kit_append(&ret->payload, word_of(command));
    free(command);
    return true;
}

bool line_check(const struct subject *subject, const char *text, char why[WHY_BYTES])
{
    struct line line;
    bool is_right = line_parse(subject, text, &line, why);
    buffer_close(&line.payload);
    return is_right;
}

/* --- entries --- */

bool entries_send(struct guest *guest, const struct entry *first, size_t count)
{
    if (first->kind == ENTRY_QUERY) return guest_query_as(guest, first->client, word_of_buffer(&first->payload));
    for (const struct entry *entry = first; entry < first + count; entry++)
        if (entry->kind != ENTRY_QUERY && !guest_add_command(guest, entry->kind, entry->entity, entry->client,
                                                             entry->stamp, word_of_buffer(&entry->payload)))
            return false;
    return guest_apply(guest);
}

struct parcel entry_result(const struct entry *entry)
{
    return parcel_first(word_of_buffer(&entry->result));
}

bool entry_find_circle(const struct entry *entry, struct dead_letter_line *ret)
{
    struct word events = entry_result(entry).body;
    for (struct parcel event; parcel_take(&events, &event);)
        if (word_is(event.head, ".dead-letter") && dead_letter_line_read(event.body, ret) &&
            memmem(ret->why.text, ret->why.bytes, "look for a circle", strlen("look for a circle")) != NULL)
            return true;
    return false;
}

/* --- playing --- */

static bool player_enter_for(struct player *player, int32_t kind, uint64_t entity, struct word payload)
{
    player->now.position += kind != ENTRY_QUERY;
    struct entry entry = {.kind = kind, .entity = entity, .stamp = player->now};
    if (kind == LOCKSTEP_FROM_CLIENT || kind == ENTRY_QUERY) strcpy(entry.client, player->client);
    kit_append(&entry.payload, payload);
    if (!entries_send(&player->guest, &entry, 1)) {
        buffer_close(&entry.payload);
        return false;
    }
    kit_append(&entry.result, player->guest.answer);
    entry.state = player->guest.state;
    kit_append(&player->history, BYTES_OF(entry));
    if (player->subject->facts.type_count > 0 && entry_find_circle(&entry, &(struct dead_letter_line){0})) {
        player->has_circle = true;
        player->ticks_left = 0; /* a timer may begin the circle again and again */
    }
    return true;
}

static bool player_enter(struct player *player, int32_t kind, struct word payload)
{
    return player_enter_for(player, kind, 0, payload);
}

static bool player_tick(struct player *player)
{
    player->tick_ns = player->now.time_ns;
    player->has_tick_failed =
        !player_enter(player, player->has_tick_failed ? LOCKSTEP_TICK_AFTER_SKIP : LOCKSTEP_TICK, NO_BYTES);
    return !player->has_tick_failed;
}

/* After a tick, the machine asks for the next tick a nanosecond later at the earliest. */
bool player_has_waiting(struct player *player)
{
    return player->subject->facts.type_count > 0 && player->guest.state.due_ns <= player->now.time_ns + 1 &&
           guest_usage(&player->guest, "waiting_messages") > 0;
}

/* The clock does not move, so no further timer becomes due, and the loop has an end. */
static bool player_deliver(struct player *player)
{
    for (bool has_changed = true; has_changed && !player->leaves_waiting && player_has_waiting(player);) {
        struct lockstep_hash before = player->guest.state.hash;
        if (!player_tick(player)) return false;
        has_changed = !word_equal(BYTES_OF(before), BYTES_OF(player->guest.state.hash));
    }
    return player->guest.pid != 0;
}

/* M9: as in a cluster, a machine that asks for a time before the last tick gets a tick a second. */
static uint64_t player_due_ns(const struct player *player)
{
    uint64_t due_ns = player->guest.state.due_ns;
    return due_ns > player->tick_ns ? due_ns : player->tick_ns + LOCKSTEP_SECONDS(1);
}

static bool player_wait(struct player *player, uint64_t duration_ns, bool jumps)
{
    uint64_t *time_ns = &player->now.time_ns;
    uint64_t end_ns = duration_ns < INT64_MAX - *time_ns ? *time_ns + duration_ns : INT64_MAX;
    if (jumps && end_ns > *time_ns) player->now.resumed_ns = end_ns;
    while (player_due_ns(player) <= end_ns) {
        if (jumps || player->ticks_left == 0) *time_ns = end_ns;
        if (*time_ns < player_due_ns(player)) *time_ns = player_due_ns(player);
        player->ticks_left -= player->ticks_left > 0;
        if (!player_tick(player) || !player_deliver(player)) return false;
    }
    *time_ns = end_ns;
    return true;
}

/* A job's id depends on the jobs before it. `.work` names no id, so the line stays right when lines before it are removed. */
static bool player_work(struct player *player, struct word reply)
{
    struct word queue = word_split(&reply, ' ');
    struct buffer take = {0}, done = {0};
    struct job_line job;
    kit_print(&take, ".take %.*s", WORD_WHOLE(queue));
    bool is_alive = player_enter(player, LOCKSTEP_FROM_CLIENT, word_of_buffer(&take));
    if (is_alive && job_line_read(parcel_first(player->guest.answer).head, &job)) {
        kit_print(&done, ".done %.*s %.*s", WORD_WHOLE(job.id), WORD_WHOLE(reply));
        is_alive = player_enter(player, LOCKSTEP_FROM_CLIENT, word_of_buffer(&done));
    }
    buffer_close(&done);
    buffer_close(&take);
    return is_alive;
}

bool player_play(struct player *player, const char *text)
{
    char why[WHY_BYTES];
    struct line line;
    bool is_alive = true;
    if (line_parse(player->subject, text, &line, why)) {
        struct word payload = word_of_buffer(&line.payload);
        strcpy(player->client, line.client);
        if (line.kind == LINE_QUERY) is_alive = player_enter(player, ENTRY_QUERY, payload);
        if (line.kind == LINE_COMMAND) is_alive = player_enter(player, LOCKSTEP_FROM_CLIENT, payload);
        if (line.kind == LINE_OPERATOR)
            is_alive = player_enter_for(player, LOCKSTEP_FROM_CLIENT, LOCKSTEP_ENTITY_OPERATOR, payload);
        if (line.kind == LINE_WORK) is_alive = player_work(player, payload);
    }
    buffer_close(&line.payload);
    return is_alive && player_deliver(player) && player_wait(player, line.duration_ns, line.kind == LINE_JUMP);
}

bool player_revive(struct player *player)
{
    const struct entry *history = ITEMS(struct entry, player->history);
    bool is_alive = guest_start(&player->guest, player->subject, (struct guest_setup){0});
    for (size_t i = 0; is_alive && i < ITEM_COUNT(struct entry, player->history); i++)
        is_alive = history[i].kind == ENTRY_QUERY || entries_send(&player->guest, &history[i], 1);
    return is_alive;
}

bool player_open(struct player *player, const struct subject *subject)
{
    *player = (struct player){.subject = subject, .now.time_ns = PLAYER_START_NS, .ticks_left = TICKS_DEFAULT};
    return player_revive(player);
}

bool player_open_test(struct player *player, const struct subject *subject)
{
    return player_open(player, subject) &&
           (subject->facts.type_count == 0 || player_play(player, "! .limits messages=100000"));
}

void player_close(struct player *player)
{
    struct entry *history = ITEMS(struct entry, player->history);
    for (size_t i = 0; i < ITEM_COUNT(struct entry, player->history); i++) {
        buffer_close(&history[i].payload);
        buffer_close(&history[i].result);
    }
    buffer_close(&player->history);
    guest_stop(&player->guest);
}
