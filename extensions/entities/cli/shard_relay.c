/* SPDX-License-Identifier: Apache-2.0 */
/* shard_relay.c - `lockstep shard relay`: the connections and the clock for extensions/entities/shards/relay.h.
 * Thread: main. Owns: a client for the home shard, and two for each other shard, of which only the first names a
 * cluster id.
 *
 * The leader of each shard runs this command as a child process. relay.h decides which requests to send, and the
 * *carrier* in this file sends them. Each iteration of the loop keeps a watch open on the home shard, sends the
 * requests that are due, and sleeps in poll(). A *link* is one client with its endpoints. */
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/prctl.h>
#include <unistd.h>

#include "base/text.h"
#include "cli/shards/group_client.h"
#include "extensions/entities/shards/relay.h"

#define QUIET_NS       UINT64_C(60000000000) /* between two warnings about one shard */
#define TROUBLE_NS     UINT64_C(3000000000)  /* before the first warning; longer than an election */
#define WATCH_RETRY_NS UINT64_C(300000000)
#define HEARTBEAT_NS   UINT64_C(1000000000)

enum { PARENT };
static const struct cli_flag flags[] = {
    [PARENT] = {"parent", "PID", "exit when this process exits, and write a byte to standard output each second"},
    {NULL, NULL, NULL},
};

static struct {
    struct relay *relay;
    struct lockstep_watch *watch;
    bool watches;                        /* `watch` is open and has not ended */
    char members[SHARD_ENDPOINTS_BYTES]; /* the endpoints last published to the home shard */
    uint32_t last;                       /* the highest link with a client */
    struct relay_link {
        struct lockstep_client *client;
        char *endpoints;
        uint64_t failing_since_ns, warned_at_ns; /* when the failures began, and the last warning; 0 = none */
    } links[2 * SHARDS_MAX + 1];                 /* 0 = home */
    struct relay_link *slots[RELAY_SLOTS];       /* the link that carries each slot's request */
} carrier;

/* Pass a result to the relay. The context points into carrier.slots, and so identifies both the slot and the link. */
static void carrier_answered(void *context, const struct lockstep_result *result)
{
    struct relay_link **slot = context, *link = *slot;
    const uint64_t now_ns = cli_now_ns();
    relay_answered(carrier.relay, (uint32_t)(slot - carrier.slots), result, now_ns);

    /* Warn only about lasting failures. A fenced shard is not a failure: the operator has restored that shard. */
    if (result->error == 0 && (result->code == 0 || result->code == LOCKSTEP_FENCED)) {
        link->failing_since_ns = 0;
    } else if (link->failing_since_ns == 0) {
        link->failing_since_ns = now_ns;
    } else if (now_ns - link->failing_since_ns > TROUBLE_NS &&
               (link->warned_at_ns == 0 || now_ns - link->warned_at_ns > QUIET_NS)) {
        link->warned_at_ns = now_ns;
        fprintf(stderr, "lockstep: shard relay: still trying %s: %s\n", link->endpoints, result->text);
    }
}

/* Open the link, or reopen it if the endpoints have changed. The client uses a session, which lets the library leave
 * a frozen leader immediately. Returns 0, or an error with the reason in `why`. */
static int carrier_connect(struct relay_link *link, const char *endpoints, char *why, size_t why_capacity)
{
    if (link->client != NULL && strcmp(link->endpoints, endpoints) == 0) return 0;

    /* Copy first: closing the client completes requests, and their callbacks may invalidate `endpoints`. */
    char *copy = strdup(endpoints);
    snprintf(why, why_capacity, "out of memory");
    if (copy == NULL) return LOCKSTEP_ENOMEM;

    lockstep_client_close(link->client);
    free(link->endpoints);
    link->client = NULL;
    link->endpoints = copy;
    return cli_open_client(copy, RELAY_DEADLINE_MS, &link->client, why, why_capacity);
}

/* Send one of the relay's requests, connecting to the shard first if necessary. */
static void carrier_send(const struct relay_request *request)
{
    char why[1024] = "";

    /* The expected cluster id is a property of a client, so each shard has one link with the id and one without. */
    const bool names_cluster = request->shard != 0 && request->cluster_id != 0;
    const uint32_t number = names_cluster ? 2 * request->shard - 1 : 2 * request->shard;
    struct relay_link *link = &carrier.links[number];
    struct relay_link **slot = &carrier.slots[request->slot];
    *slot = link;

    int rc = request->shard != 0 ? carrier_connect(link, request->endpoints, why, sizeof why) : 0;
    carrier.last = MAX(carrier.last, number);
    if (rc == 0 && names_cluster) client_expect_shard(link->client, request->cluster_id);

    if (rc == 0)
        rc = client_request(link->client, &(struct method_request){.kind = request->kind, .bytes = request->bytes},
                            carrier_answered, slot);

    /* The relay needs exactly one answer for each request, even if nothing was sent. */
    if (rc != 0)
        carrier_answered(
            slot, &(struct lockstep_result){.error = rc, .text = link->client == NULL ? why : lockstep_error_text(rc)});
}

static void carrier_woken(void *context, const struct lockstep_event *event)
{
    (void)context, (void)event;
    relay_wake(carrier.relay);
}

static void carrier_watch_ended(void *context, const struct lockstep_result *result)
{
    (void)context, (void)result;
    carrier.watches = false;
}

/* Events from before the watch started are missed, so the first progress report also wakes the relay. */
static void carrier_watch_progressed(void *context, const struct lockstep_bookmark *next)
{
    bool *has_begun = context;
    (void)next;
    if (!*has_begun) relay_wake(carrier.relay);
    *has_begun = true;
}

/* Watch the home shard for new work, and reopen the watch after a failure. */
static void carrier_watch(uint64_t now_ns)
{
    static uint64_t next_ns;
    static bool has_begun;
    if (carrier.watches || now_ns < next_ns) return;

    const struct lockstep_watch_options options = {.size = sizeof options,
                                                   .prefix = EVENT_RELAY,
                                                   .prefix_bytes = strlen(EVENT_RELAY),
                                                   .exact = true,
                                                   .one_shard = true,
                                                   .context = &has_begun,
                                                   .event = carrier_woken,
                                                   .progress = carrier_watch_progressed,
                                                   .ended = carrier_watch_ended};

    lockstep_watch_close(carrier.watch);
    carrier.watch = NULL;
    has_begun = false;
    next_ns = now_ns + WATCH_RETRY_NS;
    carrier.watches = lockstep_watch_open(carrier.links[0].client, &options, &carrier.watch) == 0;
}

static void carrier_published(void *context, const struct lockstep_result *result)
{
    (void)context;

    /* After a failure, forget the list so that the next status publishes it again. */
    if (result->error != 0 || result->code != 0) carrier.members[0] = 0;
}

/* Publish the home shard's endpoints when its membership changes. Only the leader's view counts. */
static void carrier_publish_members(void *context, const struct lockstep_result *result,
                                    const struct lockstep_status *status)
{
    char members[SHARD_ENDPOINTS_BYTES] = "", request[SHARD_ENDPOINTS_BYTES + 8];
    (void)context, (void)result;
    if (status == NULL || strcmp(status->role, "leader") != 0) return;

    for (uint32_t i = 0; i < status->member_count; i++) {
        const struct lockstep_member *member = &status->members[i];
        const bool is_member = member->role[0] != 0 && strcmp(member->role, "dialled") != 0;
        const bool fits = strlen(members) + 1 + strlen(member->client) < sizeof members;
        const bool has_address = member->client[0] != 0; /* a leader that has moved may not know it yet */
        if (is_member && has_address && fits)
            text_append(members, sizeof members, "%s%s", members[0] != 0 ? "," : "", member->client);
    }

    const struct method_request publish = {
        .kind = KIND_PUBLISH,
        .bytes = slice_between(request, pb_write(request, &(struct pb_endpoints){slice_of(members)}))};
    if (members[0] != 0 && strcmp(members, carrier.members) != 0 &&
        client_request(carrier.links[0].client, &publish, carrier_published, NULL) == 0)
        strcpy(carrier.members, members);
}

/* Send the heartbeat to the parent, and check whether the home shard's membership has changed. */
static void carrier_each_second(uint64_t now_ns, bool has_parent)
{
    static uint64_t next_ns;
    if (now_ns < next_ns) return;
    next_ns = now_ns + HEARTBEAT_NS;

    /* The parent node kills a relay that stays silent. */
    if (has_parent) (void)!write(STDOUT_FILENO, ".", 1);
    (void)lockstep_status(carrier.links[0].client, 0, carrier_publish_members, NULL);
}

/* Wait for the clients, and poll those that have work. Returns false at a signal. */
static bool carrier_wait(int signals)
{
    static struct pollfd fds[2 * SHARDS_MAX + 2];
    const uint64_t now_ns = cli_now_ns(), due_ns = relay_due_ns(carrier.relay);

    /* Round up. Waking before the relay is due would make the loop spin. */
    const uint64_t due_in_ms = due_ns > now_ns ? (due_ns - now_ns) / 1000000 + 1 : 0;
    int wait_ms = (int)MIN(due_in_ms, HEARTBEAT_NS / 1000000);

    for (uint32_t i = 0; i <= carrier.last; i++) {
        const struct lockstep_client *client = carrier.links[i].client;
        int timeout_ms = client != NULL ? lockstep_client_timeout_ms(client) : -1;
        fds[i] = (struct pollfd){.fd = client != NULL ? lockstep_client_fd(client) : -1, .events = POLLIN};
        if (timeout_ms >= 0 && timeout_ms < wait_ms) wait_ms = timeout_ms;
    }
    fds[carrier.last + 1] = (struct pollfd){.fd = signals, .events = POLLIN};
    (void)poll(fds, carrier.last + 2, wait_ms);

    for (uint32_t i = 0; i <= carrier.last; i++)
        if (fds[i].fd >= 0 && (fds[i].revents != 0 || lockstep_client_timeout_ms(carrier.links[i].client) == 0))
            (void)lockstep_client_poll(carrier.links[i].client, 0);
    return fds[carrier.last + 1].revents == 0;
}

static int shard_relay_run(struct cli *cli)
{
    char why[1024];
    struct relay_request request;
    uint64_t parent = 0;
    int rc = cli_number(cli, PARENT, 1, INT32_MAX, &parent);
    if (rc != EXIT_OK) return rc;

    /* The parent may have died before prctl() took effect, so check afterwards. */
    if (parent != 0 && (prctl(PR_SET_PDEATHSIG, SIGKILL) != 0 || getppid() != (pid_t)parent)) return EXIT_FAILED;

    /* The relay takes the shards' ids from the map. A variable in the node's environment is meant for other programs. */
    (void)unsetenv("LOCKSTEP_CLUSTER_ID");

    int error = carrier_connect(&carrier.links[0], group_client_endpoints(cli), why, sizeof why);
    int signals = cli_signals_open();
    carrier.relay = relay_open();
    if (error != 0)
        rc = cli_fail_open(cli, error, why);
    else if (carrier.relay == NULL || signals < 0)
        rc = cli_fail(cli, EXIT_FAILED, "shard relay", "", "out of memory");

    while (rc == EXIT_OK) {
        carrier_watch(cli_now_ns());
        carrier_each_second(cli_now_ns(), parent != 0);
        while (relay_next(carrier.relay, cli_now_ns(), &request)) carrier_send(&request);
        if (!carrier_wait(signals)) break;
    }

    for (uint32_t i = 0; i <= carrier.last; i++) {
        lockstep_client_close(carrier.links[i].client);
        free(carrier.links[i].endpoints);
    }
    relay_close(carrier.relay);
    return rc;
}

const struct command command_shard_relay = {
    .name = "shard relay",
    .group = HELP_GROUP_ENTITIES,
    .text = "carry a shard's messages and buckets to other shards",
    .details = "The leader of each shard runs this command automatically. A relay has no state, and any "
               "number of relays may run. With TLS it needs the permissions read, write and shard at all shards.\n",
    .talks = true,
    .flags = flags,
    .is_helper = true,
    .run = shard_relay_run,
};
