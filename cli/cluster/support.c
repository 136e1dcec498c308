/* SPDX-License-Identifier: Apache-2.0 */
/* support.c - `lockstep support bundle`: asks any node for its files and the members, then each other member, and
 * writes a tar archive. No node fetches another node's files, so each node checks the permission and audits the call
 * itself. */
#include <errno.h>
#include <string.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#include "base/text.h"
#include "cli/common/admin.h"
#include "cli/common/output.h"
#include "cli/common/prose.h"

enum { BUNDLE_FILE };
enum { BUNDLE_TIMEOUT_MS = 5000, BUNDLE_TEXT_COLUMN = 14, TAR_BLOCK_BYTES = 512 };

struct bundle_node {
    const char *name;
    Lockstep__V1__SupportResponse *response; /* NULL: see failure */
    struct admin_failure failure;
};

struct bundle {
    char folder[64]; /* in the archive */
    char path[4096];
    unsigned count;
    struct bundle_node nodes[1 + LOCKSTEP_MEMBERS_MAX]; /* first the node that named the others */
};

/* --- asking --- */

/* The names become paths in the archive, so reject any that could escape its directory. */
static bool support_names_are_valid(const Lockstep__V1__SupportResponse *response)
{
    bool valid =
        text_is_name(response->node) && text_is_name(response->cluster) && response->n_members <= LOCKSTEP_MEMBERS_MAX;
    for (size_t i = 0; i < response->n_members; i++) valid &= text_is_name(response->members[i]->name);
    for (size_t i = 0; i < response->n_files; i++) valid &= text_is_name(response->files[i]->name);
    return valid;
}

/* Fetch one node's files, and close the client. */
static void bundle_ask(const struct cli *cli, struct lockstep_client *client, struct bundle_node *node)
{
    node->response = admin_ask(cli, client, RPC_SUPPORT, NULL, &node->failure);
    lockstep_client_close(client);
    if (node->response == NULL || support_names_are_valid(node->response)) return;

    node->failure = (struct admin_failure){LOCKSTEP_EPROTO, "the node's answer has an invalid name"};
    admin_free(node->response);
    node->response = NULL;
}

static void bundle_ask_member(const struct cli *cli, const char *cluster, const Lockstep__V1__Member *member,
                              struct bundle_node *node)
{
    struct lockstep_client *client;
    node->name = member->name;
    if (cli_open_members(cli, member->client, cli->timeout_ms, &client, node->failure.text,
                         sizeof node->failure.text) == 0)
        bundle_ask(cli, client, node);

    /* Another node may now be listening at the member's address. Do not store its files under this member's name. */
    const Lockstep__V1__SupportResponse *r = node->response;
    if (r == NULL || (strcmp(r->node, member->name) == 0 && strcmp(r->cluster, cluster) == 0)) return;
    snprintf(node->failure.text, sizeof node->failure.text, "its address leads to %s of cluster %s", r->node,
             r->cluster);
    admin_free(node->response);
    node->response = NULL;
}

/* Fetch the files of all members. Only a failure of the first node is an error, because a bundle is most needed when
 * some members are down. */
static int bundle_collect(const struct cli *cli, struct bundle *bundle)
{
    struct lockstep_client *client;
    int code = cli_connect(cli, &client);
    if (code != EXIT_OK) return code;

    bundle_ask(cli, client, &bundle->nodes[0]);
    const Lockstep__V1__SupportResponse *first = bundle->nodes[0].response;
    if (first == NULL) return admin_fail(cli, &bundle->nodes[0].failure);

    bundle->nodes[bundle->count++].name = first->node;
    for (size_t i = 0; i < first->n_members; i++)
        if (strcmp(first->members[i]->name, first->node) != 0)
            bundle_ask_member(cli, first->cluster, first->members[i], &bundle->nodes[bundle->count++]);
    return EXIT_OK;
}

/* --- the archive. Source: POSIX.1, pax, "ustar Interchange Format" --- */

struct tar_header {
    char name[100], mode[8], uid[8], gid[8], size[12], mtime[12], checksum[8], type, link[100], magic[6], version[2];
    char user[32], group[32], major[8], minor[8], prefix[155], padding[12];
};
_Static_assert(sizeof(struct tar_header) == TAR_BLOCK_BYTES, "a header is a block");

static const char tar_zeros[2 * TAR_BLOCK_BYTES];

/* Append one file to the archive. bundle_write() checks for write errors once, at the end. */
static void tar_add(FILE *to, const char *folder, const char *name, const void *bytes, size_t count)
{
    struct tar_header header = {
        .mode = "0000600", .uid = "0000000", .gid = "0000000", .type = '0', .magic = "ustar", .version = {'0', '0'}};
    unsigned sum = 0;

    text_append(header.prefix, sizeof header.prefix, "%s", folder);
    text_append(header.name, sizeof header.name, "%s", name);
    text_append(header.size, sizeof header.size, "%011zo", count);
    text_append(header.mtime, sizeof header.mtime, "%011llo", (unsigned long long)time(NULL));

    /* The checksum is computed as if its own field were filled with spaces. */
    memset(header.checksum, ' ', sizeof header.checksum);
    for (size_t i = 0; i < sizeof header; i++) sum += ((const uint8_t *)&header)[i];
    snprintf(header.checksum, sizeof header.checksum, "%06o", sum & 0777777);

    fwrite(&header, sizeof header, 1, to);
    if (count > 0) fwrite(bytes, 1, count, to);
    fwrite(tar_zeros, 1, -count % TAR_BLOCK_BYTES, to); /* pad to a whole block */
}

/* Write a node's files into its own directory of the archive. For a node that did not answer, write the reason
 * instead. */
static void bundle_write_node(FILE *to, const struct bundle *bundle, const struct bundle_node *node)
{
    char folder[128] = "", line[sizeof node->failure.text + 1] = "";
    text_append(folder, sizeof folder, "%s/%s", bundle->folder, node->name);
    if (node->response == NULL) {
        text_append(line, sizeof line, "%s\n", node->failure.text);
        tar_add(to, folder, "no-answer.txt", line, strlen(line));
        return;
    }

    for (size_t i = 0; i < node->response->n_files; i++) {
        const Lockstep__V1__SupportFile *file = node->response->files[i];
        tar_add(to, folder, file->name, file->content.data, file->content.len);
    }
}

static int bundle_write(const struct cli *cli, const struct bundle *bundle)
{
    /* The archive reveals names and addresses, so keep it private. Mode "x" never overwrites an existing file. */
    umask(0077);
    FILE *to = fopen(bundle->path, "wxe");
    if (to == NULL)
        return cli_fail(cli, EXIT_FAILED, bundle->path, "name a new file with --file", "cannot be created: %s",
                        strerror(errno));

    for (unsigned i = 0; i < bundle->count; i++) bundle_write_node(to, bundle, &bundle->nodes[i]);
    fwrite(tar_zeros, sizeof tar_zeros, 1, to);
    bool failed = ferror(to) != 0;
    if (fclose(to) == 0 && !failed) return EXIT_OK;

    int error = errno;
    unlink(bundle->path);
    return cli_fail(cli, EXIT_FAILED, bundle->path, "choose another path with --file", "cannot be written: %s",
                    strerror(error));
}

/* --- the list of contents --- */

static void bundle_print_json(const struct bundle *bundle)
{
    Output__Bundle *output = OUTPUT(Bundle, .file = bundle->path);
    for (const struct bundle_node *node = bundle->nodes; node < bundle->nodes + bundle->count; node++) {
        Output__BundleNode *row =
            OUTPUT(BundleNode, .name = node->name, .answered = node->response != NULL, .trouble = node->failure.text);
        for (size_t i = 0; node->response != NULL && i < node->response->n_files; i++)
            OUTPUT_ADD(row, files, node->response->files[i]->name);
        OUTPUT_ADD(output, nodes, row);
    }
    output_print(output);
}

static void bundle_print(const struct bundle *bundle)
{
    printf("%s holds:\n", bundle->path);
    for (const struct bundle_node *node = bundle->nodes; node < bundle->nodes + bundle->count; node++) {
        char label[80] = "", text[sizeof node->failure.text] = "";
        text_append(label, sizeof label, "  %s", node->name);
        if (node->response == NULL) text_append(text, sizeof text, "NO ANSWER: %s", node->failure.text);
        for (size_t i = 0; node->response != NULL && i < node->response->n_files; i++)
            text_append(text, sizeof text, "%s%s", i > 0 ? ", " : "", node->response->files[i]->name);
        prose_print_beside(label, BUNDLE_TEXT_COLUMN, text);
    }

    prose_print("It has no commands, no state and no keys. It does have the names and addresses of nodes and clients, "
                "paths, and the machine's metrics. 'tar xf' unpacks it.");
}

static int bundle_run(struct cli *cli)
{
    static struct bundle bundle; /* large */
    const char *given = cli->values[BUNDLE_FILE];
    time_t now = time(NULL);
    strftime(bundle.folder, sizeof bundle.folder, "lockstep-support-%Y%m%dT%H%M%SZ", gmtime(&now));
    snprintf(bundle.path, sizeof bundle.path, "%s%s", given != NULL ? given : bundle.folder,
             given != NULL ? "" : ".tar");

    if (cli->timeout_ms == 0) cli->timeout_ms = BUNDLE_TIMEOUT_MS;
    int code = bundle_collect(cli, &bundle);
    if (code == EXIT_OK) code = bundle_write(cli, &bundle);
    if (code == EXIT_OK) (cli->json ? bundle_print_json : bundle_print)(&bundle);

    for (unsigned i = 0; i < bundle.count; i++) admin_free(bundle.nodes[i].response);
    return code;
}

static const struct cli_flag flags[] = {
    [BUNDLE_FILE] = {"file", "FILE", "the archive to create; default: lockstep-support-TIME.tar"},
    {NULL, NULL, NULL},
};

const struct command command_support_bundle = {
    .name = "support bundle",
    .group = HELP_GROUP_TROUBLESHOOT,
    .text = "collect diagnostics from all nodes into one file",
    .details = "Writes a tar archive of text files with each member's status, metrics, last 2,000 log lines, "
               "settings, versions, kernel and mounts. The command requires the \"operate\" permission, and works "
               "without a leader.\n"
               "  lockstep support bundle --file incident.tar\n"
               "The archive contains no commands, state or keys. Log lines and error messages written by the state "
               "machine are omitted, because they may quote your data.\n"
               "Exit status: 0 if the archive was written, even if some members did not respond.\n",
    .talks = true,
    .timeout = "5s for each node",
    .flags = flags,
    .run = bundle_run,
};
