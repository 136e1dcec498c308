/* SPDX-License-Identifier: Apache-2.0 */
/* machine_output.c - see machine_output.h.
 *
 * A log line has the form "TIME LEVEL NODE MODULE: TEXT". How copies are recognized depends on its origin:
 *
 *   a command          by the position at its end. The first node that shows a position speaks for that command
 *   a query            there are no copies
 *   a start, a fault   by its text
 *   stdout, stderr     by its text, and by how often its node has written that. These lines have no form */
#include "cli/local/machine_output.h"

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>

#include "base/crc32c.h"
#include "base/text.h"
#include "cli/common/output.h"
#include "server/node/node_env.h"

enum { KNOWN_TEXTS_MAX = 8192, NO_SPEAKER = CLUSTER_NODES_MAX };

struct known_text {
    uint32_t hash;
    uint32_t printed_count;
    uint32_t counts[CLUSTER_NODES_MAX];
};

struct machine_output {
    const struct cli *cli;
    const struct local_cluster *cluster;
    bool is_skipping;

    struct {
        off_t offset;        /* of the next line in its file */
        uint32_t fault_hash; /* of its last fault, to which a backtrace belongs */
    } nodes[CLUSTER_NODES_MAX];

    uint64_t position;                        /* of the newest command that has logged a line */
    uint32_t speaker;                         /* the node whose lines are printed for that command */
    struct known_text texts[KNOWN_TEXTS_MAX]; /* by hash; a text displaces an earlier one */
};

static void machine_output_show(const struct machine_output *output, const char *event, uint64_t position,
                                const char *text)
{
    const uint32_t shard = output->cluster->shard;
    if (output->is_skipping) return;
    if (output->cli->json) {
        output_print(OUTPUT(LocalWatch, .event = event, .shard = shard, .position = position, .text = text));
        return;
    }

    if (shard != 0) printf("shard%" PRIu32 "/", shard);
    if (position != 0)
        printf("%s %" PRIu64 ": ", event, position);
    else
        printf("%s: ", event);

    /* Any text may quote a client. Even a log line is not safe, because standard output can imitate one. */
    show_reply(stdout, true, (const uint8_t *)text, strlen(text));
    putchar('\n');
}

static struct known_text *machine_output_find(struct machine_output *output, uint32_t seed, const char *text)
{
    const uint32_t hash = crc32c_extend(seed, text, strlen(text));
    struct known_text *known = &output->texts[hash % KNOWN_TEXTS_MAX];
    if (known->hash != hash) *known = (struct known_text){.hash = hash};
    return known;
}

static void machine_output_once(struct machine_output *output, const char *event, uint32_t seed, const char *text)
{
    if (machine_output_find(output, seed, text)->printed_count++ == 0) machine_output_show(output, event, 0, text);
}

static void machine_output_take_raw(struct machine_output *output, uint32_t node, const char *text)
{
    struct known_text *known = machine_output_find(output, 0, text);
    if (++known->counts[node] <= known->printed_count) return;
    known->printed_count++;
    machine_output_show(output, "output", 0, text);
}

static void machine_output_take_logged(struct machine_output *output, uint32_t node, char *text)
{
    char *origin = strrchr(text, ' ');
    uint64_t position = 0;
    if (origin != NULL && strncmp(origin, NODE_LINE_OF_COMMAND, strlen(NODE_LINE_OF_COMMAND)) == 0)
        (void)text_parse_u64(origin + strlen(NODE_LINE_OF_COMMAND), &position);

    const bool is_of_query = origin != NULL && strcmp(origin, NODE_LINE_OF_QUERY) == 0;
    if (position == 0 && !is_of_query) {
        machine_output_once(output, "log", 0, text);
        return;
    }

    *origin = 0;
    if (position > output->position) {
        output->position = position;
        output->speaker = node;
    }
    if (is_of_query || (position == output->position && node == output->speaker))
        machine_output_show(output, "log", position, text);
}

static void machine_output_take(struct machine_output *output, uint32_t node, char *line)
{
    char name[8], module[16];
    int head_bytes = 0;
    (void)sscanf(line, "%*s %*s %7s %15[^: ]:%n", name, module, &head_bytes);
    if (head_bytes == 0 || line[head_bytes] != ' ' || strcmp(name, output->cluster->nodes[node].name) != 0) {
        machine_output_take_raw(output, node, line);
        return;
    }

    char *text = line + head_bytes + 1;
    const bool is_fault = strcmp(module, NODE_MODULE_FAULT) == 0;
    if (is_fault) {
        output->nodes[node].fault_hash = crc32c(text, strlen(text));
        machine_output_once(output, "fault", 0, text);
    } else if (strcmp(module, NODE_MODULE_BACKTRACE) == 0) {
        machine_output_once(output, "fault", output->nodes[node].fault_hash, text);
    } else if (strcmp(module, NODE_MODULE_MACHINE) == 0 || strcmp(module, NODE_MODULE_DRY_RUN) == 0) {
        machine_output_take_logged(output, node, text);
    }

    /* After a fault or a restart, this node applies the newest command again. */
    if (node == output->speaker && (is_fault || strcmp(module, "server") == 0)) output->speaker = NO_SPEAKER;
}

/* Reads only up to the file's present size, so that a state machine that logs without end cannot hold us here. */
static void machine_output_read(struct machine_output *output, uint32_t node)
{
    const char *path = output->cluster->nodes[node].log;
    off_t *offset = &output->nodes[node].offset;
    struct stat about;
    if (stat(path, &about) != 0 || about.st_size == *offset) return;
    if (about.st_size < *offset) *offset = 0; /* the user has emptied the file */

    FILE *file = fopen(path, "re");
    if (file == NULL) return;
    (void)fseeko(file, *offset, SEEK_SET);

    char *line = NULL;
    size_t capacity = 0;
    while (*offset < about.st_size) {
        const ssize_t bytes = getline(&line, &capacity, file);
        if (bytes <= 0 || line[bytes - 1] != '\n') break;

        *offset += bytes;
        line[bytes - 1] = 0;
        machine_output_take(output, node, line);
    }

    free(line);
    (void)fclose(file);
}

void machine_output_print(struct machine_output *output)
{
    for (uint32_t node = 0; node < output->cluster->count; node++) machine_output_read(output, node);
    fflush(stdout);
}

void machine_output_forget(struct machine_output *output)
{
    machine_output_print(output);
    memset(output->texts, 0, sizeof output->texts);
    for (uint32_t node = 0; node < output->cluster->count; node++) output->nodes[node].fault_hash = 0;
}

struct machine_output *machine_output_open(const struct cli *cli, const struct local_cluster *cluster)
{
    struct machine_output *output = calloc(1, sizeof *output);
    if (output == NULL) return NULL;
    output->cli = cli;
    output->cluster = cluster;

    /* The lines of earlier runs tell which commands the nodes will only replay. */
    output->is_skipping = true;
    machine_output_forget(output);
    output->is_skipping = false;
    output->speaker = NO_SPEAKER;
    if (cluster_has_no_data(cluster)) output->position = 0;
    return output;
}
