/* SPDX-License-Identifier: Apache-2.0 */
/* fake_node.h - a fake node that records the API server's requests. The test decides how and when they are answered.
 * Thread: the test's. */
#ifndef LOCKSTEP_TESTS_UNIT_SERVER_API_FAKE_NODE_H
#define LOCKSTEP_TESTS_UNIT_SERVER_API_FAKE_NODE_H

#include "server/node/health/overview.h"

enum { FAKE_ASKED_MAX = 4096 };

struct fake_asked {
    bool is_query, is_transfer, is_change;
    bool cancelled; /* the request gets no answer */
    struct node_change_request change;
    uint64_t tag;
    bool may_forward;
    struct node_command command; /* payload: see bytes */
    struct node_query query;
    char target[64];
    uint8_t bytes[64]; /* the beginning of the payload or query */
};

struct node {
    struct node_options options;
    struct plugin_file plugin;
    struct node_owner owner;
    struct node_status status;
    struct overview overview;
    struct profiled_method unserved; /* the calls of node_count_unserved(), with the latest method */
    struct node_watch_view view;
    const struct service_table *service;
    unsigned leader; /* slot */
    int refuse;      /* the result of node_propose, node_query and node_transfer; 0 = accepted */
    const char *obstacle;
    bool hands_over;
    bool may_be_copy;
    uint32_t served_epoch;                       /* of every bucket */
    uint64_t quarantined_seq;                    /* node_propose refuses this command; 0 = none */
    enum node_quarantine quarantine;             /* of every command */
    uint64_t failed_hash;                        /* from node_note_failed_rehearsal() */
    struct node_machine_request machine_request; /* the last one */
    struct node_machine_result machine_result;   /* the result to give */
    bool queries_run;                            /* queries can no longer be cancelled */
    uint32_t capacity;                           /* proposals taken before EFULL; UINT32_MAX: all */
    uint32_t asked_count, answered_count;
    struct fake_asked asked[FAKE_ASKED_MAX];
    uint64_t position;    /* of the last applied command */
    const uint8_t *reply; /* the reply to give; NULL = echo the payload */
    uint32_t reply_bytes;
    uint16_t cost_ms; /* of every command */
    bool draining;    /* inside fake_drain: the API server must not ask for anything */
    bool auto_answer;
};

void fake_node_init(struct node *node);
/* Answer the `count` oldest open requests with their payloads, or fail them if `error` is not 0. */
void fake_answer(struct node *node, uint32_t count, int error);
/* The number of open requests, and the oldest of them. */
uint32_t fake_open_count(const struct node *node);
const struct fake_asked *fake_oldest(const struct node *node);
/* Give the oldest open command or query this answer. */
void fake_reply(struct node *node, struct reply reply);
/* Run one iteration. With auto_answer, every request is answered. */
void fake_drain(struct node *node);

#endif
