/* SPDX-License-Identifier: Apache-2.0 */
/* machine_change.c - validates the log's record of state machine versions and skipped commands, and describes
 * faults.
 *
 * The fault texts appear in replies to commands, so replicas of different versions must produce the same wording. */
#include "storage/machine_change.h"

#include <inttypes.h>
#include <stddef.h>
#include <stdio.h>
#include <string.h>

#include "base/text.h"
#include "lockstep/errors.h"

int log_point_compare(struct log_point a, struct log_point b)
{
    if (a.index != b.index) return a.index < b.index ? -1 : 1;
    if (a.position != b.position) return a.position < b.position ? -1 : 1;
    return 0;
}

bool log_point_is_passed(struct log_point point, raft_index applied_index, log_position applied_position)
{
    return applied_index >= point.index || (point.position != 0 && applied_position >= point.position);
}

bool version_same(const struct version_id *a, const struct version_id *b)
{
    return memcmp(a, b, sizeof *a) == 0;
}

struct version_hex version_hex(const struct version_id *id)
{
    struct version_hex hex = {""};
    text_write_hex(hex.text, id->sha256, sizeof id->sha256);
    return hex;
}

void runtime_version_clean(struct runtime_version *version)
{
    const struct runtime_version raw = *version;
    memset(version->text, 0, sizeof version->text);
    text_printable(version->text, sizeof version->text, raw.text, strnlen(raw.text, sizeof raw.text));
}

const char *machine_call_text(unsigned call)
{
    static const char *const texts[] = {
        [CALL_NONE] = "the machine's process",
        [CALL_LOAD] = "loading the machine",
        [CALL_OPEN] = "open()",
        [CALL_RESTORE] = "restore()",
        [CALL_APPLY] = "apply()",
        [CALL_QUERY] = "query()",
        [CALL_HASH] = "hash()",
        [CALL_SNAPSHOT] = "a snapshot call",
        [CALL_TICK] = "a timer's tick",
        [CALL_REPORT] = "report()",
    };
    static_assert(sizeof texts / sizeof texts[0] == CALL_KINDS, "every call needs a text");
    return texts[call < CALL_KINDS ? call : CALL_NONE];
}

bool fault_is_refusal(struct machine_fault fault)
{
    return fault.cause == CAUSE_RETURNED && fault.call == CALL_RESTORE && fault.detail == LOCKSTEP_EINVAL;
}

struct fault_text fault_text(struct machine_fault fault)
{
    static const struct cause_text {
        const char *text;
        enum { DETAIL_NONE, DETAIL_NUMBER, DETAIL_SIGNAL, DETAIL_ERROR } detail;
    } causes[] = {
        [CAUSE_NONE] = {"failed", DETAIL_NONE},
        [CAUSE_SIGNAL] = {"ended with signal", DETAIL_SIGNAL},
        [CAUSE_EXIT] = {"ended with exit status", DETAIL_NUMBER},
        [CAUSE_CALL_TIMEOUT] = {"did not return within runner.call_timeout", DETAIL_NONE},
        [CAUSE_RETURNED] = {"returned", DETAIL_NUMBER},
        [CAUSE_FATAL] = {"reported a fault with code", DETAIL_NUMBER},
        [CAUSE_POISON] = {"answered POISON with code", DETAIL_NUMBER},
        [CAUSE_LONG_REPLY] = {"gave a reply longer than LOCKSTEP_REPLY_BYTES_MAX", DETAIL_NONE},
        [CAUSE_BAD_ANSWER] = {"gave an answer that lockstep/machine.h forbids", DETAIL_NONE},
        [CAUSE_EARLY_RETURN] = {"returned before the end of its batch", DETAIL_NONE},
        [CAUSE_GARBAGE] = {"overwrote memory that belongs to lockstep", DETAIL_NONE},
        [CAUSE_PROCESS] = {"the machine's process cannot start", DETAIL_ERROR},
        [CAUSE_FILE] = {"the machine's file cannot be loaded", DETAIL_ERROR},
        [CAUSE_STATE] = {"the snapshot cannot be restored", DETAIL_ERROR},
        [CAUSE_LOG] = {"a log entry cannot be applied", DETAIL_ERROR},
        [CAUSE_OUTDATED] = {"was overtaken by an upgrade, a skip or a newer snapshot", DETAIL_NONE},
    };
    static_assert(sizeof causes / sizeof causes[0] == CAUSE_KINDS, "every cause needs a text");

    const struct cause_text *cause = &causes[fault.cause < CAUSE_KINDS ? fault.cause : CAUSE_NONE];
    const char *call = machine_call_text(fault.call);
    const char *signal = sigdescr_np(fault.detail);

    /* Two faults omit their detail, which would mislead. A snapshot that looks corrupt may be the fault of the state
     * machine rather than the disk, and a managed state machine has no restore() to name. */
    struct fault_text ret;
    if (fault_is_cpu_limit(fault))
        snprintf(
            ret.text, sizeof ret.text,
            "%s reached its CPU limit of %g s, which lockstep_allow() can raise, or cpu_limit_ms in a plain machine",
            call, fault.detail / 1000.0);
    else if (cause->detail == DETAIL_NONE)
        snprintf(ret.text, sizeof ret.text, "%s %s", call, cause->text);
    else if (fault.cause == CAUSE_STATE && fault.detail == LOCKSTEP_ECORRUPT)
        snprintf(ret.text, sizeof ret.text, "%s", cause->text);
    else if (fault_is_refusal(fault))
        snprintf(ret.text, sizeof ret.text, "the machine does not accept the state");
    else if (cause->detail == DETAIL_ERROR)
        snprintf(ret.text, sizeof ret.text, "%s: %s", cause->text, lockstep_error_text(fault.detail));
    else if (cause->detail == DETAIL_SIGNAL && signal != NULL)
        snprintf(ret.text, sizeof ret.text, "%s %s %d (%s)", call, cause->text, fault.detail, signal);
    else
        snprintf(ret.text, sizeof ret.text, "%s %s %d", call, cause->text, fault.detail);
    return ret;
}

struct skipped_text skipped_text(const struct skipped_command *command)
{
    struct skipped_text ret = {""};
    text_append(ret.text, sizeof ret.text, "command %" PRIu64 " is skipped: %s", command->position,
                fault_text(command->fault).text);
    if (command->last > command->position)
        text_append(ret.text, sizeof ret.text, "; so are commands with the same bytes up to position %" PRIu64,
                    command->last);
    return ret;
}

unsigned machine_record_skipped(const struct machine_record *record)
{
    return record->skipped_count < SKIPPED_KEPT ? (unsigned)record->skipped_count : SKIPPED_KEPT;
}

uint32_t machine_record_bytes(const struct machine_record *record)
{
    return (uint32_t)(offsetof(struct machine_record, skipped) +
                      machine_record_skipped(record) * sizeof *record->skipped);
}

static bool version_text_valid(const char *text, size_t capacity)
{
    size_t count = strnlen(text, capacity);
    for (size_t i = 0; i < count; i++)
        if (text[i] < ' ' || text[i] > '~') return false;
    return count < capacity;
}

static bool version_valid(const struct machine_version *version)
{
    return version_text_valid(version->text, sizeof version->text) &&
           version_text_valid(version->runtime.text, sizeof version->runtime.text);
}

bool machine_record_valid(const struct machine_record *record)
{
    if (!version_valid(&record->previous) || !version_valid(&record->active)) return false;

    const struct machine_change *change = &record->newest;
    if (change->has_gone_back > 1) return false;
    if (change->kind == MACHINE_CHANGE_NONE) return change->index == 0;
    if (change->kind > MACHINE_CHANGE_SKIP) return false;
    if (change->kind == MACHINE_CHANGE_SKIP && (record->skipped_count == 0 || change->at.position == 0)) return false;

    /* A change may take effect retroactively, but never after the entry that carries the change. */
    bool at_valid = change->at.index != 0 && change->at.index <= change->index;
    return change->previous < change->index && at_valid;
}
