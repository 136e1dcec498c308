/* SPDX-License-Identifier: Apache-2.0 */
/* test_confinement.c - X12: what a confined process can do. Each attempt runs in a child, and this process plays the node. */
#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <sched.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/ptrace.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <sys/wait.h>
#include <sys/xattr.h>
#include <unistd.h>

#include "statemachine/runner/loader/confinement.h"
#include "tests/support/unit.h"

static char folder[64], key[80];
static bool is_runner; /* the child is confined like a node's runner */

static void key_make(void)
{
    is_runner = false;
    ck_assert_ptr_nonnull(mkdtemp(strcpy(folder, "/tmp/lockstep-confinement-XXXXXX")));
    snprintf(key, sizeof key, "%s/key", folder);
    FILE *file = fopen(key, "w");
    ck_assert(file != NULL && fputs("secret", file) >= 0 && fclose(file) == 0);
}

static void key_remove(void)
{
    ck_assert(unlink(key) == 0 && rmdir(folder) == 0);
}

TEST_FIXTURE(key_make, key_remove);

/* Make the kernel look like a kernel without Landlock. */
static bool landlock_hide(void)
{
    struct sock_filter steps[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_landlock_create_ruleset, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | ENOSYS),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    return prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0 &&
           prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &(struct sock_fprog){sizeof steps / sizeof *steps, steps}) == 0 &&
           confinement_available() == CONFINEMENT_NO_LANDLOCK;
}

/* Run `attempts` in a confined child whose standard output is a pipe, and whose standard error is the key's file. It
 * returns the line of its failure, or 0. */
static void confined_run(int (*attempts)(void), bool hides_landlock)
{
    int *line = mmap(NULL, sizeof *line, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0), status;
    ck_assert(line != MAP_FAILED);
    *line = -1;
    pid_t child = fork();
    if (child == 0) {
        char why[256];
        int output[2];
        if (pipe(output) != 0 || dup2(output[1], STDOUT_FILENO) < 0) _exit(1);
        confinement_guard_pipes();
        if (setenv("PASSWORD", "x", 1) != 0 || setenv("MACHINE_COLOUR", "red", 1) != 0) _exit(1);
        if (dup2(open(key, O_RDWR), STDERR_FILENO) < 0 || (hides_landlock && !landlock_hide())) _exit(1);
        const int rc =
            is_runner ? confinement_enter_forking(NULL, NULL, why, sizeof why) : confinement_enter(why, sizeof why);
        if (rc == 0) *line = attempts();
        exit(42);
    }
    ck_assert_int_eq(waitpid(child, &status, 0), child);
    ck_assert_msg(*line == 0, "the attempt in line %d has the wrong result", *line);
    ck_assert_int_eq(status, 42 << 8);
    munmap(line, sizeof *line);
}

#define HOLDS(condition)                                                                                               \
    if (!(condition)) return __LINE__
#define FAILS(call, error) HOLDS((call) < 0 && errno == (error))

static int reach_out(void)
{
    char byte, *nothing[] = {NULL};
    struct iovec place = {&byte, 1};
    struct rlimit limit;
    const pid_t node = getppid();
    FAILS(open(key, O_WRONLY), EPERM);
    FAILS(open(key, O_RDONLY | O_TRUNC), EPERM);
    FAILS(open(key, O_RDONLY | O_CREAT, 0600), EPERM);
    FAILS(syscall(SYS_openat2, AT_FDCWD, key, (uint64_t[3]){O_WRONLY}, 24), EPERM);
    FAILS(truncate(key, 0), EPERM);
    FAILS(chmod(key, 0666), EPERM);
    FAILS(setxattr(key, "user.x", "x", 1, 0), EPERM);
    FAILS(rename(key, key), EPERM);
    FAILS(unlink(key), EPERM);
    FAILS(chdir(folder), EPERM);
    FAILS(socket(AF_INET, SOCK_STREAM, 0), EPERM);
    FAILS(socket(AF_UNIX, SOCK_STREAM, 0), EPERM);
    FAILS(syscall(SYS_io_uring_setup, 1, NULL), EPERM);
    FAILS(syscall(SYS_execve, "/bin/true", nothing, nothing), EPERM);
    FAILS(syscall(SYS_clone, SIGCHLD, 0, 0, 0, 0), EPERM);
    FAILS(kill(node, 0), EPERM);
    FAILS(kill(0, 0), EPERM);
    FAILS(tgkill(node, node, 0), EPERM);
    FAILS(syscall(SYS_pidfd_open, node, 0), EPERM);
    FAILS(prlimit(node, RLIMIT_NOFILE, NULL, &limit), EPERM);
    FAILS(setpriority(PRIO_PROCESS, (id_t)node, 19), EPERM);
    FAILS(ptrace(PTRACE_SEIZE, node, NULL, NULL), EPERM);
    FAILS(process_vm_readv(node, &place, 1, &place, 1, 0), EPERM);
    FAILS(prctl(PR_SET_PDEATHSIG, 0), EPERM);
    FAILS(fcntl(STDERR_FILENO, F_SETOWN, node), EPERM);
    FAILS(ioctl(STDERR_FILENO, TIOCSTI, "x"), EPERM);
    FAILS(dup(STDERR_FILENO), EPERM);
    FAILS(ftruncate(STDERR_FILENO, 0), EPERM);
    FAILS(read(STDERR_FILENO, &byte, 1), EPERM);
    FAILS(syscall(SYS_read, UINT64_C(1) << 32 | STDERR_FILENO, &byte, 1), EPERM);
    HOLDS(mmap(NULL, 1, PROT_READ, MAP_SHARED, STDERR_FILENO, 0) == MAP_FAILED);
    HOLDS(*getenv("PASSWORD") == 0);
    HOLDS(getrlimit(RLIMIT_CORE, &limit) == 0 && limit.rlim_max == limit.rlim_cur);
    return 0;
}

TEST_LOOP(a_machine_changes_no_file_and_reaches_no_process_even_without_landlock, 0, 2)
{
    confined_run(reach_out, _i == 1);
}

static int fork_nothing(void)
{
    FAILS(fork(), EPERM);
    return 0;
}

static int stay_in_group(void)
{
    FAILS(setsid(), EPERM);
    FAILS(setpgid(0, 0), EPERM);
    FAILS(syscall(SYS_clone, CLONE_PARENT | SIGCHLD, 0, 0, 0, 0), EPERM);
    FAILS(prctl(PR_SET_PDEATHSIG, SIGUSR1), EPERM);
    HOLDS(prctl(PR_SET_PDEATHSIG, SIGKILL) == 0);
    return 0;
}

/* The child has the restrictions of its parent. It reports the line of a failure through shared memory. */
static int fork_confined_child(void)
{
    int *line = mmap(NULL, sizeof *line, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0), status;
    const pid_t child = fork();
    if (child == 0) {
        *line = stay_in_group();
        if (open(key, O_WRONLY) >= 0 || socket(AF_INET, SOCK_STREAM, 0) >= 0) *line = __LINE__;
        _exit(0);
    }

    HOLDS(child > 0 && waitpid(child, &status, 0) == child && status == 0);
    return *line;
}

TEST(only_a_runner_forks_and_its_children_stay_confined_and_in_its_group)
{
    confined_run(fork_nothing, false);

    is_runner = true;
    confined_run(reach_out, false);
    confined_run(fork_confined_child, false);
}

static int read_secrets(void)
{
    char path[96];
    FAILS(open(key, O_RDONLY), EACCES);
    FAILS(open(folder, O_RDONLY | O_DIRECTORY), EACCES);
    FAILS(open("/proc/self/net/tcp", O_RDONLY), EACCES);
    FAILS(open("/proc/self/fd/2", O_RDONLY), EACCES);
    snprintf(path, sizeof path, "/proc/self/root%s", key);
    FAILS(open(path, O_RDONLY), EACCES);
    snprintf(path, sizeof path, "/proc/%d/mem", getppid());
    FAILS(open(path, O_RDONLY), EACCES);
    snprintf(path, sizeof path, "/proc/%d/environ", getppid());
    FAILS(open(path, O_RDONLY), EACCES);
    return 0;
}

static int read_key(void)
{
    HOLDS(open(key, O_RDONLY) >= 0);
    return 0;
}

TEST(a_machine_reads_no_secret_unless_the_lack_of_landlock_is_reported)
{
    confined_run(confinement_available() == CONFINEMENT_FULL ? read_secrets : read_key, false);
}

static int read_output(void)
{
    FAILS(open("/proc/self/fd/1", O_RDONLY | O_NONBLOCK), EACCES);
    HOLDS(write(STDOUT_FILENO, "s", 1) == 1);
    return 0;
}

TEST(a_machine_does_not_read_the_pipe_of_the_node_s_output)
{
    confined_run(read_output, false);
}

static int do_work(void)
{
    struct rlimit limit;
    HOLDS(open("/proc/self/statm", O_RDONLY) >= 0);
    HOLDS(open("/proc/self/exe", O_RDONLY) >= 0);
    HOLDS(open("/proc/meminfo", O_RDONLY) >= 0);
    HOLDS(getrlimit(RLIMIT_DATA, &limit) == 0 && setrlimit(RLIMIT_DATA, &limit) == 0);
    HOLDS(signal(SIGUSR1, SIG_IGN) != SIG_ERR && raise(SIGUSR1) == 0);
    HOLDS(write(STDERR_FILENO, "s", 1) == 1);
    HOLDS(*getenv("MACHINE_COLOUR") == 'r');
    HOLDS(open("/usr/share/zoneinfo/Asia/Tokyo", O_RDONLY) >= 0 || errno == ENOENT);
    HOLDS(getenv("TZ") != NULL && strcmp(getenv("TZ"), "UTC") == 0);
    return 0;
}

TEST(a_machine_keeps_what_it_needs)
{
    confined_run(do_work, false);
}

/* Whether a confined program succeeds. Its standard input is the key's file. */
static bool confined_program_succeeds(const char *program, const char *option, const char *file)
{
    int status;
    pid_t child = fork();
    if (child == 0) {
        (void)dup2(open(key, O_RDONLY), STDIN_FILENO);
        (void)dup2(open("/dev/null", O_WRONLY), STDOUT_FILENO);
        (void)dup2(STDOUT_FILENO, STDERR_FILENO);
        confinement_execute((const char *[]){program, option, file, NULL}, 1 << 30);
    }
    ck_assert_int_eq(waitpid(child, &status, 0), child);
    return status == 0;
}

TEST(a_confined_program_only_reads_its_input)
{
    ck_assert(confined_program_succeeds("/usr/bin/head", "-c1", CONFINEMENT_INPUT));
    ck_assert(!confined_program_succeeds("/usr/bin/truncate", "-s0", CONFINEMENT_INPUT));
    ck_assert_int_eq(confined_program_succeeds("/usr/bin/head", "-c1", "/etc/passwd"),
                     confinement_available() != CONFINEMENT_FULL);
}
