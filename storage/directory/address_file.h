/* SPDX-License-Identifier: Apache-2.0 */
/* address_file.h - the file `addresses`, which exists only while a member serves at other addresses than its log has.
 * It lets the member continue after a restart, when nobody else may be left to dial it (I6). The record is valid only
 * at the addresses that it names, so a copy of the directory gains nothing from it. Thread: any. */
#ifndef LOCKSTEP_STORAGE_DIRECTORY_ADDRESS_FILE_H
#define LOCKSTEP_STORAGE_DIRECTORY_ADDRESS_FILE_H

#include <stdint.h>

#include "base/ids.h"
#include "storage/configuration.h"
#include "storage/disk.h"

/* Each address is followed by zeros to the end of its field. */
struct address_file_member {
    raft_member id; /* 0 = unused */
    char client[CONFIGURATION_ADDRESS_BYTES_MAX], peer[CONFIGURATION_ADDRESS_BYTES_MAX];
};

/* The struct has no padding, and is stored byte for byte. */
struct address_record {
    /* The circumstances in which the member has served. The record is void in any others. */
    struct address_file_place {
        uint64_t cluster_id;
        struct address_file_member self;                   /* as in the member's configuration file */
        char logged_peer[CONFIGURATION_ADDRESS_BYTES_MAX]; /* the member's peer address in its log */
    } place;

    struct address_file_member others[RAFT_MEMBERS_MAX]; /* where the member knew the other members to be */
};

/* ENOTFOUND: there is no file. ECORRUPT: neither copy is readable, or they are in a newer format. EIO, EINVAL. */
int address_file_read(const struct disk *disk, const char *directory, struct address_record *ret);
/* The record is durable when this returns 0. After an error, the file has the old record or the new one.
 * EIO, ENOSPC, EINVAL. */
int address_file_write(const struct disk *disk, const char *directory, const struct address_record *record);
/* Durably remove the file, if there is one. EIO, ENOSPC, EINVAL. */
int address_file_remove(const struct disk *disk, const char *directory);

#endif
