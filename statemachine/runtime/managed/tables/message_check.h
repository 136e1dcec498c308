/* SPDX-License-Identifier: Apache-2.0 */
/* message_check.h - finds what protobuf-c writes and reads, but other protobuf libraries reject: invalid UTF-8 in a
 * string of proto3, and deep nesting. The result depends only on the descriptors and the message.
 * Thread: each check has one owner. */
#ifndef LOCKSTEP_STATEMACHINE_RUNTIME_MANAGED_TABLES_MESSAGE_CHECK_H
#define LOCKSTEP_STATEMACHINE_RUNTIME_MANAGED_TABLES_MESSAGE_CHECK_H

#include "base/slice.h"
#include "statemachine/runtime/background/reason.h"

struct message_check;

/* Collect the strings and the nested messages of a type, and of all types that it contains. A type that the
 * descriptors lack accepts any bytes. The result points into both arguments. NULL = memory has run out. */
struct message_check *message_check_open(struct slice descriptors, struct slice type);
void message_check_close(struct message_check *check);

/* Returns false with a reason that names the field. Unknown fields, the contents of an Any, and whatever follows a
 * malformed field in its message are not inspected. Linear in the size of the message; never allocates. */
bool message_check_accepts(const struct message_check *check, struct slice message, char why[WHY_BYTES]);

#endif
