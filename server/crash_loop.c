/* SPDX-License-Identifier: Apache-2.0 */
/* crash_loop.c - see crash_loop.h. */
#include "server/crash_loop.h"

#include <stdio.h>
#include <sys/stat.h>
#include <unistd.h>

enum { STRIKES_MAX = 3, STRIKE_BYTES_MIN = 128 << 20 };
#define STRIKES_LOOK_NS  UINT64_C(50000000)
#define STRIKES_DELAY_NS UINT64_C(60000000000)

uint64_t strikes_open(struct strikes *strikes, const char *directory)
{
    struct stat file;
    *strikes = (struct strikes){.over = false};
    snprintf(strikes->path, sizeof strikes->path, "%s/strikes", directory);
    return stat(strikes->path, &file) == 0 && file.st_size >= STRIKES_MAX ? STRIKES_DELAY_NS : 0;
}

void strikes_clear(struct strikes *strikes)
{
    if (!strikes->over) (void)unlink(strikes->path);
    strikes->over = true;
}

uint64_t strikes_look(struct strikes *strikes, struct node *node, uint64_t now_ns)
{
    if (strikes->over) return UINT64_MAX;
    if (now_ns < strikes->look_ns) return strikes->look_ns;
    if (node_machine_has_caught_up(node)) {
        strikes_clear(strikes);
    } else if (!strikes->counted && node_machine_resident_bytes(node) >= STRIKE_BYTES_MIN) {
        FILE *file = fopen(strikes->path, "ae");
        strikes->counted = true;
        if (file != NULL) (void)fputc('x', file);
        if (file != NULL) (void)fclose(file);
    }
    return strikes->look_ns = now_ns + STRIKES_LOOK_NS;
}
