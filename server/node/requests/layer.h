/* SPDX-License-Identifier: Apache-2.0 */
/* layer.h - requests: what clients and the operator ask for, and the leader's way into the log. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_REQUESTS_LAYER_H
#define LOCKSTEP_SERVER_NODE_REQUESTS_LAYER_H

#include "server/node/apply/layer.h"

enum {
    NODE_ORIGIN_HERE = 0xff,    /* the request came from a client of this node, not from a peer */
    NODE_ORIGIN_TICKS = 0xfe,   /* the command is this leader's own tick */
    NODE_ORIGIN_EVENTS = 0xfd,  /* the read index is for this node's watchers */
    NODE_ORIGIN_BACKUPS = 0xfc, /* the read index is for a backup */
};

struct requests {
    NODE_LAYER_BELOW(apply);

    /* Each of these structs is defined in the file of its name. */
    struct node_backups *backups;
    struct node_events *events;
    struct node_forwards *forwards;
    struct node_observers *observers;
    struct node_proposals *proposals;
    struct node_reads *reads;
    struct node_skip_promises *skip_promises;
    struct node_ticks *ticks;
    struct node_upgrade *upgrade;
};

NODE_MODULE_TYPE(requests);
extern const struct requests_module node_backups_module, node_events_module, node_forwards_module,
    node_observers_module, node_proposals_module, node_reads_module, node_skip_promises_module, node_ticks_module,
    node_upgrade_module;

/* The work of these modules in each loop iteration; node.c has the order. */
typedef void requests_step(struct requests *requests);
requests_step node_observers_step, node_upgrade_step, node_read_round_step, node_proposals_step, node_events_step,
    node_skip_promises_step, node_reads_step, node_backups_step, node_forwards_step, node_ticks_step;

/* interface.c calls these for the public functions, which have node_ in place of the layer in their names. */
struct node_watch_view requests_watch_view(struct requests *requests);
int requests_backup(struct requests *requests, const struct backup_request *request, uint64_t tag);
void requests_machine_request(struct requests *requests, const struct node_machine_request *request,
                              bool members_change, struct node_machine_result *ret);

#endif
