/* SPDX-License-Identifier: Apache-2.0 */
/* marks.c - explores a model of SH10: backups make rounds while a message is delivered, a bucket moves, and a shard is added or removed.
 * This is not the real code. Each function names the code that it stands for; change both together. README.md lists the simplifications. */
#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "tests/model/explore/intern.h"

enum { SHARDS = 3, BACKUPS = 2 };
enum { UNKNOWN, ACTIVE, REMOVED };
enum { AWAY, SERVED, OFFERED };
enum kind { NOTHING, DELIVER, CONFIRM, IMPORT, SETTLE, LEARN, TEACH };

/* Shard 1 sends a message to shard 0, which has the bucket at first. All fields are bytes, so equal worlds have equal bytes. */
struct state {
    uint8_t known[SHARDS]; /* all UNKNOWN = the cluster is no shard */
    uint8_t sent, confirmed, handled, bucket, epoch, peer;
};

struct world {
    struct shard {
        struct state now, cut;
        uint8_t mark;
    } shards[SHARDS];
    struct request { /* may arrive at any later time, and again, until a relay reads another */
        uint8_t kind, from, to, mark, epoch, known[SHARDS];
    } request;
    struct backup {
        uint8_t step, mark, known[SHARDS];
        struct state point[SHARDS];
    } backups[BACKUPS];
    uint8_t operator_step, operator_mark;
};

enum plant {
    PLANT_NONE /* or the kind that carries no mark */,
    PLANT_CUT_AFTER = TEACH + 1,
    PLANT_ANY_MARK,
    PLANT_OLD_LIST
};

static const char ORPHAN[] = "a message is handled but not sent, or confirmed but not handled",
                  BUCKET[] = "the bucket is lost, or has an older copy that is served",
                  SHARD[] = "the point lacks a shard that it knows";

static const struct search {
    const char *name;
    uint8_t messages, moves, backups;
    enum { KEEPS, ADDS, REMOVES } change; /* shard 2 is added; shard 0 is removed */
    unsigned plant;
    const char *finds;
} searches[] = {
    {"message-and-move", 1, 1, 1, KEEPS, PLANT_NONE, NULL},
    {"two-backups", 1, 0, 2, KEEPS, PLANT_NONE, NULL},
    {"added-shard", 0, 2, 1, ADDS, PLANT_NONE, NULL},
    {"removed-shard", 0, 1, 1, REMOVES, PLANT_NONE, NULL},
    /* Planted bugs, each of which must break the named rule. */
    {"deliver-carries-no-mark", 1, 0, 1, KEEPS, DELIVER, ORPHAN},
    {"confirm-carries-no-mark", 1, 0, 1, KEEPS, CONFIRM, ORPHAN},
    {"import-carries-no-mark", 0, 1, 1, KEEPS, IMPORT, BUCKET},
    {"settle-carries-no-mark", 0, 1, 1, KEEPS, SETTLE, BUCKET},
    {"learn-carries-no-mark", 0, 1, 1, REMOVES, LEARN, BUCKET},
    {"teach-carries-no-mark", 0, 1, 1, REMOVES, TEACH, BUCKET},
    {"cut-after-the-command", 1, 0, 1, KEEPS, PLANT_CUT_AFTER, ORPHAN},
    {"any-higher-mark-counts", 1, 0, 2, KEEPS, PLANT_ANY_MARK, ORPHAN},
    {"new-shard-is-ignored", 0, 0, 1, ADDS, PLANT_OLD_LIST, SHARD},
};

static const struct search *search;
static const char *broken; /* the rule; NULL = none */

static void marks_merge(uint8_t to[SHARDS], const uint8_t from[SHARDS])
{
    for (unsigned i = 0; i < SHARDS; i++) to[i] = MAX(to[i], from[i]);
}

/* shards_raise_mark(). Returns whether the mark has risen. */
static bool marks_raise(struct shard *shard, enum kind kind, uint8_t mark)
{
    if (mark <= shard->mark || (kind != NOTHING && search->plant == kind)) return false;
    shard->mark = mark;
    shard->cut = shard->now;
    return true;
}

/* shards_origin() and shards_describe_map() */
static void marks_write_request(struct world *w, enum kind kind, unsigned from, unsigned to, uint8_t epoch)
{
    w->request = (struct request){(uint8_t)kind, (uint8_t)from, (uint8_t)to, w->shards[from].mark, epoch, {0}};
    if (kind == LEARN) marks_merge(w->request.known, w->shards[from].now.known);
}

/* --- the events. An event that is not possible changes nothing. --- */

static void marks_send(struct world *w, unsigned from, unsigned to)
{
    if (from == 1 && to == 0) w->shards[1].now.sent = search->messages;
}

static void marks_give(struct world *w, unsigned from, unsigned to)
{
    struct state *own = &w->shards[from].now;
    if (own->bucket != SERVED || own->epoch == search->moves || from == to || own->known[to] != ACTIVE) return;
    own->bucket = OFFERED;
    own->epoch++;
    own->peer = (uint8_t)to;
}

static void marks_read(struct world *w, unsigned from, unsigned to)
{
    const struct state *own = &w->shards[from].now;
    if (own->sent > own->confirmed && to == 0) marks_write_request(w, DELIVER, from, to, 0);
}

static void marks_read_chunk(struct world *w, unsigned from, unsigned to)
{
    const struct state *own = &w->shards[from].now;
    if (own->bucket == OFFERED && own->peer == to) marks_write_request(w, IMPORT, from, to, own->epoch);
}

static void marks_gossip(struct world *w, unsigned from, unsigned to)
{
    if (memcmp(w->shards[from].now.known, w->shards[to].now.known, SHARDS) > 0 &&
        w->shards[from].now.known[from] != UNKNOWN)
        marks_write_request(w, LEARN, from, to, 0);
}

/* shards_check_origin() and shards_learn_map(). is_answered  the relay gets the next request */
static void marks_carry(struct world *w, unsigned to, unsigned is_answered)
{
    const struct request request = w->request;
    struct shard *shard = &w->shards[to];
    struct state *own = &shard->now;
    if (request.kind == NOTHING || request.to != to || own->known[to] == UNKNOWN) return;
    const bool has_risen = marks_raise(shard, request.kind, request.mark);
    own->handled |= request.kind == DELIVER;
    own->confirmed |= request.kind == CONFIRM;
    if (request.kind == IMPORT && request.epoch > own->epoch) own->bucket = SERVED, own->epoch = request.epoch;
    if (request.kind == SETTLE && request.epoch == own->epoch) own->bucket = AWAY;
    marks_merge(own->known, request.known);
    if (has_risen && search->plant == PLANT_CUT_AFTER) shard->cut = *own;
    if (is_answered && (request.kind == DELIVER || request.kind == IMPORT))
        marks_write_request(w, request.kind + 1u, to, request.from, request.epoch);
}

/* group_add() tells the old shards, and then the new one. group_remove() reads all marks when shard 0 is empty, and then tells all, shard 0 last. */
static void marks_operate(struct world *w, unsigned number, unsigned unused)
{
    struct shard *shard = &w->shards[number];
    const unsigned step = w->operator_step;
    (void)unused;
    if (search->change == KEEPS || (step + (search->change == REMOVES)) % SHARDS != number ||
        step == (search->change == ADDS ? 1 : 2) * SHARDS)
        return;
    if (search->change == ADDS) {
        memset(shard->now.known, ACTIVE, SHARDS);
    } else if (step < SHARDS) {
        if (w->shards[0].now.bucket != AWAY) return;
        w->operator_mark = MAX(w->operator_mark, shard->mark);
    } else {
        (void)marks_raise(shard, TEACH, w->operator_mark);
        shard->now.known[0] = REMOVED;
    }
    w->operator_step++;
}

/* What `shard rejoin` would find. */
static void marks_judge(const struct backup *backup)
{
    uint8_t known[SHARDS] = {0}, last_epoch = 0, first_served = UINT8_MAX;
    int held_epoch = -1;
    for (const struct state *state = backup->point; state < backup->point + SHARDS; state++)
        marks_merge(known, state->known);
    for (unsigned i = 0; i < SHARDS; i++) {
        const struct state *state = &backup->point[i];
        if (known[i] != ACTIVE) continue;
        if (state->known[i] == UNKNOWN) broken = SHARD;
        if (state->bucket != AWAY) held_epoch = MAX(held_epoch, state->epoch);
        if (state->bucket == SERVED) first_served = MIN(first_served, state->epoch);
        last_epoch = MAX(last_epoch, state->epoch);
    }
    if (held_epoch != last_epoch || first_served < last_epoch) broken = BUCKET;
    if (backup->point[1].confirmed > backup->point[0].handled || backup->point[0].handled > backup->point[1].sent)
        broken = ORPHAN;
}

/* group_read_marks() and group_raise_marks(). The shards are raised in any order. A round that has ended has only its step left. */
static void marks_back_up(struct world *w, unsigned number, unsigned which)
{
    struct backup *backup = &w->backups[which];
    struct shard *shard = &w->shards[number];
    const struct backup ended = {.step = SHARDS + 1};
    if (which >= search->backups || backup->step > SHARDS) return;
    if (backup->step < SHARDS) {
        if (backup->step != number) return;
        backup->step++;
        if (number > 0 && backup->known[number] != ACTIVE) return;
        marks_merge(backup->known, shard->now.known);
        backup->mark = MAX(backup->mark, (uint8_t)(shard->mark + 1));
        if (shard->now.known[number] == UNKNOWN) *backup = ended;
        return;
    }
    if (backup->known[number] != ACTIVE || backup->point[number].known[number] != UNKNOWN) return;
    (void)marks_raise(shard, NOTHING, backup->mark);
    backup->point[number] = shard->cut;
    const bool is_void =
        (shard->mark != backup->mark && search->plant != PLANT_ANY_MARK) ||
        (shard->now.known[2] != UNKNOWN && backup->known[2] == UNKNOWN && search->plant != PLANT_OLD_LIST);
    for (unsigned i = 0; i < SHARDS && !is_void; i++)
        if (backup->known[i] == ACTIVE && backup->point[i].known[i] == UNKNOWN) return;
    if (!is_void) marks_judge(backup);
    *backup = ended;
}

static const struct event {
    void (*run)(struct world *w, unsigned shard, unsigned second);
    unsigned seconds;
} events[] = {{marks_send, SHARDS},   {marks_give, SHARDS}, {marks_read, SHARDS}, {marks_read_chunk, SHARDS},
              {marks_gossip, SHARDS}, {marks_carry, 2},     {marks_operate, 1},   {marks_back_up, BACKUPS}};

/* Returns whether the result is the expected one. */
static bool marks_search(void)
{
    struct world w = {.shards[0].now.bucket = SERVED};
    struct intern worlds = {0};
    const unsigned first_shards = search->change == ADDS ? 2 : SHARDS;
    bool is_new;
    broken = NULL;
    for (unsigned i = 0; i < first_shards; i++) memset(w.shards[i].now.known, ACTIVE, first_shards);
    (void)intern_add(&worlds, &w, sizeof w, &is_new);
    for (uint32_t next = 0; next < worlds.count && broken == NULL; next++) {
        const void *from = intern_get(&worlds, next).bytes;
        for (const struct event *event = events; event < events + sizeof events / sizeof *events; event++)
            for (unsigned choice = 0; choice < SHARDS * event->seconds; choice++) {
                event->run(memcpy(&w, from, sizeof w), choice % SHARDS, choice / SHARDS);
                if (memcmp(&w, from, sizeof w) != 0) (void)intern_add(&worlds, &w, sizeof w, &is_new);
            }
    }
    printf("%-28s %9u states  %s%s\n", search->name, worlds.count,
           broken == search->finds ? "" : "FAILED: ", broken != NULL ? broken : "the rules hold");
    intern_clear(&worlds);
    return broken == search->finds;
}

int main(void)
{
    unsigned failed = 0;
    for (search = searches; search < searches + sizeof searches / sizeof *searches; search++) failed += !marks_search();
    return failed > 0;
}
