/* SPDX-License-Identifier: Apache-2.0 */
/* advice.h - the next steps for the user, at the end of error messages about a data directory.
 * No message advises an older copy of the directory: that copy lacks the node's newer promises. */
#ifndef LOCKSTEP_STORAGE_ADVICE_H
#define LOCKSTEP_STORAGE_ADVICE_H

#define ADVICE_LOST                                                                                                    \
    "give the node an empty directory and run member replace; if the majority is lost too, restore a backup"
#define ADVICE_REPAIR "start the node, which fetches an intact copy from the other members; if that fails, " ADVICE_LOST
/* For corruption that a running node cannot repair. */
#define ADVICE_CORRUPT "check the disk, then " ADVICE_REPAIR
#define ADVICE_POWER_LOST                                                                                              \
    "if a majority is still running, give this node an empty directory and run member replace; if the hosts of a "     \
    "majority went down too, keep their data and run lockstep recover --config FILE --node NAME on one of them"
#define ADVICE_TRUNCATED                                                                                               \
    "votes or log entries may be lost; give the node an empty directory and run member replace; if the majority is "   \
    "lost too, keep this directory, which lockstep recover and backup create --stale still accept"
/* For a directory whose data.mdb, journal and boot do not belong together. */
#define ADVICE_TIMES                                                                                                   \
    "the files of this directory are from different times, so votes or log entries may be lost; " ADVICE_LOST
#define ADVICE_OUTDATED                                                                                                \
    "this directory is an older copy: other members have seen newer state from this node; " ADVICE_LOST
#define ADVICE_DISK "check the disk and its permissions"
/* For a snapshot that cannot be read. */
#define ADVICE_STATE "the other members have its state; if there are none, restore a backup"

#endif
