/* SPDX-License-Identifier: Apache-2.0 */
/* test_server.c - a node as a process: start, failed start and stop, checked by exit code and message.
 * Each node is a child process with real files and ports; the API server is left out. */
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <glob.h>
#include <glob.h>
#include <netinet/in.h>
#include <inttypes.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include "lockstep/errors.h"
#include "server/api/api.h"
#include "server/processes/crashes.h"
#include "server/processes/machine_process.h"
#include "server/server.h"
#include "tests/support/unit.h"

/* --- an API server without clients --- */

struct api {
    int unused;
};
static struct api no_clients;

int api_open(const struct api_options *options, struct api **ret, char *why, size_t why_capacity)
{
    fprintf(stderr, "space for %u clients, and %" PRIu64 " files for shards\n", options->connections_max,
            options->forward_files);
    (void)why;
    (void)why_capacity;
    *ret = &no_clients;
    return 0;
}

static void proposed(void *context, uint64_t tag, const struct reply *outcome)
{
    (void)context;
    (void)tag;
    (void)outcome;
}

static void queried(void *context, uint64_t tag, const struct reply *answer)
{
    (void)context;
    (void)tag;
    (void)answer;
}

static void transferred(void *context, uint64_t tag, int error)
{
    (void)context;
    (void)tag;
    (void)error;
}

static void member_changed(void *context, uint64_t tag, const struct node_change_result *result)
{
    (void)context;
    (void)tag;
    (void)result;
}

static void changed(void *context)
{
    (void)context;
}

struct node_owner api_node_owner(struct api *api)
{
    return (struct node_owner){.context = api,
                               .proposed = proposed,
                               .queried = queried,
                               .transferred = transferred,
                               .member_changed = member_changed,
                               .changed = changed};
}

void api_attach(struct api *api, struct node *node)
{
    (void)api;
    (void)node;
}

void api_flush(struct api *api)
{
    (void)api;
}

void api_audit_peer(struct api *api, const char *host, const char *why)
{
    (void)api, (void)host, (void)why;
}

bool api_is_probed(const struct api *api)
{
    (void)api;
    return false;
}

void api_leaving_set(struct api *api, bool is_leaving)
{
    (void)api;
    (void)is_leaving;
}

void api_announce_stop(struct api *api)
{
    (void)api;
}

bool api_has_connections(const struct api *api)
{
    (void)api;
    return false;
}

void api_stop(struct api *api)
{
    (void)api;
}

uint32_t api_connection_count(const struct api *api)
{
    (void)api;
    return 0;
}

bool api_drained(const struct api *api)
{
    (void)api;
    return true;
}

void api_close(struct api *api)
{
    (void)api;
}

/* --- one node in a folder of its own --- */

static char folder[64];
static struct server_options options;
static rlim_t files_max; /* the next child's limit of open files; 0 = inherited */

static void set_up(void)
{
    char path[128], why[SERVER_WHY_BYTES_MAX];
    snprintf(folder, sizeof folder, "/tmp/lockstep-server-XXXXXX");
    ck_assert_ptr_nonnull(mkdtemp(folder));
    snprintf(path, sizeof path, "%s/lockstep.toml", folder);
    FILE *file = fopen(path, "w");
    fprintf(file,
            "cluster = \"test\"\nmachine = \"kv\"\n"
            "[node.n1]\nclient = \"127.0.0.1:%d\"\npeer = \"127.0.0.1:%d\"\ndata = \"n1\"\n"
            "[limits]\nring = \"8MiB\"\n[testing]\nmap = \"16GiB\"\n",
            unit_free_port(), unit_free_port());
    fclose(file);
    int rc = server_options_read(path, "n1", NULL, 0, &options, why);
    ck_assert_msg(rc == 0, "%s", why);
    options.node.init = NODE_INIT_AT_ONCE;
}

static void tear_down(void)
{
    unit_folder_remove(folder);
}

TEST_FIXTURE(set_up, tear_down);

/* A child that runs the server, stderr in folder/NAME. */
static pid_t start(const char *name)
{
    fflush(NULL);
    pid_t child = fork();
    if (child != 0) return child;
    char path[128];
    snprintf(path, sizeof path, "%s/%s", folder, name);
    int fd = open(path, O_WRONLY | O_CREAT | O_TRUNC, 0600);
    dup2(fd, STDERR_FILENO);
    prctl(PR_SET_PDEATHSIG, SIGKILL); /* a failed test leaves no process behind */
    setrlimit(RLIMIT_CORE, &(struct rlimit){0, 0});
    if (files_max != 0) setrlimit(RLIMIT_NOFILE, &(struct rlimit){files_max, files_max});
    _exit(server_run(&options));
}

static const char *file_text(const char *path)
{
    static char text[65536];
    FILE *file = fopen(path, "r");
    text[0] = 0;
    if (file == NULL) return text;
    text[fread(text, 1, sizeof text - 1, file)] = 0;
    fclose(file);
    return text;
}

static const char *said(const char *name)
{
    char path[128];
    snprintf(path, sizeof path, "%s/%s", folder, name);
    return file_text(path);
}

static void sleep_ms(long ms)
{
    nanosleep(&(struct timespec){.tv_sec = ms / 1000, .tv_nsec = ms % 1000 * 1000000}, NULL);
}

static void wait_until_said(const char *name, const char *words)
{
    uint64_t end_s = unit_real_seconds() + UNIT_WAIT_SECONDS;
    while (strstr(said(name), words) == NULL && unit_real_seconds() <= end_s) sleep_ms(5);
    ck_assert_msg(strstr(said(name), words) != NULL, "\"%s\" not in: %s", words, said(name));
}

static void ends_with(pid_t child, const char *name, int code, const char *words)
{
    int status = 0;
    ck_assert_int_eq(waitpid(child, &status, 0), child);
    ck_assert_msg(WIFEXITED(status) && WEXITSTATUS(status) == code, "status %x instead of exit %d: %s",
                  (unsigned)status, code, said(name));
    ck_assert_msg(strstr(said(name), words) != NULL, "\"%s\" not in: %s", words, said(name));
}

TEST(single_node_is_bootstrapped_leads_and_exits_0_on_sigterm)
{
    pid_t child = start("log");
    wait_until_said("log", "leader=n1");
    kill(child, SIGTERM);
    ends_with(child, "log", 0, " info n1 server: stopped\n");
    child = start("again"); /* a restart finds the previous state */
    wait_until_said("again", "leader=n1");
    ck_assert_ptr_nonnull(strstr(said("again"), "start=2 term=1"));
    kill(child, SIGINT);
    ends_with(child, "again", 0, " info n1 server: stopped\n");
}

/* The node's child process, or 0. It belongs to the thread that was the loop when the child was started. */
static int child_of(pid_t node)
{
    char pattern[64];
    glob_t paths = {0};
    int child = 0;
    snprintf(pattern, sizeof pattern, "/proc/%d/task/*/children", (int)node);
    (void)glob(pattern, 0, NULL, &paths);
    for (size_t i = 0; i < paths.gl_pathc && child == 0; i++) child = atoi(file_text(paths.gl_pathv[i]));
    globfree(&paths);
    return child;
}

/* Wait until the node's machine has set up its process, and return that process. */
static pid_t machine_of(pid_t node)
{
    char path[64];
    int machine = 0, score = 0, halfway = (atoi(file_text("/proc/self/oom_score_adj")) + 1000) / 2;
    for (uint64_t end_s = unit_real_seconds() + UNIT_WAIT_SECONDS;
         (machine == 0 || score != halfway) && unit_real_seconds() <= end_s;) {
        sleep_ms(1);
        machine = child_of(node);
        snprintf(path, sizeof path, "/proc/%d/oom_score_adj", machine);
        score = atoi(file_text(path));
    }
    ck_assert_int_eq(score, halfway);
    return machine;
}

TEST(node_outlives_its_machine_but_no_machine_outlives_its_node) /* X1 */
{
    int status = 0;
    ck_assert_int_eq(prctl(PR_SET_CHILD_SUBREAPER, 1), 0); /* this process inherits the orphan */
    pid_t node = start("log");
    wait_until_said("log", "leader=n1");
    kill(machine_of(node), SIGKILL);
    wait_until_said("log", "ended with signal 9");
    pid_t machine = machine_of(node);
    kill(node, SIGKILL);
    ck_assert_int_eq(waitpid(node, NULL, 0), node);
    ck_assert_int_eq(waitpid(machine, &status, 0), machine);
    ck_assert_int_eq(WTERMSIG(status), SIGKILL);
}

TEST(clients_and_other_shards_share_the_files_that_the_node_does_not_need)
{
    static const struct {
        rlim_t files;
        const char *said;
    } cases[] = {{2048, "space for 870 clients, and 316 files"},
                 {1024, "space for 352 clients, and 130 files"},
                 {200, "space for 63 clients, and 26 files"}};
    for (unsigned i = 0; i < sizeof cases / sizeof *cases; i++) {
        set_up();
        files_max = cases[i].files;
        pid_t child = start("log");
        wait_until_said("log", cases[i].said);
        wait_until_said("log", "leader=n1"); /* the node works within the limit */
        kill(child, SIGTERM);
        ends_with(child, "log", 0, "open file limit is too low");
        tear_down();
    }
    files_max = 0;
}

TEST(machine_that_is_nowhere_exits_1_and_creates_nothing)
{
    char data[128];
    snprintf(options.machine, sizeof options.machine, "nosuch");
    ends_with(start("log"), "log", 1, "lockstep: machine nosuch: ");
    snprintf(data, sizeof data, "%s/n1", folder);
    ck_assert_int_eq(access(data, F_OK), -1);
}

TEST(plugin_that_is_none_exits_2)
{
    snprintf(options.machine, sizeof options.machine, "%s/lockstep.toml", folder);
    ends_with(start("log"), "log", 2, "lockstep: plugin ");
}

TEST(data_directory_that_cannot_be_made_exits_1)
{
    snprintf(options.node.data_directory, sizeof options.node.data_directory, "%s/no/where", folder);
    ends_with(start("log"), "log", 1, "cannot be created: No such file or directory\n  create its parent directory");
}

TEST(data_directory_below_a_file_gets_no_advice_about_its_parent)
{
    snprintf(options.node.data_directory, sizeof options.node.data_directory, "/dev/null/data");
    ends_with(start("log"), "log", 1, "cannot be created: Not a directory\n  create it for this user, or configure");
}

TEST(peer_port_in_use_exits_1)
{
    int fd = unit_listen(atoi(strrchr(options.listen_peer, ':') + 1));
    ends_with(start("log"), "log", 1, "cannot listen: Address already in use");
    close(fd);
}

TEST(second_process_on_a_directory_exits_1_and_the_first_goes_on)
{
    pid_t first = start("first");
    wait_until_said("first", "leader=n1");
    ends_with(start("second"), "second", 1,
              "in use by another process, which holds its file 'lock'\n  stop that process first");
    ck_assert_int_eq(waitpid(first, NULL, WNOHANG), 0);
    kill(first, SIGTERM);
    ends_with(first, "first", 0, "stopped");
}

TEST(directory_of_another_node_exits_1)
{
    pid_t child = start("log");
    wait_until_said("log", "leader=n1");
    kill(child, SIGTERM);
    ends_with(child, "log", 0, "stopped");
    snprintf(options.node.members[0].name, sizeof options.node.members[0].name, "n7");
    ends_with(start("log"), "log", 1, "belongs to node 'n1', but this is node 'n7'");
}

TEST(corrupt_identity_exits_7) /* both copies are corrupt */
{
    char path[128];
    pid_t child = start("log");
    wait_until_said("log", "leader=n1");
    kill(child, SIGTERM);
    ends_with(child, "log", 0, "stopped");
    snprintf(path, sizeof path, "%s/n1/identity", folder);
    int fd = open(path, O_RDWR);
    for (off_t at = 40; at < 8192; at += 4096) {
        uint8_t byte;
        ck_assert_int_eq(pread(fd, &byte, 1, at), 1);
        byte ^= 1;
        ck_assert_int_eq(pwrite(fd, &byte, 1, at), 1);
    }
    close(fd);
    ends_with(start("log"), "log", 7, "both copies in its file 'identity' are corrupt");
}

static pid_t thread_of(pid_t node, const char *name)
{
    char pattern[64];
    glob_t threads;
    int thread = 0;
    snprintf(pattern, sizeof pattern, "/proc/%d/task/*/comm", (int)node);
    ck_assert_int_eq(glob(pattern, 0, NULL, &threads), 0);
    for (size_t i = 0; i < threads.gl_pathc; i++)
        if (strstr(file_text(threads.gl_pathv[i]), name) != NULL)
            ck_assert_int_eq(sscanf(threads.gl_pathv[i], "/proc/%*d/task/%d", &thread), 1);
    globfree(&threads);
    return thread;
}

/* Somebody has truncated a mapped file. The loop's thread may be in fork(), where TSan cannot take this signal. */
TEST(bus_error_exits_7_with_a_sentence)
{
    pid_t child = start("log");
    wait_until_said("log", "leader=n1");
    ck_assert_int_eq(tgkill(child, thread_of(child, "ls-log-lmdb"), SIGBUS), 0);
    ends_with(child, "log", 7, "lockstep: a mapped file could not be read (SIGBUS)");
}

int main(int argc, char **argv)
{
    machine_process_main(argc, argv);
    crashes_main(argc, argv);
    return unit_run();
}
