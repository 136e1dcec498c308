/* SPDX-License-Identifier: Apache-2.0 */
/* confinement.c - sandboxes the process that runs a plugin. This is the only file that uses libseccomp.
 * 1  seccomp allows a list of system calls. None of them changes a file, makes a socket, or reaches another process.
 *    That holds on every kernel, so the first version of Landlock is enough. Only a node's runner may fork. Its
 *    children inherit all restrictions, and cannot leave its process group.
 * 2  Landlock says which files may be read, which seccomp cannot see. It also closes /proc/PID/mem of all other
 *    processes.
 * 3  The kernel writes a core dump with the permissions of the crashed process, so Landlock must allow that.
 * Source: landlock(7), seccomp(2), seccomp_rule_add(3). */
#include "statemachine/runner/loader/confinement.h"

#include <errno.h>
#include <fcntl.h>
#include <linux/capability.h>
#include <linux/landlock.h>
#include <linux/magic.h>
#include <sched.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/vfs.h>
#include <time.h>
#include <unistd.h>

#include <seccomp.h>

#include "base/text.h"
#include "lockstep/errors.h"
#include "statemachine/runner/loader/libraries.h"

#define COUNT(array) (sizeof(array) / sizeof *(array))

/* What a process may do beyond what all confined processes may. */
struct allowance {
    const struct version_file *plugin; /* read its shared libraries */
    const char *directory;             /* read its files */
    const char *program;               /* execute it */
    bool allows_readers;               /* fork */
};

static bool host_has_landlock(void)
{
    return syscall(SYS_landlock_create_ruleset, NULL, 0, LANDLOCK_CREATE_RULESET_VERSION) >= 1;
}

static bool host_has_seccomp(void)
{
    enum { LEVEL_WITH_KILL_PROCESS = 3 };
    return seccomp_api_get() >= LEVEL_WITH_KILL_PROCESS;
}

enum confinement confinement_available(void)
{
    if (!host_has_seccomp()) return CONFINEMENT_NO_SECCOMP;
    if (!host_has_landlock()) return CONFINEMENT_NO_LANDLOCK;
    return CONFINEMENT_FULL;
}

const char *confinement_gap(enum confinement confinement)
{
    static const char *const gaps[CONFINEMENTS] = {
        [CONFINEMENT_OFF] = "The state machine is not confined, because runner.confinement is off",
        [CONFINEMENT_NO_LANDLOCK] =
            "The state machine can read the node's files, because Landlock is missing or forbidden",
        [CONFINEMENT_NO_SECCOMP] = "The state machine is not confined, because seccomp is missing or forbidden",
    };
    return gaps[confinement];
}

bool confinement_is_wanted(void)
{
    const char *setting = getenv("LOCKSTEP_RUNNER_CONFINEMENT");
    return setting == NULL || strcmp(setting, "off") != 0;
}

/* --- the environment --- */

/* Blank all environment variables except those that configure the state machine or its language runtime. The values
 * are overwritten in place, because unsetenv() would leave secrets readable in memory and in /proc/self/environ. */
static void environment_erase(void)
{
    static const char *const kept[] = {"MACHINE_", "MALLOC_",     "GLIBC_TUNABLES=", "RUST_BACKTRACE=", "GOGC=",
                                       "GODEBUG=", "GOMAXPROCS=", "GOMEMLIMIT=",     "GOTRACEBACK="};

    for (char **variable = environ; variable != NULL && *variable != NULL; variable++) {
        bool is_kept = false;
        for (size_t i = 0; i < COUNT(kept); i++) is_kept |= strncmp(*variable, kept[i], strlen(kept[i])) == 0;

        char *equals = strchr(*variable, '=');
        if (!is_kept && equals != NULL) explicit_bzero(equals + 1, strlen(equals + 1));
    }

    /* Without TZ, local time would follow /etc/localtime, which differs between members. */
    (void)setenv("TZ", "UTC", 1);
    tzset();
}

/* --- Landlock --- */

/* Allow reading a file, or all files below a directory. */
static void landlock_allow(int fd, void *ruleset)
{
    const struct landlock_path_beneath_attr rule = {.allowed_access = LANDLOCK_ACCESS_FS_READ_FILE, .parent_fd = fd};
    (void)syscall(SYS_landlock_add_rule, *(int *)ruleset, LANDLOCK_RULE_PATH_BENEATH, &rule, 0);
}

/* Restrict reading to the files that a plugin needs. Returns 0 or an errno. */
static int landlock_enter(const struct allowance *allowance)
{
    const char *program = allowance->program;

    /* The loader's files; the process itself, for backtraces; the limits of memory (X11); and the time zones. */
    const char *const readable[] = {"/etc/ld.so.cache",
                                    "/lib",
                                    "/lib64",
                                    "/usr/lib",
                                    "/usr/lib64",
                                    "/usr/local/lib",
                                    "/proc/self/exe",
                                    "/proc/self/maps",
                                    "/proc/self/statm",
                                    "/proc/self/status",
                                    "/proc/self/cgroup",
                                    "/proc/meminfo",
                                    "/sys/fs/cgroup",
                                    "/usr/share/zoneinfo",
                                    allowance->directory,
                                    program,
                                    program != NULL ? CONFINEMENT_INPUT : NULL};

    /* Landlock denies only the access rights that the ruleset handles. MAKE_SYM is the highest right of its first
     * version. The write rights left out here are still blocked by seccomp. */
    const uint64_t all = 2 * LANDLOCK_ACCESS_FS_MAKE_SYM - 1;
    const uint64_t for_core_dumps =
        LANDLOCK_ACCESS_FS_WRITE_FILE | LANDLOCK_ACCESS_FS_MAKE_REG | LANDLOCK_ACCESS_FS_REMOVE_FILE;
    const uint64_t for_program = program != NULL ? LANDLOCK_ACCESS_FS_EXECUTE : 0; /* of the files that can be read */
    const struct landlock_ruleset_attr handled = {.handled_access_fs = all & ~for_core_dumps & ~for_program};
    int ruleset = (int)syscall(SYS_landlock_create_ruleset, &handled, sizeof handled, 0);
    if (ruleset < 0) return errno;

    for (size_t i = 0; i < COUNT(readable); i++) {
        if (readable[i] == NULL) continue;

        const int fd = open(readable[i], O_PATH | O_CLOEXEC);
        if (fd < 0) continue;
        landlock_allow(fd, &ruleset);

        /* Keep /proc descriptors open. The kernel drops an unreferenced /proc entry, and the rule would not match
         * the entry's next inode. */
        if (strncmp(readable[i], "/proc/", 6) != 0) (void)close(fd);
    }

    /* Allow other libraries one by one. Their directories may also hold keys or data, and a plugin chooses its own
     * RUNPATH. */
    if (allowance->plugin != NULL) libraries_find(allowance->plugin, landlock_allow, &ruleset);

    int error = syscall(SYS_landlock_restrict_self, ruleset, 0) == 0 ? 0 : errno;
    (void)close(ruleset);
    return error;
}

void confinement_guard_pipes(void)
{
    struct statfs about;
    for (int fd = STDOUT_FILENO; fd <= STDERR_FILENO; fd++) /* fails for another user's pipe, which is closed to us */
        if (fstatfs(fd, &about) == 0 && about.f_type == PIPEFS_MAGIC) (void)fchmod(fd, S_IWUSR);
}

/* --- seccomp --- */

/* The action applies to these system calls if (argument & mask) == value. Names that do not exist on this
 * architecture are ignored. */
struct call_rule {
    const char *names;
    uint32_t action;
    unsigned argument;
    uint64_t mask, value;
};

#define REFUSE     SCMP_ACT_ERRNO(EPERM)
#define INT_BITS   UINT32_MAX /* the kernel ignores the upper half of an int's register */
#define WRITE_BITS (O_ACCMODE | O_CREAT | O_TRUNC)

/* Add the rule once for each of its system calls. Returns 0 or an errno. */
static int filter_add(scmp_filter_ctx filter, const struct call_rule *rule)
{
    const struct scmp_arg_cmp condition = {rule->argument, SCMP_CMP_MASKED_EQ, rule->mask, rule->value};
    int rc = 0;
    for (const char *at = rule->names; *at != 0 && rc == 0; at += strspn(at, " ")) {
        char name[32];
        at += snprintf(name, sizeof name, "%.*s", (int)strcspn(at, " "), at);

        int number = seccomp_syscall_resolve_name(name);
        if (number >= 0) rc = seccomp_rule_add_array(filter, rule->action, number, rule->mask != 0, &condition);
    }
    return -rc;
}

/* Allow what readers need: glibc's fork(), waiting for a child, an alarm, and dying with the parent. Returns 0 or an
 * errno. */
static int filter_allow_readers(scmp_filter_ctx filter)
{
    static const struct call_rule forking = {"clone", SCMP_ACT_ALLOW, 0, UINT64_MAX,
                                             CLONE_CHILD_SETTID | CLONE_CHILD_CLEARTID | SIGCHLD};
    static const struct call_rule waiting = {"wait4 setitimer", SCMP_ACT_ALLOW, 0, 0, 0};

    /* With any other signal, the runner could undo its own setting, and outlive the node. */
    const struct scmp_arg_cmp dying[] = {{0, SCMP_CMP_MASKED_EQ, INT_BITS, PR_SET_PDEATHSIG},
                                         {1, SCMP_CMP_EQ, SIGKILL, 0}};

    /* A filter cannot know a reader's pid, so a reader cannot signal itself. Its abort() raises SIGSYS instead. */
    const struct scmp_arg_cmp aborting[] = {{0, SCMP_CMP_NE, (uint64_t)getpid(), 0}, {2, SCMP_CMP_EQ, SIGABRT, 0}};

    int error = filter_add(filter, &forking);
    if (error == 0) error = filter_add(filter, &waiting);
    if (error == 0) error = -seccomp_rule_add_array(filter, SCMP_ACT_ALLOW, SCMP_SYS(prctl), COUNT(dying), dying);
    if (error == 0) error = -seccomp_rule_add_array(filter, SCMP_ACT_TRAP, SCMP_SYS(tgkill), COUNT(aborting), aborting);
    return error;
}

/* Install a filter with the default action `otherwise`. Returns 0 or an errno. */
static int filter_load(uint32_t otherwise, const struct call_rule *rules, size_t count, bool allows_readers)
{
    scmp_filter_ctx filter = seccomp_init(otherwise);
    if (filter == NULL) return ENOMEM;

    int error = -seccomp_attr_set(filter, SCMP_FLTATR_ACT_BADARCH, SCMP_ACT_KILL_PROCESS);
    (void)seccomp_attr_set(filter, SCMP_FLTATR_API_SYSRAWRC, 1);
    (void)seccomp_attr_set(filter, SCMP_FLTATR_CTL_SSB, 1); /* before Linux 5.16, a filter would slow all code down */

    for (size_t i = 0; i < count && error == 0; i++) error = filter_add(filter, &rules[i]);
    if (error == 0 && allows_readers) error = filter_allow_readers(filter);
    if (error == 0) error = -seccomp_load(filter);
    seccomp_release(filter);
    return error;
}

/* Install the seccomp filters. Returns 0 or an errno. */
static int filters_enter(const char *program, bool allows_readers)
{
    /* Standard output and error are shared with the node. Forbid reading them: they may be a log file, or a terminal
     * on which someone types a password. */
    static const struct call_rule output_is_only_written[] = {
        {"read pread64 lseek _llseek", REFUSE, 0, INT_BITS, STDOUT_FILENO},
        {"read pread64 lseek _llseek", REFUSE, 0, INT_BITS, STDERR_FILENO},
        {"mmap mmap2", REFUSE, 4, INT_BITS, STDOUT_FILENO},
        {"mmap mmap2", REFUSE, 4, INT_BITS, STDERR_FILENO},
    };

    const struct call_rule allowed[] = {
        /* memory */
        {"brk mmap mmap2 munmap mremap mprotect madvise mincore membarrier memfd_create", SCMP_ACT_ALLOW, 0, 0, 0},
        /* threads, but no processes; libc falls back to clone, whose flags a filter can see */
        {"futex futex_time64 set_robust_list rseq sched_yield sched_getaffinity getcpu exit exit_group", SCMP_ACT_ALLOW,
         0, 0, 0},
        {"clone", SCMP_ACT_ALLOW, 0, CLONE_THREAD, CLONE_THREAD},
        {"clone3", SCMP_ACT_ERRNO(ENOSYS), 0, 0, 0},
        {"prctl", SCMP_ACT_ALLOW, 0, INT_BITS, PR_SET_NAME},
        {"prctl", SCMP_ACT_ALLOW, 0, INT_BITS, PR_GET_NAME},
        /* its own signals and limits */
        {"rt_sigaction rt_sigprocmask rt_sigreturn sigreturn rt_sigsuspend sigaltstack restart_syscall pause",
         SCMP_ACT_ALLOW, 0, 0, 0},
        {"kill tgkill", SCMP_ACT_ALLOW, 0, INT_BITS, (uint64_t)getpid()},
        {"prlimit64", SCMP_ACT_ALLOW, 0, INT_BITS, 0},
        {"getrlimit ugetrlimit setrlimit getrusage", SCMP_ACT_ALLOW, 0, 0, 0},
        /* facts that language runtimes ask for */
        {"getpid gettid getppid getuid geteuid getgid getegid getcwd uname sysinfo getrandom", SCMP_ACT_ALLOW, 0, 0, 0},
        {"clock_gettime clock_gettime64 clock_getres gettimeofday time nanosleep clock_nanosleep", SCMP_ACT_ALLOW, 0, 0,
         0},
        /* descriptors that it has, and files for reading */
        {"read pread64 write writev lseek _llseek close", SCMP_ACT_ALLOW, 0, 0, 0},
        {"pipe pipe2 eventfd2 poll ppoll epoll_create1 epoll_ctl epoll_wait epoll_pwait", SCMP_ACT_ALLOW, 0, 0, 0},
        {"fcntl fcntl64", SCMP_ACT_ALLOW, 1, INT_BITS, F_GETFD},
        {"fcntl fcntl64", SCMP_ACT_ALLOW, 1, INT_BITS, F_GETFL},
        {"stat lstat fstat newfstatat fstat64 fstatat64 statx access faccessat faccessat2 readlink readlinkat",
         SCMP_ACT_ALLOW, 0, 0, 0},
        {"open", SCMP_ACT_ALLOW, 1, WRITE_BITS, O_RDONLY},
        {"openat", SCMP_ACT_ALLOW, 2, WRITE_BITS, O_RDONLY},
        /* the start of a program */
        {program != NULL ? "execve arch_prctl set_tid_address" : "", SCMP_ACT_ALLOW, 0, 0, 0},
    };

    /* Filters stack, and the most restrictive result wins. The allow list must come last, because it forbids
     * installing further filters. */
    int error = filter_load(SCMP_ACT_ALLOW, output_is_only_written, COUNT(output_is_only_written), false);
    return error != 0 ? error : filter_load(REFUSE, allowed, COUNT(allowed), allows_readers);
}

/* --- entering confinement --- */

/* Skip the exit handlers that were registered before confinement. They may need forbidden system calls;
 * LeakSanitizer's handler starts a tracer, for example. */
static void confinement_exit(int status, void *context)
{
    (void)context;
    (void)fflush(stdout);
    _exit(status);
}

/* Apply all restrictions. Returns 0 or an errno. */
static int confinement_restrict(struct allowance allowance)
{
    struct __user_cap_header_struct header = {.version = _LINUX_CAPABILITY_VERSION_3};
    const struct __user_cap_data_struct none[_LINUX_CAPABILITY_U32S_3] = {{0}};
    struct rlimit core;

    /* Lower the hard limit for core dumps to the soft limit. Otherwise a plugin could raise the soft limit and
     * crash, and so write a large file. */
    if (getrlimit(RLIMIT_CORE, &core) == 0)
        (void)setrlimit(RLIMIT_CORE, &(struct rlimit){core.rlim_cur, core.rlim_cur});

    environment_erase();
    (void)on_exit(confinement_exit, NULL);

    /* Drop all capabilities, in case the node runs as root. The systemd unit forbids this call, but grants none. */
    (void)syscall(SYS_capset, &header, none);

    /* Landlock comes first, because the seccomp filter forbids its system calls. */
    int error = prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0 ? 0 : errno;
    if (error == 0 && host_has_landlock()) error = landlock_enter(&allowance);
    if (error == 0 && host_has_seccomp()) error = filters_enter(allowance.program, allowance.allows_readers);
    return error;
}

void confinement_execute(const char *const *arguments, size_t memory_bytes)
{
    /* Set the memory limit last. This forked process may already exceed the limit, and building the filters needs to
     * allocate. */
    if (confinement_restrict((struct allowance){.program = arguments[0]}) != 0) _exit(1);
    (void)setrlimit(RLIMIT_DATA, &(struct rlimit){memory_bytes, memory_bytes});
    (void)execve(arguments[0], (char *const *)(uintptr_t)arguments, (char *[]){NULL});
    _exit(1);
}

int confinement_enter(char *why, size_t why_capacity)
{
    return confinement_enter_reading(NULL, NULL, why, why_capacity);
}

/* Turn the result of confinement_restrict() into that of confinement_enter(). */
static int confinement_explain(int error, char *why, size_t why_capacity)
{
    if (error == 0) return 0;

    return text_fail(
        LOCKSTEP_EIO, why, why_capacity,
        "the state machine's process cannot be confined: %s; allow the system calls seccomp and landlock_*, or "
        "set LOCKSTEP_RUNNER_CONFINEMENT=off",
        strerror(error));
}

int confinement_enter_reading(const struct version_file *plugin, const char *directory, char *why, size_t why_capacity)
{
    const struct allowance allowance = {.plugin = plugin, .directory = directory};
    return confinement_explain(confinement_restrict(allowance), why, why_capacity);
}

int confinement_enter_forking(const struct version_file *plugin, const char *directory, char *why, size_t why_capacity)
{
    const struct allowance allowance = {.plugin = plugin, .directory = directory, .allows_readers = true};
    return confinement_explain(confinement_restrict(allowance), why, why_capacity);
}
