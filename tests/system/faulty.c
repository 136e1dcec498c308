/* SPDX-License-Identifier: Apache-2.0 */
/* faulty.c - a machine that counts its commands and misbehaves on request. test_machine.py compiles it.
 * A command's first word chooses a fault of all replicas. A switch chooses a fault of one replica: the switch NAME is on
 * while the file $MACHINE_FAULTY.NAME exists. */
#include <inttypes.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "lockstep/machine.h"

#ifndef VERSION
#define VERSION "1"
#endif
#define MIB ((size_t)1 << 20)

struct faulty {
    struct {
        uint64_t count, ballast_bytes;
    } head;
    char *ballast; /* never changed or freed, so a snapshot needs no copy */
};

static const struct lockstep_host *the_host;
static _Atomic bool apply_waits;

static bool is_on(const char *name)
{
    char path[4096];
    snprintf(path, sizeof path, "%s.%s", getenv("MACHINE_FAULTY"), name);
    return access(path, F_OK) == 0;
}

static void crash_if(bool condition)
{
    volatile int *volatile nowhere = NULL;
    if (condition) *nowhere = 1;
}

static char *allocate_or_crash(size_t bytes)
{
    char *volatile memory = malloc(bytes);
    crash_if(memory == NULL);
    return memset(memory, 1, bytes);
}

static int faulty_open(const struct lockstep_host *host, void **ret_machine)
{
    the_host = host;
    crash_if(is_on("open"));
    if (is_on("slow-start")) usleep(500000);
    if (is_on("hog")) allocate_or_crash(136 * MIB);
    while (is_on("hog")) usleep(10000);

    /* With shared memory, no command is rehearsed, so each fault of a test reaches the log. */
    (void)mmap(NULL, 1, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    *ret_machine = calloc(1, sizeof(struct faulty));
    return 0;
}

static int faulty_apply(void *machine, struct lockstep_batch *batch, struct lockstep_replies *replies)
{
    struct faulty *faulty = machine;
    const struct lockstep_command *command;
    while ((command = batch->next(batch)) != NULL) {
        char text[32];
        snprintf(text, sizeof text, "%.*s", (int)command->payload_bytes, (const char *)command->payload);
        faulty->head.count++; /* before the fault, so that a half-applied command would be seen */
#define IS(word) (strncmp(text, word, sizeof word - 1) == 0)
        for (int left = IS("null after words") ? 200 : -1; left >= 0; left--)
            the_host->log(the_host->context, left > 0 ? "a word" : "the last word");
        if (IS("null after words") || IS("quote")) printf("printed %s\n", text);
        crash_if(IS("null") || (IS("fragile") && is_on("fragile")));
        crash_if(IS("old bug") && strcmp(VERSION, "1") == 0);
        crash_if(strcmp(VERSION, "bad") == 0 && IS("order"));
        apply_waits = IS("wait");
        while (IS("loop") || (IS("wait") && is_on("wait"))) usleep(10000);
        if (IS("overflow")) ((volatile uint8_t *)command->payload)[command->payload_bytes] = 0;
        if (IS("quote")) the_host->log(the_host->context, text);
        if (IS("quote")) replies->answer(replies, LOCKSTEP_FATAL, 1, text, strlen(text));
        if (IS("exit")) exit(0);
        if (IS("return")) return -1;
        if (IS("long")) replies->answer(replies, LOCKSTEP_OK, 0, allocate_or_crash(3 * MIB), 3 * MIB);
        if (IS("malloc")) allocate_or_crash(4096 * MIB);
        if (IS("leak")) allocate_or_crash(8 * MIB);
        for (void *volatile block = faulty; IS("fill") && block != NULL;) block = malloc(sizeof *faulty);
        if (IS("differ") && is_on("differ")) faulty->head.count++;
        if (IS("pid")) replies->answer(replies, LOCKSTEP_OK, 0, &(pid_t){getpid()}, sizeof(pid_t));
        static char burst[MIB];
        for (int left = IS("burst") ? atoi(text + strlen("burst")) : 0; left > 0; left--)
            replies->event(replies, "burst", 5, burst, sizeof burst);
        if (IS("grow")) {
            faulty->head.ballast_bytes = strtoul(text + strlen("grow"), NULL, 10) * MIB;
            faulty->ballast = allocate_or_crash(faulty->head.ballast_bytes);
        }
    }
    return 0;
}

static int faulty_query(void *machine, const uint8_t *query, size_t query_bytes, struct lockstep_replies *replies)
{
    char text[24];
    crash_if(query_bytes >= 4 && memcmp(query, "null", 4) == 0);
    if (query_bytes == 4 && memcmp(query, "wait", 4) == 0) {
        the_host->log(the_host->context, "a query waits");
        while (is_on("wait")) usleep(10000);
    }
    if (query_bytes == 5 && memcmp(query, "minus", 5) == 0) return -1;
    snprintf(text, sizeof text, "%" PRIu64, ((struct faulty *)machine)->head.count);
    replies->answer(replies, LOCKSTEP_OK, 0, text, strlen(text));
    return 0;
}

static struct lockstep_hash faulty_hash(void *machine)
{
    const struct faulty *faulty = machine;
    crash_if(is_on("hash"));
    return (struct lockstep_hash){faulty->head.count, faulty->head.ballast_bytes};
}

static int faulty_snapshot_begin(void *machine, void **ret_snapshot)
{
    const struct faulty *faulty = machine;
    if (is_on("copy")) free(allocate_or_crash(faulty->head.ballast_bytes + 1)); /* as a copy of the state would */
    *ret_snapshot = memcpy(allocate_or_crash(sizeof(struct faulty)), machine, sizeof(struct faulty));
    return 0;
}

static int faulty_snapshot_write(void *machine, void *snapshot, struct lockstep_writer *writer)
{
    (void)machine;
    const struct faulty *copy = snapshot;
    if (is_on("beside")) the_host->log(the_host->context, "the writer waits");
    while (is_on("beside") && !apply_waits) usleep(10000);
    crash_if(is_on("snapshot") || is_on("beside"));
    int rc = writer->write(writer, &copy->head, sizeof copy->head);
    return rc != 0 || copy->ballast == NULL ? rc : writer->write(writer, copy->ballast, copy->head.ballast_bytes);
}

static void faulty_snapshot_end(void *machine, void *snapshot)
{
    (void)machine;
    free(snapshot);
}

static bool faulty_read(struct lockstep_reader *reader, void *to, size_t bytes)
{
    for (size_t at = 0, count; at < bytes; at += count)
        if (reader->read(reader, (char *)to + at, bytes - at, &count) != 0 || count == 0) return false;
    return true;
}

static int faulty_restore(void *machine, struct lockstep_reader *reader)
{
    struct faulty *faulty = machine;
    crash_if(is_on("restore"));
    while (is_on("wait-" VERSION)) usleep(10000);
    if (!faulty_read(reader, &faulty->head, sizeof faulty->head)) return -1;
    faulty->head.count += is_on("restore-wrongly");
    faulty->ballast = malloc(faulty->head.ballast_bytes);
    return faulty->ballast != NULL && faulty_read(reader, faulty->ballast, faulty->head.ballast_bytes) ? 0 : -1;
}

const struct lockstep_machine lockstep_machine = {
    .size = sizeof(struct lockstep_machine),
    .abi = LOCKSTEP_MACHINE_ABI,
    .name = "faulty",
    .version = VERSION,
    .open = faulty_open,
    .close = free,
    .apply = faulty_apply,
    .query = faulty_query,
    .hash = faulty_hash,
    .snapshot_begin = faulty_snapshot_begin,
    .snapshot_write = faulty_snapshot_write,
    .snapshot_end = faulty_snapshot_end,
    .restore = faulty_restore,
};
