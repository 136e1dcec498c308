/* SPDX-License-Identifier: Apache-2.0 */
/* config.c - `lockstep config check`: predicts whether a node could start.
 *
 * Each check returns a result and leaves one line of text in the checker. All checks run even after a failure, so
 * the operator sees every problem at once. They reuse the node's startup functions where those have no side effects.
 * The node may be running or starting, so no check takes a lock, listens on a port, or creates a named file. */
#include <errno.h>
#include <libgen.h>
#include <linux/magic.h>
#include <netdb.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/vfs.h>
#include <time.h>
#include <unistd.h>

#include "base/buffer.h"
#include "base/dial.h"
#include "base/text.h"
#include "cli/common/output.h"
#include "cli/common/prose.h"
#include "cli/node/config_data.h"
#include "cli/node/serve.h"
#include "server/config/credentials.h"
#include "server/config/folders.h"
#include "server/config/memory_plan.h"
#include "storage/directory/boot.h"
#include "transport/tcp/tcp.h"

enum { CHECK_FLUSHES = 100, CHECK_FLUSH_MS_MAX = 100, CHECK_TEXT_COLUMN = 23 };

/* With a warning the node starts, but probably not as its operator wants. */
enum check_result { CHECK_OK, CHECK_WARNING, CHECK_FAILED, CHECK_SKIPPED };

struct checker {
    struct server_options options; /* with node.plugin, if the state machine is good */
    struct plugin_file plugin;
    char journal_place[4096]; /* an existing directory on the journal's disk; "" = the directories are not good */
    char text[2048];          /* of the current check: a result, or "problem; advice" */
};

__attribute__((format(printf, 3, 4))) static enum check_result
checker_report(struct checker *c, enum check_result result, const char *format, ...)
{
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(c->text, sizeof c->text, format, arguments);
    va_end(arguments);
    return result;
}

static enum check_result config_check_file(struct checker *c)
{
    const struct node_options *o = &c->options.node;
    return checker_report(c, CHECK_OK, "%s: node %s of cluster %s", c->options.config_path, o->members[o->self].name,
                          o->cluster);
}

/* Find and describe the plugin. On success, later checks can compare it with the data directory. */
static enum check_result config_check_machine(struct checker *c)
{
    struct server_options *o = &c->options;
    char path[4096];
    int rc = folders_find_plugin(o, path, sizeof path, c->text, sizeof c->text);
    if (rc == 0) rc = folders_check_plugin(o, path, c->text, sizeof c->text);
    if (rc == 0) rc = plugin_describe(path, o->confines, &c->plugin, c->text, sizeof c->text);
    if (rc != 0) return CHECK_FAILED;

    o->node.plugin = &c->plugin;
    return checker_report(c, CHECK_OK, "%s %s (%.12s)", c->plugin.name, c->plugin.version,
                          version_hex(&c->plugin.file.id).text);
}

/* --- addresses --- */

/* Whether a process holds the directory's lock. Trying the lock could make a start at that moment fail, so this asks
 * the kernel's list. The device is not compared, because btrfs and overlayfs show another device there. */
static bool directory_is_in_use(const char *directory)
{
    char path[4096 + 8], line[256];
    struct stat about;
    uintmax_t inode;
    bool found = false;
    snprintf(path, sizeof path, "%s/lock", directory);
    FILE *locks = stat(path, &about) == 0 ? fopen("/proc/locks", "re") : NULL;
    if (locks == NULL) return false;

    while (!found && fgets(line, sizeof line, locks) != NULL)
        found = sscanf(line, "%*u: FLOCK %*s %*s %*d %*x:%*x:%ju", &inode) == 1 && inode == about.st_ino;
    fclose(locks);
    return found;
}

/* Resolve HOST:PORT. The caller frees the result with freeaddrinfo(). Returns NULL with the reason in c->text. */
static struct addrinfo *checker_resolve(struct checker *c, const char *address)
{
    const struct addrinfo hints = {.ai_socktype = SOCK_STREAM, .ai_flags = AI_NUMERICSERV};
    struct addrinfo *found;
    char host[256], port[8];
    int error = dial_address_split(address, host, port) ? getaddrinfo(host, port, &hints, &found) : EAI_NONAME;
    if (error == 0) return found;
    snprintf(c->text, sizeof c->text, "%s cannot be resolved: %s; check the name and the name service", address,
             gai_strerror(error));
    return NULL;
}

/* Whether two addresses would take the same port, as 127.0.0.1:7401 and localhost:7401 or 0.0.0.0:7401 do. */
static bool checker_addresses_collide(struct checker *c, const char *one, const char *other)
{
    if (strcmp(strrchr(one, ':'), strrchr(other, ':')) != 0) return false;
    struct addrinfo *a = checker_resolve(c, one), *b = checker_resolve(c, other);
    bool collide =
        a != NULL && b != NULL && a->ai_family == b->ai_family &&
        (tcp_address_is_any(one) || tcp_address_is_any(other) || memcmp(a->ai_addr, b->ai_addr, a->ai_addrlen) == 0);

    if (a != NULL) freeaddrinfo(a);
    if (b != NULL) freeaddrinfo(b);
    return collide;
}

/* Check that this node's addresses are distinct and can be bound, and that every member's addresses resolve. */
static enum check_result config_check_addresses(struct checker *c)
{
    const struct server_options *o = &c->options;
    const char *const own[] = {o->listen_client, o->listen_peer, o->listen_monitor};

    /* A port that is in use is expected if this node is already running. */
    bool runs = directory_is_in_use(o->node.data_directory);
    for (size_t i = 0; i < sizeof own / sizeof own[0] && own[i][0] != 0; i++) {
        for (size_t k = 0; k < i; k++)
            if (checker_addresses_collide(c, own[k], own[i]))
                return checker_report(c, CHECK_FAILED, "%s and %s are the same port; give each its own number", own[k],
                                      own[i]);

        struct addrinfo *found = checker_resolve(c, own[i]);
        if (found == NULL) return CHECK_FAILED;
        int error = cli_try_bind(found->ai_addr, found->ai_addrlen);
        freeaddrinfo(found);
        if (error != 0 && !(error == EADDRINUSE && runs))
            return checker_report(c, CHECK_FAILED,
                                  "%s cannot be bound: %s; name a free port and an address of this host", own[i],
                                  strerror(error));
        text_append(c->text, sizeof c->text, "%s%s %s", i > 0 ? ", " : "", own[i],
                    error == 0 ? "is free" : "is in use");
    }
    if (runs) text_append(c->text, sizeof c->text, " (the node is running)");

    for (uint32_t i = 0; i < 2 * o->node.member_count; i++) {
        const struct node_member_options *member = &o->node.members[i / 2];
        struct addrinfo *found = checker_resolve(c, i % 2 == 0 ? member->peer : member->client);
        if (found == NULL) return CHECK_WARNING; /* the name may appear when that member starts */
        freeaddrinfo(found);
    }
    return CHECK_OK;
}

/* --- directories and disk --- */

/* Check that the node can use or create the directory. `ret_place` receives the directory if it exists, and
 * otherwise its parent. */
static enum check_result checker_find_place(struct checker *c, const char *folder, char ret_place[4096])
{
    char copy[4096], inside[4096 + 2];
    bool is_missing = access(folder, F_OK) != 0 && errno == ENOENT;
    snprintf(copy, sizeof copy, "%s", folder);
    snprintf(ret_place, 4096, "%s", is_missing ? dirname(copy) : folder);
    snprintf(inside, sizeof inside, "%s/.", ret_place);

    if (folder_check_owner(folder, c->text, sizeof c->text) != 0) return CHECK_FAILED;
    if (folder_check_mount(folder, c->text, sizeof c->text) != 0) return CHECK_FAILED;
    if (access(inside, W_OK) == 0) return CHECK_OK;
    return checker_report(c, CHECK_FAILED,
                          "%s cannot be written: %s; make it a directory that the node's user may write", ret_place,
                          strerror(errno));
}

static bool folder_has(const char *folder, const char *name)
{
    char path[4096 + 16];
    snprintf(path, sizeof path, "%s/%s", folder, name);
    return access(path, F_OK) == 0;
}

static const char *journal_folder(const struct node_options *o)
{
    return o->journal_directory[0] != 0 ? o->journal_directory : o->data_directory;
}

/* Check that the member's files exist and its ring is large enough (R10). The node may be running, so the ring is
 * compared with the configuration at the time this member joined. */
static enum check_result checker_fits_member(struct checker *c, const struct identity *identity)
{
    const struct node_options *o = &c->options.node;
    const struct configuration *first =
        identity->joined.index != 0 ? &identity->joined.configuration : &identity->bootstrap.configuration;
    uint64_t ring_bytes_min = RING_PER_UNCOMMITTED * first->uncommitted_bytes_max;

    if (!folder_has(o->data_directory, "data.mdb"))
        return checker_report(
            c, CHECK_FAILED,
            "%s has no data.mdb; unless the node is in its first start, run 'lockstep inspect --verify'",
            o->data_directory);
    if (!folder_has(journal_folder(o), "journal"))
        return checker_report(c, CHECK_FAILED,
                              "there is no journal in %s; mount its disk, or stop the node and move its journal there",
                              journal_folder(o));
    if (o->ring_bytes < ring_bytes_min)
        return checker_report(c, CHECK_FAILED, "the members agreed on rings of at least %s; raise limits.ring again",
                              text_write_bytes(ring_bytes_min).text);
    return CHECK_OK;
}

/* Predict what a start makes of the stored data. The advice is left to `inspect`, which holds the lock. */
static enum check_result checker_read_data(struct checker *c, const struct identity *identity)
{
    const struct node_options *o = &c->options.node;
    const enum config_data data = config_data_examine(o->data_directory, journal_folder(o), identity);
    if (data == CONFIG_DATA_NO_ISSUE) return CHECK_OK;

    if (data == CONFIG_DATA_REPAIRABLE)
        return checker_report(c, CHECK_WARNING,
                              "%s has corrupt log entries, which the node must fetch from other members; run 'lockstep "
                              "inspect --verify'",
                              o->data_directory);
    if (data == CONFIG_DATA_YIELDED)
        return checker_report(
            c, CHECK_FAILED, "%s has yielded to another incarnation of its cluster; 'lockstep serve' shows the choices",
            o->data_directory);
    return checker_report(c, CHECK_FAILED, "the node would reject the data in %s; run 'lockstep inspect --verify'",
                          o->data_directory);
}

/* Check that this release supports the directory's format level (U9). Other errors in `boot` are found later. */
static enum check_result checker_fits_level(struct checker *c)
{
    const char *directory = c->options.node.data_directory;
    struct boot boot;
    int rc = boot_read(disk_posix(), directory, &boot);
    const struct format_levels supported = {FORMAT_LEVEL_OLDEST, FORMAT_LEVEL};
    if (rc == 0 && format_levels_have(supported, boot.format_level)) return CHECK_OK;
    if (rc != 0 && rc != LOCKSTEP_EVERSION) return CHECK_OK;

    return checker_report(c, CHECK_FAILED, "data directory %s: its cluster %s", directory,
                          format_refusal(rc == 0 ? boot.format_level : boot.version).text);
}

/* Check that the data and journal directories are usable, and that any existing data belongs to this node and fits
 * the configuration. */
static enum check_result config_check_directory(struct checker *c)
{
    static struct identity identity; /* large */
    const struct node_options *o = &c->options.node;
    char place[4096];

    if (checker_find_place(c, o->data_directory, place) != CHECK_OK) return CHECK_FAILED;
    if (o->journal_directory[0] != 0 && checker_find_place(c, o->journal_directory, place) != CHECK_OK)
        return CHECK_FAILED;
    memcpy(c->journal_place, place, sizeof place);

    int rc = folders_check_writers(&c->options, c->text, sizeof c->text);
    if (rc == 0)
        rc = identity_peek(disk_posix(), o->data_directory, o->members[o->self].name, &identity, c->text,
                           sizeof c->text);
    if (rc != 0) return CHECK_FAILED;
    if (checker_fits_level(c) != CHECK_OK) return CHECK_FAILED;

    if (identity.state == IDENTITY_FRESH) return checker_report(c, CHECK_OK, "%s has no data yet", o->data_directory);
    if (o->plugin != NULL && node_check_bootstrap(o, &identity.bootstrap, c->text, sizeof c->text) != 0)
        return CHECK_FAILED;
    if (identity.state == IDENTITY_COMPLETE && checker_fits_member(c, &identity) != CHECK_OK) return CHECK_FAILED;

    const bool is_stopped_member = identity.state == IDENTITY_COMPLETE && !directory_is_in_use(o->data_directory);
    const enum check_result data = is_stopped_member ? checker_read_data(c, &identity) : CHECK_OK;
    if (data != CHECK_OK) return data;

    return checker_report(c, CHECK_OK, "%s belongs to %s of cluster %s", o->data_directory, identity.name,
                          identity.bootstrap.cluster);
}

/* Check the free space and the flush latency of the journal's disk. config_check_directory() must have run first. */
static enum check_result config_check_disk(struct checker *c)
{
    const struct node_options *o = &c->options.node;
    uint64_t took_ns[CHECK_FLUSHES];
    struct statfs disk;
    if (statfs(c->journal_place, &disk) != 0) return checker_report(c, CHECK_SKIPPED, "needs the directory");

    uint64_t free_bytes = disk.f_bavail * (uint64_t)disk.f_frsize;
    if (free_bytes < o->journal_bytes && !folder_has(journal_folder(o), "journal"))
        return checker_report(c, CHECK_FAILED,
                              "%s are free, and the journal needs %s; free space, or lower limits.ring",
                              show_bytes(free_bytes), show_bytes(o->journal_bytes));
    if (disk.f_type == TMPFS_MAGIC && o->level == DURABILITY_LEVEL_FSYNC)
        return checker_report(c, CHECK_WARNING,
                              "%s is in memory (tmpfs), so flushes are not durable; choose a directory on a disk",
                              c->journal_place);

    int error = folder_time_flushes(c->journal_place, took_ns, CHECK_FLUSHES);
    if (error != 0)
        return checker_report(c, CHECK_FAILED, "a file in %s cannot be written: %s; check the disk", c->journal_place,
                              strerror(error));

    uint64_t p99_ns = took_ns[CHECK_FLUSHES * 99 / 100 - 1];
    bool is_slow = p99_ns > CHECK_FLUSH_MS_MAX * UINT64_C(1000000) && o->level == DURABILITY_LEVEL_FSYNC;
    return checker_report(c, is_slow ? CHECK_WARNING : CHECK_OK, "%s free, %d flushes: median %s, p99 %s%s",
                          show_bytes(free_bytes), CHECK_FLUSHES, show_duration(took_ns[CHECK_FLUSHES / 2]),
                          show_duration(p99_ns),
                          is_slow ? "; every command waits for a flush: see what else uses this disk" : "");
}

static enum check_result config_check_memory(struct checker *c)
{
    static const enum check_result results[] = {
        [MEMORY_FITS] = CHECK_OK, [MEMORY_TIGHT] = CHECK_WARNING, [MEMORY_TOO_SMALL] = CHECK_FAILED};
    const struct memory_plan plan = memory_plan_make(&c->options);

    return checker_report(c, results[plan.fit], "%s", plan.text);
}

/* --- certificates --- */

/* Load the certificates as the node would, and warn if the node's certificate or the CA expires soon. */
static enum check_result config_check_certificates(struct checker *c)
{
    struct credentials *credentials = NULL;
    if (credentials_open(&c->options, &credentials, c->text, sizeof c->text) != 0) return CHECK_FAILED;
    if (credentials == NULL && c->options.insecure)
        return checker_report(
            c, CHECK_WARNING,
            "none, so anybody who reaches the node controls the cluster; see 'lockstep help cert ca'");
    if (credentials == NULL) return checker_report(c, CHECK_OK, "none are needed on loopback addresses");

    const struct tls_policy *tls = credentials_policy(credentials);
    bool is_near = time(NULL) >= tls->warn_s || time(NULL) >= tls->ca_warn_s;
    bool ca_ends_first = is_near ? tls->ca_warn_s < tls->warn_s : tls->ca_expires_s < tls->expires_s;
    int64_t ends_s = ca_ends_first ? tls->ca_expires_s : tls->expires_s;
    credentials_close(credentials);

    if (!is_near) return checker_report(c, CHECK_OK, "valid until %s", certificate_date(ends_s).text);
    return checker_report(c, CHECK_WARNING, "valid only until %s; see 'lockstep help cert %s'",
                          certificate_date(ends_s).text, ca_ends_first ? "ca" : "node");
}

/* --- permissions --- */

/* Whether two clients look like instances of one gateway. */
static bool checker_are_equal_proxies(const struct access_row *one, const struct access_row *other)
{
    if (!one->is_proxy || !other->is_proxy || one->limited_count != other->limited_count) return false;

    for (unsigned i = 0; i < one->limited_count; i++)
        if (strcmp(one->limited[i], other->limited[i]) != 0) return false;
    return true;
}

static enum check_result checker_compare_proxies(struct checker *c, const struct access *access)
{
    const struct access_row *end = access->rows + access->count;
    for (const struct access_row *one = access->rows; one < end; one++)
        for (const struct access_row *other = one + 1; other < end; other++)
            if (checker_are_equal_proxies(one, other))
                return checker_report(c, CHECK_WARNING,
                                      "the proxies %s and %s have equal permissions, and a caller's retry with its own "
                                      "idempotency key is applied once through each; give all instances of a gateway "
                                      "one name (docs/security.md)",
                                      one->name, other->name);

    return checker_report(c, CHECK_OK, "%zu client%s", access->count, access->count == 1 ? "" : "s");
}

/* The check of the certificates has already reported any error in [access]. */
static enum check_result config_check_access(struct checker *c)
{
    if (!c->options.tls.on) return checker_report(c, CHECK_OK, "applies only with certificates");

    struct access access = {0};
    struct config *config = NULL;
    struct config_error error;
    const bool is_read =
        config_read(c->options.config_path, &config, &error) == 0 && access_read(&access, config, &error) == 0;
    const enum check_result result =
        is_read ? checker_compare_proxies(c, &access) : checker_report(c, CHECK_SKIPPED, "needs a valid [access]");

    access_close(&access);
    config_close(config);
    return result;
}

/* --- config check --- */

/* Check the plugin before the certificates: it runs in a fork of this process, which must not hold a private key
 * yet. */
static const struct {
    const char *name;
    enum check_result (*run)(struct checker *c);
} checks[] = {
    {"file", config_check_file},
    {"machine", config_check_machine},
    {"addresses", config_check_addresses},
    {"directory", config_check_directory},
    {"certificates", config_check_certificates},
    {"access", config_check_access},
    {"disk", config_check_disk},
    {"memory", config_check_memory},
};

/* Add the result to `output`, or print it as text if `output` is NULL. */
static void config_check_print(Output__Checks *output, const char *name, enum check_result result, char *text)
{
    static const char *const results[] = {"ok", "warning", "failed", "skipped"};
    const struct text_error parts = text_split_error(text);
    text[parts.problem_bytes] = 0;
    if (output != NULL) {
        OUTPUT_ADD(output, checks,
                   OUTPUT(Check, .name = name, .result = results[result], .text = text, .advice = parts.advice));
    } else {
        char label[CHECK_TEXT_COLUMN];
        snprintf(label, sizeof label, "%-12s  %s", name, results[result]);
        prose_print_beside(label, CHECK_TEXT_COLUMN, text);
        if (parts.advice[0] != 0) prose_print_beside("", CHECK_TEXT_COLUMN + 2, parts.advice);
    }
    fflush(stdout); /* the next check may fork, or take long */
}

/* --- config check --show --- */

static void config_value_json(void *context, const char *key, const char *value, const char *origin)
{
    Output__Settings *output = context;
    OUTPUT_ADD(output, settings, OUTPUT(Setting, .key = key, .value = value, .origin = origin));
}

static void config_show_json(const struct server_options *options, const struct access *access)
{
    Output__Settings *output =
        OUTPUT(Settings, .file = options->config_path, .node = options->node.members[options->node.self].name);
    server_values_visit(options, access, config_value_json, output);
    output_print(output);
}

static void config_show_table(const struct server_options *options, const struct access *access)
{
    struct buffer table;
    buffer_open(&table, 4 * CONFIG_BYTES_MAX);
    server_value_print(&table, "SETTING", "VALUE", "ORIGIN");
    server_values_visit(options, access, server_value_print, &table);
    fwrite(buffer_bytes(&table), 1, buffer_count(&table), stdout);
    buffer_close(&table);
}

static int config_show_run(struct cli *cli)
{
    static struct server_options options; /* large */
    struct access access = {0};
    struct config *config = NULL;
    struct config_error error = {"out of memory"};
    int code = serve_options_read(cli, &options);
    if (code != EXIT_OK) return code;

    if (config_read(options.config_path, &config, &error) != 0 || access_read(&access, config, &error) != 0)
        code = cli_fail(cli, EXIT_USAGE, cli->command->name, "", "%s", error.text);
    else if (cli->json)
        config_show_json(&options, &access);
    else
        config_show_table(&options, &access);
    access_close(&access);
    config_close(config);
    return code;
}

enum { SHOW = SERVE_DURABILITY + 1 };
static const struct cli_flag flags[] = {
    SERVE_FLAGS,
    [SHOW] = {"show", NULL, "instead of checking, print each setting with its value and origin"},
    {NULL, NULL, NULL},
};

static int config_check_run(struct cli *cli)
{
    static struct checker c; /* large */
    if (cli->values[SERVE_CONFIG] == NULL && cli_reject_ignored_file(cli, "name the file with --config") != EXIT_OK)
        return EXIT_USAGE;
    if (cli->values[SHOW] != NULL) return config_show_run(cli);

    int code = serve_options_read(cli, &c.options);
    if (code != EXIT_OK) return code;

    Output__Checks *output = cli->json ? OUTPUT(Checks, .n_checks = 0) : NULL;
    for (size_t i = 0; i < sizeof checks / sizeof checks[0]; i++) {
        c.text[0] = 0;
        enum check_result result = checks[i].run(&c);
        config_check_print(output, checks[i].name, result, c.text);
        if (result == CHECK_FAILED) code = EXIT_USAGE;
    }

    free(c.plugin.file.bytes);
    if (output != NULL) output_print(output);
    return code;
}

const struct command command_config_check = {
    .name = "config check",
    .group = HELP_GROUP_SETUP,
    .text = "check that a node could start, without changing anything",
    .details = "Validates the configuration file, plugin, addresses, memory limit, certificates, permissions, and "
               "the data directory with its format level. It also measures the latency of 100 flushes on the "
               "journal's disk.\n"
               "Run the command on the node's host, as the node's user. You can safely do so while the node is "
               "running.\n"
               "  lockstep config check --config /etc/lockstep/lockstep.toml --node n1\n"
               "Exit status: 2 if a check fails. Warnings do not affect the exit status.\n",
    .overrides = true,
    .flags = flags,
    .run = config_check_run,
};
