/* SPDX-License-Identifier: Apache-2.0 */
/* test_oom_guard.c - which process is killed, and when. The processes are real, and the cgroup is a directory. */
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/units.h"
#include "server/processes/oom_guard.h"
#include "tests/support/unit.h"

enum { MIB = 1 << 20, LIMIT_MIB = 256, RUNAWAY_MIB = 40, NEARLY_FULL_MIB = 230 };

static char cgroup[32];
static struct diagnostics *diagnostics;
static struct oom_guard *guard;
static struct channel_board board;
static uint64_t now_ns;

/* A process that follows orders: 'a' allocates RUNAWAY_MIB, and 'f' forks. */
struct puppet {
    pid_t pid;
    int orders, replies;
};

static struct puppet active;

_Noreturn static void puppet_run(int orders, int replies)
{
    (void)prctl(PR_SET_PDEATHSIG, SIGKILL);
    for (char order; read(orders, &order, 1) == 1;) {
        if (order == 'a')
            (void)!mmap(NULL, (size_t)RUNAWAY_MIB * MIB, PROT_READ | PROT_WRITE,
                        MAP_PRIVATE | MAP_ANONYMOUS | MAP_POPULATE, -1, 0);

        const pid_t child = order == 'f' ? fork() : -1;
        if (child == 0) {
            (void)prctl(PR_SET_PDEATHSIG, SIGKILL);
            for (;;) (void)pause();
        }

        /* The reply to 'w' is the signal that has ended the fork. */
        int status = 0;
        if (order == 'w') (void)wait(&status);
        (void)!write(replies, &(char){(char)WTERMSIG(status)}, 1);
    }
    _exit(0);
}

/* Returns the reply; -1 = the process is dead. */
static int puppet_order(const struct puppet *puppet, char order)
{
    char reply = 0;
    return write(puppet->orders, &order, 1) == 1 && read(puppet->replies, &reply, 1) == 1 ? reply : -1;
}

static bool puppet_lives(const struct puppet *puppet)
{
    return puppet_order(puppet, '?') == 0;
}

static struct puppet puppet_start(const struct channel_board *its_board)
{
    int orders[2], replies[2];
    ck_assert(pipe(orders) == 0 && pipe(replies) == 0);
    const pid_t pid = fork();
    if (pid == 0) puppet_run(orders[0], replies[1]);

    (void)close(orders[0]);
    (void)close(replies[1]);
    const struct puppet puppet = {pid, orders[1], replies[0]};
    ck_assert(puppet_lives(&puppet));
    oom_guard_watch(guard, pid, its_board);
    return puppet;
}

static FILE *cgroup_create(const char *name)
{
    char path[64];
    (void)snprintf(path, sizeof path, "%s/%s", cgroup, name);
    FILE *file = fopen(path, "we");
    ck_assert_ptr_nonnull(file);
    return file;
}

/* Let the guard see this much memory in use, beside a full page cache. */
static void check_after(uint64_t passed_ns, int used_mib)
{
    FILE *file = cgroup_create("memory.stat");
    (void)fprintf(file, "anon %d\nfile %d\nshmem %d\nanon_thp %d\n", (used_mib - 10) * MIB, LIMIT_MIB * MIB, 10 * MIB,
                  100 * MIB);
    (void)fclose(file);

    now_ns += passed_ns;
    (void)oom_guard_step(guard, now_ns);
}

static void begin(void)
{
    (void)signal(SIGPIPE, SIG_IGN);
    (void)snprintf(cgroup, sizeof cgroup, "cgroup-XXXXXX");
    ck_assert_ptr_nonnull(mkdtemp(cgroup));
    FILE *file = cgroup_create("memory.max");
    (void)fprintf(file, "%d\n", LIMIT_MIB * MIB);
    (void)fclose(file);

    ck_assert_int_eq(diagnostics_open("n1", STDOUT_FILENO, 0, &diagnostics), 0);
    ck_assert_int_eq(oom_guard_open(cgroup, diagnostics, &guard), 0);
    active = puppet_start(&board);
    check_after(NS_PER_SECOND, 100);
}

static void end(void)
{
    (void)kill(active.pid, SIGKILL);
    oom_guard_close(guard);
    diagnostics_close(diagnostics);
    unit_folder_remove(cgroup);
}

static void run_away_in(enum machine_call call)
{
    board.call = call;
    board.call_position++;
    ck_assert_int_eq(puppet_order(&active, 'a'), 0);
    check_after(NS_PER_SECOND, 200);
}

static const enum machine_call runaway_calls[] = {CALL_APPLY, CALL_QUERY, CALL_SNAPSHOT};

TEST_LOOP(runaway_call_is_killed_only_near_the_limit, 0, sizeof runaway_calls / sizeof *runaway_calls)
{
    begin();
    run_away_in(runaway_calls[_i]);
    check_after(NS_PER_SECOND, 200);
    ck_assert(puppet_lives(&active));

    check_after(NS_PER_SECOND, NEARLY_FULL_MIB);
    ck_assert(!puppet_lives(&active));
    end();
}

TEST(large_state_is_spared)
{
    begin();
    run_away_in(CALL_RESTORE);
    check_after(NS_PER_SECOND, LIMIT_MIB);

    /* An earlier command has taken the memory. */
    run_away_in(CALL_APPLY);
    board.call_position++;
    check_after(NS_PER_SECOND, LIMIT_MIB);
    check_after(NS_PER_SECOND, LIMIT_MIB);

    ck_assert(puppet_lives(&active));
    end();
}

TEST(dry_run_goes_first_and_gets_time_to_release_its_memory)
{
    begin();
    const struct puppet dry_run = puppet_start(NULL);
    run_away_in(CALL_APPLY);

    check_after(NS_PER_SECOND, NEARLY_FULL_MIB);
    ck_assert_int_eq(waitpid(dry_run.pid, NULL, 0), dry_run.pid);
    check_after(1, NEARLY_FULL_MIB + 1);
    ck_assert(puppet_lives(&active));

    check_after(1, LIMIT_MIB - 1);
    ck_assert(!puppet_lives(&active));
    end();
}

TEST(fork_goes_before_its_parent)
{
    begin();
    run_away_in(CALL_APPLY);
    ck_assert_int_eq(puppet_order(&active, 'f'), 0);

    check_after(NS_PER_SECOND, NEARLY_FULL_MIB);
    ck_assert_int_eq(puppet_order(&active, 'w'), SIGKILL);
    end();
}
