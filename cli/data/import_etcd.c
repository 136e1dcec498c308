/* SPDX-License-Identifier: Apache-2.0 */
/* import_etcd.c - `lockstep import etcd`: reads a running etcd, and sends its keys and leases to the machine etcd-api.
 * Thread: main. Owns: a client for each side. statemachine/machines/etcd_api/etcd.proto describes the steps.
 * 1  All keys are read at one revision. etcd's messages for keys and leases go to the machine unchanged.
 * 2  Leases have no revisions. They are read last, so that their remaining time is fresh.
 * 3  Every request may be repeated, so both clients go on through elections and the loss of a member. */
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/random.h>

#include "base/buffer.h"
#include "base/text.h"
#include "cli/common/cli.h"
#include "cli/common/output.h"
#include "clients/c/call.h"
#include "lockstep/wire.h"

enum { IMPORT_FROM, IMPORT_FROM_CA, IMPORT_FROM_CERTIFICATE, IMPORT_FROM_KEY, IMPORT_ALLOW_WRITES };

/* The numbers of fields, by message. */
enum { RESPONSE_HEADER = 1, HEADER_REVISION = 3 };
enum { RANGE_KEY = 1, RANGE_END = 2, RANGE_LIMIT = 3, RANGE_REVISION = 4, RANGE_COUNT_ONLY = 9 };
enum { PAGE_KVS = 2, PAGE_COUNT = 4 };
enum { KV_KEY = 1, KV_LEASE = 6 };
enum { LEASES_LEASES = 2, LEASE_ID = 1, TIME_TO_LIVE_GRANTED = 4 };
enum { STEP_RUN = 1, STEP_BEGIN = 2, STEP_KVS = 3, STEP_LEASES = 4, STEP_FINISH = 5 };
enum { STEPPED_IS_CLEARING = 1, STEPPED_REVISION = 2 };

enum {
    PAGE_KEYS_FIRST = 16, /* etcd limits a page by its keys, not by its bytes; so the limit adapts to the values */
    PAGE_KEYS_MAX = 500,  /* as in Kubernetes; etcd builds a whole page in memory, even if large values follow */
    PAGE_BYTES_WANTED = 2 << 20,
    STEP_BYTES = 128 << 10, /* a larger key with its value is a step of its own */
    LONG_KEY_BYTES = 2000,  /* so is a key that the machine may refuse, so that the error can name the key */
    STEP_LEASES_MAX = 256,
    IMPORT_TIMEOUT_MS = 30000,
};
#define PROGRESS_NS UINT64_C(2000000000)

struct import {
    const struct cli *cli;
    struct lockstep_client *etcd, *cluster;
    uint64_t run;      /* tells this import from an earlier or later one */
    uint64_t revision; /* of etcd, at which the keys are read */
    bool has_begun;    /* the cluster refuses its clients */
    uint64_t keys_expected, keys, bytes, leases;
    uint64_t progress_ns; /* when to print the next line of progress */

    struct buffer request, page, stepped; /* for etcd; etcd's response; the cluster's response */
    struct buffer step;                   /* the next request for the cluster */
    struct buffer last_key;
    struct buffer lease_ids; /* of uint64_t, with repetitions */
    struct buffer *response; /* the place for the response of the running call */
    int error;               /* of the last call */
    char why[2048];
};

/* --- messages --- */

/* The last field with this number; all zeros if there is none. */
static struct lockstep_wire_field import_field(const uint8_t *message, size_t bytes, uint32_t number)
{
    struct lockstep_wire wire = lockstep_wire_of(message, bytes);
    struct lockstep_wire_field field, found = {0};
    while (lockstep_wire_next(&wire, &field) == 1)
        if (field.number == number) found = field;
    return found;
}

static uint64_t import_number(const struct buffer *message, uint32_t number)
{
    return import_field(buffer_bytes(message), buffer_count(message), number).value;
}

static uint64_t import_header_number(const struct buffer *message, uint32_t number)
{
    struct lockstep_wire_field header = import_field(buffer_bytes(message), buffer_count(message), RESPONSE_HEADER);
    return import_field(header.bytes, header.count, number).value;
}

static void import_put_number(struct buffer *to, uint32_t number, uint64_t value)
{
    uint8_t field[1 + LOCKSTEP_WIRE_VARINT_BYTES_MAX];
    (void)buffer_append(to, field, (size_t)(lockstep_wire_put_uint(field, number, value) - field));
}

static void import_put_bytes(struct buffer *to, uint32_t number, const void *bytes, size_t count)
{
    uint8_t head[1 + LOCKSTEP_WIRE_VARINT_BYTES_MAX];
    (void)buffer_append(to, head, (size_t)(lockstep_wire_put_head(head, number, count) - head));
    (void)buffer_append(to, bytes, count);
}

/* --- calls and their errors --- */

static void import_error_set(struct import *import, int error, const char *text)
{
    import->error = error;
    text_printable(import->why, sizeof import->why, text, strlen(text));
}

static void import_call_ended(void *context, const struct lockstep_result *result)
{
    struct import *import = context;
    struct lockstep_wire wire = lockstep_wire_of(result->reply, result->reply_bytes);
    struct lockstep_wire_field field;
    int rc;
    while ((rc = lockstep_wire_next(&wire, &field)) == 1) {
    }
    buffer_clear(import->response);
    if (result->error != 0)
        import_error_set(import, result->error, result->text);
    else if (rc != 0)
        import_error_set(import, LOCKSTEP_EPROTO, "the response is no protobuf message");
    else if (!buffer_append(import->response, result->reply, result->reply_bytes))
        import_error_set(import, LOCKSTEP_ENOMEM, lockstep_error_text(LOCKSTEP_ENOMEM));
}

/* Start a call, and empty the request. */
static void import_call_start(struct import *import, struct lockstep_client *client, const char *path,
                              struct buffer *request, lockstep_result_callback *callback)
{
    int rc = request->incomplete
                 ? LOCKSTEP_ENOMEM
                 : client_call_path(client, path, buffer_bytes(request), buffer_count(request), callback, import);
    if (rc != 0) import_error_set(import, rc, lockstep_error_text(rc));
    buffer_clear(request);
}

static bool import_call(struct import *import, struct lockstep_client *client, const char *path, struct buffer *request,
                        struct buffer *response)
{
    import->error = 0;
    import->response = response;
    import_call_start(import, client, path, request, import_call_ended);
    cli_wait(import->cli, client);
    return import->error == 0;
}

static bool import_range(struct import *import)
{
    return import_call(import, import->etcd, "/etcdserverpb.KV/Range", &import->request, &import->page);
}

static bool import_step_send(struct import *import)
{
    import_put_number(&import->step, STEP_RUN, import->run);
    return import_call(import, import->cluster, "/etcdserverpb.Import/Step", &import->step, &import->stepped);
}

/* Print the error of the last call. advice  NULL = the advice in the error's text, if there is any */
static int import_fail(struct import *import, int code, const char *what, const char *advice)
{
    char steps[1024] = "";
    struct text_error parts = text_split_error(import->why);
    if (import->error == LOCKSTEP_EUNREACHABLE) parts.problem_bytes = (int)strlen(import->why); /* a list of causes */
    text_append(steps, sizeof steps, "%s", advice != NULL ? advice : parts.advice);
    if (import->has_begun)
        text_append(steps, sizeof steps,
                    "%srun the import again; until one is complete, the cluster refuses its clients",
                    steps[0] != 0 ? ", then " : "");
    return cli_fail(import->cli, code, what, steps, "%.*s", parts.problem_bytes, import->why);
}

static int import_fail_etcd(struct import *import)
{
    const char *advice = NULL;
    int error = import->error;
    if (error == LOCKSTEP_EUNREACHABLE) advice = "check etcd's address; give --from-ca if, and only if, etcd uses TLS";
    if (error == LOCKSTEP_EHANDSHAKE) advice = "check --from, --from-ca, --from-certificate and --from-key";
    if (error == LOCKSTEP_ENOTFOUND) advice = "--from must name a server with etcd's v3 API";
    if (error == LOCKSTEP_EDENIED || strstr(import->why, "user name is empty") != NULL)
        advice = "give a --from-certificate whose CN is a user of etcd who may read all keys";
    if (error == LOCKSTEP_EWINDOW) {
        snprintf(import->why, sizeof import->why, "revision %" PRIu64 " was compacted while it was being read",
                 import->revision);
        advice = "stop etcd's clients";
    }
    return import_fail(import, cli_error_exit(error), "etcd", advice);
}

static int import_fail_cluster(struct import *import, const char *what)
{
    const char *advice = NULL;
    if (import->error == LOCKSTEP_EUNREACHABLE) advice = "check that the cluster runs at --to or LOCKSTEP_ENDPOINTS";
    if (import->error == LOCKSTEP_EHANDSHAKE) advice = "check --ca, --certificate and --key";
    if (import->error == LOCKSTEP_ENOTFOUND) advice = "the cluster must run the machine etcd-api";
    if (strstr(import->why, "space exceeded") != NULL) advice = "raise the quota with 'lockstep state quota'";
    if (strstr(import->why, "key may have") != NULL || strstr(import->why, "request is too large") != NULL)
        advice = "delete that key in etcd";
    return import_fail(import, cli_error_exit(import->error), what, advice);
}

/* A text such as `key "/registry/pods/web"`, for an error. Valid until the next call. */
static const char *import_key_name(const char *words, const uint8_t *key, size_t bytes)
{
    static char name[160];
    char text[101] = "";
    if (bytes > 0) text_printable(text, sizeof text, key, bytes);
    snprintf(name, sizeof name, "%s \"%s%s\"", words, text, bytes >= sizeof text ? "..." : "");
    return name;
}

/* --- keys --- */

/* Ask for the keys after the last key. Without a last key, these are all keys. */
static void import_range_prepare(struct import *import)
{
    size_t bytes = buffer_count(&import->last_key);
    import->request.incomplete |= !buffer_append(&import->last_key, "", 1);
    import_put_bytes(&import->request, RANGE_KEY, buffer_bytes(&import->last_key), buffer_count(&import->last_key));
    buffer_truncate(&import->last_key, bytes);
    import_put_bytes(&import->request, RANGE_END, "", 1);
}

/* Leave etcd's present header and its number of keys in `page`. */
static bool import_keys_count(struct import *import)
{
    buffer_clear(&import->last_key);
    import_range_prepare(import);
    import_put_number(&import->request, RANGE_COUNT_ONLY, true);
    return import_range(import);
}

static int import_step_flush(struct import *import, const char *what)
{
    if (buffer_count(&import->step) == 0 && !import->step.incomplete) return EXIT_OK;
    return import_step_send(import) ? EXIT_OK : import_fail_cluster(import, what);
}

static void import_lease_note(struct import *import, uint64_t id)
{
    if (id != 0) (void)buffer_append(&import->lease_ids, &id, sizeof id);
}

static int import_key_copy(struct import *import, struct lockstep_wire_field kv)
{
    struct lockstep_wire_field key = import_field(kv.bytes, kv.count, KV_KEY);
    bool is_alone = kv.count > STEP_BYTES || key.count > LONG_KEY_BYTES;
    int code = is_alone || buffer_count(&import->step) + kv.count > STEP_BYTES ? import_step_flush(import, "cluster")
                                                                               : EXIT_OK;
    if (code != EXIT_OK) return code;
    import_put_bytes(&import->step, STEP_KVS, kv.bytes, kv.count);
    import_lease_note(import, import_field(kv.bytes, kv.count, KV_LEASE).value);
    buffer_clear(&import->last_key);
    import->step.incomplete |= !buffer_append(&import->last_key, key.bytes, key.count);
    import->keys++;
    import->bytes += kv.count;
    return is_alone ? import_step_flush(import, import_key_name("key", key.bytes, key.count)) : EXIT_OK;
}

static int import_page_copy(struct import *import)
{
    struct lockstep_wire wire = lockstep_wire_of(buffer_bytes(&import->page), buffer_count(&import->page));
    struct lockstep_wire_field field;
    int code = EXIT_OK;
    while (code == EXIT_OK && lockstep_wire_next(&wire, &field) == 1)
        if (field.number == PAGE_KVS) code = import_key_copy(import, field);
    if (code != EXIT_OK || cli_now_ns() < import->progress_ns) return code;
    fprintf(stderr, "lockstep: import etcd: %s of %s keys\n", show_count(import->keys),
            show_count(import->keys_expected));
    import->progress_ns = cli_now_ns() + PROGRESS_NS;
    return EXIT_OK;
}

static int import_keys_copy(struct import *import)
{
    for (uint64_t limit = PAGE_KEYS_FIRST; import->keys < import->keys_expected;) {
        uint64_t before = import->keys;
        import_range_prepare(import);
        import_put_number(&import->request, RANGE_LIMIT, limit);
        import_put_number(&import->request, RANGE_REVISION, import->revision);
        if (!import_range(import) && import->error != LOCKSTEP_ETOOBIG) return import_fail_etcd(import);
        if (import->error != 0 && limit > 1) {
            limit = MAX(limit / 8, 1);
            continue;
        }
        if (import->error != 0) {
            import_error_set(import, LOCKSTEP_ETOOBIG, "its value has more than 4 MiB; delete that key in etcd");
            return import_fail(
                import, EXIT_REFUSED,
                import_key_name("the key after", buffer_bytes(&import->last_key), buffer_count(&import->last_key)),
                NULL);
        }
        int code = import_page_copy(import);
        if (code != EXIT_OK) return code;
        if (import->keys == before) {
            import_error_set(import, LOCKSTEP_EPROTO,
                             "it lists fewer keys than it counts; check that its members agree");
            return import_fail_etcd(import);
        }
        if (buffer_count(&import->page) < PAGE_BYTES_WANTED / 2) limit = MIN(2 * limit, PAGE_KEYS_MAX);
    }
    return import_step_flush(import, "cluster");
}

/* --- leases --- */

static int import_ids_compare(const void *one, const void *other)
{
    return memcmp(one, other, sizeof(uint64_t));
}

static void import_lease_came(void *context, const struct lockstep_result *result)
{
    struct import *import = context;
    if (result->error != 0) {
        import_error_set(import, result->error, result->text);
        return;
    }
    import_put_bytes(&import->step, STEP_LEASES, result->reply, result->reply_bytes);
    import->leases += import_field(result->reply, result->reply_bytes, TIME_TO_LIVE_GRANTED).value != 0;
}

/* The machine deletes a key whose lease it does not get. A lagging member may list too few leases, so etcd is also asked
 * for each lease of a key; etcd's leader answers that. */
static int import_leases_copy(struct import *import)
{
    if (!import_call(import, import->etcd, "/etcdserverpb.Lease/LeaseLeases", &import->request, &import->page))
        return import_fail_etcd(import);
    struct lockstep_wire wire = lockstep_wire_of(buffer_bytes(&import->page), buffer_count(&import->page));
    for (struct lockstep_wire_field field; lockstep_wire_next(&wire, &field) == 1;)
        if (field.number == LEASES_LEASES)
            import_lease_note(import, import_field(field.bytes, field.count, LEASE_ID).value);
    import->step.incomplete |= import->lease_ids.incomplete;

    uint64_t *ids = (void *)import->lease_ids.memory;
    size_t count = buffer_count(&import->lease_ids) / sizeof *ids;
    if (count > 0) qsort(ids, count, sizeof *ids, import_ids_compare);
    for (size_t i = 0; i < count;) {
        for (; i < count && lockstep_client_running(import->etcd) < STEP_LEASES_MAX; i++) {
            if (i > 0 && ids[i] == ids[i - 1]) continue;
            import_put_number(&import->request, LEASE_ID, ids[i]);
            import_call_start(import, import->etcd, "/etcdserverpb.Lease/LeaseTimeToLive", &import->request,
                              import_lease_came);
        }
        cli_wait(import->cli, import->etcd);
        int code = import->error != 0 ? import_fail_etcd(import) : import_step_flush(import, "cluster");
        if (code != EXIT_OK) return code;
    }
    return import_step_flush(import, "cluster");
}

/* --- the whole import --- */

/* Read etcd first, so that a wrong --from leaves the cluster unchanged. */
static int import_begin(struct import *import)
{
    if (!import_keys_count(import)) return import_fail_etcd(import);
    struct lockstep_wire_field header =
        import_field(buffer_bytes(&import->page), buffer_count(&import->page), RESPONSE_HEADER);
    import->revision = import_header_number(&import->page, HEADER_REVISION);
    import->keys_expected = import_number(&import->page, PAGE_COUNT);
    do {
        import_put_bytes(&import->step, STEP_BEGIN, header.bytes, header.count);
        if (!import_step_send(import)) return import_fail_cluster(import, "cluster");
        import->has_begun = true;
    } while (import_number(&import->stepped, STEPPED_IS_CLEARING) != 0);
    return EXIT_OK;
}

static void import_report(const struct import *import, uint64_t missed)
{
    uint64_t revision = import_number(&import->stepped, STEPPED_REVISION);
    if (import->cli->json) {
        output_print(OUTPUT(Imported, .keys = import->keys, .bytes = import->bytes, .leases = import->leases,
                            .etcd_revision = import->revision, .missed_revisions = missed, .revision = revision));
        return;
    }
    printf("imported %s key%s (%s) and %s lease%s from etcd's revision %" PRIu64 "\n", show_count(import->keys),
           import->keys == 1 ? "" : "s", show_bytes(import->bytes), show_count(import->leases),
           import->leases == 1 ? "" : "s", import->revision);
    printf("the cluster serves clients from revision %" PRIu64 " on\n", revision);
}

static int import_finish(struct import *import)
{
    if (!import_keys_count(import)) return import_fail_etcd(import);
    uint64_t now = import_header_number(&import->page, HEADER_REVISION);
    if (now != import->revision) {
        snprintf(import->why, sizeof import->why,
                 "it has changed during the import, from revision %" PRIu64 " to %" PRIu64
                 ", by writes or by leases that ended",
                 import->revision, now);
        if (import->cli->values[IMPORT_ALLOW_WRITES] == NULL)
            return import_fail(import, EXIT_REFUSED, "etcd", "stop etcd's clients or give --allow-writes");
        cli_complain("warning: etcd", import->why, "the cluster lacks these changes");
    }
    import_put_number(&import->step, STEP_FINISH, true);
    if (import_step_send(import)) {
        import_report(import, now - import->revision);
        return EXIT_OK;
    }
    if (cli_error_exit(import->error) == EXIT_REFUSED) return import_fail_cluster(import, "cluster");
    return cli_fail(import->cli, EXIT_UNKNOWN, "cluster",
                    "the import may be complete; if the cluster still refuses its clients, run the import again", "%s",
                    import->why);
}

/* Turn etcd's URLs into the client library's addresses. Returns the text, from malloc, or NULL. */
static char *import_addresses_make(const char *urls, bool *ret_needs_tls)
{
    char *addresses = strdup(urls), *to = addresses;
    *ret_needs_tls = strstr(urls, "https://") != NULL;
    while (addresses != NULL && *urls != 0) {
        if (strncmp(urls, "http://", 7) == 0 || strncmp(urls, "https://", 8) == 0)
            urls = strchr(urls, ':') + 3;
        else if (urls[0] == '/' && (urls[1] == ',' || urls[1] == 0))
            urls++;
        else
            *to++ = *urls++;
    }
    if (addresses != NULL) *to = 0;
    return addresses;
}

static const char *import_flag(const struct cli *cli, int flag)
{
    return cli->values[flag] != NULL ? cli->values[flag] : ""; /* for NULL, the library would read the environment */
}

static int import_etcd_connect(const struct cli *cli, struct lockstep_client **ret)
{
    char why[1024];
    bool needs_tls;
    const char *urls = import_flag(cli, IMPORT_FROM);
    char *addresses = import_addresses_make(urls, &needs_tls);
    const struct lockstep_client_options options = {.size = sizeof options,
                                                    .endpoints = addresses,
                                                    .deadline_ms = cli->timeout_ms,
                                                    .ca = import_flag(cli, IMPORT_FROM_CA),
                                                    .certificate = import_flag(cli, IMPORT_FROM_CERTIFICATE),
                                                    .key = import_flag(cli, IMPORT_FROM_KEY),
                                                    .crl = "",
                                                    .node_uris = ""};
    int code = EXIT_OK, rc;
    if (addresses == NULL)
        code = cli_fail(cli, EXIT_FAILED, "--from", "", "out of memory");
    else if (addresses[0] == 0)
        code = cli_fail(cli, EXIT_USAGE, "import etcd", "name etcd's client address, such as --from 127.0.0.1:2379",
                        "--from is missing");
    else if (options.ca[0] == 0 && (needs_tls || options.certificate[0] != 0))
        code = cli_fail(cli, EXIT_USAGE, "import etcd", "name the CA that has signed etcd's certificate",
                        "TLS needs --from-ca");
    else if ((rc = lockstep_client_open(&options, ret, why, sizeof why)) != 0)
        code = cli_fail(cli, rc == LOCKSTEP_ENOMEM ? EXIT_FAILED : EXIT_USAGE, "--from", "", "%s", why);
    else
        client_accept_tls_1_2(*ret); /* many releases of etcd 3.4 and 3.5 lack TLS 1.3 */
    free(addresses);
    return code;
}

static int import_run(struct cli *cli)
{
    struct import import = {.cli = cli, .progress_ns = cli_now_ns() + PROGRESS_NS};
    struct buffer *buffers[] = {&import.request, &import.page,     &import.stepped,
                                &import.step,    &import.last_key, &import.lease_ids};
    if (getrandom(&import.run, sizeof import.run, 0) != sizeof import.run)
        return cli_fail(cli, EXIT_FAILED, "import etcd", "", "the system gives no random number");
    import.run |= 1; /* 0 is no run */
    if (cli->timeout_ms == 0) cli->timeout_ms = IMPORT_TIMEOUT_MS;
    for (size_t i = 0; i < sizeof buffers / sizeof *buffers; i++) buffer_open(buffers[i], (size_t)1 << 30);
    int code = import_etcd_connect(cli, &import.etcd);
    if (code == EXIT_OK) code = cli_connect(cli, &import.cluster);
    if (code == EXIT_OK) code = import_begin(&import);
    if (code == EXIT_OK) code = import_keys_copy(&import);
    if (code == EXIT_OK) code = import_leases_copy(&import);
    if (code == EXIT_OK) code = import_finish(&import);
    lockstep_client_close(import.cluster);
    lockstep_client_close(import.etcd);
    for (size_t i = 0; i < sizeof buffers / sizeof *buffers; i++) buffer_close(buffers[i]);
    return code;
}

static const struct cli_flag import_flags[] = {
    [IMPORT_FROM] = {"from", "URL,...", "members of etcd, as URLs or as HOST:PORT"},
    [IMPORT_FROM_CA] = {"from-ca", "FILE", "connect to etcd with TLS, and trust this CA"},
    [IMPORT_FROM_CERTIFICATE] = {"from-certificate", "FILE", "the client certificate for etcd"},
    [IMPORT_FROM_KEY] = {"from-key", "FILE", "that certificate's key"},
    [IMPORT_ALLOW_WRITES] = {"allow-writes", NULL,
                             "finish although etcd has changed meanwhile; the copy lacks those changes"},
    {NULL, NULL, NULL},
};

const struct command command_import_etcd = {
    .name = "import etcd",
    .text = "copy a running etcd into an empty etcd-api cluster",
    .details =
        "Stop etcd's clients first. The command copies all keys at one revision, with their revisions and versions, "
        "and all leases with their ids and remaining times. It copies neither the history nor users and roles, and "
        "changes nothing in etcd. Afterwards the cluster's revision is far above etcd's, and all earlier "
        "revisions count as compacted, so clients list again and go on.\n"
        "The cluster must run the machine etcd-api, and must never have been written to. It refuses its clients "
        "until an import is complete; after a failure, run the command again. Needs the permissions \"write\" and "
        "\"operate\".\n"
        "Exit: 5 the cluster is not empty, a key or a value is too long, or etcd has changed meanwhile.\n"
        "\n"
        "  lockstep import etcd --from 10.0.0.1:2379 --to 10.0.0.1:7401\n"
        "  lockstep import etcd --from https://10.0.0.1:2379 --from-ca ca.crt \\\n"
        "      --from-certificate client.crt --from-key client.key\n",
    .talks = true,
    .timeout = "30s for each request",
    .flags = import_flags,
    .run = import_run,
};
