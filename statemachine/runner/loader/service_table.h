/* SPDX-License-Identifier: Apache-2.0 */
/* service_table.h - a state machine's service as lockstep knows it: the methods, checked against the descriptors. A
 * runner encodes the service, and its node reads these bytes as input (X1). Any thread; a table never changes. */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_LOADER_SERVICE_TABLE_H
#define LOCKSTEP_STATEMACHINE_RUNNER_LOADER_SERVICE_TABLE_H

#include "lockstep/service.h"
#include "proto/validator.h"

enum {
    SERVICE_HTTP_PATHS_BYTES_MAX = 512, /* of a method */
    SERVICE_TABLE_BYTES_MAX = LOCKSTEP_DESCRIPTORS_BYTES_MAX + (256 << 10),
};

/* The node's own paths for HTTP/1.1, separated by spaces. */
#define SERVICE_RESERVED_HTTP_PATHS "/ /status.json /shards.json /metrics /livez /readyz /v1/propose /v1/query"

struct service_method {
    size_t path_bytes;
    uint64_t path_hash; /* never 0; part of the format of the log */
    char path[LOCKSTEP_METHOD_PATH_BYTES_MAX + 1];
    char http_paths[SERVICE_HTTP_PATHS_BYTES_MAX + 1];
    enum lockstep_method_kind kind; /* every command is a LOCKSTEP_METHOD_COMMAND here */
    bool needs_operate, is_pipelined;
    bool streams_requests, streams_responses;
    struct lockstep_bytes request_type, response_type; /* "bank.v1.Account"; within the descriptors */
    struct lockstep_bytes http_rule; /* the option google.api.http, within the descriptors; may be empty */
    struct validator request_validator;
};

struct service_unserved {
    char prefixes[256], advice[256];
};

/* One allocation, which free() releases. */
struct service_table {
    uint64_t hash; /* of the encoded bytes: equal for equal tables */
    struct lockstep_bytes descriptors;
    struct validator validator;
    struct service_unserved unserved[LOCKSTEP_UNSERVED_MAX]; /* unused rows have no prefixes */
    size_t method_count;
    struct service_method methods[]; /* in the state machine's order */
};

/* Encode a service into SERVICE_TABLE_BYTES_MAX bytes at `to`. Returns the size; 0 = the service exceeds a limit,
 * which `why` names. */
size_t service_table_encode(const struct lockstep_service *service, uint8_t *to, char *why, size_t why_capacity);

/* Copy and check encoded bytes. Errors  EINVAL: `why` names the method and the next step; ENOMEM */
int service_table_read(const uint8_t *bytes, size_t count, struct service_table **ret, char *why, size_t why_capacity);

/* Both steps, for a state machine in this process. */
int service_table_make(const struct lockstep_service *service, struct service_table **ret, char *why,
                       size_t why_capacity);

/* The method with this path; NULL = there is none, or `table` is NULL. O(methods).
 * is_http  the path may also be one of a method's http_paths */
const struct service_method *service_table_find(const struct service_table *table, struct lockstep_bytes path,
                                                bool is_http);

/* The state machine's advice for a path that is no method's; NULL = there is none, or `table` is NULL. */
const char *service_table_find_advice(const struct service_table *table, struct lockstep_bytes path);

/* The fields of google.api.HttpRule that have a path. */
enum service_verb { VERB_ANY, VERB_GET = 2, VERB_PUT, VERB_POST, VERB_DELETE, VERB_PATCH };
/* The method of HTTP for which the method's rule has exactly this path; VERB_ANY = there is none, or `method` is
 * NULL. */
enum service_verb service_rule_verb(const struct service_method *method, struct lockstep_bytes path);

/* The full name of the method's service, such as "bank.v1.Bank"; within `method`. */
struct lockstep_bytes service_name_of(const struct service_method *method);

/* The first method of the service with this name; NULL = there is none, or `table` is NULL. O(methods). */
const struct service_method *service_table_find_service(const struct service_table *table, struct lockstep_bytes name);

/* Whether lockstep itself serves this path, or may do so later. */
bool service_path_is_reserved(struct lockstep_bytes path);

/* Write a call for a first try: the path of the first command, a space, and JSON with the request's first fields. */
void service_table_example(const struct service_table *table, char *to, size_t capacity);

/* Add to a text, separated by commas, the methods that the descriptors have in a served service, but the table has
 * not. */
void service_table_list_unserved(const struct service_table *table, char *list, size_t capacity);

#endif
