/* SPDX-License-Identifier: Apache-2.0 */
/* topics.h - routes the history's records to many subscribers, each of which wants only a few.
 * A topic is a watched prefix or exact name. Each new record is looked up once in an index of the topics. A matching
 * topic keeps a copy, which unrelated records cannot overwrite, and only that topic's subscribers are woken.
 * Thread: the node's loop. Owns: the history, the name log and the topics. Nothing here waits for a subscriber.
 * Rule in README.md: W1 once-and-in-order.
 *
 *   topics_work(), then for each topics_take_ready():  topics_next() ... topics_wait() */
#ifndef LOCKSTEP_SERVER_WATCH_TOPICS_H
#define LOCKSTEP_SERVER_WATCH_TOPICS_H

#include <sys/queue.h>

#include "server/watch/history.h"

enum {
    TOPIC_BYTES_MAX = 4 << 20,        /* of a topic's copies; a subscriber that lags further reads the history */
    TOPICS_BYTES_MAX = 64 << 20,      /* of all copies; above this limit, the largest topics lose their oldest copies */
    TOPICS_UNWATCHED_BYTES = 4 << 20, /* size of the history until subscribers are expected */
    TOPICS_UNUSED_MAX = 16384,        /* topics that wait for their subscribers to come back */
    TOPIC_KEEP_SECONDS = 60,          /* copies and unused topics expire after one to two such periods */
};

struct topics;

enum subscriber_state {
    SUBSCRIBER_TAKEN,    /* in no list; the owner calls topics_wait() or topics_wake() */
    SUBSCRIBER_READY,    /* may have something to read */
    SUBSCRIBER_ASLEEP,   /* has read everything */
    SUBSCRIBER_QUEUED,   /* waits for the next search in the log of names */
    SUBSCRIBER_SEARCHED, /* takes part in the running search */
};

/* Set `cursor`, and zero the rest. The owner may put the cursor back to where it was before topics_next(). */
struct subscriber {
    struct history_cursor cursor;
    struct topic *topic;
    enum subscriber_state state;
    bool is_at_match; /* a search has moved the cursor to a wanted event */
    bool has_read;    /* topics_next() has returned an item since topics_wait() */
    TAILQ_ENTRY(subscriber) link;
    LIST_ENTRY(subscriber) topic_link;
};

/* As history_open(). The log of names takes a quarter of history_bytes more. */
struct topics *topics_open(uint64_t history_bytes, const struct history_log *log);

/* Keep at most this many bytes of copies, instead of TOPICS_BYTES_MAX. */
void topics_limit_copies(struct topics *topics, uint64_t bytes_max);
void topics_close(struct topics *topics); /* takes NULL; the subscribers become invalid */

/* Grow the history to full size, and start the name log. The first subscription does this implicitly. Returns
 * false if out of memory. */
bool topics_expect_subscribers(struct topics *topics);
const struct history *topics_history(const struct topics *topics);

/* As history_rewind() and history_add(). A matching record is copied with malloc(); if that fails, the subscribers
 * read the history. *spent_bytes rises with each matching topic, as if that topic were a small record. */
void topics_rewind(struct topics *topics, log_position position);
bool topics_add(struct topics *topics, const struct mailbox_record *record, size_t *spent_bytes);

/* Free a few old copies and unused topics. Call this in every loop iteration. */
void topics_expire(struct topics *topics, uint64_t now_ns);

/* The subscriber is ready immediately. Its prefix must stay valid. false = out of memory. */
bool topics_subscribe(struct topics *topics, struct subscriber *subscriber);
void topics_unsubscribe(struct topics *topics, struct subscriber *subscriber);

/* Make subscribers ready: wake those with new records up to `last`, and continue searching for those with old
 * bookmarks.
 * last, budget  as for history_next() */
void topics_work(struct topics *topics, log_position last, int64_t *budget);

/* Whether a subscriber is ready, or topics_work() has not finished. */
bool topics_are_busy(const struct topics *topics);
struct subscriber *topics_take_ready(struct topics *topics); /* NULL = none */

/* As history_next(), in any state of the subscriber. It also returns 0 if a search must come first. */
int topics_next(struct topics *topics, struct subscriber *subscriber, log_position last, int64_t *budget,
                struct history_item *ret);

/* Whether only a search can tell if the subscriber has missed an event. */
bool topics_may_have_lost(const struct topics *topics, const struct subscriber *subscriber);

/* Park the subscriber until there is more to read. */
void topics_wait(struct topics *topics, struct subscriber *subscriber, log_position last);

/* Make the subscriber ready now, unless a search will do so. */
void topics_wake(struct topics *topics, struct subscriber *subscriber);

#endif
