/* SPDX-License-Identifier: Apache-2.0 */
/* crash_loop.c - counts consecutive starts that did not finish, as one byte each in the file `crashes`. crash_loop.h
 * explains why. */
#include "server/processes/crash_loop.h"

#include <stdio.h>
#include <sys/stat.h>
#include <unistd.h>

enum { CRASH_LOOP_CRASHES_MAX = 3, CRASH_LOOP_BYTES_MIN = 128 << 20 };
#define CRASH_LOOP_POLL_NS  UINT64_C(50000000)
#define CRASH_LOOP_DELAY_NS UINT64_C(60000000000)

uint64_t crash_loop_open(struct crash_loop *crash_loop, const char *directory)
{
    struct stat file;

    *crash_loop = (struct crash_loop){.over = false};
    snprintf(crash_loop->path, sizeof crash_loop->path, "%s/crashes", directory);

    const bool is_looping = stat(crash_loop->path, &file) == 0 && file.st_size >= CRASH_LOOP_CRASHES_MAX;
    return is_looping ? CRASH_LOOP_DELAY_NS : 0;
}

void crash_loop_clear(struct crash_loop *crash_loop)
{
    if (!crash_loop->over) (void)unlink(crash_loop->path);
    crash_loop->over = true;
}

uint64_t crash_loop_poll(struct crash_loop *crash_loop, struct node *node, uint64_t now_ns)
{
    if (crash_loop->over) return UINT64_MAX;
    if (now_ns < crash_loop->look_ns) return crash_loop->look_ns;

    if (node_machine_has_caught_up(node)) {
        crash_loop_clear(crash_loop);
    } else if (!crash_loop->counted && node_machine_resident_bytes(node) >= CRASH_LOOP_BYTES_MIN) {
        /* The state machine is now large enough to get the node killed, so count the crash in advance. */
        FILE *file = fopen(crash_loop->path, "ae");
        crash_loop->counted = true;
        if (file != NULL) {
            (void)fputc('x', file);
            (void)fclose(file);
        }
    }

    crash_loop->look_ns = now_ns + CRASH_LOOP_POLL_NS;
    return crash_loop->look_ns;
}
