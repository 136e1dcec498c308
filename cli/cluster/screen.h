/* SPDX-License-Identifier: Apache-2.0 */
/* screen.h - shows one picture after the other: in place on a terminal, and one below the other anywhere else.
 * Thread: main. Owns the terminal's modes. While it does, signals come through a descriptor, so that the modes are put
 * back before the process ends or is suspended. */
#ifndef LOCKSTEP_CLI_CLUSTER_SCREEN_H
#define LOCKSTEP_CLI_CLUSTER_SCREEN_H

#include <stdbool.h>
#include <termios.h>

struct screen {
    int columns, rows;
    int signals; /* -1 = the terminal is not taken */
    bool has_keys, has_utf8, has_painted;
    struct termios modes; /* as the user had them, if has_keys */
};

enum screen_event { SCREEN_NOTHING, SCREEN_REDRAW, SCREEN_QUIT };

/* take  use the whole terminal; otherwise pictures have 80 columns and any height */
void screen_open(struct screen *screen, bool take);
void screen_close(struct screen *screen);
/* Wait for a key, a signal, or input on `fd`; -1 ms = without a limit. */
enum screen_event screen_wait(struct screen *screen, int fd, int timeout_ms);
/* Show lines of text, each with its newline. Lines that do not fit are truncated. */
void screen_paint(struct screen *screen, const char *text);

#endif
