/* SPDX-License-Identifier: Apache-2.0 */
/* config_data.h - examines the stored data of a member for `config check`, without the directory's lock.
 * Thread: main, while it is the only one. */
#ifndef LOCKSTEP_CLI_NODE_CONFIG_DATA_H
#define LOCKSTEP_CLI_NODE_CONFIG_DATA_H

#include "storage/directory/identity.h"

enum config_data {
    CONFIG_DATA_NO_ISSUE,   /* also if a node is using the directory, or the examination failed */
    CONFIG_DATA_REPAIRABLE, /* a start needs entries from other members */
    CONFIG_DATA_REJECTED,
    CONFIG_DATA_YIELDED, /* to another incarnation of the cluster */
};

/* Read `boot` and the state record, and replay the journal, as a start does. Blocks, forks, and writes nothing. */
enum config_data config_data_examine(const char *directory, const char *journal_directory,
                                     const struct identity *identity);

#endif
