/* SPDX-License-Identifier: Apache-2.0 */
#include "tests/support/unit.h"

#include <arpa/inet.h>
#include <dirent.h>
#include <errno.h>
#include <inttypes.h>
#include <netinet/in.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <time.h>
#include <unistd.h>

static Suite *suite;

/* Each file is one test case of check. The constructors of a file run one after the other. */
static TCase *unit_case_of(const char *file)
{
    static TCase *tests;
    if (suite == NULL) suite = suite_create(program_invocation_short_name);
    if (suite_tcase(suite, basename(file))) return tests;
    tests = tcase_create(basename(file));
    tcase_set_timeout(tests, 0); /* meson's timeout is the bound; check's needs a fork */
    suite_add_tcase(suite, tests);
    return tests;
}

void unit_add_test(const TTest *test, int first, int end)
{
    tcase_add_loop_test(unit_case_of(test->file), test, first, end);
}

void unit_add_fixture(const char *file, void (*setup)(void), void (*teardown)(void))
{
    tcase_add_checked_fixture(unit_case_of(file), setup, teardown);
}

__attribute__((weak)) int main(void)
{
    return unit_run();
}

int unit_run(void)
{
    check_set_max_msg_size(2 * BUFSIZ); /* check truncates a message to BUFSIZ, but would refuse half of that */
    SRunner *runner = srunner_create(suite);
    srunner_set_fork_status(runner, CK_NOFORK);
    srunner_run_all(runner, CK_ENV);
    int failed = srunner_ntests_failed(runner);
    int run = srunner_ntests_run(runner);
    srunner_free(runner);
    return failed == 0 && run > 0 ? EXIT_SUCCESS : EXIT_FAILURE;
}

uint64_t unit_real_seconds(void)
{
    struct timespec now;
    clock_gettime(CLOCK_BOOTTIME, &now);
    return (uint64_t)now.tv_sec;
}

uint64_t unit_seed(uint64_t default_seed)
{
    const char *text = getenv("LOCKSTEP_SEED");
    uint64_t seed = text != NULL ? strtoull(text, NULL, 0) : default_seed;
    printf("LOCKSTEP_SEED=0x%" PRIx64 "\n", seed);
    return seed;
}

uint64_t unit_rounds(uint64_t rounds)
{
    if (getenv("LOCKSTEP_FULL") != NULL) return rounds * 10;
    if (getenv("LOCKSTEP_SHORT") != NULL) return rounds < 10 ? 1 : rounds / 10;
    return rounds;
}

/* Returns a socket bound to this port, or -1 if the port is taken. As in the server, connections in TIME_WAIT do not
 * prevent the bind. */
static int port_bind(int port)
{
    struct sockaddr_in at = {
        .sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK), .sin_port = htons((uint16_t)port)};
    int on = 1, fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    ck_assert_int_ge(fd, 0);
    ck_assert_int_eq(setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on), 0);
    if (bind(fd, (struct sockaddr *)&at, sizeof at) == 0) return fd;
    close(fd);
    return -1;
}

static bool port_reserve(int port)
{
    struct sockaddr_un name = {.sun_family = AF_UNIX};
    int bytes = snprintf(name.sun_path + 1, sizeof name.sun_path - 1, "lockstep-test-port-%d", port);
    socklen_t name_bytes = (socklen_t)(offsetof(struct sockaddr_un, sun_path) + 1 + (size_t)bytes);
    int mark = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0), probe = port_bind(port);
    ck_assert_int_ge(mark, 0);
    bool ours = probe >= 0 && bind(mark, (struct sockaddr *)&name, name_bytes) == 0;
    if (probe >= 0) close(probe);
    if (!ours) close(mark); /* otherwise the open socket marks the port as taken */
    return ours;
}

int unit_free_port(void)
{
    enum { FIRST = 20000, COUNT = 9000 };
    static unsigned next;
    if (next == 0) next = (unsigned)getpid() * 37;
    for (int i = 0; i < COUNT; i++) {
        int port = (int)(FIRST + next++ % COUNT);
        if (port_reserve(port)) return port;
    }
    ck_abort_msg("no free port from %d to %d", FIRST, FIRST + COUNT - 1);
    return -1;
}

int unit_listen(int port)
{
    int fd = port_bind(port);
    ck_assert_int_ge(fd, 0);
    ck_assert_int_eq(listen(fd, 8), 0);
    return fd;
}

/* Loopback packets wait in one queue for each processor, so a datagram to ourselves arrives after earlier packets. */
void unit_loopback_flush(void)
{
    static int fd = -1;
    static struct sockaddr_in self;
    if (fd < 0) {
        self = (struct sockaddr_in){.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
        fd = socket(AF_INET, SOCK_DGRAM | SOCK_CLOEXEC, 0);
        ck_assert_int_eq(bind(fd, (struct sockaddr *)&self, sizeof self), 0);
        ck_assert_int_eq(getsockname(fd, (struct sockaddr *)&self, &(socklen_t){sizeof self}), 0);
    }
    if (sendto(fd, "", 1, 0, (struct sockaddr *)&self, sizeof self) != 1 || recv(fd, &(char){0}, 1, 0) != 1)
        ck_abort_msg("loopback does not carry a datagram");
}

uint64_t unit_cluster_id(void)
{
    uint64_t id = 0;
    while (id == 0) ck_assert_int_eq(getrandom(&id, sizeof id, 0), sizeof id);
    return id;
}

int unit_next_descriptor(void)
{
    int fd = dup(STDOUT_FILENO);
    ck_assert_int_ge(fd, 0);
    close(fd);
    return fd;
}

void unit_folder_empty(const char *folder)
{
    DIR *list = opendir(folder);
    if (list == NULL) return;
    for (struct dirent *entry; (entry = readdir(list)) != NULL;) {
        char path[1024];
        if (strcmp(entry->d_name, ".") == 0 || strcmp(entry->d_name, "..") == 0) continue;
        snprintf(path, sizeof path, "%s/%s", folder, entry->d_name);
        if (unlink(path) != 0) unit_folder_remove(path);
    }
    closedir(list);
}

void unit_folder_remove(const char *folder)
{
    unit_folder_empty(folder);
    rmdir(folder);
}
