/* SPDX-License-Identifier: Apache-2.0 */
/* host.c - samples disk space, file descriptors, memory and CPU time.
 *
 * statvfs() can block on a failing disk, and counting descriptors can be slow. A helper thread therefore samples
 * those values once per second into atomic fields. host_read() combines them with the values that are cheap to read
 * on the loop thread. */
#include "server/host/host.h"

#include <dirent.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/statvfs.h>

#include <uv.h>

#include "base/clock.h"
#include "base/park.h"
#include "server/host/system.h"
#include "storage/backup/backup.h"
#include "storage/ballast.h"

/* The average number of descriptors listed per sample, which takes about a millisecond. */
enum { LISTED_PER_SAMPLE = 1000 };

struct host_disk {
    char path[4096]; /* "" = none */
    _Atomic uint64_t free_bytes, size_bytes;
};

struct host {
    struct node_host facts; /* as host_read() returned them */
    pthread_t thread;
    struct park park;
    _Atomic bool closing;

    /* Written by the thread. */
    struct host_disk data, journal;
    _Atomic uint32_t descriptors;
    uint32_t samples_since_listing; /* samples since the descriptors were last listed */
};

static void host_sample_disk(struct host_disk *disk)
{
    struct statvfs about;
    if (disk->path[0] == 0 || statvfs(disk->path, &about) != 0) return;
    disk->free_bytes = ballast_free_bytes(&about);
    disk->size_bytes = (uint64_t)about.f_blocks * about.f_frsize;
}

/* Count the open descriptors. Linux 6.2 and later report the count as the size of /proc/self/fd. On older kernels,
 * list the directory. */
static void host_sample_descriptors(struct host *host)
{
    struct stat about;
    if (stat("/proc/self/fd", &about) == 0 && about.st_size > 0) {
        host->descriptors = (uint32_t)about.st_size;
        return;
    }

    /* The more descriptors are open, the less often they are listed. */
    if (host->samples_since_listing++ < host->descriptors / LISTED_PER_SAMPLE) return;
    DIR *folder = opendir("/proc/self/fd");
    if (folder == NULL) return;

    uint32_t count = 0;
    for (const struct dirent *entry = readdir(folder); entry != NULL; entry = readdir(folder))
        if (entry->d_name[0] != '.') count++;
    (void)closedir(folder);

    host->descriptors = count - 1; /* excluding the descriptor used for the listing */
    host->samples_since_listing = 0;
}

static void host_sample(struct host *host)
{
    host_sample_descriptors(host);
    host_sample_disk(&host->data);
    host_sample_disk(&host->journal);
}

static void *host_thread_run(void *context)
{
    struct host *host = context;

    while (!host->closing) {
        host_sample(host);
        park_sleep(&host->park, HOST_LOOK_NS);
    }
    return NULL;
}

/* Read the time of the last backup from the marker file. This runs once at startup; the node tracks later backups in
 * memory. */
static void host_read_backup_mark(const struct host_disk *data, struct node_host *facts)
{
    char path[sizeof data->path + sizeof BACKUP_MARK];
    struct stat about;
    (void)snprintf(path, sizeof path, "%s/" BACKUP_MARK, data->path);
    if (stat(path, &about) != 0) return;

    facts->backup_s = about.st_mtime;
    facts->backup_is_continuous = about.st_size > 0;
}

int host_open(const struct node_options *options, struct host **ret)
{
    struct host *host = calloc(1, sizeof *host);
    if (host == NULL) return LOCKSTEP_ENOMEM;

    (void)snprintf(host->data.path, sizeof host->data.path, "%s", options->data_directory);
    (void)snprintf(host->journal.path, sizeof host->journal.path, "%s", options->journal_directory);
    host->facts.started_ns = clock_read_ns(CLOCK_REALTIME);
    host_read_backup_mark(&host->data, &host->facts);
    host->facts.memory_bytes_max = system_memory_bytes();
    host_sample(host);

    if (park_thread_start(&host->thread, "ls-host", host_thread_run, host) != 0) {
        free(host);
        return LOCKSTEP_ENOMEM;
    }

    *ret = host;
    return 0;
}

void host_close(struct host *host)
{
    if (host == NULL) return;

    host->closing = true;
    park_wake(&host->park);

    /* Do not let a hung disk block the shutdown. After a timeout the thread may still use the struct, which is
     * therefore leaked. */
    const struct timespec deadline = {.tv_sec = time(NULL) + 5};
    if (pthread_timedjoin_np(host->thread, NULL, &deadline) == 0) free(host);
}

struct node_host host_read(struct host *host, uint64_t machine_spent_ns)
{
    struct node_host *facts = &host->facts;
    struct rlimit files;
    size_t resident_bytes;

    host->facts.cpu_ns = clock_read_ns(CLOCK_PROCESS_CPUTIME_ID);
    host->facts.machine_cpu_ns += machine_spent_ns;
    if (uv_resident_set_memory(&resident_bytes) == 0) facts->memory_bytes = resident_bytes;
    if (getrlimit(RLIMIT_NOFILE, &files) == 0) facts->descriptors_max = (uint32_t)files.rlim_cur;

    facts->descriptors = host->descriptors;
    facts->data = (struct disk_space){host->data.free_bytes, host->data.size_bytes};
    facts->journal = (struct disk_space){host->journal.free_bytes, host->journal.size_bytes};
    return *facts;
}
