/* SPDX-License-Identifier: Apache-2.0 */
/* zoo.c - animals do whatever a message says, and differ in their supervision. A box has flat fields,
 * and a nest has nested ones. */
#include "extensions/entities/tests/unit/runtime/zoo.h"

#include <string.h>

/* clang-format off */
enum { AWAKE, ASLEEP, ALERT };
static const char *const animal_phases[] = {"awake", "asleep", "alert", NULL};

struct animal { int32_t n; char plan[28]; };               LOCKSTEP_LAYOUT(animal, n, plan);
struct act { int32_t n; char as[32], then[28], to[16]; };  LOCKSTEP_LAYOUT(act, n, as, then, to);
struct feed { int32_t n; };                                LOCKSTEP_LAYOUT(feed, n);
struct seen { uint64_t number; char key[24]; };            LOCKSTEP_LAYOUT(seen, number, key);
struct heavy { char text[16000]; };                        LOCKSTEP_LAYOUT(heavy, text);
LOCKSTEP_LAYOUT_EMPTY(wake);
static const struct lockstep_layout unsound = {"unsound", 4, 1, {{"n", LOCKSTEP_SIGNED, 0, 8, 8, 0, 0, NULL}}};
/* As another source file might define `feed` and `seen`. */
static const struct lockstep_layout narrow_feed = {"feed", 1, 1, {{"n", LOCKSTEP_SIGNED, 0, 1, 1, 0, 0, NULL}}};
static const struct lockstep_layout other_feed = {"feed", 4, 1, {{"m", LOCKSTEP_SIGNED, 0, 4, 4, 0, 0, NULL}}};
static const struct lockstep_layout other_seen = {"seen", 4, 1, {{"n", LOCKSTEP_SIGNED, 0, 4, 4, 0, 0, NULL}}};
/* clang-format on */

static void animal_send(struct lockstep_turn *turn, const struct act *act)
{
    char type[4] = "";
    memcpy(type, act->to, 3);
    struct lockstep_address to = lockstep_address_text(type, act->to + 4);
    struct act next = {.n = act->n};
    strcpy(next.as, act->then);
    if (strstr(act->as, "tell")) lockstep_tell(turn, to, &act_layout, &next);
    if (strstr(act->as, "echo")) lockstep_tell(turn, turn->sender, &act_layout, act);
    if (strstr(act->as, "narrow")) lockstep_tell(turn, to, &narrow_feed, &(int8_t){-3});
    if (strstr(act->as, "other")) lockstep_tell(turn, to, &other_feed, &act->n);
    if (strstr(act->as, "feed")) lockstep_tell(turn, to, &feed_layout, &act->n);
    if (strstr(act->as, "twice")) lockstep_tell(turn, turn->sender, &act_layout, act);
    if (strstr(act->as, "unsound")) lockstep_tell(turn, turn->self, &unsound, act);
    if (strstr(act->as, "job")) LOCKSTEP_JOB(turn, "keepers", feed, .n = act->n);
    for (int i = 0; i < act->n && i < 5000 && strstr(act->as, "herd"); i++)
        lockstep_tell(turn, lockstep_address_number(type, (uint64_t)i), &act_layout, &next);
    for (int i = 0; i < 300 && strstr(act->as, "heavy"); i++) LOCKSTEP_TELL(turn, "cat", 1, heavy, "");
    for (int i = 2; i < 8 && strstr(act->as, "pairs"); i++)
        LOCKSTEP_TELL(turn, "cat", (uint64_t)i % 2, feed, .n = i / 2);
}

/* For `defer`, the timeout is a minute, or a day if `patient`. The number takes the place of act->n, also in the messages of
 * this turn. */
static void animal_reply(struct lockstep_turn *turn, struct animal *animal, struct act *act)
{
    uint64_t timeout_ns = strstr(act->as, "patient") ? LOCKSTEP_HOURS(24) : LOCKSTEP_MINUTES(1);
    if (strstr(act->as, "defer")) animal->n = act->n = (int32_t)lockstep_defer(turn, timeout_ns);
    if (strstr(act->as, "hasty")) (void)lockstep_defer(turn, 0);
    uint64_t number = (uint64_t)(strstr(act->as, "own") ? animal->n : act->n);
    if (strstr(act->as, "grant")) LOCKSTEP_ANSWER_DEFERRED(turn, number, seen, .number = number, .key = "granted");
    if (strstr(act->as, "wrong")) LOCKSTEP_ANSWER_DEFERRED(turn, number, feed, .n = 1);
    if (strstr(act->as, "alien")) lockstep_answer_deferred(turn, number, &other_seen, &act->n);
    if (strstr(act->as, "deny")) lockstep_refuse_deferred(turn, number, ZOO_DEFERRED_CODE, "sold out");
    if (strstr(act->as, "zero")) lockstep_refuse_deferred(turn, number, 0, NULL);
}

/* Do each action that act->as names. */
static int animal_act(struct lockstep_turn *turn, void *record, const void *message)
{
    struct animal *animal = record;
    struct act copy = *(const struct act *)message, *act = &copy;
    struct seen seen = {.number = turn->self.number};
    snprintf(seen.key, sizeof seen.key, "%s", turn->self.text);
    animal_reply(turn, animal, act);
    animal_send(turn, act);
    if (strstr(act->as, "count")) animal->n = animal->n % 1000000 + 1;
    if (strstr(act->as, "code")) animal->n = turn->code;
    if (strstr(act->as, "resumed")) animal->n = (int32_t)(turn->resumed_ns / LOCKSTEP_SECONDS(1) % 1000000);
    if (strstr(act->as, "outage")) seen.number = turn->resumed_ns / LOCKSTEP_SECONDS(1);
    if (strstr(act->as, "plan")) strcpy(animal->plan, act->then);
    if (strstr(act->as, "who")) snprintf(animal->plan, sizeof animal->plan, "%s", turn->client);
    if (strstr(act->as, "litter")) animal->plan[20] = 'x';
    if (strstr(act->as, "overrun")) memset(animal->plan, 'x', sizeof animal->plan);
    if (strstr(act->as, "answer")) lockstep_answer(turn, &seen_layout, &seen);
    if (strstr(act->as, "mumble")) LOCKSTEP_ANSWER(turn, feed, .n = 1);
    if (strstr(act->as, "sleep")) lockstep_become(turn, ASLEEP);
    if (strstr(act->as, "alert")) lockstep_become(turn, ALERT);
    if (strstr(act->as, "stray")) lockstep_become(turn, 3);
    if (strstr(act->as, "timer")) lockstep_timer_at(turn, LOCKSTEP_SECONDS(act->n));
    if (strstr(act->as, "resume")) lockstep_decide(turn, "cub", LOCKSTEP_RESUME);
    if (strstr(act->as, "restart")) lockstep_decide(turn, "cub", LOCKSTEP_RESTART);
    if (strstr(act->as, "end")) lockstep_end(turn);
    if (strstr(act->as, "refuse")) return lockstep_refuse(turn, 7, "not\nnow");
    if (strstr(act->as, "fail")) return lockstep_fail(turn, "ouch");
    return strstr(act->as, "return") ? act->n : 0;
}

/* For timers, returned messages and faults of cubs. */
static int animal_follow_plan(struct lockstep_turn *turn, void *record, const void *message)
{
    struct act act = {.n = 1};
    (void)message;
    strcpy(act.as, ((struct animal *)record)->plan);
    return animal_act(turn, record, &act);
}

/* Appends a digit, so that the record shows the order of messages. */
static int animal_feed(struct lockstep_turn *turn, void *record, const void *message)
{
    struct animal *animal = record;
    (void)turn;
    animal->n = animal->n % 1000000 * 10 + ((const struct feed *)message)->n % 10;
    return 0;
}

enum { CAT_RULES = 3 }; /* only cats have the first rules */
static const struct lockstep_rule animal_rules[] = {
    LOCKSTEP_ON_RETURN(AWAKE, act, animal_follow_plan, AWAKE),
    LOCKSTEP_ON_RETURN(AWAKE, feed, animal_follow_plan, AWAKE),
    LOCKSTEP_ON_FAULT(AWAKE, animal_follow_plan, AWAKE),
    LOCKSTEP_ON(LOCKSTEP_ANY, act, animal_act, LOCKSTEP_SAME),
    LOCKSTEP_ON(AWAKE, feed, animal_feed, AWAKE),
    LOCKSTEP_ON(ASLEEP, wake, NULL, AWAKE),
    LOCKSTEP_AFTER(LOCKSTEP_SECONDS(10), ASLEEP, animal_follow_plan, ASLEEP),
    LOCKSTEP_AFTER(0, ALERT, animal_follow_plan, ALERT),
    {0},
};

static const struct lockstep_rule owl_rules[] = {
    LOCKSTEP_ON_REQUEST(LOCKSTEP_ANY, act, animal_act, LOCKSTEP_SAME, seen),
    LOCKSTEP_ON_QUERY(AWAKE, act, animal_act, seen),
    LOCKSTEP_ON_WORKER(AWAKE, feed, animal_feed, AWAKE),
    LOCKSTEP_ON_INTERNAL(AWAKE, wake, NULL, AWAKE),
    LOCKSTEP_AFTER(LOCKSTEP_MINUTES(1), ASLEEP, animal_follow_plan, AWAKE),
    {0},
};

static int box_fill(struct lockstep_turn *turn, void *record, const void *message)
{
    memcpy(record, message, turn->rule->message->bytes);
    return 0;
}

/* clang-format off */
struct egg { bool is_warm; uint32_t grams; LOCKSTEP_LIST(int8_t, 3) spots; char name[5]; };
struct nest { bool is_high; double weight; struct egg best; LOCKSTEP_TEXT_LIST(6, 2) tags; LOCKSTEP_LIST(bool, 2) flags;
              LOCKSTEP_LIST(double, 9) sizes; LOCKSTEP_LIST(struct egg, 3) eggs; };
LOCKSTEP_LAYOUT(egg, is_warm, REQUIRED(grams), LIST(spots), name);
LOCKSTEP_LAYOUT(nest, is_high, weight, STRUCT(best, egg), LIST(tags), LIST(flags), LIST(sizes), STRUCT_LIST(eggs, egg));
/* clang-format on */

static int nest_act(struct lockstep_turn *turn, void *record, const void *message)
{
    struct nest *nest = record;
    const struct act *act = message;
    if (strstr(act->as, "padding")) ((char *)nest)[1] = ((char *)&nest->eggs.items[0])[1] = 'x';
    if (strstr(act->as, "unused")) nest->sizes.items[8] = nest->eggs.items[0].spots.items[2] = 1;
    if (strstr(act->as, "ends")) nest->tags.items[0][5] = nest->eggs.items[0].name[4] = 'x';
    if (strstr(act->as, "count")) nest->eggs.items[0].spots.count = (uint32_t)act->n;
    if (strstr(act->as, "bool")) memset(&nest->flags.items[1], 2, 1);
    if (strstr(act->as, "divide")) nest->weight /= nest->sizes.items[8];
    if (strstr(act->as, "overrun")) memset(nest->best.name, 'x', sizeof nest->best.name);
    if (strstr(act->as, "tell")) lockstep_tell(turn, turn->self, &nest_layout, nest);
    if (strstr(act->as, "job")) lockstep_turn_job(turn, "keepers", &egg_layout, &nest->best);
    return 0;
}

/* clang-format off */
#define TYPE(name, layout, ...) {.size = sizeof(struct lockstep_behaviour), .type = name, .record = &layout, __VA_ARGS__}
#define ANIMAL(name, ...) TYPE(name, animal_layout, .phases = animal_phases, __VA_ARGS__)
static const struct lockstep_behaviour
    cat = ANIMAL("cat", .rules = animal_rules),
    dog = ANIMAL("dog", .rules = animal_rules + CAT_RULES, .on_fault = LOCKSTEP_RESTART, .count_max = 2),
    fox = ANIMAL("fox", .rules = animal_rules + CAT_RULES, .on_fault = LOCKSTEP_STOP),
    owl = ANIMAL("owl", .rules = owl_rules, .on_fault = LOCKSTEP_STOP),
    cub = ANIMAL("cub", .rules = animal_rules + CAT_RULES, .on_fault = LOCKSTEP_ESCALATE, .supervisor = "cat");

struct box { uint64_t big; int64_t low; char text[13]; int8_t tiny; LOCKSTEP_LIST(int16_t, 5) list; };
struct wider { int32_t added; LOCKSTEP_LIST(int32_t, 6) list; int32_t tiny; char text[16]; uint64_t big; };
struct narrower { uint32_t big; };
LOCKSTEP_LAYOUT(box, big, low, text, tiny, LIST(list));
LOCKSTEP_LAYOUT(wider, added, LIST(list), tiny, text, big);
LOCKSTEP_LAYOUT(narrower, big);
struct renamed { int64_t extra; uint64_t huge; };
LOCKSTEP_LAYOUT(renamed, extra, huge);
static const struct lockstep_layout short_act = {"act", 4, 1, {{"n", LOCKSTEP_SIGNED, 0, 4, 4, 0, 0, NULL}}},
                                    renamed_act = {"act", 8, 1, {{"extra", LOCKSTEP_SIGNED, 0, 8, 8, 0, 0, NULL}}};

#define PHASES(...) .phases = (const char *const[]){__VA_ARGS__, NULL}
#define RULES(...) .rules = (const struct lockstep_rule[]){__VA_ARGS__, {0}}
static const struct lockstep_behaviour
    box = TYPE("box", box_layout, PHASES("empty", "full", "open"), .indexes = "key, phase, big, tiny, text, phase+low",
               RULES(LOCKSTEP_ON(LOCKSTEP_ANY, box, box_fill, 1), LOCKSTEP_ON(LOCKSTEP_ANY, wake, NULL, 2),
                     LOCKSTEP_ON(2, wake, NULL, 0), LOCKSTEP_AFTER(LOCKSTEP_SECONDS(50), 2, NULL, 0))),
    wider_box = TYPE("box", wider_layout, PHASES("new", "open", "full"), .dropped = "lower, low", .indexes = "phase+key tiny added",
                     RULES({LOCKSTEP_MESSAGE, 0, 1, &short_act, box_fill, 0, NULL, 0}, LOCKSTEP_AFTER(LOCKSTEP_SECONDS(5), 2, NULL, 1))),
    renamed_box = TYPE("box", renamed_layout, PHASES("open", "full"), RULES({LOCKSTEP_MESSAGE, 0, 1, &renamed_act, box_fill, 0, NULL, 0}),
                       .renamed = "added->extra, big->huge, n->extra", .dropped = "list tiny text lower"),
    narrower_box = TYPE("box", narrower_layout, PHASES("empty", "full", "open"), RULES({0})),
    box_without_full = TYPE("box", box_layout, PHASES("empty", "open"), RULES({0}));

struct chick { char name[9]; LOCKSTEP_LIST(int64_t, 4) dots; double grams; uint8_t age; };
struct brood { LOCKSTEP_LIST(struct chick, 4) chicks; struct chick best; LOCKSTEP_TEXT_LIST(8, 3) tags; };
struct bare_egg { uint32_t grams; };
struct bare_nest { LOCKSTEP_LIST(struct bare_egg, 3) eggs; };
struct small_egg { uint8_t grams; };
struct small_nest { struct small_egg best; };
LOCKSTEP_LAYOUT(chick, name, LIST(dots), grams, REQUIRED(age));
LOCKSTEP_LAYOUT(brood, STRUCT_LIST(chicks, chick), STRUCT(best, chick), LIST(tags));
LOCKSTEP_LAYOUT(bare_egg, grams);
LOCKSTEP_LAYOUT(bare_nest, STRUCT_LIST(eggs, bare_egg));
LOCKSTEP_LAYOUT(small_egg, grams);
LOCKSTEP_LAYOUT(small_nest, STRUCT(best, small_egg));
static const struct lockstep_layout brood_as_nest_layout = {"nest", sizeof(struct brood), 2,
    {LOCKSTEP_FIELD(brood, chicks, STRUCT_LIST, chick, false), LOCKSTEP_FIELD(brood, best, STRUCT, chick, false)}};

static const struct lockstep_behaviour
    nest = TYPE("nest", nest_layout, PHASES("open", "closed"),
                RULES(LOCKSTEP_ON(0, nest, box_fill, 0), LOCKSTEP_ON(0, egg, NULL, 0), LOCKSTEP_ON(0, wake, NULL, 1),
                      LOCKSTEP_ON(LOCKSTEP_ANY, act, nest_act, LOCKSTEP_SAME))),
    brood_nest = TYPE("nest", brood_layout, PHASES("open", "closed"), RULES(LOCKSTEP_ON(LOCKSTEP_ANY, brood_as_nest, box_fill, 0)),
                      .renamed = "eggs->chicks, chicks.spots->chicks.dots", .dropped = "is_high weight flags sizes chicks.is_warm"),
    small_nest = TYPE("nest", small_nest_layout, PHASES("open", "closed"), RULES({0})),
    bare_nest = TYPE("nest", bare_nest_layout, PHASES("open", "closed"), RULES({0}), .dropped = "is_high weight best tags flags sizes");

#define VERSION(text, ...) {sizeof(struct lockstep_entities), "zoo", text, \
                            (const struct lockstep_behaviour *const[]){__VA_ARGS__, NULL}}
const struct lockstep_entities zoo_versions[ZOO_VERSIONS] = {
    VERSION("0", &cat, &dog, &fox, &cub, &box, &owl, &nest),
    VERSION("1", &wider_box, &cub, &fox, &dog, &cat, &owl, &brood_nest),
    VERSION("2", &cat, &dog, &fox, &cub, &narrower_box, &small_nest),
    VERSION("3", &cat, &dog, &fox, &cub, &box_without_full, &bare_nest),
    VERSION("4", &cat, &dog, &fox, &cub),
    VERSION("5", &cat, &dog, &fox, &cub, &renamed_box),
};
/* clang-format on */
