/* SPDX-License-Identifier: Apache-2.0 */
/* formats.h - the format level, and every format that lockstep writes for a disk or for another process.
 *
 * A level is the number of the release that has added it: 10000 * major + 100 * minor, so 400 is 0.4. The version in a
 * record's header is the level that has last changed the record's layout. So a build can name the release for any data
 * that it cannot read. Each header keeps its magic, checksum and version in their places forever.
 * The client API is versioned by its protobuf package, and a state machine versions its own snapshots.
 * docs/releasing.md says how to change a format. Any thread; pure functions. */
#ifndef LOCKSTEP_BASE_FORMATS_H
#define LOCKSTEP_BASE_FORMATS_H

#include <stdbool.h>
#include <stdint.h>

/* The version of every layout that has never changed. No record has a lower one. */
enum { FORMAT_LEVEL_FIRST = 200 };
/* Every build runs clusters, restores backups and runs runtimes from this level on. */
enum { FORMAT_LEVEL_OLDEST = 400 };
/* The levels of the previous release and of this build. A peer must run a build that has FORMAT_LEVEL_MIN (U9). */
enum { FORMAT_LEVEL_MIN = 700, FORMAT_LEVEL = 800 };
/* The numbers between two releases change no layout. With them, tests simulate newer builds in one process. */
enum { FORMAT_LEVEL_READ_MAX = FORMAT_LEVEL + 99 };

struct format_levels {
    uint32_t min, max;
};

/* Each row defines NAME_VERSION, the newest layout, and NAME_VERSION_BEFORE, which is written at lower levels. */
#define FORMAT(name, newest, before) name##_VERSION = (newest), name##_VERSION_BEFORE = (before)
enum {
    /* The files of a data directory. STORAGE covers `identity`. The files `lock`, `probation-ID`, `yielded-ID`,
     * `crashes` and `backed-up` have no layout: only their existence, size and age matter. plugins/ holds unmodified
     * plugins. audit.log and divergence-INDEX/ are for operators, and no node reads them. */
    FORMAT(STORAGE, 200, 200),       /* storage/directory/identity.c */
    FORMAT(STATE_RECORD, 400, 400),  /* storage/log/table.h */
    FORMAT(BOOT, 200, 200),          /* storage/directory/boot.h */
    FORMAT(JOURNAL, 200, 200),       /* storage/log/journal.h */
    FORMAT(FRAME, 200, 200),         /* storage/log/frame.h */
    FORMAT(SNAPSHOT_FILE, 200, 200), /* storage/snapshot/file.h */
    FORMAT(SSTABLE, 500, 400),       /* storage/lsm/format.h */
    FORMAT(HASHES, 200, 200),        /* server/node/apply/replays.c */
    FORMAT(ADDRESS_FILE, 600, 600),  /* storage/directory/address_file.c */
    FORMAT(BACKUP_TIME, 800, 800),   /* storage/backup/time_file.c */

    /* The files of a backup. */
    FORMAT(BACKUP, 400, 400),        /* storage/backup/backup.h */
    FORMAT(BACKUP_POINTS, 200, 200), /* storage/backup/points.h */
    FORMAT(BACKUP_LOG, 200, 200),    /* storage/backup/archive.h */

    /* Records that are stored in both kinds of files, and also sent to peers. */
    FORMAT(ENTRY, 700, 200),          /* proto/log/entry.h */
    FORMAT(CONFIGURATION, 800, 700),  /* storage/configuration.c */
    FORMAT(BOOTSTRAP, 200, 200),      /* storage/directory/identity.c */
    FORMAT(SNAPSHOT_STATE, 400, 400), /* statemachine/runner/snapshots/snapshot.c */
    FORMAT(SESSIONS, 700, 600), /* statemachine/runner/sessions/session_state.c, statemachine/runner/sessions/keys.c */

    /* Between running processes. PEER_HEADER also covers the fields and the body of its message. */
    FORMAT(PEER_HEADER, 200, 200),  /* proto/peer/header.h, transport/peer_message.h */
    FORMAT(LOCAL_PACKET, 200, 200), /* proto/peer/local_packet.h */
    FORMAT(RING_SEGMENT, 200, 200), /* storage/shared_ring/ring_segment.h */
};
#undef FORMAT

/* Whether this build reads this version of the format `name`. Readers stay forever, because old records do. */
#define FORMAT_IS_READ(name, version) ((version) >= FORMAT_LEVEL_FIRST && (version) <= name##_VERSION)
/* The version to write at this level. A writer that does not know the level in force passes FORMAT_LEVEL_MIN. That
 * is always safe, and only delays the new layout by one release. */
#define FORMAT_WRITTEN(name, level) ((uint32_t)(level) >= name##_VERSION ? name##_VERSION : name##_VERSION_BEFORE)

static inline bool format_levels_have(struct format_levels levels, uint32_t level)
{
    return level >= levels.min && level <= levels.max;
}

/* The advice for data below FORMAT_LEVEL_OLDEST. */
#define FORMAT_MIGRATE "convert it with tools/migrate/migrate.py of lockstep's sources (docs/upgrading.md)"

struct format_text {
    char text[200];
};

/* The release that has added this level, such as "0.4". Takes any number. */
struct format_text format_release(uint32_t level);
/* The end of a sentence about data with this level or version, with the advice after a semicolon:
 * "needs a newer release (format level 500); use lockstep 0.5". Takes any number that `runs` does not have. */
struct format_text format_refusal_by(struct format_levels runs, uint32_t level);
/* The same for this build. */
struct format_text format_refusal(uint32_t level);

/* The runtime that is linked into a plugin has its own version, independent of the format level (U11). All zero = a
 * plain state machine. */
struct runtime_version {
    char text[24];       /* "managed 0.4.0" */
    uint32_t format;     /* the snapshot format that the runtime writes */
    uint32_t format_min; /* the oldest snapshot format that the runtime reads */
};

/* Whether the runtime is older than the release of FORMAT_LEVEL_OLDEST. */
bool runtime_is_too_old(const struct runtime_version *version);
/* Whether it is from a development build that precedes that release. Only the later ones of those can run here. */
bool runtime_may_be_too_old(const struct runtime_version *version);
/* Whether the runtime is older than 0.7, so that its calls have no budget. False for a plain state machine. */
bool runtime_precedes_budgets(const struct runtime_version *version);

static inline bool runtime_reads_format(const struct runtime_version *version, uint32_t format)
{
    return format >= version->format_min && format <= version->format;
}

#endif
