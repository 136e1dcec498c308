/* SPDX-License-Identifier: Apache-2.0 */
/* fatal.c - gives the host the cause and the place of a fatal error of Go, such as a stack overflow.
 *
 * No Go code can recover from one. The runtime prints a report, which fatal.go keeps, and raises SIGABRT. The host
 * cannot unwind a goroutine's stack, so the handler here takes the addresses from that report:
 *
 *     fatal error: stack overflow
 *     ...
 *     goroutine 17 gp=0xc000006700 m=1 mp=0xc000080008 [running, locked to thread]:
 *     main.findRoot(0xc00001e0a8, {0xc0000140d0, 0x1})
 *             example.com/grants/grants.go:28 +0x5a fp=0xc002180420 sp=0xc0021803f0 pc=0x7f3a1c2e91ba
 *
 * Thread: any, in a signal handler. */
#include "shim.h"

#include <signal.h>
#include <string.h>

enum { FATAL_FRAMES_MAX = 32 };

struct go_fatal_report go_fatal_report;

static const char *authors_module;
static struct sigaction host_action;

/* Return the line at *rest, and move to the next one. At the end of the text, the lines are empty. */
static char *fatal_take_line(char **rest)
{
    char *line = *rest;
    *rest += strcspn(line, "\n");
    if (**rest != 0) *(*rest)++ = 0;
    return line;
}

static bool fatal_is_in_package(const char *function, const char *path)
{
    const size_t length = strlen(path);
    return strncmp(function, path, length) == 0 && (function[length] == '.' || function[length] == '/');
}

/* The host shows few frames, and those of a library could displace the author's. Inlining names a closure of this
 * package after its caller, so only the file tells them apart. */
static bool fatal_is_authors_frame(const char *function, const char *place)
{
    if (strstr(place, "\tlockstep@") == place) return false;
    return fatal_is_in_package(function, "main") || fatal_is_in_package(function, authors_module);
}

/* Return 0 for an inlined function, which shares the address of the next frame. */
static uintptr_t fatal_read_address(const char *place)
{
    static const char label[] = " pc=0x", digits[] = "0123456789abcdef";
    const char *text = strstr(place, label);
    if (text == NULL) return 0;

    /* strtoul() is not async-signal-safe. */
    uintptr_t address = 0;
    for (text += strlen(label); *text != 0 && strchr(digits, *text) != NULL; text++)
        address = 16 * address + (uintptr_t)(strchr(digits, *text) - digits);
    return address;
}

/* Read the author's frames of the first goroutine, which is the one that has failed. Returns their number. */
static size_t fatal_read_frames(char *rest, uintptr_t ret_addresses[FATAL_FRAMES_MAX])
{
    static const char heading[] = "goroutine ";
    while (*rest != 0 && strncmp(fatal_take_line(&rest), heading, strlen(heading)) != 0) continue;

    size_t count = 0;
    bool is_authors = false;
    const char *function = "";
    for (const char *line; count < FATAL_FRAMES_MAX && *(line = fatal_take_line(&rest)) != 0; function = line) {
        if (line[0] != '\t') continue;

        is_authors |= fatal_is_authors_frame(function, line);
        const uintptr_t address = fatal_read_address(line);
        if (address == 0) continue;

        if (is_authors) ret_addresses[count++] = address;
        is_authors = false;
    }
    return count;
}

static void fatal_on_abort(int number)
{
    const struct lockstep_host *host = go_current.host;
    if (go_fatal_report.has_begun && host != NULL && LOCKSTEP_HAS(host, record_crash)) {
        char *rest = go_fatal_report.text;
        rest[go_fatal_report.count] = 0;

        uintptr_t addresses[FATAL_FRAMES_MAX];
        const char *cause = fatal_take_line(&rest);
        host->record_crash(host->context, cause, addresses, fatal_read_frames(rest, addresses));
    }

    /* The signal is delivered again when this handler returns. */
    (void)sigaction(number, &host_action, NULL);
    (void)raise(number);
}

void go_fatal_watch(const char *module)
{
    authors_module = module;
    (void)sigaction(SIGABRT, &(struct sigaction){.sa_handler = fatal_on_abort, .sa_flags = SA_ONSTACK}, &host_action);
}
