/* SPDX-License-Identifier: Apache-2.0 */
/* cert.c - `lockstep cert ca | node | client | revoke | show`: issues, revokes and shows certificates.
 *
 * These commands work on a directory of PEM files, and never contact a cluster. proto/tls/certificate.h does the
 * cryptography. This file supplies defaults from lockstep.toml, and tells the user which files to distribute. A
 * certificate's *holder* is the CA, a node or a client. */
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "base/config.h"
#include "base/dial.h"
#include "base/path.h"
#include "base/text.h"
#include "cli/common/cli.h"
#include "cli/common/output.h"
#include "cli/authority/certificate_make.h"

#define SECOND_NS    UINT64_C(1000000000)
#define VALID_NS_MAX (SECOND_NS * CERTIFICATE_DAY_S * 36500)

enum { CONFIG, CLUSTER, FOLDER, VALID, NEW_KEY, HOST, ROTATE = NEW_KEY, RETIRE = HOST, OLD_KEYS = VALID };

#define SHARED_FLAGS                                                                                                   \
    [CONFIG] = {"config", "FILE", "the configuration file; default: lockstep.toml, if there is one"},                  \
    [CLUSTER] = {"cluster", "NAME", "the cluster's name; default: the file's, or the CA's"},                           \
    [FOLDER] = {"dir", "DIR", "the certificate directory; default: tls, next to the configuration file"}
#define HOLDER_FLAGS                                                                                                   \
    [VALID] = {"valid", "DURATION", "how long the certificate is valid; default: 365d"},                               \
    [NEW_KEY] = {"new-key", NULL, "when renewing, replace the key too"}

static const struct cli_flag ca_flags[] = {
    SHARED_FLAGS,
    [VALID] = {"valid", "DURATION", "how long the certificate is valid; default: 3650d"},
    [ROTATE] = {"rotate", NULL, "add a new CA to sign future certificates; the old CA remains trusted"},
    [RETIRE] = {"retire", NULL, "finish a rotation: trust only the new CA"},
    {NULL, NULL, NULL},
};
static const struct cli_flag node_flags[] = {
    SHARED_FLAGS,
    HOLDER_FLAGS,
    [HOST] = {"host", "HOST,...", "additional DNS names and IP addresses; default: those in the previous certificate"},
    {NULL, NULL, NULL},
};
static const struct cli_flag client_flags[] = {SHARED_FLAGS, HOLDER_FLAGS, {NULL, NULL, NULL}};
static const struct cli_flag revoke_flags[] = {
    SHARED_FLAGS,
    [OLD_KEYS] = {"old-keys", NULL, "keep the key of NAME.pem valid, and revoke only the name's earlier keys"},
    {NULL, NULL, NULL},
};

/* --- showing --- */

static const char *cert_state(const struct certificate *certificate)
{
    if (time(NULL) < certificate->begins_s) return "not yet valid";
    return time(NULL) < certificate->expires_s ? "current" : "expired";
}

static void cert_print_json(const char *path, struct certificate_file *file)
{
    Output__Certificates *output = OUTPUT(Certificates, .file = path);
    for (const struct certificate *c = file->certificates; c < file->certificates + file->count; c++)
        OUTPUT_ADD(output, certificates,
                   OUTPUT(Certificate, .kind = holder_kind_name(c->holder.kind), .cluster = c->holder.cluster,
                          .name = c->holder.name, .issuer = c->issuer, .begins_s = c->begins_s,
                          .expires_s = c->expires_s, .state = cert_state(c)));
    for (char *rest = file->hosts; rest != NULL && *rest != 0;) OUTPUT_ADD(output, hosts, strsep(&rest, ","));
    output_print(output);
}

static void cert_print_text(const char *path, const struct certificate_file *file)
{
    for (unsigned i = 0; i < file->count; i++) {
        const struct certificate *certificate = &file->certificates[i];
        printf("%s: %s%s\n", path, certificate_title(certificate).text,
               certificate->holder.kind == HOLDER_NOBODY ? ", without a lockstep name" : "");
        printf("  valid      %s to %s (%s)\n", certificate_date(certificate->begins_s).text,
               certificate_date(certificate->expires_s).text, cert_state(certificate));
        if (certificate->holder.kind != HOLDER_CA) printf("  signed by  CA %s\n", certificate->issuer);
        if (i == 0 && file->hosts[0] != 0) printf("  hosts      %s\n", file->hosts);
        if (i == 0 && certificate->holder.kind == HOLDER_NOBODY) printf("  names      %s\n", file->names);
    }
}

static int cert_show(const struct cli *cli, const char *path)
{
    struct certificate_file file;
    char why[TLS_WHY_BYTES_MAX];
    if (certificate_file_read(path, &file, why) != 0)
        return cli_fail(cli, EXIT_USAGE, cli->command->name, "", "%s", why);

    if (cli->json)
        cert_print_json(path, &file);
    else
        cert_print_text(path, &file);
    return EXIT_OK;
}

static void cert_print_next(const struct cli *cli, const struct certificate_request *request)
{
    const char *name = request->name;
    if (request->kind == HOLDER_NODE)
        printf("Copy ca.pem, %s.pem and %s.key to the node.\nA running node reloads them automatically.\n", name, name);
    else if (request->kind == HOLDER_CLIENT)
        printf(
            "Give ca.pem, %s.pem and %s.key to the client,\nand list its permissions under [access] on every node.\n",
            name, name);
    else if (cli->values[ROTATE] != NULL)
        printf("Copy ca.pem to all nodes and clients.\nThen renew every certificate, and run 'cert ca --retire'.\n");
    else if (cli->values[RETIRE] != NULL)
        printf("Copy ca.pem to all nodes and clients.\nThey then reject the certificates of the old CA.\n");
    else
        printf("Keep %s/ca.key secret; no node needs it.\nNext: 'cert node NAME' and 'cert client NAME'.\n",
               request->folder);
}

/* --- making --- */

/* The value of a key, or NULL if the table is NULL or has no such value of this type. */
static const struct config_value *cert_setting(const struct config_value *table, const char *key, enum config_type type)
{
    const struct config_value *value = table != NULL ? config_find(table, key) : NULL;
    return value != NULL && value->type == type ? value : NULL;
}

/* List the hosts for a node's certificate: the host of its client address, and those of --host. Without that flag,
 * the hosts of the previous certificate at `path` are kept, so that a renewal does not drop a name that clients use. */
static int cert_hosts(const struct cli *cli, const struct config_value *root, const char *path, char *hosts,
                      size_t capacity)
{
    const struct config_value *node =
        cert_setting(cert_setting(root, "node", CONFIG_TABLE), cli->words[0], CONFIG_TABLE);
    const struct config_value *address = cert_setting(node, "client", CONFIG_STRING);
    struct certificate_file previous;
    char host[256], port[8], why[TLS_WHY_BYTES_MAX];

    if (address != NULL && dial_address_split(address->as.string.data, host, port))
        text_append(hosts, capacity, "%s,", host);
    if (cli->values[HOST] != NULL)
        text_append(hosts, capacity, "%s", cli->values[HOST]);
    else if (certificate_file_read(path, &previous, why) == 0)
        text_append(hosts, capacity, "%s", previous.hosts);

    if (hosts[0] != 0) return EXIT_OK;

    if (node == NULL && cert_setting(root, "node", CONFIG_TABLE) != NULL)
        return cli_fail(cli, EXIT_USAGE, cli->command->name, "check the name; for a new node, give --host HOST",
                        "the configuration file has no node %.64s", cli->words[0]);
    return cli_fail(cli, EXIT_USAGE, cli->command->name,
                    "give --host HOST, or --config with a file that lists the node",
                    "the address of node %.64s is not known", cli->words[0]);
}

/* Issue a certificate, or retire the old CA. `root` is NULL if there is no configuration file. */
static int cert_make(const struct cli *cli, enum holder_kind kind, const struct config_value *root, const char *folder)
{
    char path[4096] = "", hosts[2 * CERTIFICATE_HOSTS_BYTES_MAX] = "", why[TLS_WHY_BYTES_MAX];
    struct certificate_request request = {.folder = folder,
                                          .kind = kind,
                                          .cluster = cli->values[CLUSTER],
                                          .name = kind == HOLDER_CA ? "ca" : cli->words[0],
                                          .hosts = hosts,
                                          .new_key = cli->values[NEW_KEY] != NULL};

    const struct config_value *cluster = cert_setting(root, "cluster", CONFIG_STRING);
    if (request.cluster == NULL && cluster != NULL) request.cluster = cluster->as.string.data;
    text_append(path, sizeof path, "%s/%s.pem", folder, request.name);

    uint64_t valid_ns = 0;
    int code = cli_duration(cli, VALID, SECOND_NS, VALID_NS_MAX, &valid_ns);
    if (code == EXIT_OK && kind == HOLDER_NODE) code = cert_hosts(cli, root, path, hosts, sizeof hosts);
    if (code != EXIT_OK) return code;
    if (valid_ns != 0) request.expires_s = time(NULL) + (int64_t)(valid_ns / SECOND_NS);

    bool retires = kind == HOLDER_CA && cli->values[RETIRE] != NULL;
    int rc = retires ? certificate_retire(folder, why) : certificate_make(&request, why);
    if (rc != 0)
        return cli_fail(cli, rc == LOCKSTEP_EINVAL ? EXIT_USAGE : cli_error_exit(rc), cli->command->name, "", "%s",
                        why);

    code = cert_show(cli, path);
    if (code == EXIT_OK && !cli->json) cert_print_next(cli, &request);
    return code;
}

/* Add certificates to the revocation list. The argument is a file if it contains a slash or ends in .pem, and
 * otherwise a holder's name. */
static int cert_revoke(const struct cli *cli, const char *folder)
{
    const char *word = cli->words[0], *ending = strrchr(word, '.');
    bool is_file = strchr(word, '/') != NULL || (ending != NULL && strcmp(ending, ".pem") == 0);
    char path[4096] = "", list[4096] = "", why[TLS_WHY_BYTES_MAX];
    text_append(path, sizeof path, "%s/%s.pem", folder, word);
    text_append(list, sizeof list, "%s/ca.crl", folder);
    const struct revocation_request request = {.folder = folder,
                                               .path = is_file ? word : path,
                                               .name = is_file ? NULL : word,
                                               .keeps_key = cli->values[OLD_KEYS] != NULL};
    if (is_file && request.keeps_key)
        return cli_fail(cli, EXIT_USAGE, cli->command->name, "give a name", "--old-keys does not take a file");

    unsigned count;
    int rc = certificate_revoke(&request, &count, why);
    if (rc != 0)
        return cli_fail(cli, rc == LOCKSTEP_EINVAL ? EXIT_USAGE : cli_error_exit(rc), cli->command->name, "", "%s",
                        why);

    if (cli->json) {
        output_print(OUTPUT(Revoked, .file = list, .revoked = count));
    } else if (count == 0) {
        printf("%s has no further certificate to revoke.\n", word);
    } else {
        printf("%s: revoked %u certificate%s of %s\n"
               "Copy ca.crl to all nodes. A running node reloads it automatically.\n",
               list, count, count == 1 ? "" : "s", word);
    }
    return EXIT_OK;
}

/* The command's variant is the kind of the certificate to make; HOLDER_NOBODY = revoke. */
static int cert_run(struct cli *cli)
{
    const enum holder_kind kind = (enum holder_kind)cli->command->variant;
    if (kind == HOLDER_CA && cli->values[ROTATE] != NULL && cli->values[RETIRE] != NULL)
        return cli_fail(cli, EXIT_USAGE, cli->command->name, "renew all certificates between them",
                        "--rotate and --retire are separate steps");

    /* The default configuration file is optional, but one named by --config must exist. */
    const char *path = cli->values[CONFIG] != NULL ? cli->values[CONFIG] : "lockstep.toml";
    struct config *config = NULL;
    struct config_error error;
    if ((cli->values[CONFIG] != NULL || path_may_exist(path)) && config_read(path, &config, &error) != 0)
        return cli_fail(cli, EXIT_USAGE, cli->command->name, "", "%s", error.text);

    char beside[4096] = "";
    const char *slash = strrchr(path, '/');
    text_append(beside, sizeof beside, "%.*stls", slash != NULL ? (int)(slash + 1 - path) : 0, path);
    const char *folder = cli->values[FOLDER] != NULL ? cli->values[FOLDER] : beside;

    int code = kind == HOLDER_NOBODY ? cert_revoke(cli, folder)
                                     : cert_make(cli, kind, config != NULL ? config_root(config) : NULL, folder);
    config_close(config);
    return code;
}

static int cert_show_run(struct cli *cli)
{
    return cert_show(cli, cli->words[0]);
}

const struct command command_cert_ca = {
    .name = "cert ca",
    .group = HELP_GROUP_SETUP,
    .text = "create the certificate authority (CA) of a cluster",
    .details = "Writes ca.pem and ca.key. To set up mutual TLS, run these commands in the directory that contains "
               "lockstep.toml:\n"
               "  lockstep cert ca\n"
               "  lockstep cert node n1\n"
               "  lockstep cert client ops\n"
               "Then add these tables to lockstep.toml:\n"
               "  [tls]\n"
               "  [access]\n"
               "  ops = [\"monitor\", \"read\", \"write\", \"tail\", \"operate\", \"backup\"]\n"
               "To replace the CA, run this command with --rotate and distribute ca.pem. Then renew every "
               "certificate, run the command with --retire, and distribute ca.pem again.\n"
               "Exit status: 5 if a CA already exists. An existing CA is never overwritten.\n",
    .flags = ca_flags,
    .variant = HOLDER_CA,
    .run = cert_run,
};

const struct command command_cert_node = {
    .name = "cert node",
    .group = HELP_GROUP_SETUP,
    .words = "NAME",
    .text = "issue or renew the certificate of a node",
    .details = "Writes NAME.pem and NAME.key. A running node reloads these files automatically.\n"
               "  lockstep cert node n1\n"
               "  lockstep cert node n4 --host 10.0.0.4,db.example.org --valid 90d\n"
               "Because gRPC libraries and curl verify the host name, the certificate also covers localhost, the "
               "host in the node's client address, and any hosts in --host.\n",
    .flags = node_flags,
    .variant = HOLDER_NODE,
    .run = cert_run,
};

const struct command command_cert_client = {
    .name = "cert client",
    .group = HELP_GROUP_SETUP,
    .words = "NAME",
    .text = "issue or renew the certificate of a client",
    .details = "Writes NAME.pem and NAME.key. The client has the permissions that [access] lists for NAME.\n"
               "\n  lockstep cert client billing --valid 30d\n",
    .flags = client_flags,
    .variant = HOLDER_CLIENT,
    .run = cert_run,
};

const struct command command_cert_revoke = {
    .name = "cert revoke",
    .group = HELP_GROUP_SETUP,
    .words = "NAME|FILE",
    .text = "revoke the certificates of a name, or of one key",
    .details = "Adds certificates to the revocation list, ca.crl, which you then copy to all nodes. NAME revokes "
               "every certificate issued to that name. FILE revokes that certificate and all others with the same "
               "key. The next renewal generates a new key.\n"
               "  lockstep cert revoke billing\n"
               "To replace a key without downtime, renew the certificate with --new-key, distribute the files, and "
               "then revoke the old keys:\n"
               "  lockstep cert revoke n1 --old-keys\n",
    .flags = revoke_flags,
    .variant = HOLDER_NOBODY,
    .run = cert_run,
};

const struct command command_cert_show = {
    .name = "cert show",
    .group = HELP_GROUP_SETUP,
    .words = "FILE",
    .text = "show the names and dates of the certificates in a file",
    .details = "Signatures are not checked.\n\n  lockstep cert show tls/n1.pem\n",
    .run = cert_show_run,
};
