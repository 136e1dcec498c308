/* SPDX-License-Identifier: Apache-2.0 */
/* machine_changes.c - which version applies which commands, and which commands are skipped, by the log (U1, X6).
 * Owns: the committed machine changes after the newest snapshot.
 *
 * A "machine change" is an upgrade, a rollback or a skip. It has two places in the log: `index` is the entry that
 * records the change, and `at` is where the change takes effect. A change "reaches back" if `at` comes first. For
 * example, entry 120 may say that a command in entry 100 is skipped.
 *
 * A configuration holds only the newest machine change, which names the entry of the machine change before. A start
 * follows this chain back to the snapshot, so the node knows every machine change before the machine applies an entry
 * (X6). */
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "server/node/apply/machine.h"
#include "server/node/apply/versions.h"

enum { BAD_RELEASE_SKIPS = 3 };
#define BAD_RELEASE_GAP_NS   (600000 * NODE_MS) /* skips that are further apart are not in a row */
#define BAD_RELEASE_SHOWN_NS (60000 * NODE_MS)  /* after the last skip; as long as X7 rejects that command's bytes */

struct known_change {
    struct machine_change change;
    struct machine_version version; /* for an upgrade or a rollback */
    struct skipped_command skipped; /* for a skip */
};

struct node_machine_changes {
    /* In log order. Machine changes are rare, so the list grows by realloc(). */
    struct known_change *list;
    size_t count;
    unsigned skips_in_a_row; /* of the active version */
    uint64_t skipped_ns;     /* when the last of them was committed */
};

const struct machine_record *node_record(const struct apply *apply)
{
    return &node_configuration_committed(&apply->replication)->configuration.machine;
}

bool node_version_is_rollback(const struct apply *apply, const struct version_id *id)
{
    const struct machine_record *record = node_record(apply);
    return version_same(id, &record->previous.id) && record->newest.has_gone_back == 0;
}

raft_index node_machine_change_index(const struct apply *apply)
{
    return node_record(apply)->newest.index;
}

bool node_machine_change_is_pending(const struct apply *apply)
{
    return node_configuration_latest(&apply->replication)->configuration.machine.newest.index !=
           node_machine_change_index(apply);
}

bool node_upgrade_begins_at(const struct apply *apply, struct log_point point)
{
    for (size_t i = 0; i < apply->machine_changes->count; i++) {
        const struct machine_change *d = &apply->machine_changes->list[i].change;
        if (d->index == node_record(apply)->active_index)
            return d->kind == MACHINE_CHANGE_VERSION && log_point_compare(d->at, point) == 0;
    }
    return false;
}

/* Of two machine changes about the same place, the later one counts. */
void node_version_at(const struct apply *apply, raft_index base, struct log_point point,
                     struct machine_version *version)
{
    for (size_t i = 0; i < apply->machine_changes->count; i++) {
        const struct known_change *d = &apply->machine_changes->list[i];
        if (d->change.kind != MACHINE_CHANGE_SKIP && d->change.index > base &&
            log_point_compare(d->change.at, point) <= 0)
            *version = d->version;
    }
}

struct log_point node_version_end(const struct apply *apply, struct log_point start, const struct version_id *id)
{
    struct log_point end = {0, 0};
    for (size_t i = 0; i < apply->machine_changes->count; i++) {
        const struct known_change *d = &apply->machine_changes->list[i];
        struct machine_version there = d->version;
        if (d->change.kind == MACHINE_CHANGE_SKIP || log_point_compare(d->change.at, start) <= 0) continue;

        /* A later change, such as a rollback, may override this one at the same place. */
        node_version_at(apply, d->change.index, d->change.at, &there);
        bool is_earliest = end.index == 0 || log_point_compare(d->change.at, end) < 0;
        if (is_earliest && !version_same(&there.id, id)) end = d->change.at;
    }

    return end;
}

bool node_machine_changes_reach_back(const struct apply *apply, raft_index base, raft_index index)
{
    for (size_t i = 0; i < apply->machine_changes->count; i++) {
        const struct machine_change *d = &apply->machine_changes->list[i].change;
        if (d->index > base && d->at.index < d->index && d->at.index <= index) return true;
    }
    return false;
}

int node_machine_changes_skips(const struct apply *apply, raft_index base, struct skipped_command **ret,
                               size_t *ret_count)
{
    /* Allocate one spare element, because malloc(0) may return NULL. */
    struct skipped_command *skips = malloc((apply->machine_changes->count + 1) * sizeof *skips);
    if (skips == NULL) return LOCKSTEP_ENOMEM;

    *ret = skips;
    *ret_count = 0;
    for (size_t i = 0; i < apply->machine_changes->count; i++) {
        const struct known_change *d = &apply->machine_changes->list[i];
        if (d->change.kind == MACHINE_CHANGE_SKIP && d->change.index > base) skips[(*ret_count)++] = d->skipped;
    }
    return 0;
}

raft_index node_machine_changes_limit(const struct apply *apply)
{
    raft_index limit = UINT64_MAX;

    /* Walk the uncommitted configurations. Each repeats the newest change, so look only at those that introduce one. */
    for (const struct storage_configuration *c = node_configuration_latest(&apply->replication);
         c != node_configuration_committed(&apply->replication); c--) {
        const struct machine_change *d = &c->configuration.machine.newest;
        if (d->index == c->index && d->at.index <= limit) limit = d->at.index - 1;
    }

    return limit;
}

/* --- the list ------------------------------------------------------------------------------------------------- */

static int machine_changes_insert(struct node_machine_changes *d, size_t place, const struct machine_record *record)
{
    lk_assert(place <= d->count);

    struct known_change *list = realloc(d->list, (d->count + 1) * sizeof *list);
    if (list == NULL) return LOCKSTEP_ENOMEM;

    memmove(&list[place + 1], &list[place], (d->count - place) * sizeof *list);
    list[place] =
        (struct known_change){.change = record->newest, .version = record->active, .skipped = record->skipped[0]};
    d->count++;
    d->list = list;
    return 0;
}

/* Read the configuration in a machine change's entry. The other threads do not work yet, so their readers are free. */
static int machine_change_read(struct apply *apply, raft_index index, struct configuration *ret)
{
    const uint8_t *entry = NULL;
    struct entry_header header;
    struct ring_slot slot;

    if (ring_find(apply->ring, index, &slot) == 0) entry = ring_at(apply->ring, slot.pos);
    int rc = entry != NULL ? entry_header_read(entry, slot.bytes, &header)
                           : storage_read(apply->machine_reader, index, &entry, &header);
    if (rc == 0) rc = configuration_read(entry + ENTRY_HEADER_BYTES, header.bytes - ENTRY_HEADER_BYTES, ret);
    storage_read_end(apply->machine_reader);

    return rc == 0 && ret->machine.newest.index != index ? LOCKSTEP_ECORRUPT : rc;
}

int node_machine_changes_recover(struct apply *apply, raft_index snapshot)
{
    struct configuration configuration;
    for (raft_index index = node_machine_change_index(apply); index > snapshot;
         index = configuration.machine.newest.previous) {
        int rc = machine_change_read(apply, index, &configuration);
        if (rc == 0) rc = machine_changes_insert(apply->machine_changes, 0, &configuration.machine);
        if (rc != 0) return rc;
    }
    return 0;
}

bool node_machine_changes_commit(struct apply *apply, const struct storage_configuration *configuration)
{
    const struct machine_record *record = &configuration->configuration.machine;

    /* During startup, node_machine_changes_recover() fills the list instead. */
    if (!node_is_operational(apply) || record->newest.index != configuration->index) return false;

    if (machine_changes_insert(apply->machine_changes, apply->machine_changes->count, record) != 0)
        node_fail(apply, LOCKSTEP_ENOMEM, "not enough memory for the machine change of entry %" PRIu64,
                  configuration->index);

    /* Count the skips that follow each other closely under one version, so that the status can suggest a rollback. */
    if (record->newest.kind != MACHINE_CHANGE_SKIP ||
        apply->now_ns - apply->machine_changes->skipped_ns > BAD_RELEASE_GAP_NS)
        apply->machine_changes->skips_in_a_row = 0;

    if (record->newest.kind == MACHINE_CHANGE_SKIP) {
        if (record->newest.at.position >= record->active_from) apply->machine_changes->skips_in_a_row++;
        apply->machine_changes->skipped_ns = apply->now_ns;
        struct skipped_text skipped = skipped_text(&record->skipped[0]);
        node_log(apply, NODE_LOG_WARN, "%s", skipped.text);
        node_event_log_add(&apply->common, LEVEL_WARN, "", "C%s.", skipped.text + 1); /* capitalizes "command" */
    } else {
        node_log(apply, NODE_LOG_INFO, "%s %s (%.12s) applies the commands from position %" PRIu64 " on",
                 apply->options.plugin->name, record->active.text, version_hex(&record->active.id).text,
                 record->active_from);
        node_event_log_add(&apply->common, LEVEL_INFO, "", "Machine %s %s is active from command %" PRIu64 " on.",
                           apply->options.plugin->name, record->active.text, record->active_from);
    }

    return true;
}

void node_machine_changes_forget(struct apply *apply, raft_index index)
{
    struct node_machine_changes *d = apply->machine_changes;
    size_t old = 0;
    while (old < d->count && d->list[old].change.index <= index) old++;

    d->count -= old;
    if (old > 0) memmove(d->list, d->list + old, d->count * sizeof *d->list);
}

static void machine_changes_status(const struct apply *apply, struct node_status *ret)
{
    ret->format_level = node_format_level(&apply->replication);
    if (!node_is_operational(apply)) return;

    const struct machine_record *record = node_record(apply);
    const struct node_machine_changes *d = apply->machine_changes;
    ret->commands_skipped = node_machine_skipped(apply);

    if (d->skips_in_a_row < BAD_RELEASE_SKIPS || !raft_is_leader(apply->raft)) return;

    bool can_roll_back = record->active_index != 0 && !version_same(&record->previous.id, &record->active.id);
    bool is_current = apply->now_ns - d->skipped_ns < BAD_RELEASE_SHOWN_NS || node_machine_fails(apply);
    if (!can_roll_back || !is_current) return;

    struct problem_text text = problem_fact("%s %s is a bad release: it has failed at %u commands",
                                            apply->options.plugin->name, record->active.text, d->skips_in_a_row);
    problem_advise(&text, "roll back to version %s on the host of this node", record->previous.text);
    problem_suggest(&text, "lockstep machine upgrade %.12s --to %s", version_hex(&record->previous.id).text,
                    apply->options.members[apply->options.self].client);
    node_warn_about(ret, NODE_WARNING_OWN, PROBLEM_BAD_RELEASE, &text);
}

static void machine_changes_close(struct apply *apply)
{
    free(apply->machine_changes->list);
}

const struct apply_module node_machine_changes_module = {NODE_STATE(machine_changes), .close = machine_changes_close,
                                                         .status = machine_changes_status};
