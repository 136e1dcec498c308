/* SPDX-License-Identifier: Apache-2.0 */
/* fuzz_entity_text.c - the input is a transcript (tests/unit/runtime/README.md). No text may break the machine, a refusal or a
 * query must change nothing, and the final state must survive a snapshot. */
#include "extensions/entities/tests/unit/runtime/zoo.h"

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count);

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count)
{
    static FILE *nowhere;
    if (nowhere == NULL) nowhere = fopen("/dev/null", "w");
    zoo_play((const char *)bytes, count, nowhere);
    return 0;
}
