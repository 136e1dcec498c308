/* SPDX-License-Identifier: Apache-2.0 */
/* screen.c - see screen.h. The escape sequences are those of xterm. */
#include "cli/cluster/screen.h"

#include <limits.h>
#include <locale.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/signalfd.h>
#include <unistd.h>

#include "cli/common/prose.h"

#define SCREEN_TAKE        "\033[?1049h\033[?25l" /* the alternate screen, without a cursor */
#define SCREEN_GIVE_BACK   "\033[?25h\033[?1049l"
#define SCREEN_BEGIN_ROW   "\033[%d;1H\033[K"
#define SCREEN_CLEAR_BELOW "\033[J"

static void screen_measure(struct screen *screen)
{
    struct winsize size = {0};
    (void)ioctl(STDOUT_FILENO, TIOCGWINSZ, &size);
    screen->columns = size.ws_col > 0 ? size.ws_col : PROSE_COLUMNS;
    screen->rows = size.ws_row > 0 ? size.ws_row : 24;
}

static void screen_take(struct screen *screen)
{
    struct termios modes = screen->modes;
    modes.c_lflag &= ~(tcflag_t)(ICANON | ECHO);
    modes.c_cc[VMIN] = 1;
    if (screen->has_keys) (void)tcsetattr(STDIN_FILENO, TCSANOW, &modes);
    fputs(SCREEN_TAKE, stdout);
    screen_measure(screen);
}

static void screen_give_back(const struct screen *screen)
{
    fputs(SCREEN_GIVE_BACK, stdout);
    fflush(stdout);
    if (screen->has_keys) (void)tcsetattr(STDIN_FILENO, TCSANOW, &screen->modes);
}

void screen_open(struct screen *screen, bool take)
{
    static const int numbers[] = {SIGINT, SIGTERM, SIGHUP, SIGQUIT, SIGTSTP, SIGWINCH};
    *screen = (struct screen){.columns = PROSE_COLUMNS, .rows = INT_MAX, .signals = -1};
    screen->has_utf8 = setlocale(LC_CTYPE, "") != NULL && mblen("▁", strlen("▁")) == (int)strlen("▁");
    sigset_t set;
    sigemptyset(&set);
    for (size_t i = 0; i < sizeof numbers / sizeof *numbers; i++) sigaddset(&set, numbers[i]);
    if (take) screen->signals = signalfd(-1, &set, SFD_NONBLOCK | SFD_CLOEXEC);
    if (screen->signals < 0) return;
    sigprocmask(SIG_BLOCK, &set, NULL);
    screen->has_keys = tcgetattr(STDIN_FILENO, &screen->modes) == 0;
    screen_take(screen);
}

void screen_close(struct screen *screen)
{
    if (screen->signals < 0) return;
    screen_give_back(screen);
    close(screen->signals);
    screen->signals = -1;
}

static enum screen_event screen_signal(struct screen *screen)
{
    struct signalfd_siginfo info;
    if (read(screen->signals, &info, sizeof info) != sizeof info) return SCREEN_NOTHING;
    switch (info.ssi_signo) {
    case SIGWINCH: screen_measure(screen); return SCREEN_REDRAW;
    case SIGTSTP:
        screen_give_back(screen);
        raise(SIGSTOP);
        screen_take(screen);
        return SCREEN_REDRAW;
    default: return SCREEN_QUIT;
    }
}

enum screen_event screen_wait(struct screen *screen, int fd, int timeout_ms)
{
    struct pollfd fds[] = {
        {screen->signals, POLLIN, 0}, {screen->has_keys ? STDIN_FILENO : -1, POLLIN, 0}, {fd, POLLIN, 0}};
    char key;
    (void)poll(fds, sizeof fds / sizeof *fds, timeout_ms);
    if (fds[0].revents != 0) return screen_signal(screen);
    if (fds[1].revents == 0) return SCREEN_NOTHING;
    return read(STDIN_FILENO, &key, 1) != 1 || key == 'q' || key == 'Q' ? SCREEN_QUIT : SCREEN_REDRAW;
}

/* The size of the line's first characters, in UTF-8. */
static int screen_line_bytes(const char *line, int characters)
{
    int bytes = 0;
    while (line[bytes] != '\n' && ((line[bytes] & 0xc0) == 0x80 || characters-- > 0)) bytes++;
    return bytes;
}

static void screen_paint_line(const struct screen *screen, const char *line)
{
    bool is_truncated = line[screen_line_bytes(line, screen->columns)] != '\n' && screen->columns > 2;
    printf("%.*s%s", screen_line_bytes(line, screen->columns - (is_truncated ? 2 : 0)), line, is_truncated ? ".." : "");
}

void screen_paint(struct screen *screen, const char *text)
{
    bool in_place = screen->signals >= 0;
    int row = 0;
    if (!in_place && screen->has_painted) putchar('\n');
    screen->has_painted = true;
    for (const char *end; row < screen->rows && (end = strchr(text, '\n')) != NULL; row++, text = end + 1) {
        if (in_place) printf(SCREEN_BEGIN_ROW, row + 1);
        screen_paint_line(screen, text);
        if (!in_place) putchar('\n');
    }
    if (in_place && row < screen->rows) printf(SCREEN_BEGIN_ROW SCREEN_CLEAR_BELOW, row + 1);
    fflush(stdout);
}
