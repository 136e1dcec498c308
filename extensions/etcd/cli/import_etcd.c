/* SPDX-License-Identifier: Apache-2.0 */
/* import_etcd.c - `lockstep import etcd`: copies the keys and leases of a running etcd into the etcd-api state
 * machine.
 *
 * The data travels in *steps*, which are calls of the Import service in extensions/etcd/machine/etcd.proto:
 * begin, batches of keys, batches of leases, and finish. etcd's messages for keys and leases are passed on
 * unchanged. Between the first and the last step the cluster rejects clients, so nobody sees a partial import. Every
 * step carries a random *run* id, which distinguishes it from the steps of another import.
 *
 * Thread: main. Owns: a client for each side. */
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>

#include "base/text.h"
#include "cli/common/output.h"
#include "extensions/etcd/cli/etcd_client.h"
#include "clients/c/call.h"

enum { IMPORT_FROM, IMPORT_FROM_CA, IMPORT_FROM_CERTIFICATE, IMPORT_FROM_KEY, IMPORT_ALLOW_WRITES };

/* The numbers of fields, by message. */
enum { STEP_RUN = 1, STEP_BEGIN = 2, STEP_KVS = 3, STEP_LEASES = 4, STEP_FINISH = 5 };
enum { STEPPED_IS_CLEARING = 1, STEPPED_REVISION = 2 };

enum {
    STEP_BYTES = 128 << 10, /* a larger key with its value is a step of its own */
    LONG_KEY_BYTES = 2000,  /* so is a key that the state machine may reject, so that the error can name the key */
    STEP_LEASES_MAX = 256,
};

struct import {
    const struct cli *cli;
    struct etcd_client etcd, cluster; /* the cluster's request is the next step */
    uint64_t run;                     /* tells this import from an earlier or later one */
    bool has_begun;                   /* the cluster rejects client requests */
    bool is_unwritten;                /* no client has written to etcd meanwhile */
};

/* --- errors --- */

/* Print the error of the last call to `side`, and return `code`. If `advice` is NULL, any advice in the error's own
 * text is used. */
static int import_fail(struct import *import, const struct etcd_client *side, int code, const char *what,
                       const char *advice)
{
    char steps[1024] = "";
    struct text_error parts = text_split_error(side->why);
    if (side->error == LOCKSTEP_EUNREACHABLE) parts.problem_bytes = (int)strlen(side->why); /* a list of causes */

    text_append(steps, sizeof steps, "%s", advice != NULL ? advice : parts.advice);
    if (import->has_begun)
        text_append(steps, sizeof steps,
                    "%srun the import again; until one is complete, the cluster rejects client requests",
                    steps[0] != 0 ? ", then " : "");
    return cli_fail(import->cli, code, what, steps, "%.*s", parts.problem_bytes, side->why);
}

static int import_fail_etcd(struct import *import)
{
    const char *advice = NULL;
    int error = import->etcd.error;
    if (error == LOCKSTEP_EUNREACHABLE) advice = "check etcd's address; give --from-ca if, and only if, etcd uses TLS";
    if (error == LOCKSTEP_EHANDSHAKE) advice = "check --from, --from-ca, --from-certificate and --from-key";
    if (error == LOCKSTEP_ENOTFOUND) advice = "--from must name a server with etcd's v3 API";
    if (error == LOCKSTEP_EDENIED || strstr(import->etcd.why, "user name is empty") != NULL)
        advice = "give a --from-certificate whose CN is a user of etcd who may read all keys";
    if (error == LOCKSTEP_EWINDOW) advice = "stop etcd's clients";

    if (error == LOCKSTEP_ETOOBIG)
        return import_fail(import, &import->etcd, EXIT_REFUSED, "etcd", "delete that key in etcd");
    return import_fail(import, &import->etcd, cli_error_exit(error), "etcd", advice);
}

static int import_fail_cluster(struct import *import, const char *what)
{
    const struct etcd_client *cluster = &import->cluster;
    const char *advice = NULL;
    if (cluster->error == LOCKSTEP_EUNREACHABLE) advice = "check that the cluster runs at --to or LOCKSTEP_ENDPOINTS";
    if (cluster->error == LOCKSTEP_EHANDSHAKE) advice = "check --ca, --certificate and --key";
    if (cluster->error == LOCKSTEP_ENOTFOUND) advice = "the cluster must run the etcd-api state machine";
    if (strstr(cluster->why, "space exceeded") != NULL) advice = "raise the quota with 'lockstep state quota'";
    if (strstr(cluster->why, "key may have") != NULL || strstr(cluster->why, "request is too large") != NULL)
        advice = "delete that key in etcd";
    return import_fail(import, cluster, cli_error_exit(cluster->error), what, advice);
}

/* --- steps --- */

static bool import_step_send(struct import *import)
{
    etcd_client_put_number(&import->cluster.request, STEP_RUN, import->run);
    return etcd_client_call(&import->cluster, "/etcdserverpb.Import/Step");
}

static uint64_t import_stepped(const struct import *import, uint32_t number)
{
    return etcd_client_field(slice_of_buffer(&import->cluster.response), number).value;
}

/* Send the pending step unless it is empty. `what` names the subject of an error message. */
static int import_step_flush(struct import *import, const char *what)
{
    if (buffer_count(&import->cluster.request) == 0 && !import->cluster.request.incomplete) return EXIT_OK;
    return import_step_send(import) ? EXIT_OK : import_fail_cluster(import, what);
}

/* Add a KeyValue to the pending step, and send the step when it is full. A key that may be rejected travels alone,
 * so that the error can name it. */
static int import_key_copy(struct import *import, struct slice kv)
{
    struct buffer *step = &import->cluster.request;
    struct lockstep_wire_field key = etcd_client_field(kv, KV_KEY);
    bool is_alone = kv.size > STEP_BYTES || key.count > LONG_KEY_BYTES;
    bool needs_flush = is_alone || buffer_count(step) + kv.size > STEP_BYTES;
    int code = needs_flush ? import_step_flush(import, "cluster") : EXIT_OK;
    if (code != EXIT_OK) return code;

    etcd_client_put_bytes(step, STEP_KVS, kv);
    if (!is_alone) return EXIT_OK;
    return import_step_flush(import, etcd_client_key_name("key", slice_of_bytes(key.bytes, key.count)));
}

static int import_keys_copy(struct import *import)
{
    for (struct slice kv; etcd_client_next_key(&import->etcd, &kv);) {
        int code = import_key_copy(import, kv);
        if (code != EXIT_OK) return code;
    }
    return import->etcd.error != 0 ? import_fail_etcd(import) : import_step_flush(import, "cluster");
}

/* Copy the leases in batches. Expired leases are included, so that the state machine deletes their keys. */
static int import_leases_copy(struct import *import)
{
    struct slice lease;
    if (!etcd_client_list_leases(&import->etcd)) return import_fail_etcd(import);

    for (uint64_t count = 1; etcd_client_next_lease(&import->etcd, &lease); count++) {
        etcd_client_put_bytes(&import->cluster.request, STEP_LEASES, lease);
        if (count % STEP_LEASES_MAX == 0 && !import_step_send(import)) return import_fail_cluster(import, "cluster");
    }
    return import->etcd.error != 0 ? import_fail_etcd(import) : import_step_flush(import, "cluster");
}

/* --- the whole import --- */

/* Read etcd first, so that a wrong --from leaves the cluster unchanged. */
static int import_begin(struct import *import)
{
    if (!etcd_client_begin(&import->etcd)) return import_fail_etcd(import);
    struct lockstep_wire_field header = etcd_client_field(slice_of_buffer(&import->etcd.response), RESPONSE_HEADER);

    /* Repeat the first step until the cluster has cleared the data of an earlier, unfinished import. */
    do {
        etcd_client_put_bytes(&import->cluster.request, STEP_BEGIN, slice_of_bytes(header.bytes, header.count));
        if (!import_step_send(import)) return import_fail_cluster(import, "cluster");
        import->has_begun = true;
    } while (import_stepped(import, STEPPED_IS_CLEARING) != 0);
    return EXIT_OK;
}

static void import_report(const struct import *import)
{
    const struct etcd_client *etcd = &import->etcd;
    uint64_t revision = import_stepped(import, STEPPED_REVISION);
    if (import->cli->json) {
        output_print(OUTPUT(Imported, .keys = etcd->keys, .bytes = etcd->bytes, .leases = etcd->leases,
                            .etcd_revision = etcd->revision, .lacks_writes = !import->is_unwritten,
                            .revision = revision));
        return;
    }

    printf("imported %s key%s (%s) and %s lease%s from etcd's revision %" PRIu64 "\n", show_count(etcd->keys),
           etcd->keys == 1 ? "" : "s", show_bytes(etcd->bytes), show_count(etcd->leases), etcd->leases == 1 ? "" : "s",
           etcd->revision);
    printf("the cluster serves clients from revision %" PRIu64 " on\n", revision);
}

/* This check ignores keys that vanished with an expired lease. Leases are copied afterwards, so the cluster sees
 * those expirations too. */
static int import_check_writes(struct import *import)
{
    struct etcd_client *etcd = &import->etcd;
    if (!etcd_client_is_unwritten(etcd, &import->is_unwritten)) return import_fail_etcd(import);
    if (import->is_unwritten) return EXIT_OK;

    snprintf(etcd->why, sizeof etcd->why, "a client has written during the import");
    if (import->cli->values[IMPORT_ALLOW_WRITES] == NULL)
        return import_fail(import, etcd, EXIT_REFUSED, "etcd", "stop etcd's clients or give --allow-writes");
    cli_complain("warning: etcd", etcd->why, "the cluster lacks these writes");
    return EXIT_OK;
}

static int import_finish(struct import *import)
{
    etcd_client_put_number(&import->cluster.request, STEP_FINISH, true);
    if (import_step_send(import)) {
        import_report(import);
        return EXIT_OK;
    }

    /* Unless the final step was rejected, it may have been applied with only the response lost. */
    if (cli_error_exit(import->cluster.error) == EXIT_REFUSED) return import_fail_cluster(import, "cluster");
    return cli_fail(import->cli, EXIT_UNKNOWN, "cluster",
                    "the import may be complete; if the cluster still rejects client requests, run the import again",
                    "%s", import->cluster.why);
}

/* Turn etcd's URLs into the client library's addresses. Returns the text, from malloc, or NULL. */
static char *import_addresses_make(const char *urls, bool *ret_needs_tls)
{
    *ret_needs_tls = strstr(urls, "https://") != NULL;
    char *addresses = strdup(urls);
    if (addresses == NULL) return NULL;

    char *to = addresses;
    while (*urls != 0) {
        if (strncmp(urls, "http://", 7) == 0 || strncmp(urls, "https://", 8) == 0)
            urls = strchr(urls, ':') + 3;
        else if (urls[0] == '/' && (urls[1] == ',' || urls[1] == 0))
            urls++;
        else
            *to++ = *urls++;
    }
    *to = 0;
    return addresses;
}

static const char *import_flag(const struct cli *cli, int flag)
{
    return cli->values[flag] != NULL ? cli->values[flag] : ""; /* for NULL, the library would read the environment */
}

/* Open the client for etcd. It uses only the --from-* flags, because the TLS settings in the environment belong to
 * the lockstep cluster. */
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
                                                    .node_uris = "",
                                                    .cluster_id = ""};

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
    struct import import = {.cli = cli};
    if (getrandom(&import.run, sizeof import.run, 0) != sizeof import.run)
        return cli_fail(cli, EXIT_FAILED, "import etcd", "", "the system cannot provide random numbers");
    import.run |= 1; /* 0 is no run */

    if (cli->timeout_ms == 0) cli->timeout_ms = ETCD_CLIENT_TIMEOUT_MS;
    etcd_client_open(&import.etcd, cli);
    etcd_client_open(&import.cluster, cli);

    int code = import_etcd_connect(cli, &import.etcd.client);
    if (code == EXIT_OK) code = cli_connect(cli, &import.cluster.client);
    if (code == EXIT_OK) client_follow_members(import.cluster.client);
    if (code == EXIT_OK) code = import_begin(&import);
    if (code == EXIT_OK) code = import_keys_copy(&import);
    if (code == EXIT_OK) code = import_check_writes(&import);
    if (code == EXIT_OK) code = import_leases_copy(&import);
    if (code == EXIT_OK) code = import_finish(&import);

    etcd_client_close(&import.cluster);
    etcd_client_close(&import.etcd);
    return code;
}

static const struct cli_flag import_flags[] = {
    [IMPORT_FROM] = {"from", "URL,...", "etcd endpoints, as URLs or HOST:PORT; required"},
    [IMPORT_FROM_CA] = {"from-ca", "FILE", "connect to etcd with TLS, and trust this CA"},
    [IMPORT_FROM_CERTIFICATE] = {"from-certificate", "FILE", "the client certificate for etcd"},
    [IMPORT_FROM_KEY] = {"from-key", "FILE", "the private key for --from-certificate"},
    [IMPORT_ALLOW_WRITES] = {"allow-writes", NULL,
                             "finish even if clients write during the import; those writes are not imported"},
    {NULL, NULL, NULL},
};

const struct command command_import_etcd = {
    .name = "import etcd",
    .group = HELP_GROUP_ETCD,
    .text = "copy a running etcd into an empty etcd-api cluster",
    .details = "Migrates data from etcd, without modifying etcd. Stop etcd's clients first. The target cluster must "
               "run the etcd-api state machine and must never have been written to. You need the \"write\" and "
               "\"operate\" permissions.\n"
               "  lockstep import etcd --from 10.0.0.1:2379 --to 10.0.0.1:7401\n"
               "  lockstep import etcd --from https://10.0.0.1:2379 --from-ca ca.crt \\\n"
               "      --from-certificate client.crt --from-key client.key\n"
               "The import copies all keys at a single revision, with their revisions and versions, and all leases "
               "with their ids and remaining TTLs. It does not copy history, users or roles. The cluster then "
               "starts at a much higher revision and treats earlier revisions as compacted, so clients relist and "
               "continue.\n"
               "Once an import has started, the cluster rejects client requests until an import completes. If the "
               "import fails, run it again.\n"
               "Exit status: 5 if the cluster is not empty, a key or value is too large, or a client wrote during "
               "the import.\n",
    .talks = true,
    .timeout = ETCD_CLIENT_TIMEOUT_HELP,
    .flags = import_flags,
    .run = import_run,
};
