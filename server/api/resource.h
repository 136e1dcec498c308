/* SPDX-License-Identifier: Apache-2.0 */
/* resource.h - translates between HTTP and the texts of entities: a request to a command or a query, and a reply or an
 * event to JSON. No layout is needed, so an upgrade changes nothing here. Pure functions; any thread.
 * Requests and replies are both input. Rules, worded in README.md: HE1 only-translates; HE2 outcome-is-told. */
#ifndef LOCKSTEP_SERVER_API_RESOURCE_H
#define LOCKSTEP_SERVER_API_RESOURCE_H

#include "base/buffer.h"
#include "proto/http/http1.h"
#include "statemachine/entities/records/address.h"

enum resource_kind {
    RESOURCE_MESSAGE, /* POST /v1/entities/TYPE/KEY/MESSAGE */
    RESOURCE_QUERY,   /* GET /v1/entities/TYPE/KEY/QUERY */
    RESOURCE_ENTITY,  /* GET /v1/entities/TYPE/KEY */
    RESOURCE_LIST,    /* GET /v1/entities/TYPE */
    RESOURCE_EVENTS,  /* GET /v1/events/TYPE[/KEY] */
    RESOURCE_SCHEMA,  /* GET /v1/openapi.json */
};

/* The place of a stream's next event, which means the same at every node. */
struct resource_bookmark {
    uint64_t cluster_id;
    uint64_t position; /* 0 = there is no bookmark */
    uint32_t number;
};

/* What a request names. */
struct resource {
    enum resource_kind kind;
    bool has_key;
    char type[LOCKSTEP_WORD_BYTES];
    struct address address;         /* the key of a list is its prefix */
    size_t body_at;                 /* where the body begins in the command */
    struct resource_bookmark start; /* of events */
    const char *methods;            /* with the status 405: the value of the header Allow */
};

/* Whether the path is below one of those in enum resource_kind. */
bool resource_has_path(const struct http1_request *request);

/* Read a request with such a path, and add the machine's command or query to `text`. For events that is a query which
 * checks the names and shows the entity.
 * Returns 0, or the HTTP status of a refusal, with the reason in `why`, of WHY_BYTES. */
int resource_read(const struct http1_request *request, struct resource *ret, struct buffer *text, char *why);

/* Add the JSON for a reply with the code 0. Not for events. false = the reply has an unknown form. */
bool resource_write_reply(const struct resource *resource, struct word reply, struct buffer *to);

/* The HTTP status for a reply with another code. *ret_outcome gets a value of the header lockstep-outcome, or NULL if
 * the outcome is unknown. `ret_message`, of WHY_BYTES, gets the reason. */
int resource_read_refusal(const struct resource *resource, int32_t code, struct word reply, const char **ret_outcome,
                          char *ret_message);

/* --- server-sent events. Source: the HTML Standard, section 9.2. --- */

/* Add an event with the entity that this reply to `.show` has. */
void resource_write_state(const struct resource *resource, struct word reply, struct resource_bookmark next,
                          struct buffer *to);
/* Add an event of the machine. */
void resource_write_event(struct word name, struct word content, struct resource_bookmark next, struct buffer *to);
/* Add a comment that keeps the connection open. A client takes the bookmark without telling its user.
 * next  NULL = the client has the bookmark already */
void resource_write_progress(const struct resource_bookmark *next, struct buffer *to);

#endif
