/* SPDX-License-Identifier: Apache-2.0 */
/* topics.c - delivers events to many subscribers, without making each of them scan all events. Thread: loop.
 *
 * A topic is a watched name or prefix, shared by all subscribers who watch the same one. A place identifies an event
 * by the position of its command and its number within that command. Each topic keeps copies of the matching events,
 * so a quiet topic loses nothing when unrelated events overwrite the history.
 *
 * How a subscriber reads depends on how old the cursor is:
 *
 *   the name log       ├────────────────────────────────────┤   proves that nothing was missed, or finds the next event
 *   the history                       ├─────────────────────┤   is read record by record
 *   the topic's copies                      first ├─────────┤   are complete from `first` on, however old that is
 *
 * The diagram shows a new or busy topic. A quiet topic's copies can reach back further than the history.
 *
 * A subscriber is TAKEN while the owner reads from it. topics_wait() then chooses one of three paths:
 *
 *   TAKEN -> READY                         there is more to read
 *   TAKEN -> ASLEEP -> READY               everything is read; wait for a matching event
 *   TAKEN -> QUEUED -> SEARCHED -> READY   wait for the next shared search, and then take part in it
 *
 * topics_take_ready() turns READY into TAKEN again.
 *
 * When a member fails, thousands of subscribers reconnect here with bookmarks before `first`. Scanning the history once
 * for each of them would be too slow. They share one search instead, which passes over the name log once, and moves
 * each cursor to the subscriber's next event.
 *
 * A record can be stored before it may be delivered. The parameter `last` is the position of the last visible command.
 * server/watch/README.md has the rules. */
#include "server/watch/topics.h"

#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/assert.h"
#include "lockstep/errors.h"
#include "server/watch/name_log.h"
#include "server/watch/prefix_tree.h"

enum {
    TOPIC_SIZE_CLASSES = 32,
    TOPIC_SCAN_COST_BYTES = 16, /* the cost of looking at a name or a subscriber, in the unit of history_next() */
    TOPIC_APPEND_BYTES = 64,    /* the same for giving a copy to a topic */
    TOPICS_EXPIRED_MAX = 256,   /* topics and copies in one call of topics_expire() */
};

#define TOPIC_KEEP_NS (TOPIC_KEEP_SECONDS * UINT64_C(1000000000))

/* A reference-counted copy of a record. All matching topics share one copy, but each topic is charged the full size. */
struct topic_copy {
    uint32_t references, bytes;
    struct history_item item;
    uint8_t data[];
};

LIST_HEAD(subscriber_list, subscriber);
TAILQ_HEAD(subscriber_queue, subscriber);
TAILQ_HEAD(topic_queue, topic);

struct topic {
    struct prefix_node **tree; /* the index that contains this topic */
    struct lockstep_payload key;
    struct event_place first;   /* the copies are complete from this place on */
    struct topic_copy **copies; /* those from `begin` to `end`, the oldest first */
    uint32_t begin, end, capacity;
    uint32_t bytes, subscriber_count;

    struct subscriber_list asleep, searched; /* this topic's subscribers in those two states */
    struct event_place searched_from;        /* no subscriber in `searched` wants an earlier event */
    log_position wake_position;              /* wake the sleepers when this command becomes visible; 0 = not pending */
    uint64_t aged_at_ns;                     /* time of the last visit by topics_expire() */
    log_position aged_position;              /* the newest command at that time */
    bool was_used;                           /* the topic has had a subscriber since then */

    LIST_ENTRY(topic) size_link, pending_link;
    TAILQ_ENTRY(topic) age_link, unused_link;
    uint8_t key_bytes[];
};

struct topics {
    struct history *history;
    uint64_t history_bytes, copies_bytes_max;
    bool expects_subscribers; /* until set, the history is small, without topics or names */
    struct name_log *names;
    struct prefix_node *prefixes[2], *whole_names[2]; /* [false] indexes topics of events, [true] topics of commands */
    struct topic_queue by_age, unused; /* all topics by aged_at_ns; and the topics without subscribers, oldest first */
    LIST_HEAD(, topic) by_size[TOPIC_SIZE_CLASSES]; /* by the leading zeros of topic.bytes, so the largest come first */
    LIST_HEAD(, topic) pending;                     /* topics with a wake_position */
    uint64_t bytes;                                 /* sum of topic.bytes */
    uint64_t unused_count;
    uint64_t now_ns;   /* as of the last topics_expire() */
    log_position last; /* of the previous topics_work() */
    struct subscriber_queue ready, queued, searched;
    struct name_cursor search; /* how far the running search has read */
    log_position search_last;  /* the running search ends after this command */
};

static struct event_place subscriber_place(const struct subscriber *subscriber)
{
    return (struct event_place){subscriber->cursor.position, subscriber->cursor.number};
}

static struct event_place item_place(const struct history_item *item)
{
    return (struct event_place){item->record.head.position, item->record.head.number};
}

/* An iterator over the topics that match a name. Start with topics_match_begin(). */
struct topic_match {
    struct prefix_search prefixes;
    struct topic *whole;
};

static struct topic_match topics_match_begin(const struct topics *topics, bool commands, struct lockstep_payload name)
{
    return (struct topic_match){{topics->prefixes[commands], 0}, prefix_tree_find(topics->whole_names[commands], name)};
}

/* Return the next matching topic, or NULL at the end. The exact match comes first, and then the prefixes by length. */
static struct topic *topics_match_next(struct topic_match *match, struct lockstep_payload name)
{
    struct topic *whole = match->whole;
    match->whole = NULL;
    return whole != NULL ? whole : prefix_tree_next(&match->prefixes, name);
}

/* --- the states of a subscriber --- */

/* Change the subscriber's state, and move the subscriber to the lists for that state. */
static void subscriber_set_state(struct topics *topics, struct subscriber *subscriber, enum subscriber_state state)
{
    /* TAKEN and ASLEEP have no queue. SEARCHED is the last enumerator, so the array covers every state. */
    struct subscriber_queue *const queues[] = {[SUBSCRIBER_READY] = &topics->ready,
                                               [SUBSCRIBER_QUEUED] = &topics->queued,
                                               [SUBSCRIBER_SEARCHED] = &topics->searched};

    if (queues[subscriber->state] != NULL) TAILQ_REMOVE(queues[subscriber->state], subscriber, link);
    if (subscriber->state == SUBSCRIBER_ASLEEP || subscriber->state == SUBSCRIBER_SEARCHED)
        LIST_REMOVE(subscriber, topic_link);

    subscriber->state = state;
    if (queues[state] != NULL) TAILQ_INSERT_TAIL(queues[state], subscriber, link);
    if (state == SUBSCRIBER_ASLEEP) LIST_INSERT_HEAD(&subscriber->topic->asleep, subscriber, topic_link);
    if (state != SUBSCRIBER_SEARCHED) return;

    /* The new subscriber may want an earlier event than the others, so reset the topic's lower bound. */
    LIST_INSERT_HEAD(&subscriber->topic->searched, subscriber, topic_link);
    subscriber->topic->searched_from = (struct event_place){0, 0};
}

static bool subscriber_is_in_search(const struct subscriber *subscriber)
{
    return subscriber->state == SUBSCRIBER_QUEUED || subscriber->state == SUBSCRIBER_SEARCHED;
}

/* Move the cursor forward to this place. The caller guarantees that no matching event is skipped. */
static void subscriber_advance(struct subscriber *subscriber, struct event_place place)
{
    if (!event_place_is_before(subscriber_place(subscriber), place)) return;
    subscriber->cursor.position = place.position;
    subscriber->cursor.number = place.number;
    subscriber->cursor.edition = 0; /* invalidates the cached offset in the history */
}

/* Arrange to wake the topic's sleeping subscribers when this command becomes visible. The earliest request wins. */
static void topic_wake_at(struct topics *topics, struct topic *topic, log_position position)
{
    if (topic->wake_position == 0) LIST_INSERT_HEAD(&topics->pending, topic, pending_link);
    if (topic->wake_position == 0 || position < topic->wake_position) topic->wake_position = position;
}

static void topic_wake_now(struct topics *topics, struct topic *topic)
{
    if (topic->wake_position != 0) LIST_REMOVE(topic, pending_link);
    topic->wake_position = 0;
    while (!LIST_EMPTY(&topic->asleep)) subscriber_set_state(topics, LIST_FIRST(&topic->asleep), SUBSCRIBER_READY);
}

/* --- a topic's copies --- */

/* Update the topic's size, the total, and the size class by which eviction finds the largest topics. */
static void topic_set_bytes(struct topics *topics, struct topic *topic, uint32_t bytes)
{
    if (topic->bytes != 0) LIST_REMOVE(topic, size_link);
    if (bytes != 0) LIST_INSERT_HEAD(&topics->by_size[__builtin_clz(bytes)], topic, size_link);
    topics->bytes = topics->bytes - topic->bytes + bytes;
    topic->bytes = bytes;
}

/* Move the copies to a new array that is half full. */
static bool topic_reallocate(struct topic *topic)
{
    uint32_t count = topic->end - topic->begin, capacity = 2 * count + 2;
    struct topic_copy **copies = malloc(capacity * sizeof *copies);
    if (copies == NULL) return false;

    if (count > 0) memcpy(copies, topic->copies + topic->begin, count * sizeof *copies);
    free(topic->copies);
    topic->copies = copies;
    topic->begin = 0;
    topic->end = count;
    topic->capacity = capacity;
    return true;
}

/* Drop the reference to a copy that has been removed from the array, and shrink a mostly empty array. */
static void topic_release(struct topics *topics, struct topic *topic, struct topic_copy *copy)
{
    topic_set_bytes(topics, topic, topic->bytes - copy->bytes);
    if (--copy->references == 0) free(copy);
    if (topic->end - topic->begin < topic->capacity / 8) (void)topic_reallocate(topic);
}

/* Drop the oldest copy. The copies are then complete only from the following event on. */
static void topic_drop_oldest(struct topics *topics, struct topic *topic)
{
    struct topic_copy *copy = topic->copies[topic->begin++];
    topic->first = item_place(&copy->item);
    topic->first.number++;
    topic_release(topics, topic, copy);
}

static struct lockstep_payload topic_copy_field(uint8_t **to, struct lockstep_payload field)
{
    memcpy(*to, field.bytes, field.count);
    *to += field.count;
    return (struct lockstep_payload){*to - field.count, field.count};
}

/* The caller gets one reference. NULL = the item is too large, or out of memory. */
static struct topic_copy *topic_copy_make(const struct history_item *item)
{
    size_t bytes = sizeof(struct topic_copy) + item->name.count + item->client.count + item->content.count;
    struct topic_copy *copy = bytes <= TOPIC_BYTES_MAX ? malloc(bytes) : NULL;
    if (copy == NULL) return NULL;

    *copy = (struct topic_copy){.references = 1, .bytes = (uint32_t)bytes, .item.record = item->record};
    uint8_t *to = copy->data;
    copy->item.name = topic_copy_field(&to, item->name);
    copy->item.client = topic_copy_field(&to, item->client);
    copy->item.content = topic_copy_field(&to, item->content);
    return copy;
}

/* Add a record to a topic. `copy` is NULL if the record could not be copied. */
static void topic_append(struct topics *topics, struct topic *topic, struct event_place place, struct topic_copy *copy)
{
    if (!LIST_EMPTY(&topic->asleep)) topic_wake_at(topics, topic, place.position);
    if (event_place_is_before(place, topic->first)) return;

    /* The copies must have no gaps. If this one is missing, drop the older ones too, so that subscribers fall back
     * to the history. */
    if (copy == NULL || (topic->end == topic->capacity && !topic_reallocate(topic))) {
        while (topic->bytes > 0) topic_drop_oldest(topics, topic);
        topic->first = (struct event_place){place.position, place.number + 1};
        return;
    }

    topic->copies[topic->end++] = copy;
    copy->references++;
    topic_set_bytes(topics, topic, topic->bytes + copy->bytes);
    while (topic->bytes > TOPIC_BYTES_MAX) topic_drop_oldest(topics, topic);

    /* Evict from the largest topics, so that a busy topic cannot push out a quiet one. */
    for (unsigned size_class = 0; topics->bytes > topics->copies_bytes_max;) {
        struct topic *largest = LIST_FIRST(&topics->by_size[size_class]);
        if (largest != NULL)
            topic_drop_oldest(topics, largest);
        else
            size_class++;
    }
}

/* The first copy that is not before this place, or NULL. */
static const struct topic_copy *topic_find_copy(const struct topic *topic, struct event_place place)
{
    uint32_t low = topic->begin, high = topic->end;
    while (low < high) {
        uint32_t middle = low + (high - low) / 2;
        if (event_place_is_before(item_place(&topic->copies[middle]->item), place))
            low = middle + 1;
        else
            high = middle;
    }
    return low < topic->end ? topic->copies[low] : NULL;
}

/* --- the lifecycle of a topic --- */

static void topic_list_unused(struct topics *topics, struct topic *topic)
{
    TAILQ_INSERT_TAIL(&topics->unused, topic, unused_link);
    topics->unused_count++;
}

static void topic_unlist_unused(struct topics *topics, struct topic *topic)
{
    TAILQ_REMOVE(&topics->unused, topic, unused_link);
    topics->unused_count--;
}

/* Start a new retention period for the topic. */
static void topic_list_by_age(struct topics *topics, struct topic *topic)
{
    topic->aged_at_ns = topics->now_ns;
    topic->aged_position = history_newest(topics->history);
    topic->was_used = topic->subscriber_count > 0;
    TAILQ_INSERT_TAIL(&topics->by_age, topic, age_link);
}

/* Create a topic without subscribers. Copies begin with the next command; earlier events must be read from the
 * history. */
static struct topic *topic_open(struct topics *topics, struct prefix_node **tree, struct lockstep_payload key)
{
    struct topic *topic = malloc(sizeof *topic + key.count);
    if (topic == NULL || !prefix_tree_insert(tree, key, topic)) {
        free(topic);
        return NULL;
    }

    *topic = (struct topic){
        .tree = tree, .key = {topic->key_bytes, key.count}, .first = {history_newest(topics->history) + 1, 0}};
    if (key.count > 0) memcpy(topic->key_bytes, key.bytes, key.count);
    topic_list_by_age(topics, topic);
    topic_list_unused(topics, topic);
    return topic;
}

static void topic_close(struct topics *topics, struct topic *topic)
{
    while (topic->bytes > 0) topic_drop_oldest(topics, topic);
    if (topic->wake_position != 0) LIST_REMOVE(topic, pending_link);
    if (topic->subscriber_count == 0) topic_unlist_unused(topics, topic);
    TAILQ_REMOVE(&topics->by_age, topic, age_link);
    prefix_tree_remove(topic->tree, topic->key);
    free(topic->copies);
    free(topic);
}

bool topics_expect_subscribers(struct topics *topics)
{
    if (topics->expects_subscribers) return true;

    /* No names were recorded until now, so the name log must not claim to cover earlier commands. */
    name_log_rewind(topics->names, history_newest(topics->history) + 1, true);
    topics->expects_subscribers = history_grow(topics->history, topics->history_bytes);
    return topics->expects_subscribers;
}

bool topics_subscribe(struct topics *topics, struct subscriber *subscriber)
{
    if (!topics_expect_subscribers(topics)) return false;

    const struct history_cursor *cursor = &subscriber->cursor;
    struct prefix_node **trees = cursor->exact ? topics->whole_names : topics->prefixes;
    struct prefix_node **tree = &trees[cursor->commands];
    struct topic *topic = prefix_tree_find(*tree, cursor->prefix);
    if (topic == NULL) topic = topic_open(topics, tree, cursor->prefix);
    if (topic == NULL) return false;

    if (topic->subscriber_count == 0) topic_unlist_unused(topics, topic);
    topic->subscriber_count++;
    topic->was_used = true;
    subscriber->topic = topic;
    subscriber_set_state(topics, subscriber, SUBSCRIBER_READY);
    return true;
}

void topics_unsubscribe(struct topics *topics, struct subscriber *subscriber)
{
    subscriber_set_state(topics, subscriber, SUBSCRIBER_TAKEN);

    /* An unused topic keeps collecting events for a while, in case the subscriber reconnects. */
    if (--subscriber->topic->subscriber_count == 0) topic_list_unused(topics, subscriber->topic);
    if (topics->unused_count > TOPICS_UNUSED_MAX) topic_close(topics, TAILQ_FIRST(&topics->unused));
    subscriber->topic = NULL;
}

void topics_expire(struct topics *topics, uint64_t now_ns)
{
    topics->now_ns = now_ns;
    for (unsigned step = 0; step < TOPICS_EXPIRED_MAX; step++) {
        struct topic *topic = TAILQ_FIRST(&topics->by_age);
        if (topic == NULL || now_ns - topic->aged_at_ns < TOPIC_KEEP_NS) return;

        /* First drop the copies that already existed at the previous visit. Then start a new period, or close the
         * topic. */
        if (topic->bytes > 0 && item_place(&topic->copies[topic->begin]->item).position <= topic->aged_position) {
            topic_drop_oldest(topics, topic);
        } else if (topic->was_used) {
            TAILQ_REMOVE(&topics->by_age, topic, age_link);
            topic_list_by_age(topics, topic);
        } else {
            topic_close(topics, topic);
        }
    }
}

/* --- the search in the log of names --- */

/* Start a search with the queued subscribers, or restart a search after its page of names was overwritten. */
static void search_begin(struct topics *topics)
{
    struct event_place oldest = name_log_oldest(topics->names), from = {UINT64_MAX, 0};

    /* Subscribers join only at the start of a search, because a running search may already have passed their
     * bookmarks. */
    if (TAILQ_EMPTY(&topics->searched)) {
        topics->search_last = topics->last;
        while (!TAILQ_EMPTY(&topics->queued))
            subscriber_set_state(topics, TAILQ_FIRST(&topics->queued), SUBSCRIBER_SEARCHED);
    }

    /* Start at the earliest bookmark. The search cannot help subscribers that are older than the name log. */
    for (struct subscriber *next, *s = TAILQ_FIRST(&topics->searched); s != NULL; s = next) {
        next = TAILQ_NEXT(s, link);
        if (event_place_is_before(subscriber_place(s), oldest))
            subscriber_set_state(topics, s, SUBSCRIBER_READY);
        else if (event_place_is_before(subscriber_place(s), from))
            from = subscriber_place(s);
    }
    name_log_seek(topics->names, from, &topics->search);
}

/* End the search. None of the remaining subscribers has a matching event before `place`; {0, 0} leaves their cursors
 * alone. */
static void search_end(struct topics *topics, struct event_place place)
{
    while (!TAILQ_EMPTY(&topics->searched)) {
        struct subscriber *subscriber = TAILQ_FIRST(&topics->searched);
        subscriber_advance(subscriber, place);
        subscriber_set_state(topics, subscriber, SUBSCRIBER_READY);
    }
}

/* The search has reached an event of this topic. Release the subscribers for whom this is the next event.
 * Subscribers with later bookmarks have already seen the event, and stay in the search. */
static void search_offer_event(struct topics *topics, struct topic *topic, int64_t *budget)
{
    if (event_place_is_before(topics->search.place, topic->searched_from)) return;

    /* Recompute the earliest remaining bookmark, so that events before that bookmark need not walk the list. */
    topic->searched_from = (struct event_place){UINT64_MAX, 0};
    for (struct subscriber *next, *s = LIST_FIRST(&topic->searched); s != NULL; s = next) {
        next = LIST_NEXT(s, topic_link);
        *budget -= TOPIC_SCAN_COST_BYTES;
        if (!event_place_is_before(topics->search.place, subscriber_place(s))) {
            subscriber_advance(s, topics->search.place);
            s->is_at_match = true;
            subscriber_set_state(topics, s, SUBSCRIBER_READY);
        } else if (event_place_is_before(subscriber_place(s), topic->searched_from)) {
            topic->searched_from = subscriber_place(s);
        }
    }
}

/* Offer the search's current name to every matching topic. */
static void search_offer_name(struct topics *topics, int64_t *budget)
{
    const struct lockstep_payload name = {topics->search.name, topics->search.name_bytes};
    struct topic_match match = topics_match_begin(topics, false, name);
    *budget -= TOPIC_SCAN_COST_BYTES + (int64_t)name.count;
    for (struct topic *topic = topics_match_next(&match, name); topic != NULL; topic = topics_match_next(&match, name))
        search_offer_event(topics, topic, budget);
}

/* Advance the shared search within the budget, starting a new search if subscribers are queued. */
static void search_continue(struct topics *topics, int64_t *budget)
{
    /* The last visible position has moved back (W3), so the search may have read too far. Abandon it. */
    if (topics->last < topics->search_last) search_end(topics, (struct event_place){0, 0});

    if (TAILQ_EMPTY(&topics->searched) && !TAILQ_EMPTY(&topics->queued)) search_begin(topics);
    while (*budget > 0 && !TAILQ_EMPTY(&topics->searched)) {
        int rc = name_log_next(topics->names, &topics->search);
        if (rc == LOCKSTEP_EGONE)
            search_begin(topics);
        else if (rc == 0 || topics->search.place.position > topics->search_last)
            search_end(topics, (struct event_place){topics->search_last + 1, 0});
        else
            search_offer_name(topics, budget);
    }
}

/* Whether a search can advance a cursor that is before the topic's copies. The name log does not cover commands. A
 * cursor that is already at a match needs the event's content, which only the history has. */
static bool search_can_help(const struct topics *topics, const struct subscriber *subscriber)
{
    return !subscriber->cursor.commands && !subscriber->is_at_match &&
           !event_place_is_before(subscriber_place(subscriber), name_log_oldest(topics->names));
}

/* --- reading --- */

void topics_work(struct topics *topics, log_position last, int64_t *budget)
{
    if (last != topics->last) {
        for (struct topic *next, *topic = LIST_FIRST(&topics->pending); topic != NULL; topic = next) {
            next = LIST_NEXT(topic, pending_link);
            if (topic->wake_position <= last) topic_wake_now(topics, topic);
        }
    }

    topics->last = last;
    search_continue(topics, budget);
}

bool topics_are_busy(const struct topics *topics)
{
    return !TAILQ_EMPTY(&topics->ready) || !TAILQ_EMPTY(&topics->queued) || !TAILQ_EMPTY(&topics->searched);
}

struct subscriber *topics_take_ready(struct topics *topics)
{
    struct subscriber *subscriber = TAILQ_FIRST(&topics->ready);
    if (subscriber != NULL) subscriber_set_state(topics, subscriber, SUBSCRIBER_TAKEN);
    return subscriber;
}

static bool subscriber_is_before_topic(const struct subscriber *subscriber)
{
    return event_place_is_before(subscriber_place(subscriber), subscriber->topic->first);
}

/* Read from the history, up to the command at which the topic's copies begin. Returns like history_next(). */
static int subscriber_read_history(struct topics *topics, struct subscriber *subscriber, log_position last,
                                   int64_t *budget, struct history_item *ret)
{
    const struct event_place first = subscriber->topic->first;
    const log_position last_uncopied = first.number == 0 ? first.position - 1 : first.position;
    int rc = history_next(topics->history, &subscriber->cursor, MIN(last, last_uncopied), budget, ret);

    /* Falling out of the history is not a gap yet: the name log may show that nothing matched. */
    return rc == LOCKSTEP_EGONE && search_can_help(topics, subscriber) ? 0 : rc;
}

/* Read from the topic's copies. Returns 1 with an item, or 0 if there is none or the budget is used up. */
static int subscriber_read_topic(struct subscriber *subscriber, log_position last, int64_t *budget,
                                 struct history_item *ret)
{
    const struct topic_copy *copy = topic_find_copy(subscriber->topic, subscriber_place(subscriber));
    if (copy == NULL || copy->item.record.head.position > last) {
        /* The copies are complete, so nothing up to `last` matches. Advancing the cursor keeps the bookmark fresh. */
        subscriber_advance(subscriber, (struct event_place){last + 1, 0});
        return 0;
    }

    if (*budget <= 0) return 0;
    *budget -= copy->bytes;
    *ret = copy->item;
    subscriber_advance(subscriber, (struct event_place){ret->record.head.position, ret->record.head.number + 1});
    return 1;
}

int topics_next(struct topics *topics, struct subscriber *subscriber, log_position last, int64_t *budget,
                struct history_item *ret)
{
    int rc = 0;
    if (subscriber_is_in_search(subscriber)) return 0;

    if (subscriber_is_before_topic(subscriber)) rc = subscriber_read_history(topics, subscriber, last, budget, ret);
    if (rc == 0 && !subscriber_is_before_topic(subscriber)) rc = subscriber_read_topic(subscriber, last, budget, ret);
    if (rc != 1) return rc;

    subscriber->is_at_match = false;
    subscriber->has_read = true;
    return 1;
}

bool topics_may_have_lost(const struct topics *topics, const struct subscriber *subscriber)
{
    return subscriber_is_before_topic(subscriber) &&
           subscriber->cursor.position < history_oldest(topics->history, subscriber->cursor.commands);
}

void topics_wait(struct topics *topics, struct subscriber *subscriber, log_position last)
{
    bool has_read = subscriber->has_read;
    subscriber->has_read = false;
    if (subscriber_is_in_search(subscriber)) return;

    if (subscriber->cursor.position <= last) {
        /* A subscriber that has just found an event will probably find more, and is faster without the shared
         * search. */
        bool searches = !has_read && subscriber_is_before_topic(subscriber) && search_can_help(topics, subscriber);
        subscriber_set_state(topics, subscriber, searches ? SUBSCRIBER_QUEUED : SUBSCRIBER_READY);
        return;
    }

    /* topic_append() schedules wake-ups only for future records. Cover those that are stored but not yet visible. */
    subscriber_set_state(topics, subscriber, SUBSCRIBER_ASLEEP);
    const struct topic_copy *copy = topic_find_copy(subscriber->topic, subscriber_place(subscriber));
    if (subscriber_is_before_topic(subscriber))
        topic_wake_at(topics, subscriber->topic, subscriber->cursor.position);
    else if (copy != NULL)
        topic_wake_at(topics, subscriber->topic, copy->item.record.head.position);
}

void topics_wake(struct topics *topics, struct subscriber *subscriber)
{
    if (!subscriber_is_in_search(subscriber)) subscriber_set_state(topics, subscriber, SUBSCRIBER_READY);
}

/* --- writing --- */

static bool topics_want_commands(const struct topics *topics)
{
    return topics->prefixes[true] != NULL || topics->whole_names[true] != NULL;
}

/* Handle a command that left the log before its outcome arrived. Without the payload, we cannot tell which topics
 * match, so every command topic records a gap. Subscribers then get an error instead of silently missing the
 * command. */
static void topics_lose_command(struct topics *topics, struct event_place place, size_t *spent_bytes)
{
    for (struct topic *topic = TAILQ_FIRST(&topics->by_age); topic != NULL; topic = TAILQ_NEXT(topic, age_link)) {
        if (topic->tree == &topics->prefixes[true] || topic->tree == &topics->whole_names[true])
            topic_append(topics, topic, place, NULL);
        *spent_bytes += TOPIC_APPEND_BYTES;
    }
}

/* Route the history's newest record to the matching topics. Not inlined, to keep the path without watchers fast. */
__attribute__((noinline)) static void topics_distribute(struct topics *topics, bool is_command, size_t *spent_bytes)
{
    struct history_item item;

    /* history_last_added() subtracts its cost from the budget, so starting at zero yields the negated cost. Even if
     * the command has left the log, the call sets the item's place. */
    int64_t budget = 0;
    const bool is_known = history_last_added(topics->history, &budget, &item);
    *spent_bytes += (size_t)-budget;
    if (!is_known) {
        topics_lose_command(topics, item_place(&item), spent_bytes);
        return;
    }
    if (!is_command) name_log_add(topics->names, item_place(&item), item.name);

    struct topic_match match = topics_match_begin(topics, is_command, item.name);
    struct topic *topic = topics_match_next(&match, item.name);
    if (topic == NULL) return;

    /* Hold a reference during the loop, because topic_append() may evict the copy immediately. */
    struct topic_copy *copy = topic_copy_make(&item);
    for (; topic != NULL; topic = topics_match_next(&match, item.name)) {
        topic_append(topics, topic, item_place(&item), copy);
        *spent_bytes += TOPIC_APPEND_BYTES;
    }
    if (copy != NULL && --copy->references == 0) free(copy);
}

bool topics_add(struct topics *topics, const struct mailbox_record *record, size_t *spent_bytes)
{
    if (!topics->expects_subscribers) return history_add(topics->history, record);
    if (!history_add(topics->history, record)) return false;

    const bool is_command = record->type != RECORD_EVENT;
    if (!is_command || topics_want_commands(topics)) topics_distribute(topics, is_command, spent_bytes);
    return true;
}

/* Make `position` the next command to be added. This moves back for a replay, or forward over a gap. */
void topics_rewind(struct topics *topics, log_position position)
{
    const struct event_place place = {position, 0};
    bool after_gap = position > history_newest(topics->history) + 1;

    history_rewind(topics->history, position);
    name_log_rewind(topics->names, position, after_gap);
    search_end(topics, (struct event_place){0, 0});

    /* Drop the copies that will be written again, or all copies after a gap. Wake everyone to recheck their
     * cursors. */
    for (struct topic *topic = TAILQ_FIRST(&topics->by_age); topic != NULL; topic = TAILQ_NEXT(topic, age_link)) {
        while (topic->bytes > 0 && (after_gap || topic->copies[topic->end - 1]->item.record.head.position >= position))
            topic_release(topics, topic, topic->copies[--topic->end]);
        if (after_gap || event_place_is_before(place, topic->first)) topic->first = place;
        topic_wake_now(topics, topic);
    }
}

const struct history *topics_history(const struct topics *topics)
{
    return topics->history;
}

struct topics *topics_open(uint64_t history_bytes, const struct history_log *log)
{
    struct topics *topics = calloc(1, sizeof *topics);
    if (topics == NULL) return NULL;

    TAILQ_INIT(&topics->by_age);
    TAILQ_INIT(&topics->unused);
    TAILQ_INIT(&topics->ready);
    TAILQ_INIT(&topics->queued);
    TAILQ_INIT(&topics->searched);

    topics->history = history_open(MIN(history_bytes, TOPICS_UNWATCHED_BYTES), log);
    topics->history_bytes = history_bytes;
    topics->copies_bytes_max = TOPICS_BYTES_MAX;
    topics->names = name_log_open(history_bytes / 4);
    if (topics->history != NULL && topics->names != NULL) return topics;

    topics_close(topics);
    return NULL;
}

void topics_limit_copies(struct topics *topics, uint64_t bytes_max)
{
    topics->copies_bytes_max = bytes_max;
}

void topics_close(struct topics *topics)
{
    if (topics == NULL) return;
    while (!TAILQ_EMPTY(&topics->by_age)) topic_close(topics, TAILQ_FIRST(&topics->by_age));
    lk_assert(topics->bytes == 0);

    name_log_close(topics->names);
    history_close(topics->history);
    free(topics);
}
