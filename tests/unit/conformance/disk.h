/* SPDX-License-Identifier: Apache-2.0 */
/* disk.h - the suite that every implementation of storage/disk.h must pass, real or simulated. */
#ifndef LOCKSTEP_TESTS_UNIT_CONFORMANCE_DISK_H
#define LOCKSTEP_TESTS_UNIT_CONFORMANCE_DISK_H

#include "storage/disk.h"

/* Each test program defines these. begin provides an empty directory before each test; end cleans up. */
const struct disk *conformance_disk_begin(char directory[256]);
void conformance_disk_end(void);

#endif
