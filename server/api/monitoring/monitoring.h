/* SPDX-License-Identifier: Apache-2.0 */
/* monitoring.h - what operators read: metrics, the overview, the support bundle and health. Thread: loop. */
#ifndef LOCKSTEP_SERVER_API_MONITORING_MONITORING_H
#define LOCKSTEP_SERVER_API_MONITORING_MONITORING_H

#include "server/api/calls/calls.h"

/* metrics.c */
void api_metrics_write(struct api *api, struct buffer *to);

/* overview.c: the route /status.json. Returns the HTTP status. */
int http_status_json(struct connection *connection, const struct http1_request *request, struct buffer *body);

/* The same object with all history, the clients and the calls, but without the texts of faults. */
void overview_write_whole(struct api *api, struct buffer *to);

/* other_shards.c: the route /shards.json. Returns the HTTP status. */
int http_shards_json(struct connection *connection, const struct http1_request *request, struct buffer *body);

/* Call this after all forwarders have closed. Takes NULL. */
void shard_answers_free(struct shard_answer *answers);

/* role  enum configuration_role; 0 gives "" */
const char *member_role_text(unsigned role);

/* health.c: notify the calls of Health.Watch if a status has changed. */
void health_notify_watchers(struct api *api);

#endif
