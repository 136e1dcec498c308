/* SPDX-License-Identifier: Apache-2.0 */
/* offline.c - helpers for the commands that work on files instead of a running node: inspect, recover, and the
 * backup commands. */
#include "cli/data/offline.h"

#include <inttypes.h>
#include <signal.h>
#include <sys/param.h>
#include <sys/random.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/text.h"
#include "lockstep/errors.h"
#include "storage/advice.h"

#define BAD_PAGE "data.mdb: corrupt: one of its inner pages points out of the file"

static bool signals_json;

/* Report a crash as corruption. LMDB does not validate its pages, so a corrupt page that points outside the file
 * raises SIGBUS or SIGSEGV. Only async-signal-safe functions may be used here. */
static void on_bad_page(int number)
{
    static const char text[] = "lockstep: " BAD_PAGE TEXT_ADVICE_BREAK ADVICE_LOST "\n";
    static const char json[] = "{\"error\": \"ECORRUPT\", \"text\": \"" BAD_PAGE "; " ADVICE_LOST "\", \"exit\": 7}\n";
    (void)number;
    (void)!write(STDERR_FILENO, text, sizeof text - 1);
    if (signals_json) (void)!write(STDOUT_FILENO, json, sizeof json - 1);
    _exit(EXIT_DIVERGED);
}

int offline_exit_of(int error)
{
    switch (error) {
    case 0: return EXIT_OK;
    case LOCKSTEP_ECORRUPT: return EXIT_DIVERGED;
    case LOCKSTEP_ELOCKED:
    case LOCKSTEP_EEXIST:
    case LOCKSTEP_EGONE:
    case LOCKSTEP_EFOREIGN: return EXIT_REFUSED;
    case LOCKSTEP_ENOTFOUND:
    case LOCKSTEP_EVERSION:
    case LOCKSTEP_EINVAL: return EXIT_USAGE;
    default: return EXIT_FAILED;
    }
}

int offline_fail(const struct cli *cli, int error, const char *why)
{
    return cli_fail(cli, offline_exit_of(error), cli->command->name, "", "%s", why);
}

int offline_open(const struct cli *cli, const char *directory, const char *journal, struct inspection **ret)
{
    const struct sigaction action = {.sa_handler = on_bad_page, .sa_flags = (int)SA_RESETHAND};
    const struct inspect_options options = {
        .directory = directory, .journal_directory = journal, .disk = disk_posix(), .kv = kv_lmdb()};
    char why[2048];

    signals_json = cli->json;
    (void)sigaction(SIGBUS, &action, NULL);
    (void)sigaction(SIGSEGV, &action, NULL);

    int rc = inspect_open(&options, ret, why, sizeof why);
    if (rc != 0) return offline_fail(cli, rc, why);

    /* This build cannot validate another release's format, so it must not report the directory as corrupt (U9). */
    size_t count;
    const struct inspect_issue *issues = inspect_issues(*ret, &count);
    for (const struct inspect_issue *f = issues; f < issues + count; f++) {
        if (f->error != LOCKSTEP_EVERSION) continue;
        snprintf(why, sizeof why, "%.1024s/%s: %s", directory, f->file, f->text);
        inspect_close(*ret);
        *ret = NULL;
        return offline_fail(cli, LOCKSTEP_EVERSION, why);
    }
    return EXIT_OK;
}

raft_index offline_diverged_at(const char *directory, const struct inspect_view *view)
{
    return node_directory_diverged_at(disk_posix(), directory, view->configuration.configuration.cluster_id);
}

void offline_show_divergence(const char *label, raft_index diverged_at)
{
    if (diverged_at == 0) return;

    printf("%sthis replica's state differed from the majority's at entry %" PRIu64 ", and was not repaired\n"
           "%*sits snapshot may be wrong: recover another survivor, or restore a backup\n",
           label, diverged_at, (int)strlen(label), "");
}

int offline_issues(const struct cli *cli, const struct inspection *inspection, Output__Directory *output)
{
    size_t count;
    const struct inspect_issue *issues = inspect_issues(inspection, &count);
    int code = EXIT_OK;
    for (const struct inspect_issue *f = issues; f < issues + count; f++) {
        /* Corruption determines the exit code, whichever issues follow. */
        int now = f->error == LOCKSTEP_EFOREIGN ? EXIT_DIVERGED : offline_exit_of(f->error);
        if (code != EXIT_DIVERGED) code = now;
        if (output != NULL) {
            OUTPUT_ADD(output, issues,
                       OUTPUT(Issue, .error = cli_error_name(f->error), .file = f->file, .offset = (int64_t)f->offset,
                              .index = f->index, .text = f->text));
            continue;
        }

        char place[4096] = "";
        text_append(place, sizeof place, "%s: %s", cli->command->name, f->file);
        if (f->offset != UINT64_MAX && f->offset != 0) text_append(place, sizeof place, " at byte %" PRIu64, f->offset);
        cli_complain(place, f->text, NULL);
    }
    return code;
}

Output__Version *output_version(const struct machine_version *version)
{
    return OUTPUT(Version, .text = version->text, .sha256 = version_hex(&version->id).text);
}

Output__Machine *output_machine(const struct configuration *committed, const struct version_needs *needs)
{
    const struct machine_record *record = &committed->machine;
    Output__Machine *ret =
        OUTPUT(Machine, .format_level = committed->format_level, .version = output_version(&record->active),
               .version_from = record->active_from, .skipped = record->skipped_count);
    for (unsigned i = 0; i < needs->count; i++) OUTPUT_ADD(ret, versions_needed, output_version(&needs->of[i].version));
    return ret;
}

void offline_show_machine(const struct configuration *committed, const struct version_needs *needs)
{
    const struct machine_record *record = &committed->machine;
    printf("version   %s (%.12s), from position %" PRIu64 " on\n", record->active.text,
           version_hex(&record->active.id).text, record->active_from);
    for (const struct version_need *need = needs->of; need < needs->of + needs->count; need++)
        if (!version_same(&need->version.id, &record->active.id))
            printf("          %s (%.12s), for earlier commands\n", need->version.text,
                   version_hex(&need->version.id).text);
    if (record->skipped_count > 0)
        printf("skipped   %" PRIu64 " command%s that failed, the last at position %" PRIu64 "\n", record->skipped_count,
               record->skipped_count == 1 ? "" : "s", record->skipped[0].position);
}

void offline_show_payload(struct slice payload)
{
    enum { SHOWN_BYTES_MAX = 120 };
    show_in_line(payload.data, MIN(payload.size, SHOWN_BYTES_MAX));
    puts(payload.size > SHOWN_BYTES_MAX ? "..." : "");
}

int offline_restore_options(const struct cli *cli, const char *config, const char *node, struct server_options *server,
                            struct restore_options *ret)
{
    char why[SERVER_WHY_BYTES_MAX];
    const char *what = cli->command->name;
    uint64_t random[2];
    int rc = server_options_read(config, node, NULL, 0, server, why);
    if (rc != 0) return cli_fail(cli, rc == LOCKSTEP_ENOMEM ? EXIT_FAILED : EXIT_USAGE, what, "", "%s", why);

    /* A restored cluster gets a new random id, so that surviving nodes of the old cluster cannot join it with their
     * different logs. */
    if (getrandom(random, sizeof random, 0) != (ssize_t)sizeof random || random[0] == 0 || random[1] == 0)
        return cli_fail(cli, EXIT_FAILED, what, "run it again", "the system cannot provide random numbers");

    const struct node_options *o = &server->node;
    const struct node_member_options *self = &o->members[o->self];
    *ret = (struct restore_options){
        .storage = {.directory = o->data_directory,
                    .journal_directory = o->journal_directory[0] != 0 ? o->journal_directory : NULL,
                    .ring_bytes = o->ring_bytes,
                    .journal_bytes = o->journal_bytes,
                    .map_bytes = o->map_bytes,
                    .entry_bytes_max = ENTRY_BYTES_MAX,
                    .keep_bytes = UINT64_MAX, /* no compaction here: the node decides that later */
                    .disk = disk_posix(),
                    .kv = kv_lmdb()},
        .cluster = o->cluster,
        .node = self->name,
        .client = self->client,
        .peer = self->peer,
        .cluster_id = random[0],
        .random_id = random[1],
        .time_ns = cli_wall_ns()};
    return EXIT_OK;
}

/* Suggest how to start the node in this environment. The container image and the systemd unit both set
 * STATE_DIRECTORY. */
static void offline_write_start(char *line, size_t capacity, const char *config, const char *node)
{
    const char *directory = getenv("STATE_DIRECTORY");
    char of_unit[128];
    snprintf(of_unit, sizeof of_unit, "/var/lib/lockstep/%s", node);

    if (getenv("KUBERNETES_SERVICE_HOST") != NULL)
        snprintf(line, capacity,
                 "start the pod %s; with the Helm chart, an upgrade without restore.enabled does all of this", node);
    else if (directory != NULL && strcmp(directory, of_unit) == 0)
        snprintf(line, capacity, "systemctl start lockstep@%s", node);
    else if (directory != NULL)
        snprintf(line, capacity, "start the container or the service of %s", node);
    else
        text_format(line, capacity, "lockstep serve --config %s --node %s", text_shell_word(config).text, node);
}

void offline_print_restored(const struct cli *cli, const struct server_options *server, const char *config,
                            Output__Restored *output)
{
    const struct node_options *o = &server->node;
    const struct node_member_options *self = &o->members[o->self];
    char line[1024];

    offline_write_start(line, sizeof line, config, self->name);
    OUTPUT_ADD(output, next, output_text(line));
    if (!cli->json) printf("next, in this order:\n  %s\n", line);

    for (const struct node_member_options *m = o->members; m < o->members + o->member_count; m++) {
        if (m == self) continue;

        offline_write_start(line, sizeof line, config, m->name);
        OUTPUT_ADD(output, next, output_text(line));
        if (!cli->json) printf("  %s   # with an empty data directory\n", line);

        line[0] = 0;
        text_append(line, sizeof line, "lockstep member add %s --client %s --peer %s --to %s", m->name, m->client,
                    m->peer, self->client);
        OUTPUT_ADD(output, next, output_text(line));
        if (!cli->json) printf("  %s\n", line);
    }

    if (cli->json) output_print(output);
}

const char *offline_level_name(uint32_t level)
{
    switch (level) {
    case DURABILITY_LEVEL_FSYNC: return "fsync";
    case DURABILITY_LEVEL_OS: return "os";
    default: return "unknown";
    }
}

const char *offline_time(uint64_t time_ns)
{
    /* Rotate through several buffers, so that one printf() can show several times. */
    static struct text_bytes texts[4];
    static unsigned next;
    struct text_bytes *to = &texts[next++ % 4];
    *to = text_write_time(time_ns, 3);
    return time_ns != 0 ? to->text : "-";
}
