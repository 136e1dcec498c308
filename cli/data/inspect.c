/* SPDX-License-Identifier: Apache-2.0 */
/* inspect.c - `lockstep inspect DIR`: shows and checks the data directory of a stopped node.
 *
 * The storage layer opens the directory as an *inspection*, which collects problems as *issues* instead of failing
 * at the first one. Any part of its view may therefore be missing, as the has_* flags indicate. A function with an
 * `output` parameter adds to that JSON message, or prints text if the parameter is NULL. */
#include <inttypes.h>
#include <stdio.h>
#include <sys/param.h>

#include "cli/data/offline.h"
#include "lockstep/errors.h"
#include "statemachine/runner/sessions/keys.h"
#include "storage/directory/incarnation_files.h"
#include "storage/snapshot/file.h"

enum { INSPECT_VERIFY, INSPECT_JOURNAL, INSPECT_FROM, INSPECT_TO, INSPECT_COMMANDS };

/* configuration_read() rejects any other role. */
static const char *const role_names[] = {[CONFIGURATION_VOTER] = "voter",
                                         [CONFIGURATION_LEARNER] = "learner",
                                         [CONFIGURATION_INCOMING] = "incoming",
                                         [CONFIGURATION_OUTGOING] = "outgoing",
                                         [CONFIGURATION_LEAVING] = "leaving"};

/* The cluster id of the newest configuration; before the bootstrap, the id that was drawn for the new cluster. */
static uint64_t log_cluster_id(const struct inspect_view *v)
{
    bool is_bootstrapped = v->identity.state == IDENTITY_COMPLETE;
    return is_bootstrapped ? v->configuration.configuration.cluster_id : v->identity.bootstrap.cluster_id;
}

/* --- the summary --- */

static Output__Directory *output_directory(struct inspection *inspection, const char *directory)
{
    static const char *const states[] = {"fresh", "pending", "complete"};
    const struct inspect_view *v = inspect_view(inspection);
    const struct configuration *members = &v->configuration.configuration;
    Output__Directory *ret =
        OUTPUT(Directory, .directory = directory, .boot = boot_counter(v->boot.boot), .term = v->hard_state.term,
               .vote = v->hard_state.vote, .base_index = v->table.base.index, .stored = v->stored, .last = v->last,
               .last_term = v->last_term, .commit = v->commit, .log_bytes = v->table.entries_bytes,
               .tail_bytes = v->tail_bytes, .data_bytes = v->data_bytes, .journal_bytes = v->journal.bytes,
               .journal_from = v->table.checkpoint.seq, .journal_to = v->journal_end_seq,
               .configuration = v->configuration.index, .diverged_at = offline_diverged_at(directory, v),
               .yielded = v->has_yielded);

    if (v->has_identity) {
        ret->node = v->identity.name;
        ret->member_id = v->identity.member_id;
        ret->state = states[v->identity.state];
    }
    if (v->has_identity && v->identity.state != IDENTITY_FRESH) {
        ret->cluster = v->identity.bootstrap.cluster;
        ret->cluster_id = log_cluster_id(v);
        ret->machine = v->identity.bootstrap.machine;
        ret->durability = offline_level_name(v->identity.bootstrap.configuration.level);
    }

    if (v->has_table && members->member_count > 0)
        ret->versions = output_machine(&v->committed.configuration, &v->versions);
    for (const struct configuration_member *m = members->members; m < members->members + members->member_count; m++) {
        char id[17];
        snprintf(id, sizeof id, "%016" PRIx64, m->id);
        OUTPUT_ADD(ret, members,
                   OUTPUT(Member, .name = m->name, .id = id, .member = role_names[m->role], .client = m->client,
                          .peer = m->peer));
    }
    return ret;
}

/* Show the current or the incoming snapshot. If `output` is NULL, print text. */
static void snapshot_show(struct inspection *inspection, enum storage_which which, Output__Directory *output)
{
    char file[SNAPSHOT_NAME_BYTES] = SNAPSHOT_NAME_INCOMING;
    struct storage_snapshot is = inspect_view(inspection)->table.snapshot;
    struct storage_configuration there;
    uint64_t held = is.bytes;
    const bool counts = which == STORAGE_SNAPSHOT_NEWEST;

    if (!counts) inspect_incoming(inspection, &is, &held);
    if (is.base.index == 0 && counts && output == NULL) printf("snapshot  none\n");
    if (is.base.index == 0) return;

    inspect_configuration(inspection, is.base.index, &there);
    const struct machine_version *version = &there.configuration.machine.active;
    const char *state = "counts";
    if (!counts) state = held == is.bytes ? "arrived" : "arriving";
    if (counts) snapshot_file_name(file, is.base.index);

    const struct lsm_tables tables = counts ? inspect_tables(inspection) : (struct lsm_tables){0};
    uint64_t tables_bytes = 0;
    for (size_t i = 0; i < tables.count; i++) tables_bytes += tables.infos[i].file_bytes;

    if (output != NULL) {
        OUTPUT_ADD(output, snapshots,
                   OUTPUT(Snapshot, .file = file, .state = state, .index = is.base.index, .term = is.base.term,
                          .next_position = is.base.next_position, .time_ns = is.base.time_ns, .bytes = is.bytes,
                          .held_bytes = held, .checksum = is.checksum, .sstables = tables.count,
                          .sstables_bytes = tables_bytes, .version = counts ? output_version(version) : NULL));
        return;
    }

    printf("snapshot  of entry %" PRIu64 ", %s, %s\n          %s", is.base.index, show_bytes(is.bytes),
           offline_time(is.base.time_ns), file);
    if (counts)
        printf(", by version %s (%.12s)\n", version->text, version_hex(&version->id).text);
    else
        printf(": %s, with %s\n", state, show_bytes(held));
    if (tables.count > 0)
        printf("          and %zu SSTable%s in " MANIFEST_DIRECTORY "/, %s\n", tables.count,
               tables.count == 1 ? "" : "s", show_bytes(tables_bytes));
}

static void members_show(const struct inspect_view *v)
{
    static struct table table;
    const struct storage_configuration *c = &v->configuration;
    if (c->configuration.member_count == 0) return;

    if (c->index != 0)
        printf("\nmembers, by log entry %" PRIu64 "%s\n", c->index,
               c->index > v->commit ? ", not known to be committed" : "");
    else
        printf("\ninitial members\n");

    table_begin(&table, "NODE|MEMBER|ROLE|CLIENT|PEER");
    for (uint32_t i = 0; i < c->configuration.member_count; i++) {
        const struct configuration_member *m = &c->configuration.members[i];
        table_row(&table);
        table_cell(&table, "%s", m->name);
        table_cell(&table, "%016" PRIx64, m->id);
        table_cell(&table, "%s", role_names[m->role]);
        table_cell(&table, "%s", m->client);
        table_cell(&table, "%s", m->peer);
    }
    table_print(&table, stdout);
}

static void log_show(const struct inspect_view *v)
{
    printf("term      %" PRIu64, v->hard_state.term);
    if (v->hard_state.vote != 0)
        printf(", voted for %016" PRIx64 "\n", v->hard_state.vote);
    else
        printf(", voted for nobody\n");

    if (v->last >= v->first)
        printf("log       entries %" PRIu64 "..%" PRIu64 ", the last of term %" PRIu64
               "\n          known to be committed up to %" PRIu64 "\n",
               v->first, v->last, v->last_term, v->commit);
    else
        printf("log       no entry after %" PRIu64 " of term %" PRIu64 "\n", v->last, v->last_term);

    if (v->stored >= v->first)
        printf("          in data.mdb: ..%" PRIu64 ", %s\n", v->stored, show_bytes(v->table.entries_bytes));
    if (v->last > v->stored)
        printf("          only in the journal: %" PRIu64 "..%" PRIu64 ", %s\n", v->stored + 1, v->last,
               show_bytes(v->tail_bytes));

    printf("journal   %s, ", show_bytes(v->journal.bytes));
    if (v->journal_end_seq > v->table.checkpoint.seq)
        printf("frames %" PRIu64 "..%" PRIu64 " are replayed at the next start\n", v->table.checkpoint.seq + 1,
               v->journal_end_seq);
    else
        printf("no frame has to be replayed at the next start\n");
}

static void log_summary_show(struct inspection *inspection, const char *directory)
{
    const struct inspect_view *v = inspect_view(inspection);
    if (v->has_identity) {
        const struct identity *is = &v->identity;
        printf("%s: node %s, member %016" PRIx64 "\n", directory, is->name, is->member_id);
        if (is->state == IDENTITY_FRESH)
            printf("cluster   none: it was never part of one\n");
        else
            printf("cluster   %s%s, id %016" PRIx64 "\n          machine %s, durability %s\n", is->bootstrap.cluster,
                   is->state == IDENTITY_PENDING ? " (not bootstrapped yet)" : "", log_cluster_id(v),
                   is->bootstrap.machine, offline_level_name(is->bootstrap.configuration.level));
    }

    if (v->has_boot) printf("starts    %" PRIu64 "\n", boot_counter(v->boot.boot));
    if (v->has_table) log_show(v);
    if (v->has_table) snapshot_show(inspection, STORAGE_SNAPSHOT_NEWEST, NULL);
    snapshot_show(inspection, STORAGE_SNAPSHOT_INCOMING, NULL);
    offline_show_divergence("diverged  ", offline_diverged_at(directory, v));
    if (v->has_yielded)
        printf("yielded   to another incarnation, so the node does not start; see the file %s\n",
               incarnation_file_name(INCARNATION_YIELDED, log_cluster_id(v)).text);
    if (v->committed.configuration.member_count > 0) offline_show_machine(&v->committed.configuration, &v->versions);
    members_show(v);
}

/* --- entries --- */

static const char *offline_entry_type_name(uint16_t type)
{
    switch (type) {
    case ENTRY_COMMANDS: return "commands";
    case ENTRY_TERM: return "term";
    case ENTRY_SNAPSHOT: return "snapshot";
    case ENTRY_REPLY_RESET: return "reply-reset";
    case ENTRY_SILENCE: return "silence";
    case ENTRY_CONFIGURATION: return "configuration";
    default: return "unknown";
    }
}

static void commands_show(Output__Entry *output, const uint8_t *entry, const struct entry_header *header)
{
    struct entry_cursor cursor = entry_cursor(entry, header);
    struct command_view view;
    while (entry_cursor_next(&cursor, &view)) {
        const struct command_header *c = &view.header;
        const struct shown_command shown = show_command(c->kind, slice_of_bytes(view.payload, c->bytes));
        if (output != NULL) {
            Output__Command *command = OUTPUT(Command, .position = view.position, .kind = show_command_kind(c->kind),
                                              .session = c->session, .seq = c->seq, .client = view.client);
            OUTPUT_ADD(output, commands_in, output_command(command, shown));
            continue;
        }

        printf("%16" PRIu64 "  %s", view.position, show_command_kind(c->kind));
        if (view.client[0] != 0) printf(" client=%s", view.client);
        if (session_is_key(c->session))
            printf(" key=%016" PRIx64, c->session);
        else if (c->session != 0)
            printf(" session=%016" PRIx64 " seq=%" PRIu64, c->session, c->seq);
        if (shown.method[0] != 0) printf(" method=%s", shown.method);

        printf(" bytes=%zu%s", shown.bytes, shown.payload.size > 0 ? "  " : "");
        offline_show_payload(shown.payload);
    }
}

/* Show the machine change that this entry makes, if any. */
static void machine_change_show(Output__Entry *output, const uint8_t *entry, const struct entry_header *header)
{
    struct configuration configuration;
    const struct machine_record *record = &configuration.machine;
    if (header->type != ENTRY_CONFIGURATION ||
        configuration_read(entry + ENTRY_HEADER_BYTES, header->bytes - ENTRY_HEADER_BYTES, &configuration) != 0 ||
        record->newest.index != header->index)
        return;

    bool skips = record->newest.kind == MACHINE_CHANGE_SKIP;
    if (output != NULL && skips) {
        output->machine_change =
            OUTPUT(MachineChange, .kind = "skip", .position = record->skipped[0].position,
                   .last_position = record->skipped[0].last, .reason = fault_text(record->skipped[0].fault).text);
    } else if (output != NULL) {
        output->machine_change =
            OUTPUT(MachineChange, .kind = record->newest.kind == MACHINE_CHANGE_ROLLBACK ? "rollback" : "version",
                   .position = record->active_from, .version = output_version(&record->active));
    } else if (skips) {
        printf("%4smachine change: %s\n", "", skipped_text(&record->skipped[0]).text);
    } else {
        printf("%4smachine change: %sversion %s (%.12s) from position %" PRIu64 " on\n", "",
               record->newest.kind == MACHINE_CHANGE_ROLLBACK ? "back to " : "", record->active.text,
               version_hex(&record->active.id).text, record->active_from);
    }
}

/* Show one log entry, and return an exit code. */
static int entry_show(const struct cli *cli, struct inspection *inspection, raft_index index, bool commands)
{
    const uint8_t *entry;
    struct entry_header header = {0};
    const char *file = "";
    uint64_t offset = UINT64_MAX;
    int rc = inspect_entry(inspection, index, &entry, &header, &file, &offset);

    Output__Entry *output = NULL;
    if (cli->json && rc != 0) {
        output = OUTPUT(Entry, .index = index, .file = file, .offset = (int64_t)offset, .error = cli_error_name(rc));
    } else if (cli->json) {
        output = OUTPUT(Entry, .index = index, .file = file, .offset = (int64_t)offset, .term = header.term,
                        .type = offline_entry_type_name(header.type), .commands = header.count, .bytes = header.bytes,
                        .first_position = header.first_position, .time_ns = header.time_ns,
                        .committed = index <= inspect_view(inspection)->commit);
    } else if (rc != 0) {
        printf("%10" PRIu64 "  %s (in %s)\n", index, lockstep_error_text(rc), file);
    } else {
        char content[32];
        if (header.type == ENTRY_COMMANDS)
            snprintf(content, sizeof content, "%" PRIu32 " command%s", header.count, header.count == 1 ? "" : "s");
        else
            snprintf(content, sizeof content, "%s", offline_entry_type_name(header.type));
        printf("%10" PRIu64 " %5" PRIu64 "  %-14s %12" PRIu64 " %8" PRIu32 "  %s\n", index, header.term, content,
               header.first_position, header.bytes, offline_time(header.time_ns));
    }

    if (rc == 0) machine_change_show(output, entry, &header);
    if (rc == 0 && commands && header.type == ENTRY_COMMANDS) commands_show(output, entry, &header);
    if (output != NULL) output_print_item(output);
    return offline_exit_of(rc);
}

/* List the entries from `from` to `to`, as far as the log has them. Returns the exit code of the last unreadable
 * entry, or EXIT_OK. */
static int entries_show(const struct cli *cli, struct inspection *inspection, uint64_t from, uint64_t to, bool commands)
{
    const struct inspect_view *v = inspect_view(inspection);
    int code = EXIT_OK;
    if (from < v->first) from = v->first;
    if (to > v->last) to = v->last;
    if (!v->has_table || from > to) return EXIT_OK;
    if (!cli->json) printf("\n%10s %5s  %-14s %12s %8s  TIME\n", "ENTRY", "TERM", "CONTENT", "POSITION", "BYTES");

    /* Continue past an unreadable entry, because the entries after it may be intact. */
    for (uint64_t index = from; index <= to; index++) {
        bool is_first_uncertain = index > v->commit && (index == from || index == v->commit + 1);
        if (is_first_uncertain && !cli->json) printf("not known to be committed:\n");
        int now = entry_show(cli, inspection, index, commands);
        if (now != EXIT_OK) code = now;
    }
    return code;
}

/* --- the commands --- */

static void verification_show(struct inspection *inspection, const char *directory, int code)
{
    const struct inspect_view *v = inspect_view(inspection);
    const bool has_snapshot = v->table.snapshot.base.index != 0;
    size_t count;
    (void)inspect_issues(inspection, &count);

    if (code != EXIT_OK)
        printf("%s: not intact: %zu issue%s\n", directory, count, count == 1 ? "" : "s");
    else if (v->has_table && v->last >= v->first)
        printf("%s: intact: entries %" PRIu64 "..%" PRIu64 ", %s%s\n", directory, v->first, v->last,
               show_bytes(v->table.entries_bytes + v->tail_bytes), has_snapshot ? ", and its snapshot" : "");
    else
        printf("%s: intact: its log is empty%s\n", directory,
               has_snapshot ? " after its snapshot, which is intact" : "");

    /* A wrong state has correct checksums, so it is not an issue. */
    offline_show_divergence("warning: ", offline_diverged_at(directory, v));
}

static int inspect_run(struct cli *cli)
{
    struct inspection *inspection;
    uint64_t from = 1, to = UINT64_MAX;
    int code = cli_number(cli, INSPECT_FROM, 1, UINT64_MAX, &from);
    if (code == EXIT_OK) code = cli_number(cli, INSPECT_TO, 1, UINT64_MAX, &to);
    if (code == EXIT_OK) code = offline_open(cli, cli->words[0], cli->values[INSPECT_JOURNAL], &inspection);
    if (code != EXIT_OK) return code;

    const bool verifies = cli->values[INSPECT_VERIFY] != NULL;
    int error = verifies ? inspect_verify(inspection) : 0;
    if (error != 0) {
        inspect_close(inspection);
        return offline_fail(cli, error, "out of memory; free some memory");
    }
    if (verifies) inspect_verify_versions(inspection);

    if (cli->json) {
        Output__Directory *output = output_directory(inspection, cli->words[0]);
        snapshot_show(inspection, STORAGE_SNAPSHOT_NEWEST, output);
        snapshot_show(inspection, STORAGE_SNAPSHOT_INCOMING, output);
        code = offline_issues(cli, inspection, output);
        output_print(output);
    } else {
        if (!verifies) log_summary_show(inspection, cli->words[0]);
        code = offline_issues(cli, inspection, NULL);
        if (verifies) verification_show(inspection, cli->words[0], code);
    }

    bool commands = cli->values[INSPECT_COMMANDS] != NULL;
    if (commands || cli->values[INSPECT_FROM] != NULL || cli->values[INSPECT_TO] != NULL) {
        int entries = entries_show(cli, inspection, from, to, commands);
        if (code == EXIT_OK) code = entries;
    }

    inspect_close(inspection);
    return code;
}

static const struct cli_flag inspect_flags[] = {
    [INSPECT_VERIFY] = {"verify", NULL, "verify every byte of the log, the snapshot and the plugins"},
    [INSPECT_JOURNAL] = {OFFLINE_JOURNAL_FLAG},
    [INSPECT_FROM] = {"from", "INDEX", "list log entries starting at this index"},
    [INSPECT_TO] = {"to", "INDEX", "list log entries up to this index"},
    [INSPECT_COMMANDS] = {"commands", NULL, "list log entries with their commands"},
    {NULL, NULL, NULL},
};

const struct command command_inspect = {
    .name = "inspect",
    .group = HELP_GROUP_TROUBLESHOOT,
    .words = "DIR",
    .text = "show or verify the data directory of a stopped node",
    .details = "Prints the identity, term, log, snapshots, plugin versions and membership stored in DIR. The node "
               "must be stopped. The directory is not modified.\n"
               "  lockstep inspect --verify /var/lib/lockstep\n"
               "  lockstep inspect data/n1 --from 100 --to 120 --commands\n"
               "Exit status:\n"
               "  1  the directory cannot be read\n"
               "  2  the data requires another release\n"
               "  5  a running node is using the directory\n"
               "  7  the data is corrupt; each location is reported\n",
    .flags = inspect_flags,
    .run = inspect_run,
};
