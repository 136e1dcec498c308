/* SPDX-License-Identifier: Apache-2.0 */
/* formats.h - every format that lockstep writes for a disk or for another process: the version that this build writes,
 * the oldest version that it reads, and the file that describes the layout.
 * The client API is versioned by its protobuf package, and a machine versions its own snapshots. */
#ifndef LOCKSTEP_BASE_FORMATS_H
#define LOCKSTEP_BASE_FORMATS_H

#include <stdbool.h>
#include <stdint.h>

/* Each row defines NAME_VERSION and NAME_VERSION_MIN. */
#define FORMAT(name, written, oldest_read) name##_VERSION = (written), name##_VERSION_MIN = (oldest_read)
enum {
    /* Files. STORAGE covers the file `identity` and the state record in data.mdb. */
    FORMAT(STORAGE, 4, 4),       /* storage/directory/identity.c, storage/log/table.c */
    FORMAT(BOOT, 4, 4),          /* storage/directory/boot.h */
    FORMAT(JOURNAL, 1, 1),       /* storage/log/journal.h */
    FORMAT(FRAME, 1, 1),         /* storage/log/frame.h */
    FORMAT(SNAPSHOT_FILE, 1, 1), /* storage/snapshot/file.h */
    FORMAT(BACKUP, 3, 3),        /* storage/backup/backup.h */
    FORMAT(BACKUP_POINTS, 1, 1), /* storage/backup/points.h */
    FORMAT(BACKUP_LOG, 1, 1),    /* storage/backup/archive.h */

    /* Records that are stored in files and also sent to peers. */
    FORMAT(ENTRY, 2, 2),          /* proto/log/entry.h */
    FORMAT(CONFIGURATION, 8, 8),  /* storage/configuration.c */
    FORMAT(BOOTSTRAP, 1, 1),      /* storage/directory/identity.c */
    FORMAT(SNAPSHOT_STATE, 1, 1), /* statemachine/runner/snapshot.c */
    FORMAT(SESSIONS, 4, 4),       /* statemachine/runner/sessions.c, statemachine/runner/keys.c */

    /* Between running processes. PEER_PROTOCOL covers the fields and bodies of all peer messages. */
    FORMAT(PEER_HEADER, 1, 1),   /* proto/peer/header.h */
    FORMAT(PEER_PROTOCOL, 3, 3), /* transport/peer_message.h */
    FORMAT(LOCAL_PACKET, 1, 1),  /* proto/peer/local_packet.h */
    FORMAT(RING_SEGMENT, 2, 2),  /* proto/log/ring_segment.h */
};
#undef FORMAT

/* U9: the format level says which versions the members of a cluster write. Level 2 is the table above. A build that
 * changes a format adds a level, and writes the new format only when node_format_level() has reached that level. */
enum { FORMAT_LEVEL_MIN = 2, FORMAT_LEVEL = 2 };

/* Whether this build reads this version of the format `name`. */
#define FORMAT_IS_READ(name, version) ((version) >= name##_VERSION_MIN && (version) <= name##_VERSION)

/* U11: the runtime in a machine's file has a version of its own, which no level covers. All zero = a plain machine. */
struct runtime_version {
    char text[24]; /* "managed 0.2.0" */
    uint32_t format,
        format_min; /* of snapshots: the runtime writes the first, and reads the second and those between */
};

static inline bool runtime_reads_format(const struct runtime_version *version, uint32_t format)
{
    return format >= version->format_min && format <= version->format;
}

#endif
