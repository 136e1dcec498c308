/* SPDX-License-Identifier: Apache-2.0 */
/* etcd_client.h - a client of etcd's API, for `import etcd` and `export etcd`. The server is etcd or the etcd-api state
 * machine.
 * Thread: main.
 * 1  All keys are read at one revision.
 * 2  Leases have no revisions. They are read after the keys, so that their remaining time is fresh.
 * 3  Every request may be repeated, so the client continues through elections and the loss of a member. */
#ifndef LOCKSTEP_EXTENSIONS_ETCD_CLI_ETCD_CLIENT_H
#define LOCKSTEP_EXTENSIONS_ETCD_CLI_ETCD_CLIENT_H

#include "base/slice.h"
#include "cli/common/cli.h"
#include "extensions/etcd/cli/key_ranges.h"
#include "lockstep/wire.h"

/* The numbers of fields, by message. */
enum { RESPONSE_HEADER = 1 };
enum { KV_KEY = 1, KV_MOD_REVISION = 3, KV_LEASE = 6 };
enum { TIME_TO_LIVE_ID = 2, TIME_TO_LIVE_GRANTED = 4 };

enum { ETCD_CLIENT_TIMEOUT_MS = 30000 };
#define ETCD_CLIENT_TIMEOUT_HELP "30s for each request"

struct etcd_client {
    const struct cli *cli;
    struct lockstep_client *client;
    struct buffer request, response; /* of the next call; of the last call */
    int error;                       /* of the last call; 0 = none */
    char why[2048];

    uint64_t revision, keys_expected; /* from etcd_client_begin() */
    uint64_t keys, bytes;             /* that have been read */
    uint64_t leases;                  /* that have been read, without those that have ended */

    /* Private. */
    struct lockstep_wire unread; /* the keys or leases in `response` that the caller has not got yet */
    struct key_ranges ranges;
    struct buffer last_key, known_leases;
    uint64_t page_keys, leases_asked, progress_ns;
    uint64_t keys_ended; /* of `known_leases`, those whose lease has ended */
    bool is_check;       /* the values are not read */
};

/* The caller then opens etcd->client. */
void etcd_client_open(struct etcd_client *etcd, const struct cli *cli);
void etcd_client_close(struct etcd_client *etcd);

/* The last field with this number; all zeros if there is none. */
struct lockstep_wire_field etcd_client_field(struct slice message, uint32_t number);
/* Add a field to a message. A lack of memory sets to->incomplete. */
void etcd_client_put_number(struct buffer *to, uint32_t number, uint64_t value);
void etcd_client_put_bytes(struct buffer *to, uint32_t number, struct slice bytes);
/* A text such as `key "/registry/pods/web"`, for an error. Valid until the next call. */
const char *etcd_client_key_name(const char *words, struct slice key);

/* All functions below wait for the server. After a failure they return false, with `error` and `why` set. */

/* Send and clear `request`, and store the reply in `response`. `path` must be a static string. */
bool etcd_client_call(struct etcd_client *etcd, const char *path);

/* Choose the current revision for the keys, and count them. `response` then has the server's header. */
bool etcd_client_begin(struct etcd_client *etcd);
/* Get the next KeyValue, which is valid until the next call. Prints the progress of a long copy.
 * Also returns false after the last key, with `error` 0. EWINDOW: the revision has been compacted. */
bool etcd_client_next_key(struct etcd_client *etcd, struct slice *ret);

/* After the last key: begin to read the leases, or begin again. */
bool etcd_client_list_leases(struct etcd_client *etcd);
/* Get the next LeaseTimeToLiveResponse, like a key. Each key's lease comes; if the lease has ended, its granted time
 * is 0. */
bool etcd_client_next_lease(struct etcd_client *etcd, struct slice *ret);

/* Ask whether the keys are still those that have been read, apart from the keys of leases that have ended.
 * Call this once, after the last key. If the revision has changed, it reads all keys and leases again. */
bool etcd_client_is_unwritten(struct etcd_client *etcd, bool *ret);

#endif
