/* SPDX-License-Identifier: Apache-2.0 */
/* shards.c - explores a model of SH2, SH3 and SH7: three shards, and two buckets that move and send each other messages.
 * Each command that a relay could ever have read may arrive at any later time, any number of times, or never.
 * This is not the real code. Each function names the code in runtime that it stands for; change both together.
 * README.md lists the rules and the model's simplifications. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "tests/model/explore/intern.h"

enum { SHARDS = 3, BUCKETS = 2, CHUNKS = 2, MOVES_MAX = 5, MESSAGES_MAX = 4, EPOCHS = 2 * MOVES_MAX + 1 };

enum state { AWAY, SERVED, PACKING, OFFERED, RECEIVING, UNPACKING };
/* The reply to Import: a decision, nothing, or ASKS plus the index of a chunk. */
enum reply { TAKEN, DECLINED, SILENT, ASKS };
/* What the receiver meets during an Import. */
enum luck { LUCK_GOOD, LUCK_DECLINES, LUCK_CLOCK_BEHIND, LUCK_MANY_OLD_CHUNKS };

struct hint {
    uint8_t shard, epoch;
};

/* struct bucket: a shard's record of a bucket. */
struct record {
    uint8_t state, epoch, peer, decision;
    struct hint hint;
    uint8_t chunk_count, chunks[CHUNKS]; /* see model_chunk() */
};

/* The Import commands of a move, and the Settle commands that they have led to. */
struct offer {
    uint8_t epoch, giver, receiver;
    uint8_t decisions; /* a bit for TAKEN, and a bit for DECLINED */
};

/* The rows of a bucket, for its pair with the other bucket. A message is its place in the order of sending, from 1. */
struct contents {
    uint8_t sent, confirmed, handled;
    uint8_t outbox[MESSAGES_MAX]; /* by number; confirmed messages stay here, for old Deliver commands */
    uint8_t waiting[MESSAGES_MAX + 1];
    uint8_t told, heard; /* messages that the bucket's entity has sent, and has handled */
};

struct bucket {
    struct record at[SHARDS];
    struct contents contents;
    struct offer offers[MOVES_MAX];
    uint8_t offer_count;
    uint8_t hints[EPOCHS]; /* a bit for each shard that any hint has named with this epoch */
};

/* All fields are bytes, so equal worlds have equal bytes. */
struct world {
    struct bucket buckets[BUCKETS];
};

enum plant {
    PLANT_NONE,
    PLANT_LOWER_NUMBER,
    PLANT_HIGHER_NUMBER,
    PLANT_CONFIRM_ALL,
    PLANT_SHORTCUT,
    PLANT_WAITING,
    PLANT_COUNT_STAYS,
    PLANT_SETTLE_EPOCH,
    PLANT_DECIDES_AGAIN,
    PLANT_LOWER_IS_NEW,
    PLANT_LOWER_IS_DECLINED,
    PLANT_OFFER_BLOCKS,
    PLANT_ANY_CHUNK,
    PLANT_DECLINE_EPOCH,
    PLANT_NO_REDIRECT,
    PLANT_ANY_HINT,
};

static const char TWO_OWNERS[] = "a bucket has two owners", LOST[] = "a bucket's data is lost",
                  TWICE[] = "a message is handled twice",
                  OVERTAKES[] = "a message is handled before an earlier message",
                  REFUSED[] = "an import asks for a rejoin", CORRUPT[] = "a sound bucket is declined as corrupt",
                  STUCK[] = "the relays cannot finish";

static const struct search {
    const char *name;
    uint8_t moves[BUCKETS], messages[BUCKETS]; /* of each bucket, and from each bucket */
    bool is_long;
    enum plant plant;
    const char *finds;
} searches[] = {
    {"one-bucket", {3, 0}, {0, 0}, false, PLANT_NONE, NULL},
    {"sender-moves", {2, 0}, {3, 0}, false, PLANT_NONE, NULL},
    {"receiver-moves", {0, 2}, {3, 0}, false, PLANT_NONE, NULL},
    {"both-move", {1, 1}, {2, 0}, false, PLANT_NONE, NULL},
    {"both-send", {1, 1}, {2, 1}, true, PLANT_NONE, NULL},
    {"four-moves", {4, 0}, {0, 0}, true, PLANT_NONE, NULL},
    {"three-moves", {0, 3}, {2, 0}, true, PLANT_NONE, NULL},
    {"sender-returns", {2, 1}, {2, 0}, true, PLANT_NONE, NULL},
    {"receiver-returns", {1, 2}, {2, 0}, true, PLANT_NONE, NULL},
    /* Planted bugs, each of which must break the named rule. */
    {"lower-number-is-handled", {0, 1}, {1, 0}, false, PLANT_LOWER_NUMBER, TWICE},
    {"higher-number-is-handled", {0, 1}, {2, 0}, false, PLANT_HIGHER_NUMBER, OVERTAKES},
    {"confirm-deletes-all", {0, 1}, {1, 0}, false, PLANT_CONFIRM_ALL, STUCK},
    {"shortcut-ignores-outbox", {0, 1}, {2, 0}, false, PLANT_SHORTCUT, OVERTAKES},
    {"outbox-ignores-waiting", {0, 1}, {2, 0}, false, PLANT_WAITING, OVERTAKES},
    {"count-is-not-moved", {0, 2}, {1, 0}, false, PLANT_COUNT_STAYS, TWICE},
    {"settle-of-any-epoch", {2, 0}, {0, 0}, false, PLANT_SETTLE_EPOCH, LOST},
    {"receiver-decides-again", {1, 0}, {0, 0}, false, PLANT_DECIDES_AGAIN, TWO_OWNERS},
    {"lower-epoch-is-new", {2, 0}, {0, 0}, false, PLANT_LOWER_IS_NEW, TWO_OWNERS},
    {"lower-epoch-is-declined", {2, 0}, {0, 0}, false, PLANT_LOWER_IS_DECLINED, TWO_OWNERS},
    {"own-offer-blocks-import", {2, 0}, {0, 0}, false, PLANT_OFFER_BLOCKS, REFUSED},
    {"chunk-of-any-index", {1, 0}, {0, 0}, false, PLANT_ANY_CHUNK, CORRUPT},
    {"decline-keeps-epoch", {0, 3}, {1, 0}, false, PLANT_DECLINE_EPOCH, STUCK},
    {"moved-is-ignored", {0, 2}, {1, 0}, false, PLANT_NO_REDIRECT, STUCK},
    {"older-hint-replaces", {0, 1}, {1, 0}, false, PLANT_ANY_HINT, STUCK},
};

static const struct search *search;
static const char *broken; /* the rule; NULL = none */

static bool model_has(enum plant plant)
{
    return search->plant == plant;
}

/* --- moves.c ---------------------------------------------------------------------------------------------------- */

/* A chunk says which packing has made it, and its index. */
static uint8_t model_chunk(unsigned move, unsigned index)
{
    return (uint8_t)(1 + move * CHUNKS + index);
}

static bool model_has_chunks_of(const struct record *r, unsigned move)
{
    for (unsigned i = 0; i < CHUNKS; i++)
        if (r->chunks[i] != model_chunk(move, i)) return false;
    return true;
}

static void model_drop_chunks(struct record *r)
{
    r->chunk_count = 0;
    memset(r->chunks, 0, sizeof r->chunks);
}

/* bucket_set_hint() */
static void model_set_hint(struct record *r, unsigned shard, unsigned epoch)
{
    if (epoch >= r->hint.epoch) r->hint = (struct hint){(uint8_t)shard, (uint8_t)epoch};
}

/* bucket_begin() and bucket_set_hint() */
static void model_begin(struct record *r, enum state state, const struct offer *offer)
{
    *r = (struct record){.state = (uint8_t)state,
                         .epoch = offer->epoch,
                         .peer = state == PACKING ? offer->receiver : offer->giver,
                         .hint = r->hint};
    model_set_hint(r, offer->receiver, offer->epoch);
}

/* moves_give_one() */
static void model_give(struct world *w, unsigned b, unsigned shard, unsigned receiver)
{
    struct bucket *bucket = &w->buckets[b];
    struct record *r = &bucket->at[shard];
    if (r->state != SERVED || receiver == shard || bucket->offer_count == search->moves[b]) return;
    model_begin(r, PACKING, &(struct offer){.epoch = (uint8_t)(r->epoch + 1), .receiver = (uint8_t)receiver});
}

/* moves_advance() */
static void model_advance(struct world *w, unsigned b, unsigned shard, unsigned unused)
{
    struct bucket *bucket = &w->buckets[b];
    struct record *r = &bucket->at[shard];
    (void)unused;
    if (r->state == PACKING) {
        for (; r->chunk_count < CHUNKS; r->chunk_count++)
            r->chunks[r->chunk_count] = model_chunk(bucket->offer_count, r->chunk_count);
        bucket->offers[bucket->offer_count++] = (struct offer){r->epoch, (uint8_t)shard, r->peer, 0};
        if (model_has(PLANT_COUNT_STAYS)) bucket->contents.handled = 0;
        r->state = OFFERED;
    } else if (r->state == UNPACKING) {
        if (!model_has_chunks_of(r, bucket->offer_count - 1u)) broken = LOST;
        model_drop_chunks(r);
        r->state = SERVED;
    } else if (r->state == AWAY) {
        model_drop_chunks(r);
    }
}

/* The start of import_run(): the decision that a shard repeats; SILENT = it has made none. */
static enum reply model_decision(const struct record *r, const struct offer *offer)
{
    if (offer->epoch < r->epoch && r->state == AWAY && model_has(PLANT_LOWER_IS_NEW)) return SILENT;
    if (offer->epoch < r->epoch) return model_has(PLANT_LOWER_IS_DECLINED) ? DECLINED : TAKEN;
    if (offer->epoch > r->epoch || r->state == RECEIVING) return SILENT;
    return r->state == AWAY && model_has(PLANT_DECIDES_AGAIN) ? SILENT : r->decision;
}

/* import_decide() */
static enum reply model_decide(struct record *r, struct offer *offer, enum reply decision)
{
    r->decision = (uint8_t)decision;
    r->state = decision == TAKEN ? UNPACKING : AWAY;
    model_set_hint(r, decision == TAKEN ? offer->receiver : r->peer, offer->epoch + (decision == TAKEN ? 0u : 1u));
    offer->decisions |= (uint8_t)(1 << decision);
    return decision;
}

/* import_run() and import_chunk() */
static unsigned model_import(struct bucket *bucket, unsigned move, unsigned index, enum luck luck)
{
    if (move >= bucket->offer_count) return SILENT;
    struct offer *offer = &bucket->offers[move];
    struct record *r = &bucket->at[offer->receiver];
    if (offer->epoch == r->epoch && r->peer != offer->giver) broken = REFUSED;
    if (model_decision(r, offer) != SILENT) return model_decision(r, offer);
    if (offer->epoch != r->epoch || r->state != RECEIVING) {
        if (r->state != AWAY && (r->state != OFFERED || model_has(PLANT_OFFER_BLOCKS))) broken = REFUSED;
        r->state = AWAY;
        if (r->chunk_count > 0 && luck == LUCK_MANY_OLD_CHUNKS) return ASKS;
        model_begin(r, RECEIVING, offer);
    }
    if (luck == LUCK_DECLINES) return model_decide(r, offer, DECLINED);
    if ((index == r->chunk_count || model_has(PLANT_ANY_CHUNK)) && r->chunk_count < CHUNKS)
        r->chunks[r->chunk_count++] = model_chunk(move, index);
    if (r->chunk_count < CHUNKS) return ASKS + r->chunk_count;
    if (luck == LUCK_CLOCK_BEHIND) return SILENT;
    if (!model_has_chunks_of(r, move)) broken = CORRUPT;
    return model_decide(r, offer, TAKEN);
}

static void model_import_chunk(struct world *w, unsigned b, unsigned move, unsigned index)
{
    (void)model_import(&w->buckets[b], move, index, LUCK_GOOD);
}

static void model_import_declined(struct world *w, unsigned b, unsigned move, unsigned index)
{
    (void)model_import(&w->buckets[b], move, index, LUCK_DECLINES);
}

static void model_import_early(struct world *w, unsigned b, unsigned move, unsigned index)
{
    (void)model_import(&w->buckets[b], move, index, LUCK_CLOCK_BEHIND);
}

static void model_import_slowly(struct world *w, unsigned b, unsigned move, unsigned index)
{
    (void)model_import(&w->buckets[b], move, index, LUCK_MANY_OLD_CHUNKS);
}

/* moves_settle() */
static void model_settle(struct world *w, unsigned b, unsigned move, unsigned decision)
{
    const struct offer *offer = &w->buckets[b].offers[move];
    struct record *r = &w->buckets[b].at[offer->giver];
    if ((offer->decisions >> decision & 1) == 0 || r->state != OFFERED || r->peer != offer->receiver) return;
    if (r->epoch != offer->epoch && !model_has(PLANT_SETTLE_EPOCH)) return;
    r->decision = (uint8_t)decision;
    r->state = decision == TAKEN ? AWAY : UNPACKING;
    if (decision == TAKEN) return;
    if (!model_has(PLANT_DECLINE_EPOCH)) r->epoch++;
    model_set_hint(r, offer->giver, r->epoch);
}

/* --- dispatcher.c, waiting.c and outbox.c. Messages go from the bucket `b` to the other bucket. -------------------- */

static bool model_serves(const struct world *w, unsigned b, unsigned shard)
{
    return w->buckets[b].at[shard].state == SERVED;
}

static void model_take_turn(struct world *w, unsigned b, unsigned message)
{
    unsigned expected = ++w->buckets[!b].contents.heard;
    if (message != expected) broken = message < expected ? TWICE : OVERTAKES;
}

/* outbox_must_take() */
static bool model_needs_outbox(const struct world *w, unsigned b, unsigned shard)
{
    const struct contents *c = &w->buckets[b].contents;
    return !model_serves(w, !b, shard) || (c->sent != c->confirmed && !model_has(PLANT_SHORTCUT));
}

/* dispatcher_drain() and dispatcher_keep() */
static void model_tell(struct world *w, unsigned b, unsigned shard, unsigned lacks_budget)
{
    struct contents *c = &w->buckets[b].contents;
    if (!model_serves(w, b, shard) || c->told == search->messages[b]) return;
    bool needs_outbox = model_needs_outbox(w, b, shard), has_waiting = c->waiting[0] != 0;
    c->told++;
    if (needs_outbox && (!has_waiting || model_has(PLANT_WAITING)))
        c->outbox[c->sent++] = c->told;
    else if (lacks_budget || has_waiting)
        c->waiting[strlen((const char *)c->waiting)] = c->told;
    else
        model_take_turn(w, b, c->told);
}

/* waiting_deliver_first() */
static void model_end_waiting(struct world *w, unsigned b, unsigned shard, unsigned unused)
{
    struct contents *c = &w->buckets[b].contents;
    uint8_t message = c->waiting[0];
    (void)unused;
    if (!model_serves(w, b, shard) || message == 0) return;
    memmove(c->waiting, c->waiting + 1, MESSAGES_MAX);
    if (model_needs_outbox(w, b, shard))
        c->outbox[c->sent++] = message;
    else
        model_take_turn(w, b, message);
}

/* outbox_take_batch(), for the number index + 1 */
static void model_deliver(struct world *w, unsigned b, unsigned shard, unsigned index)
{
    const struct contents *c = &w->buckets[b].contents;
    uint8_t *handled = &w->buckets[!b].contents.handled;
    if (index >= c->sent || !model_serves(w, !b, shard)) return;
    if (index != *handled && !model_has(index < *handled ? PLANT_LOWER_NUMBER : PLANT_HIGHER_NUMBER)) return;
    *handled = (uint8_t)(index + 1);
    model_take_turn(w, b, c->outbox[index]);
}

/* outbox_confirm_pair(). A reply may have named each count up to the present count. */
static void model_confirm(struct world *w, unsigned b, unsigned shard, unsigned count)
{
    struct contents *c = &w->buckets[b].contents;
    if (count > w->buckets[!b].contents.handled || !model_serves(w, b, shard)) return;
    if (count > c->sent || model_has(PLANT_CONFIRM_ALL)) count = c->sent;
    if (count > c->confirmed) c->confirmed = (uint8_t)count;
}

/* shards_hint() */
static void model_take_hint(struct record *r, struct hint hint)
{
    if (hint.epoch > r->hint.epoch || model_has(PLANT_ANY_HINT)) r->hint = hint;
}

/* An item `moved` of Confirm, or the map of Learn. */
static void model_learn(struct world *w, unsigned b, unsigned shard, unsigned epoch)
{
    for (uint8_t owner = 0; owner < SHARDS; owner++)
        if ((w->buckets[b].hints[epoch] >> owner & 1) != 0)
            model_take_hint(&w->buckets[b].at[shard], (struct hint){owner, (uint8_t)epoch});
}

/* --- shards/relay.c: a task from its first query to its end, without a failure ---------------------------------- */

static void model_relay_bucket(struct world *w, unsigned b, unsigned shard, unsigned unused)
{
    struct bucket *bucket = &w->buckets[b];
    unsigned move = 0, reply = ASKS;
    (void)unused;
    if (bucket->at[shard].state != OFFERED) return;
    while (bucket->offers[move].epoch != bucket->at[shard].epoch) move++;
    while (reply >= ASKS) reply = model_import(bucket, move, reply - ASKS, LUCK_GOOD);
    model_settle(w, b, move, reply);
}

/* outbox_read() and delivery_report(). Only here does a hint decide where a command goes. */
static void model_relay_messages(struct world *w, unsigned b, unsigned shard, unsigned unused)
{
    const struct contents *c = &w->buckets[b].contents;
    struct bucket *to = &w->buckets[!b];
    const unsigned target = to->at[shard].hint.shard;
    (void)unused;
    if (!model_serves(w, b, shard) || c->sent == c->confirmed) return;
    for (unsigned index = c->confirmed; index < c->sent; index++) model_deliver(w, b, target, index);
    if (model_serves(w, !b, target))
        model_confirm(w, b, shard, to->contents.handled);
    else if (!model_has(PLANT_NO_REDIRECT))
        model_take_hint(&to->at[shard], to->at[target].hint);
}

/* --- the search ------------------------------------------------------------------------------------------------- */

/* An event has a bucket and two numbers. An event that is not possible changes nothing. */
enum range { OF_ONE, OF_TWO, OF_SHARDS, OF_MOVES, OF_CHUNKS, OF_MESSAGES, OF_COUNTS, OF_EPOCHS };
static const struct event {
    const char *text, *second_text; /* a number follows each text; NULL = the event has no second number */
    void (*run)(struct world *w, unsigned b, unsigned first, unsigned second);
    enum range first, second;
    bool is_certain; /* ticks and a working relay bring this event about */
} events[] = {
    {"a tick packs, unpacks or deletes at s", NULL, model_advance, OF_SHARDS, OF_ONE, true},
    {"a relay carries the offer of s", NULL, model_relay_bucket, OF_SHARDS, OF_ONE, true},
    {"a tick takes a waiting message at s", NULL, model_end_waiting, OF_SHARDS, OF_ONE, true},
    {"a relay carries the outbox of s", NULL, model_relay_messages, OF_SHARDS, OF_ONE, true},
    {"Give at s", " to s", model_give, OF_SHARDS, OF_SHARDS, false},
    {"a message is sent at s", ", beyond the budget: ", model_tell, OF_SHARDS, OF_TWO, false},
    {"Import of move ", ", chunk ", model_import_chunk, OF_MOVES, OF_CHUNKS, false},
    {"Import with a reason to decline, of move ", NULL, model_import_declined, OF_MOVES, OF_ONE, false},
    {"Import before the giver's time, of move ", ", chunk ", model_import_early, OF_MOVES, OF_CHUNKS, false},
    {"Import that cannot delete all old chunks, of move ", NULL, model_import_slowly, OF_MOVES, OF_ONE, false},
    {"Settle of move ", ", declined: ", model_settle, OF_MOVES, OF_TWO, false},
    {"Deliver at s", ", number ", model_deliver, OF_SHARDS, OF_MESSAGES, false},
    {"Confirm at s", ", up to number ", model_confirm, OF_SHARDS, OF_COUNTS, false},
    {"a hint arrives at s", ", epoch ", model_learn, OF_SHARDS, OF_EPOCHS, false},
};

struct step {
    uint8_t event, bucket, first, second;
};
enum { STEPS_MAX = sizeof events / sizeof events[0] * BUCKETS * MOVES_MAX * EPOCHS };

static unsigned model_list_steps(struct step steps[STEPS_MAX])
{
    unsigned count = 0;
    for (uint8_t event = 0; event < sizeof events / sizeof events[0]; event++) {
        for (uint8_t b = 0; b < BUCKETS; b++) {
            const unsigned moves = search->moves[b], messages = search->messages[b];
            const unsigned ends[] = {1, 2, SHARDS, moves, CHUNKS, messages, messages + 1, 2 * moves + 1};
            for (uint8_t first = 0; first < ends[events[event].first]; first++)
                for (uint8_t second = 0; second < ends[events[event].second]; second++)
                    steps[count++] = (struct step){event, b, first, second};
        }
    }
    return count;
}

/* Check the rules of moves, and add the commands that a relay can get now without changing any shard. */
static void model_review(struct bucket *bucket)
{
    unsigned owners = 0, copies = 0;
    for (const struct record *r = bucket->at; r < bucket->at + SHARDS; r++) {
        owners += r->state == SERVED || r->state == PACKING || r->state == UNPACKING;
        copies += r->state == OFFERED && model_has_chunks_of(r, bucket->offer_count - 1u);
        bucket->hints[r->hint.epoch] |= (uint8_t)(1 << r->hint.shard);
    }
    if (owners > 1) broken = TWO_OWNERS;
    if (owners + copies == 0) broken = LOST;
    for (struct offer *offer = bucket->offers; offer < bucket->offers + bucket->offer_count; offer++) {
        enum reply decision = model_decision(&bucket->at[offer->receiver], offer);
        if (decision != SILENT) offer->decisions |= (uint8_t)(1 << decision);
    }
}

static bool model_is_finished(const struct world *w)
{
    for (unsigned b = 0; b < BUCKETS; b++) {
        const struct contents *c = &w->buckets[b].contents;
        if (c->told != w->buckets[!b].contents.heard || c->sent != c->confirmed) return false;
        for (const struct record *r = w->buckets[b].at; r < w->buckets[b].at + SHARDS; r++)
            if ((r->state != AWAY && r->state != SERVED) || r->chunk_count > 0) return false;
    }
    return true;
}

/* How a world was first reached, and how it goes on if nothing fails. */
struct link {
    uint32_t origin;
    struct step step;
    uint32_t next; /* the world after the first certain event that changes anything; the world itself = there is none */
    enum { UNSEEN, ON_THE_WAY, FINISHES } mark;
};

static void model_print_path(const struct intern *worlds, const struct link *links, uint32_t number)
{
    static const char *const states[] = {"away", "served", "packing", "offered", "receiving", "unpacking"};
    if (number == 0) return;
    model_print_path(worlds, links, links[number].origin);
    const struct step step = links[number].step;
    const struct event *event = &events[step.event];
    const struct bucket *bucket = &((const struct world *)intern_get(worlds, number).bytes)->buckets[step.bucket];
    printf("  %c: %s%u", 'A' + step.bucket, event->text, step.first + 1u);
    if (event->second_text != NULL)
        printf("%s%u", event->second_text,
               step.second + (unsigned)(event->second == OF_SHARDS || event->second == OF_MESSAGES));
    for (const struct record *r = bucket->at; r < bucket->at + SHARDS; r++)
        printf("%s%s %u", r == bucket->at ? "  (" : ", ", states[r->state], r->epoch);
    puts(")");
}

/* Returns a world from which the certain events go round in a circle; `count` = there is none. */
static uint32_t model_find_circle(struct link *links, uint32_t count)
{
    for (uint32_t start = 0; start < count; start++) {
        uint32_t at = start;
        for (; links[at].mark == UNSEEN; at = links[at].next) links[at].mark = ON_THE_WAY;
        if (links[at].mark == ON_THE_WAY && links[at].next != at) return at;
        for (at = start; links[at].mark == ON_THE_WAY; at = links[at].next) links[at].mark = FINISHES;
    }
    return count;
}

/* Add the worlds that follow a world. Returns the world in which a rule is broken, if a rule is broken. */
static uint32_t model_expand(struct intern *worlds, struct link **links, uint32_t origin, const struct step *steps,
                             unsigned step_count)
{
    const struct world *from = (const void *)intern_get(worlds, origin).bytes;
    struct world w = *from;
    for (const struct step *step = steps; step < steps + step_count; step++) {
        bool is_new;
        events[step->event].run(&w, step->bucket, step->first, step->second);
        if (broken == NULL && memcmp(&w, from, sizeof w) == 0) continue;
        model_review(&w.buckets[step->bucket]);
        uint32_t number = intern_add(worlds, &w, sizeof w, &is_new);
        if (is_new && (number & (number - 1)) == 0) *links = explore_resize(*links, 2 * sizeof **links * number);
        if (is_new) (*links)[number] = (struct link){origin, *step, number, UNSEEN};
        if (broken != NULL) return number;
        if (events[step->event].is_certain && (*links)[origin].next == origin) (*links)[origin].next = number;
        w = *from;
    }
    if ((*links)[origin].next == origin && !model_is_finished(from)) broken = STUCK;
    return origin;
}

/* Search breadth first, so that a printed path is a shortest path. Returns whether the result is the expected one. */
static bool model_search(bool prints_path)
{
    struct step steps[STEPS_MAX];
    const unsigned step_count = model_list_steps(steps);
    struct world w = {0};
    struct intern worlds = {0};
    struct link *links = explore_allocate(sizeof *links);
    uint32_t last = 0;
    bool is_new;
    broken = NULL;
    for (struct bucket *bucket = w.buckets; bucket < w.buckets + BUCKETS; bucket++) {
        bucket->at[0].state = SERVED; /* shards_join_map() */
        model_review(bucket);
    }
    links[intern_add(&worlds, &w, sizeof w, &is_new)] = (struct link){0};
    for (uint32_t next = 0; next < worlds.count && broken == NULL; next++)
        last = model_expand(&worlds, &links, next, steps, step_count);
    if (broken == NULL && (last = model_find_circle(links, worlds.count)) < worlds.count) broken = STUCK;
    bool expected = broken == search->finds;
    printf("%-28s %9u states  %s%s\n", search->name, worlds.count,
           expected ? "" : "FAILED: ", broken != NULL ? broken : "the rules hold");
    if (broken != NULL && (prints_path || !expected)) model_print_path(&worlds, links, last);
    fflush(stdout);
    free(links);
    intern_clear(&worlds);
    return expected;
}

/* words  the moves of each bucket, and the messages from each bucket */
static bool model_read_bounds(char **words, struct search *ret)
{
    for (unsigned i = 0; i < 2 * BUCKETS; i++) {
        if (words[i][0] < '0' || words[i][0] > '0' + (i < BUCKETS ? MOVES_MAX : MESSAGES_MAX) || words[i][1] != 0)
            return false;
        (i < BUCKETS ? ret->moves : ret->messages)[i % BUCKETS] = (uint8_t)(words[i][0] - '0');
    }
    return true;
}

int main(int argc, char **argv)
{
    static struct search own = {.name = "bounds"};
    bool is_short = argc == 2 && strcmp(argv[1], "--short") == 0;
    const char *only = argc == 3 && strcmp(argv[1], "--run") == 0 ? argv[2] : "";
    unsigned ran = 0, failed = 0;
    search = &own;
    if (argc == 2 + 2 * BUCKETS && strcmp(argv[1], "--bounds") == 0 && model_read_bounds(argv + 2, &own))
        return !model_search(true);
    for (search = searches; search < searches + sizeof searches / sizeof searches[0]; search++) {
        if (argc > 1 && (is_short ? search->is_long : strcmp(only, search->name) != 0)) continue;
        ran++;
        failed += !model_search(only[0] != 0);
    }
    if (ran == 0) fprintf(stderr, "usage: shards [--short | --run NAME | --bounds MOVES MOVES MESSAGES MESSAGES]\n");
    return ran == 0 ? 2 : failed > 0;
}
