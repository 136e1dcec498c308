/* SPDX-License-Identifier: Apache-2.0 */
/* records.c - a plain state machine whose snapshots are taken in a fork. It has RECORDS small objects, each from its
 * own malloc(). Every command changes a random one, and replies with the number of commands so far.
 *
 * A command can also make snapshot_write() misbehave, but only in a fork: `crash`, `hang`, `fail`; `behave` ends that.
 * With SHARED, the count of commands is in shared memory, which a fork does not freeze. */
#include <inttypes.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "lockstep/machine.h"

#ifndef RECORDS
#define RECORDS 2000
#endif
#ifndef VERSION_TEXT
#define VERSION_TEXT "1"
#endif
#ifndef REJECTS_STATE
#define REJECTS_STATE 0 /* 1: restore() reads a whole snapshot, and then fails */
#endif
#ifdef SHARED
#define SHARING MAP_SHARED
#else
#define SHARING MAP_PRIVATE
#endif

enum misbehaviour { BEHAVE, CRASH, HANG, FAIL, MISBEHAVIOURS };

/* With malloc()'s header, a record takes 128 bytes. */
struct record {
    uint64_t words[15];
};

struct records {
    const struct lockstep_host *host;
    pid_t pid;
    enum misbehaviour misbehaviour;
    uint64_t sum, *commands;
    struct record *all[RECORDS];
};

static uint64_t records_mix(uint64_t number)
{
    number *= UINT64_C(0x9e3779b97f4a7c15);
    return number ^ number >> 32;
}

static void records_close(void *machine)
{
    struct records *records = machine;
    for (size_t i = 0; i < RECORDS; i++) free(records->all[i]);
    (void)munmap(records->commands, sizeof *records->commands);
    free(records);
}

static int records_open(const struct lockstep_host *host, void **ret_machine)
{
    struct records *records = calloc(1, sizeof *records);
    if (records == NULL) abort();
    records->host = host;
    records->pid = getpid();
    records->commands = mmap(NULL, sizeof *records->commands, PROT_READ | PROT_WRITE, SHARING | MAP_ANONYMOUS, -1, 0);

    for (size_t i = 0; i < RECORDS; i++) {
        records->all[i] = calloc(1, sizeof(struct record));
        if (records->all[i] == NULL) abort();
        records->all[i]->words[1] = records_mix(i);
    }

    *ret_machine = records;
    return 0;
}

static int records_apply(void *machine, struct lockstep_batch *batch, struct lockstep_replies *replies)
{
    static const char *const words[MISBEHAVIOURS] = {"behave", "crash", "hang", "fail"};
    struct records *records = machine;

    for (const struct lockstep_command *command = NULL; (command = batch->next(batch)) != NULL;) {
        const size_t bytes = command->payload_bytes;
        for (enum misbehaviour i = BEHAVE; i < MISBEHAVIOURS; i++)
            if (bytes == strlen(words[i]) && memcmp(command->payload, words[i], bytes) == 0) records->misbehaviour = i;

        const size_t chosen = records_mix(++*records->commands) % RECORDS;
        records->all[chosen]->words[0]++;
        records->sum += records_mix(chosen + 1);

        char text[24];
        (void)snprintf(text, sizeof text, "%" PRIu64, *records->commands);
        replies->answer(replies, LOCKSTEP_OK, 0, text, strlen(text));
    }
    return 0;
}

static struct lockstep_hash records_hash(void *machine)
{
    const struct records *records = machine;
    return (struct lockstep_hash){records->sum, *records->commands};
}

static int records_snapshot_write(void *machine, void *snapshot, struct lockstep_writer *writer)
{
    const struct records *records = machine;
    const struct lockstep_host *host = records->host;
    const bool is_fork = getpid() != records->pid;
    (void)snapshot;

    host->log(host->context, is_fork ? "writing in a fork" : "writing in place");
    if (is_fork) {
        host->metric(host->context, "forks", "", 1);
        if (records->misbehaviour == CRASH) abort();
        if (records->misbehaviour == FAIL) return -1;
        while (records->misbehaviour == HANG) (void)pause();
    }

    int rc = writer->write(writer, records->commands, sizeof *records->commands);
    for (size_t i = 0; i < RECORDS && rc == 0; i++) rc = writer->write(writer, records->all[i], sizeof(struct record));
    return rc;
}

static bool records_read(struct lockstep_reader *reader, void *to, size_t bytes)
{
    for (size_t at = 0, count = 0; at < bytes; at += count)
        if (reader->read(reader, (char *)to + at, bytes - at, &count) != 0 || count == 0) return false;
    return true;
}

static int records_restore(void *machine, struct lockstep_reader *reader)
{
    struct records *records = machine;
    if (!records_read(reader, records->commands, sizeof *records->commands)) return -1;

    for (size_t i = 0; i < RECORDS; i++) {
        if (!records_read(reader, records->all[i], sizeof(struct record))) return -1;
        records->sum += records->all[i]->words[0] * records_mix(i + 1);
    }
    return REJECTS_STATE ? -1 : 0;
}

const struct lockstep_machine lockstep_machine = {
    .size = sizeof(struct lockstep_machine),
    .abi = LOCKSTEP_MACHINE_ABI,
    .name = "records",
    .version = VERSION_TEXT,
    .open = records_open,
    .close = records_close,
    .apply = records_apply,
    .hash = records_hash,
    .snapshot_write = records_snapshot_write,
    .restore = records_restore,
    .snapshot_in_fork = 1,
};
