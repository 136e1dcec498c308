/* SPDX-License-Identifier: Apache-2.0 */
/* guest.c - see guest.h. The answer to a call is a parcel of 0, struct guest_state and the content; or of 1, nothing, and the
 * way in which the machine broke its contract. */
#include "cli/kit/guest.h"

#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/text.h"

#define PATIENCE_NS_USUAL LOCKSTEP_SECONDS(5)  /* X9: a node with such a call is not ready */
#define PATIENCE_NS_START LOCKSTEP_SECONDS(10) /* in addition, for the calls of a start */

static const char *const call_names[] = {
    [GUEST_LOAD] = "loading the file",
    [GUEST_DESCRIBE] = "reading the rules",
    [GUEST_OPEN] = "open() or close()",
    [GUEST_APPLY] = "apply()",
    [GUEST_QUERY] = "query()",
    [GUEST_FREEZE] = "snapshot_begin()",
    [GUEST_WRITE] = "snapshot_write() or snapshot_end()",
    [GUEST_RESTORE] = "restore()",
    [GUEST_MIX] = "mixing the messages",
};
static_assert(sizeof call_names / sizeof call_names[0] == GUEST_CALLS, "each call has a name");

/* Returns the status of waitpid(). A process that is already dying keeps its own status. */
static int guest_kill(struct guest *guest)
{
    int status = 0;
    (void)kill(guest->pid, SIGKILL);
    while (waitpid(guest->pid, &status, 0) < 0 && errno == EINTR) continue;
    (void)close(guest->socket);
    guest->pid = 0;
    return status;
}

void guest_stop(struct guest *guest)
{
    if (guest->pid != 0) (void)guest_kill(guest);
    buffer_close(&guest->room);
    *guest = (struct guest){0};
}

static void guest_explain_silence(struct guest *guest, enum guest_call call, bool is_late)
{
    const char *name = call == GUEST_APPLY && guest->subject->facts.type_count > 0 ? "a handler" : call_names[call];
    int status = guest_kill(guest);
    if (WIFEXITED(status))
        snprintf(guest->failure, sizeof guest->failure, "%s called exit(%d)", name, WEXITSTATUS(status));
    else if (is_late)
        snprintf(guest->failure, sizeof guest->failure, "%s" GUEST_HANGS, name);
    else
        snprintf(guest->failure, sizeof guest->failure, "%s crashed: %s", name, strsignal(WTERMSIG(status)));
}

bool guest_call(struct guest *guest, enum guest_call call, struct word head, struct word body)
{
    if (guest->pid == 0) return false;
    uint64_t deadline_ns = cli_now_ns() + guest->subject->patience_ns + (call <= GUEST_OPEN ? PATIENCE_NS_START : 0);
    struct parcel answer;
    if (!parcel_send(guest->socket, (struct parcel){(int32_t)call, head, body}, deadline_ns) ||
        !parcel_receive(guest->socket, &guest->room, deadline_ns, &answer)) {
        guest_explain_silence(guest, call, cli_now_ns() >= deadline_ns);
        return false;
    }
    if (answer.number != 0 || answer.head.bytes != sizeof guest->state) {
        text_printable(guest->failure, sizeof guest->failure, answer.body.text, answer.body.bytes);
        (void)guest_kill(guest);
        return false;
    }
    memcpy(&guest->state, answer.head.text, sizeof guest->state);
    guest->state.faulty_type[LOCKSTEP_WORD_BYTES - 1] = 0;
    guest->answer = answer.body;
    return true;
}

_Noreturn static void guest_execute(int socket, bool is_heard, bool is_dirty)
{
    (void)prctl(PR_SET_PDEATHSIG, SIGKILL);
    (void)dup2(socket, STDIN_FILENO);
    if (!is_heard) (void)dup2(open("/dev/null", O_WRONLY | O_CLOEXEC), STDERR_FILENO);
    (void)dup2(STDERR_FILENO, STDOUT_FILENO);
    /* malloc() and free() fill their blocks, except those that pass through the thread's cache. */
    if (is_dirty) (void)setenv("GLIBC_TUNABLES", "glibc.malloc.perturb=165:glibc.malloc.tcache_count=0", 1);
    (void)execl("/proc/self/exe", "lockstep", GUEST_PROCESS_FLAG, (char *)NULL);
    _exit(127);
}

static bool guest_load(struct guest *guest, const struct subject *subject, bool is_dirty)
{
    int ends[2] = {-1, -1};
    guest_stop(guest);
    pid_t pid = socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) == 0 ? fork() : -1;
    if (pid == 0) guest_execute(ends[1], subject->is_heard, is_dirty);
    if (pid < 0) { /* not the machine's failure, so no caller may report it as such */
        fprintf(stderr, "lockstep: no process can be started: %s" TEXT_ADVICE_BREAK "raise the limits of this user\n",
                strerror(errno));
        exit(EXIT_FAILED);
    }
    (void)close(ends[1]);
    *guest = (struct guest){.subject = subject, .pid = pid, .socket = ends[0]};
    return guest_call(guest, GUEST_LOAD, (struct word){subject->path, strlen(subject->path) + 1},
                      (struct word){(const char *)subject->file.bytes, subject->file.count});
}

bool guest_start(struct guest *guest, const struct subject *subject, struct guest_setup setup)
{
    return guest_load(guest, subject, setup.dirt_seed != 0) && guest_call(guest, GUEST_OPEN, BYTES_OF(setup), NO_BYTES);
}

static bool subject_read(struct subject *subject, const char *name, char *why, size_t why_room)
{
    snprintf(subject->path, sizeof subject->path, "%s", name);
    bool is_shipped = strpbrk(name, "./") == NULL;
    return (!is_shipped || plugin_find(name, ".", subject->path, sizeof subject->path, why, why_room) == 0) &&
           plugin_read(subject->path, &subject->file, why, why_room) == 0;
}

int subject_open(struct subject *subject, const struct cli *cli, const char *name)
{
    const size_t facts_bytes = sizeof subject->facts;
    const char *ending = strrchr(name, '.');
    struct guest guest = {0};
    int rc = EXIT_OK;
    *subject = (struct subject){.patience_ns = PATIENCE_NS_USUAL};
    if (ending != NULL && strcmp(ending, ".c") == 0)
        return cli_fail(cli, EXIT_USAGE, name, "'lockstep machine build' makes the .so file", "this is source text");
    if (subject_read(subject, name, guest.failure, sizeof guest.failure) && guest_load(&guest, subject, false) &&
        guest_call(&guest, GUEST_DESCRIBE, NO_BYTES, NO_BYTES) && guest.answer.bytes >= facts_bytes) {
        memcpy(&subject->facts, guest.answer.text, facts_bytes);
        kit_append(&subject->rules, (struct word){guest.answer.text + facts_bytes, guest.answer.bytes - facts_bytes});
    } else {
        rc = cli_fail(cli, EXIT_USAGE, cli->command->name, "", "%s", guest.failure);
    }
    guest_stop(&guest);
    return rc;
}

void subject_close(struct subject *subject)
{
    free(subject->file.bytes);
    buffer_close(&subject->rules);
}
