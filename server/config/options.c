/* SPDX-License-Identifier: Apache-2.0 */
/* options.c - reads and validates a node's configuration from the file, the environment and the flags.
 * Thread: the main thread, before any other starts. Owns: nothing that outlives the call.
 *
 * For each key, flags override the environment, which overrides the file. Each value remembers its source, so that
 * every error can point to a location. Nothing is created and no host name is resolved here, so an error has no side
 * effects. All nodes use the same file, and relative paths start at the file's directory.
 *
 * The table `settings` drives almost everything. Every source converts a value to text and calls setting_apply(),
 * which parses the text into the row's field of struct server_options. Checks that involve several settings run
 * afterwards. Start reading at server_options_read(), at the end of the file. */
#include "base/buffer.h"
#include "base/dial.h"
#include "server/api/port/access.h"
#include "server/server.h"

#include <ctype.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/resource.h>

#include "base/assert.h"
#include "base/config.h"
#include "base/slice.h"
#include "base/text.h"
#include "lockstep/errors.h"
#include "server/host/system.h"
#include "transport/tcp/tcp.h"

enum kind {
    KIND_TEXT,
    KIND_NAME,
    KIND_ADDRESS,
    KIND_LIST, /* stored as a text with commas */
    KIND_LEVEL,
    KIND_BYTES,
    KIND_DURATION,
    KIND_COUNT,
    KIND_SWITCH,
    KIND_AUTO,
    KIND_ON_FAULT,
    KIND_TLS_MODE,
};

enum { CHOICES_MAX = 4 };

/* The syntax of enumerated and numeric settings. */
static const struct {
    const char *words[CHOICES_MAX]; /* of a choice, by the number that is stored */
    const char *form;
    bool (*parse)(const char *text, uint64_t *ret); /* of a number */
} kinds[] = {
    [KIND_LIST] = {.form = "a list of strings, such as [\"one\", \"two\"]"},
    [KIND_BYTES] = {.form = TEXT_BYTES_FORM, .parse = text_parse_bytes},
    [KIND_DURATION] = {.form = TEXT_DURATION_FORM, .parse = text_parse_duration},
    [KIND_COUNT] = {.form = "a whole number, such as 10000", .parse = text_parse_u64},
    [KIND_LEVEL] = {.form = "\"fsync\" or \"os\"",
                    .words = {[DURABILITY_LEVEL_FSYNC] = "fsync", [DURABILITY_LEVEL_OS] = "os"}},
    [KIND_SWITCH] = {.form = "true or false", .words = {"false", "true"}},
    [KIND_AUTO] = {.form = "\"auto\" or \"off\"", .words = {"off", "auto"}},
    [KIND_ON_FAULT] = {.form = "\"stop\" or \"skip\"", .words = {"skip", "stop"}},
    [KIND_TLS_MODE] = {.form = "\"accept\", \"prefer\" or \"require\"",
                       .words = {[TLS_ACCEPT] = "accept", [TLS_PREFER] = "prefer", [TLS_REQUIRE] = "require"}},
};

/* A row of the table below. The row is all that a setting needs besides its field in struct server_options: the key in
 * the file, the flag, the variable, the check, `config check --show`, completion and the manual come from the row. */
struct setting {
    const char *key; /* TABLE.KEY, or KEY before the first table */
    enum kind kind;
    size_t offset, field_bytes; /* FIELD(): where the value is stored. A text, a bool, or a number of 4 or 8 bytes */
    uint64_t min, max;          /* of a number */
    const char *default_value;  /* as written in the file; NULL = none, or not a constant */
    const char *text;           /* for the manual; NULL = users never see the setting */
    bool is_required, is_power_of_two;
    bool is_of_node; /* the key is in [node.NAME], and its value is a string */
};

#define FIELD(member) .offset = offsetof(struct server_options, member), sizeof(((struct server_options *)NULL)->member)

#define KIB ((uint64_t)1 << 10)
#define MIB ((uint64_t)1 << 20)
#define TIB ((uint64_t)1 << 40)
#define MS  UINT64_C(1000000)

/* Settings of one TOML table must be adjacent. The manual lists them in this order. */
static const struct setting settings[] = {
    {"cluster", KIND_NAME, FIELD(node.cluster), 0, 0, NULL,
     "The name of the cluster, which must be the same on all nodes. Required.", .is_required = true},
    {"machine", KIND_TEXT, FIELD(machine), 0, 0, NULL,
     "The state machine to run: the name of an installed plugin, such as kv, or the path of a shared object. Required.",
     .is_required = true},
    {"durability", KIND_LEVEL, FIELD(node.level), 0, 0, "fsync",
     "Determines when a member acknowledges a command. With fsync, the command is first flushed to disk. With os, it "
     "is only written to the page cache, so you must replace a node after its host crashes. You cannot change this "
     "setting after the cluster is bootstrapped."},
    {"insecure", KIND_SWITCH, FIELD(insecure), 0, 1, "false",
     "Allows listening on non-loopback addresses without [tls]. Anyone who can reach these addresses then controls the "
     "cluster."},
    {"allow_users", KIND_LIST, FIELD(allow_users), 0, 0, "",
     "A list of the users of this host, by name or id, that may use a node with neither [tls] nor insecure, besides "
     "root and the node's user. All others can only monitor the node. \"*\" admits every user. In a flag or a "
     "variable, separate the users with commas."},
    {"allow_hosts", KIND_LIST, FIELD(allow_hosts), 0, 0, "",
     "A list of the host names by which plaintext HTTP clients and browsers may address a node, besides IP addresses, "
     "local names and the names of the members. This prevents DNS rebinding. A name may contain the wildcard *. In a "
     "flag or a variable, separate the names with commas."},
    {"check_file_modes", KIND_SWITCH, FIELD(checks_file_modes), 0, 1, "true",
     "Checks file permissions, and rejects a data directory or plugin that other users can write, and a private key "
     "that they can read. Disable this only for volumes that no other user can access."},
    {"allow_shards", KIND_SWITCH, FIELD(node.allows_shards), 0, 1, "false",
     "Allows this cluster to become a shard. The leader then opens connections to other shards, at addresses that the "
     "state machine provides."},
    {"read_only", KIND_SWITCH, FIELD(node.is_read_only), 0, 1, "false",
     "Serves queries but rejects all commands. No timers fire and no jobs are offered, so you can safely inspect a "
     "restored backup."},
    {"raft.election_timeout", KIND_DURATION, FIELD(node.election_timeout_ns), 10 * MS, 60000 * MS, "300ms",
     "How long a follower waits, at minimum, without hearing from the leader before it starts an election. The "
     "heartbeat interval is one fifth of this value. If disks or the network are slow, an election may take up to 16 "
     "times as long."},
    {"raft.lease_reads", KIND_SWITCH, FIELD(node.lease_reads), 0, 1, "false",
     "Lets the leader serve linearizable queries under a lease, which saves a round trip to a majority. This is safe "
     "only if clock rates differ by less than 5%. The value must be the same on all nodes; change it only while all "
     "nodes are stopped."},
    {"raft.trusted_peers", KIND_TEXT, FIELD(node.trusted_peers), 0, 0, "",
     "A comma-separated list of nodes to accept as leader, even if this node's configuration file omits them or its "
     "log records their removal. Set this for a single start, and only when 'lockstep status' recommends it."},
    {"raft.confirm_move", KIND_TEXT, FIELD(node.confirm_move), 0, 0, "",
     "Confirms that a majority of the nodes has moved to the addresses in this file, and that nothing runs at the old "
     "ones. 'lockstep status' shows the value. Never set this for a copy of a cluster, and remove it after the move."},
    {"limits.command", KIND_BYTES, FIELD(node.command_bytes_max), KIB, ENTRY_BYTES_MAX - KIB, "1600KiB",
     "The maximum size of a command. It must be less than a quarter of limits.ring. A member with a smaller ring can "
     "lower the effective limit for the whole cluster."},
    {"limits.ring", KIND_BYTES, FIELD(node.ring_bytes), 8 * MIB, TIB / 4, "64MiB",
     "The size of the in-memory ring buffer for recent log entries. The smallest ring in the cluster limits the amount "
     "of uncommitted data. The journal uses four times this size on disk, and the watch history up to half of this "
     "size in memory.",
     .is_power_of_two = true},
    {"limits.connections", KIND_COUNT, FIELD(connections_max), 1, 1000000, "10000",
     "The maximum number of concurrent client connections. If the memory limit or the open file limit is too low for "
     "this number, the node uses a lower one and logs it at startup."},
    {"limits.client_quota", KIND_COUNT, FIELD(client_quota_percent), 1, 100, "25",
     "The percentage of the node's capacity that a single client may use. If neither [tls] nor insecure is set, all "
     "clients are local, and the default is 100."},
    {"storage.journal_dir", KIND_TEXT, FIELD(node.journal_directory), 0, 0, "",
     "A separate directory for the journal (the write-ahead log), for example on a faster disk. Each node creates a "
     "subdirectory with its own name. By default, the journal is in the data directory."},
    {"storage.memtable", KIND_BYTES, FIELD(node.memtable_bytes), 4 * KIB, 64 * TIB, "64MiB",
     "A managed state machine keeps this much of its changes in memory before the node flushes them to an SSTable. "
     "A smaller state stays entirely in memory. The default is at most a sixteenth of the node's memory limit, and an "
     "eighth of runner.memory."},
    {"storage.snapshot_after", KIND_BYTES, FIELD(node.snapshot_after_bytes), 4 * KIB, 64 * TIB, "256MiB",
     "Triggers a snapshot when the log has grown by this size, or by four times the size of the last snapshot, "
     "whichever is larger. Log compaction retains a quarter of this amount before the snapshot."},
    {"storage.snapshot_age", KIND_DURATION, FIELD(node.snapshot_age_ns), 1000 * MS, UINT64_C(365) * 86400000 * MS,
     "24h",
     "Triggers a snapshot once the last one has reached this age, unless no log entry has followed it. Log compaction "
     "removes the entries of this age that a snapshot covers. Deleted data is also erased from the SSTables once in "
     "each such period."},
    {"storage.snapshot_work", KIND_DURATION, FIELD(node.snapshot_work_ns), 10 * MS, 86400000 * MS, "2s",
     "Triggers a snapshot after this much time spent applying commands, or four times the duration of the last "
     "snapshot, whichever is longer. This is roughly how long the state machine may have to replay the log after a "
     "restart."},
    {"transport.shared_memory", KIND_AUTO, FIELD(shared_memory), 0, 1, "auto",
     "With auto, members that run on the same host as the same user replicate through shared memory. With off, all "
     "members use TCP."},
    {"transport.busy_poll", KIND_DURATION, FIELD(busy_poll_ns), 0, 100 * MS, "0s",
     "While commands or queries arrive at most this far apart, the node and its state machine poll for the next one "
     "instead of sleeping. A value such as 600us lowers latency if all members share an otherwise idle host and "
     "durability is os. It keeps up to two CPUs per node busy, and raises latency on a busy host. A node with a single "
     "CPU or a CPU quota logs a warning and does not poll. 0s disables polling."},
    {"runner.call_timeout", KIND_DURATION, FIELD(node.call_timeout_ns), 1000 * MS, 86400000 * MS, "30s",
     "The maximum duration of a single call into the state machine. When a call takes longer, the node kills and "
     "restarts the state machine process. Set this higher than the duration of your slowest command."},
    {"runner.memory", KIND_BYTES, FIELD(node.memory_bytes), 16 * MIB, 64 * TIB, "64TiB",
     "The memory limit of the state machine, above which malloc() fails. The default is effectively unlimited. The "
     "limit is raised, up to twice this value, during startup, during snapshots, and after a fault."},
    {"runner.confinement", KIND_AUTO, FIELD(confines), 0, 1, "auto",
     "Controls the sandbox of the state machine process. With auto, the process is denied access to files, the network "
     "and other processes, as far as the kernel supports this. With off, it has the same privileges as the node."},
    {"runner.on_fault", KIND_ON_FAULT, FIELD(node.stops_on_fault), 0, 1, "skip",
     "How to handle a command that crashes or hangs the state machine. With skip, all replicas skip the command. With "
     "stop, the state machine stays halted until an operator intervenes. The leader's value applies."},
    {"runner.stuck_after", KIND_DURATION, FIELD(node.stuck_after_ns), 1000 * MS, 365 * (86400000 * MS), "5m",
     "The age at which an unfinished job or an undelivered message is reported as a problem, and the time for which a "
     "backfill may make no progress. Set this higher than the duration of your longest job."},
    {"tls.ca", KIND_TEXT, FIELD(tls.ca), 0, 0, "tls/ca.pem",
     "The path of the PEM file with the trusted CA certificates. TLS is enabled if the [tls] table is present, even if "
     "it is empty, or if any of its keys is set."},
    {"tls.certificate", KIND_TEXT, FIELD(tls.certificate), 0, 0, "tls/{node}.pem",
     "The path of this node's certificate, which is reloaded automatically when it changes. In all [tls] paths, {node} "
     "is replaced by the node's name."},
    {"tls.key", KIND_TEXT, FIELD(tls.key), 0, 0, "tls/{node}.key", "The path of the private key for tls.certificate."},
    {"tls.crl", KIND_TEXT, FIELD(tls.crl), 0, 0, "tls/ca.crl",
     "The path of the certificate revocation list (CRL). If you set this key, the file must exist. Otherwise the node "
     "uses ca.crl in the directory of tls.ca, if present."},
    {"tls.relay_certificate", KIND_TEXT, FIELD(tls.relay_certificate), 0, 0, "tls/relay.pem",
     "The path of the client certificate with which a shard connects to other shards. Every shard must grant this "
     "client the read, write and shard permissions. Not needed without sharding."},
    {"tls.relay_key", KIND_TEXT, FIELD(tls.relay_key), 0, 0, "tls/relay.key",
     "The path of the private key for tls.relay_certificate."},
    {"tls.peers", KIND_TLS_MODE, FIELD(tls.peers), 0, 0, "require",
     "Whether connections between members require mutual TLS. The modes accept and prefer also allow plaintext; use "
     "them only while enabling TLS in a running cluster."},
    {"tls.clients", KIND_TLS_MODE, FIELD(tls.clients), 0, 0, "require",
     "Whether client connections require mutual TLS. The modes accept and prefer also allow plaintext; use them only "
     "while enabling TLS in a running cluster."},

    /* Test-only settings have no description. derived_apply() fills in those without a default. */
    {"testing.heartbeat", KIND_DURATION, FIELD(node.heartbeat_ns), MS, 30000 * MS, NULL, NULL},
    {"testing.events", KIND_BYTES, FIELD(node.events_bytes), 64 * KIB, TIB, NULL, NULL, .is_power_of_two = true},
    {"testing.map", KIND_BYTES, FIELD(node.map_bytes), TIB / 64, 64 * TIB, NULL, NULL},
    {"testing.memory", KIND_BYTES, FIELD(memory_limit_bytes), MIB, 64 * TIB, NULL, NULL},
    {"testing.sessions", KIND_COUNT, FIELD(node.sessions.sessions_max), 1, SESSIONS_MAX, "65536", NULL},
    {"testing.session_expiry", KIND_DURATION, FIELD(node.sessions.expiry_ns), 100 * MS, 86400000 * MS, "60s", NULL},
    {"testing.window", KIND_COUNT, FIELD(window_min), 1, 65536, "1", NULL},
    {"testing.keys", KIND_COUNT, FIELD(node.sessions.keys_max), 1, KEYS_MAX, "1048576", NULL},
    {"data", KIND_TEXT, FIELD(node.data_directory), 0, 0, NULL,
     "The node's data directory. The default is $STATE_DIRECTORY, which the systemd unit sets.", .is_of_node = true},
    {"listen_client", KIND_ADDRESS, FIELD(listen_client), 0, 0, NULL,
     "The address to listen on for client connections, such as 0.0.0.0:7401. The default is the value of client.",
     .is_of_node = true},
    {"listen_peer", KIND_ADDRESS, FIELD(listen_peer), 0, 0, NULL,
     "The address to listen on for connections from other members. The default is the value of peer.",
     .is_of_node = true},
    {"listen_monitor", KIND_ADDRESS, FIELD(listen_monitor), 0, 0, NULL,
     "The address of an optional monitoring port, which serves only the dashboard, the metrics and the health probes, "
     "without TLS or authentication. Disabled by default.",
     .is_of_node = true},
};
enum { SETTINGS = sizeof settings / sizeof settings[0] };
static_assert(RAFT_MEMBERS_MAX == 16, "an error message states this number");
static_assert((int)SETTINGS <= SERVER_SETTINGS_MAX, "each setting has an origin");

/* The number of the row that fills this member of struct server_options. */
#define SETTING(member) setting_number(offsetof(struct server_options, member))

static unsigned setting_number(size_t offset)
{
    for (unsigned i = 0; i < SETTINGS; i++)
        if (settings[i].offset == offset) return i;
    lk_unreachable();
}

/* Limits that no setting changes. */
enum { PROPOSALS_MAX = 65536, QUERIES_MAX = CHANNEL_TAGS_MAX, SESSION_REPLIES_BYTES = 64 << 20 };

/* The kinds of sources, in order of increasing precedence. */
enum origin { ORIGIN_DEFAULT, ORIGIN_FILE, ORIGIN_ENVIRONMENT, ORIGIN_FLAG };

struct source {
    enum origin origin;
    const char *key;           /* for ENVIRONMENT and FLAG */
    struct config_place place; /* for FILE */
};

/* The state of one reading of the configuration. */
struct reader {
    const struct config *config;
    struct server_options *options;
    struct source sources[SETTINGS]; /* where each setting's current value came from */
    struct source client[RAFT_MEMBERS_MAX], peer[RAFT_MEMBERS_MAX];
    const struct config_value *nodes[RAFT_MEMBERS_MAX]; /* each member's [node.NAME] table */
    char *why;
};

/* Convert limits.ring to LOCKSTEP_LIMITS_RING. An uppercase key is already a variable name. */
static void environment_name(const char *key, char ret[64])
{
    int at = isupper((unsigned char)*key) ? 0 : snprintf(ret, 64, "LOCKSTEP_");
    for (; *key != 0; key++) ret[at++] = *key == '.' ? '_' : (char)toupper((unsigned char)*key);
    ret[at] = 0;
}

/* Write `source: problem; advice` to reader->why. Always returns EINVAL. */
__attribute__((format(printf, 3, 4))) static int complain(struct reader *reader, const struct source *source,
                                                          const char *format, ...)
{
    char text[SERVER_WHY_BYTES_MAX - 128], name[64];
    struct config_error error;
    va_list arguments;

    va_start(arguments, format);
    (void)vsnprintf(text, sizeof text, format, arguments);
    va_end(arguments);

    if (source->origin == ORIGIN_FILE) {
        (void)config_complain(reader->config, source->place, &error, "%s", text);
        return text_fail(LOCKSTEP_EINVAL, reader->why, SERVER_WHY_BYTES_MAX, "%s", error.text);
    }
    if (source->origin == ORIGIN_FLAG)
        return text_fail(LOCKSTEP_EINVAL, reader->why, SERVER_WHY_BYTES_MAX, "--%s: %s", source->key, text);

    if (source->origin == ORIGIN_ENVIRONMENT) environment_name(source->key, name);
    /* If a default conflicts with another value, the user can set both in the file. */
    return text_fail(LOCKSTEP_EINVAL, reader->why, SERVER_WHY_BYTES_MAX, "%s: %s",
                     source->origin == ORIGIN_DEFAULT ? config_name(reader->config) : name, text);
}

static const struct source whole_file = {.origin = ORIGIN_DEFAULT};

static struct source source_in_file(struct config_place place)
{
    return (struct source){.origin = ORIGIN_FILE, .place = place};
}

/* --- one value --- */

static bool setting_is_text(const struct setting *setting)
{
    return setting->kind == KIND_TEXT || setting->kind == KIND_NAME || setting->kind == KIND_ADDRESS ||
           setting->kind == KIND_LIST;
}

static bool setting_is_number(const struct setting *setting)
{
    return kinds[setting->kind].parse != NULL;
}

/* Format a number in the largest unit that divides the number evenly. */
static struct text_bytes number_write(enum kind kind, uint64_t value)
{
    static const struct {
        const char *name;
        uint64_t factor;
    } durations[] = {{"h", 3600000 * MS}, {"s", 1000 * MS}, {"ms", MS}, {"us", 1000}, {"ns", 1}};
    struct text_bytes ret;
    size_t i = value == 0 ? 1 : 0; /* 0s, not 0h */

    if (kind == KIND_BYTES) return text_write_bytes(value);
    if (kind == KIND_COUNT) {
        (void)snprintf(ret.text, sizeof ret.text, "%llu", (unsigned long long)value);
    } else {
        while (value % durations[i].factor != 0) i++;
        (void)snprintf(ret.text, sizeof ret.text, "%llu%s", (unsigned long long)(value / durations[i].factor),
                       durations[i].name);
    }
    return ret;
}

static int address_check(struct reader *reader, const struct source *source, const char *key, const char *text)
{
    char host[256], port[8];
    if (!dial_address_split(text, host, port))
        return complain(reader, source, "%s is \"%s\"; write HOST:PORT, such as \"127.0.0.1:7401\" or \"[::1]:7401\"",
                        key, text);
    if (strtoul(port, NULL, 10) == 0)
        return complain(reader, source, "%s has port 0; write the port that others can connect to", key);
    return 0;
}

static int text_store(struct reader *reader, const struct source *source, const char *key, const char *text, void *to,
                      size_t capacity)
{
    if (strlen(text) >= capacity)
        return complain(reader, source, "%s is longer than %zu bytes; shorten it", key, capacity - 1);
    memcpy(to, text, strlen(text) + 1);
    return 0;
}

/* Load a number, or the index of a choice. */
static uint64_t setting_load(const struct setting *setting, const struct server_options *options)
{
    const void *at = (const uint8_t *)options + setting->offset;
    if (setting->field_bytes == sizeof(bool)) return *(const bool *)at;
    return setting->field_bytes == sizeof(uint32_t) ? *(const uint32_t *)at : *(const uint64_t *)at;
}

/* Store a number in a field of the setting's width. Always returns 0. */
static int setting_store(const struct setting *setting, uint64_t number, void *to)
{
    if (setting->field_bytes == sizeof(bool))
        *(bool *)to = number != 0;
    else if (setting->field_bytes == sizeof(uint32_t))
        *(uint32_t *)to = (uint32_t)number;
    else
        *(uint64_t *)to = number;
    return 0;
}

static int number_store(struct reader *reader, const struct source *source, const struct setting *setting,
                        const char *text, void *to)
{
    uint64_t value;
    if (!kinds[setting->kind].parse(text, &value))
        return complain(reader, source, "%s is \"%s\"; write %s", setting->key, text, kinds[setting->kind].form);
    if (value < setting->min || value > setting->max)
        return complain(reader, source, "%s is %s; the valid range is %s to %s", setting->key, text,
                        number_write(setting->kind, setting->min).text, number_write(setting->kind, setting->max).text);
    return setting_store(setting, value, to);
}

static int choice_store(struct reader *reader, const struct source *source, const struct setting *setting,
                        const char *text, void *to)
{
    const char *const *words = kinds[setting->kind].words;
    for (unsigned i = 0; i < CHOICES_MAX; i++)
        if (words[i] != NULL && strcmp(text, words[i]) == 0) return setting_store(setting, i, to);
    return complain(reader, source, "%s is \"%s\"; write %s", setting->key, text, kinds[setting->kind].form);
}

/* Store a comma-separated list, without the spaces around its items. */
static int list_store(struct reader *reader, const struct source *source, const struct setting *setting,
                      const char *text, char *to)
{
    int rc = text_store(reader, source, setting->key, text, to, setting->field_bytes);
    if (rc != 0) return rc;

    to[0] = 0;
    for (struct slice rest = slice_of(text); rest.size > 0;) {
        struct slice item = slice_split(&rest, ',');
        while (slice_take(&item, " ")) continue;
        while (item.size > 0 && item.data[item.size - 1] == ' ') item.size--;

        if (item.size > 0) text_append(to, setting->field_bytes, "%s%.*s", to[0] != 0 ? "," : "", SLICE_WHOLE(item));
    }
    return 0;
}

/* Parse, validate and store the value of a setting, replacing any value of lower precedence. */
static int setting_apply(struct reader *reader, unsigned number, const char *text, struct source source)
{
    const struct setting *setting = &settings[number];
    void *to = (uint8_t *)reader->options + setting->offset;
    reader->sources[number] = source;

    if (setting_is_number(setting)) return number_store(reader, &source, setting, text, to);
    if (setting->kind == KIND_LIST) return list_store(reader, &source, setting, text, to);
    if (!setting_is_text(setting)) return choice_store(reader, &source, setting, text, to);

    if (setting->kind == KIND_NAME && !text_is_name(text))
        return complain(reader, &source, "%s is \"%s\"; " TEXT_NAME_FORM, setting->key, text);
    if (setting->kind == KIND_TEXT && *text == 0 && source.origin != ORIGIN_DEFAULT)
        return complain(reader, &source, "%s is empty; leave it out or give it a value", setting->key);

    int rc = setting->kind == KIND_ADDRESS ? address_check(reader, &source, setting->key, text) : 0;
    return rc != 0 ? rc : text_store(reader, &source, setting->key, text, to, setting->field_bytes);
}

/* --- the file --- */

/* `did you mean "x"?`, or the list of valid words. */
struct hint {
    char text[800]; /* large enough for all settings, and small enough for an error's text */
};

static const char hint_more[] = ", ...";

/* Add a word to a list. If the list is full, it ends in ", ...". */
static void hint_add(struct hint *hint, const char *separator, const char *word)
{
    size_t used = strlen(hint->text), more = sizeof hint_more - 1;
    if (used >= more && strcmp(hint->text + used - more, hint_more) == 0) return;

    /* Always leave space for the ellipsis. */
    bool fits = used + strlen(separator) + strlen(word) + more < sizeof hint->text;
    (void)snprintf(hint->text + used, sizeof hint->text - used, "%s%s", fits ? separator : hint_more, fits ? word : "");
}

/* Suggest the valid word that is closest to a misspelt one, or list all valid words if none is close. */
static struct hint hint_of(const char *word, const char *const *words, size_t count)
{
    struct hint ret = {""};
    const char *nearest = text_nearest(word, words, count, false);
    if (nearest != NULL)
        (void)snprintf(ret.text, sizeof ret.text, "did you mean \"%s\"?", nearest);
    else
        for (size_t i = 0; i < count; i++) hint_add(&ret, i == 0 ? "choose one of: " : ", ", words[i]);
    return ret;
}

/* The setting's key within this table of the file; NULL = the setting is in another table.
 * table  "" = before the first table; "node" = each [node.NAME] */
static const char *setting_key_in(const struct setting *setting, const char *table)
{
    const char *dot = strchr(setting->key, '.');
    if (dot == NULL) return strcmp(table, setting->is_of_node ? "node" : "") == 0 ? setting->key : NULL;
    size_t bytes = (size_t)(dot - setting->key);
    return strlen(table) == bytes && memcmp(table, setting->key, bytes) == 0 ? dot + 1 : NULL;
}

/* List the keys that are valid in a table, and return their number. */
static size_t keys_of(const char *table, const char *ret[SETTINGS])
{
    size_t count = 0;
    for (unsigned i = 0; i < SETTINGS; i++)
        if (setting_key_in(&settings[i], table) != NULL) ret[count++] = setting_key_in(&settings[i], table);
    return count;
}

/* Join the strings of a TOML array with commas, as a flag would have them. */
static int array_apply(struct reader *reader, unsigned number, const struct config_value *array)
{
    const struct setting *setting = &settings[number];
    const struct source source = source_in_file(array->place);
    if (array->type != CONFIG_ARRAY)
        return complain(reader, &source, "%s is %s; write %s", setting->key, config_type_name(array->type),
                        kinds[KIND_LIST].form);

    char text[2 * 4096] = ""; /* longer than any field, so that a truncated list is rejected */
    for (const struct config_value *item = array->as.children.first; item != NULL; item = item->next) {
        if (item->type != CONFIG_STRING)
            return complain(reader, &source, "%s contains %s; write %s", setting->key, config_type_name(item->type),
                            kinds[KIND_LIST].form);
        text_append(text, sizeof text, "%s,", item->as.string.data);
    }
    return setting_apply(reader, number, text, source);
}

/* Check the TOML type, and convert the value to text, so that the file, the environment and flags share one parser. */
static int value_apply(struct reader *reader, unsigned number, const struct config_value *value)
{
    const struct setting *setting = &settings[number];
    char digits[32];
    const char *text = digits;
    if (setting->kind == KIND_LIST) return array_apply(reader, number, value);

    if (setting->kind == KIND_COUNT && value->type == CONFIG_INTEGER) {
        (void)snprintf(digits, sizeof digits, "%lld", (long long)value->as.integer);
    } else if (setting->kind == KIND_SWITCH && value->type == CONFIG_BOOLEAN) {
        text = value->as.boolean ? "true" : "false";
    } else if (setting->kind != KIND_COUNT && setting->kind != KIND_SWITCH && value->type == CONFIG_STRING) {
        text = value->as.string.data;
    } else {
        const char *form = setting_is_number(setting) ? kinds[setting->kind].form : "a string";
        if (setting->kind == KIND_COUNT) form = "a whole number without quotes";
        if (setting->kind == KIND_SWITCH) form = "true or false, without quotes";
        struct source source = source_in_file(value->place);
        return complain(reader, &source, "%s is %s; write %s", setting->key, config_type_name(value->type), form);
    }

    return setting_apply(reader, number, text, source_in_file(value->place));
}

/* Read a key of a table; "" = before the first table. */
static int key_read(struct reader *reader, const char *table, const struct config_value *value)
{
    char key[128];
    (void)snprintf(key, sizeof key, "%s%s%s", table, table[0] != 0 ? "." : "", value->key);
    for (unsigned i = 0; i < SETTINGS; i++)
        if (!settings[i].is_of_node && strcmp(settings[i].key, key) == 0) return value_apply(reader, i, value);

    /* An unknown key is an error, because a misspelt setting would otherwise be ignored silently. */
    const char *keys[SETTINGS];
    const struct hint hint = hint_of(value->key, keys, keys_of(table, keys));
    const struct source source = source_in_file(value->key_place);
    if (table[0] != 0) return complain(reader, &source, "[%s] has no key \"%.64s\"; %s", table, value->key, hint.text);
    return complain(reader, &source, "there is no key \"%.64s\" before the first table; %s", value->key, hint.text);
}

/* Store the `client` or `peer` address that a member advertises. */
static int advertised_address_store(struct reader *reader, const struct config_value *value, char *to,
                                    struct source *source)
{
    const char *address = value->as.string.data;
    *source = source_in_file(value->place);

    int rc = address_check(reader, source, value->key, address);
    if (rc != 0) return rc;
    if (tcp_address_is_any(address))
        return complain(reader, source,
                        "%s is \"%s\", and nobody can connect to that; write this node's own address here, and "
                        "listen_%s = \"%s\" below it",
                        value->key, address, value->key, address);

    return text_store(reader, source, value->key, address, to, NODE_ADDRESS_BYTES_MAX);
}

/* Read one [node.NAME] table, and add the member. */
static int options_node_read(struct reader *reader, const struct config_value *table)
{
    const char *keys[SETTINGS + 3] = {"client", "peer"};
    size_t key_count = 2 + keys_of("node", keys + 2);
    keys[key_count++] = "certificate_name";
    struct node_options *node = &reader->options->node;
    struct source source = source_in_file(table->key_place);

    if (table->type != CONFIG_TABLE)
        return complain(reader, &source, "[node] has a key \"%.64s\"; a node is a table of its own: [node.NAME]",
                        table->key);
    if (!text_is_name(table->key)) return complain(reader, &source, "node name \"%.80s\"; " TEXT_NAME_FORM, table->key);
    if (node->member_count == RAFT_MEMBERS_MAX)
        return complain(reader, &source, "more than 16 nodes; a cluster has 1 to 16, usually 3 or 5");

    unsigned peer = node->member_count++;
    struct node_member_options *member = &node->members[peer];
    reader->nodes[peer] = table;
    (void)snprintf(member->name, sizeof member->name, "%s", table->key);

    for (const struct config_value *value = table->as.children.first; value != NULL; value = value->next) {
        size_t i = 0;
        while (i < key_count && strcmp(keys[i], value->key) != 0) i++;
        source = source_in_file(value->key_place);
        if (i == key_count)
            return complain(reader, &source, "[node.%s] has no key \"%.64s\"; %s", table->key, value->key,
                            hint_of(value->key, keys, key_count).text);
        if (strcmp(value->key, "certificate_name") == 0) continue; /* access.c reads this key */

        source = source_in_file(value->place);
        if (value->type != CONFIG_STRING)
            return complain(reader, &source, "%s is %s; write a string", value->key, config_type_name(value->type));

        /* own_member_select() reads `data` and the listen addresses later, and only for this node. */
        int rc = 0;
        if (strcmp(value->key, "client") == 0)
            rc = advertised_address_store(reader, value, member->client, &reader->client[peer]);
        else if (strcmp(value->key, "peer") == 0)
            rc = advertised_address_store(reader, value, member->peer, &reader->peer[peer]);
        if (rc != 0) return rc;
    }

    source = source_in_file(table->place);
    if (member->client[0] == 0)
        return complain(reader, &source, "[node.%s] has no client; write client = \"HOST:PORT\"", table->key);
    if (member->peer[0] == 0)
        return complain(reader, &source, "[node.%s] has no peer; write peer = \"HOST:PORT\"", table->key);
    return 0;
}

/* Read one top-level table of the file, or reject an unknown table. */
static int table_read(struct reader *reader, const struct config_value *table)
{
    char names[SETTINGS][32];
    const char *tables[SETTINGS + 2] = {"node"};
    size_t table_count = 1;

    /* Collect the documented tables. [testing] is accepted below, but never suggested. */
    for (unsigned i = 0; i < SETTINGS; i++) {
        if (settings[i].text == NULL || strchr(settings[i].key, '.') == NULL) continue;
        if (sscanf(settings[i].key, "%31[^.]", names[i]) != 1) continue;
        if (strcmp(names[i], tables[table_count - 1]) != 0) tables[table_count++] = names[i];
    }
    tables[table_count++] = "access";

    const struct source source = source_in_file(table->key_place);
    size_t i = 0;
    while (i < table_count && strcmp(tables[i], table->key) != 0) i++;
    if (i == table_count && strcmp(table->key, "testing") != 0)
        return complain(reader, &source, "there is no table [%.64s]; %s", table->key,
                        hint_of(table->key, tables, table_count).text);
    if (strcmp(table->key, "access") == 0) return 0; /* credentials.c reads this table */

    int rc = 0;
    for (const struct config_value *value = table->as.children.first; value != NULL && rc == 0; value = value->next)
        rc = strcmp(table->key, "node") == 0 ? options_node_read(reader, value) : key_read(reader, table->key, value);
    return rc;
}

static int file_read(struct reader *reader)
{
    const struct config_value *root = config_root(reader->config);
    int rc = 0;
    for (const struct config_value *value = root->as.children.first; value != NULL && rc == 0; value = value->next)
        rc = value->type == CONFIG_TABLE ? table_read(reader, value) : key_read(reader, "", value);
    return rc;
}

int server_file_check(const struct config *config, struct server_members *ret_members, char why[SERVER_WHY_BYTES_MAX])
{
    /* Parse into scratch options, so that checking a reloaded file cannot affect the running node. */
    struct reader reader = {.config = config, .options = calloc(1, sizeof *reader.options), .why = why};
    if (reader.options == NULL) return text_fail(LOCKSTEP_ENOMEM, why, SERVER_WHY_BYTES_MAX, "out of memory");

    int rc = file_read(&reader);
    if (rc == 0 && reader.options->node.member_count == 0)
        rc = complain(&reader, &whole_file, "the file names no nodes; write the whole file");
    if (rc == 0 && ret_members != NULL) {
        memcpy(ret_members->list, reader.options->node.members, sizeof ret_members->list);
        ret_members->count = reader.options->node.member_count;
    }

    free(reader.options);
    return rc;
}

/* --- environment and flags --- */

static bool is_overridden(const char *key, const struct server_override *overrides, size_t count)
{
    for (size_t o = 0; o < count; o++)
        if (strcmp(overrides[o].key, key) == 0) return true;
    return false;
}

/* Read the environment. A variable that a flag overrides is not checked. */
static int environment_read(struct reader *reader, const struct server_override *overrides, size_t count)
{
    for (unsigned i = 0; i < SETTINGS; i++) {
        char name[64];
        environment_name(settings[i].key, name);
        const char *text = getenv(name);
        if (text == NULL || is_overridden(settings[i].key, overrides, count)) continue;

        int rc = setting_apply(reader, i, text, (struct source){.origin = ORIGIN_ENVIRONMENT, .key = settings[i].key});
        if (rc != 0) return rc;
    }
    return 0;
}

/* Apply the command-line flags. */
static int overrides_read(struct reader *reader, const struct server_override *overrides, size_t count)
{
    for (size_t o = 0; o < count; o++) {
        const struct source source = {.origin = ORIGIN_FLAG, .key = overrides[o].key};
        const char *keys[SETTINGS];
        unsigned i = 0, key_count = 0;
        for (unsigned k = 0; k < SETTINGS; k++)
            if (settings[k].text != NULL) keys[key_count++] = settings[k].key;

        while (i < SETTINGS && strcmp(settings[i].key, overrides[o].key) != 0) i++;
        if (i == SETTINGS)
            return complain(reader, &source, "there is no such setting; %s",
                            hint_of(overrides[o].key, keys, key_count).text);

        int rc = setting_apply(reader, i, overrides[o].value, source);
        if (rc != 0) return rc;
    }
    return 0;
}

/* --- the node's own name, and checks of several settings together --- */

static struct hint member_names(const struct node_options *node)
{
    struct hint ret = {""};
    for (unsigned i = 0; i < node->member_count; i++) hint_add(&ret, i == 0 ? "" : ", ", node->members[i].name);
    return ret;
}

/* Determine which member this process runs, and apply the settings in that member's table. */
static int own_member_select(struct reader *reader, const char *name)
{
    struct node_options *node = &reader->options->node;

    if (name == NULL) name = getenv("LOCKSTEP_NODE");
    if (node->member_count == 0) return complain(reader, &whole_file, "no nodes; write a table [node.NAME] for each");
    if (name == NULL && node->member_count == 1) name = node->members[0].name;
    if (name == NULL)
        return complain(reader, &whole_file, "the file has several nodes; pass --node NAME, one of %s",
                        member_names(node).text);

    while (node->self < node->member_count && strcmp(node->members[node->self].name, name) != 0) node->self++;
    if (node->self == node->member_count)
        return complain(reader, &whole_file, "there is no [node.%.64s]; pass --node with one of %s", name,
                        member_names(node).text);

    /* The listen addresses default to the advertised ones. */
    const struct config_value *table = reader->nodes[node->self];
    struct node_member_options *self = &node->members[node->self];
    int rc = 0;
    for (unsigned i = 0; i < SETTINGS && rc == 0; i++) {
        if (!settings[i].is_of_node) continue;
        const struct config_value *value = config_find(table, settings[i].key);
        if (value != NULL)
            rc = setting_apply(reader, i, value->as.string.data, source_in_file(value->place));
        else if (i == SETTING(listen_client))
            rc = setting_apply(reader, i, self->client, reader->client[node->self]);
        else if (i == SETTING(listen_peer))
            rc = setting_apply(reader, i, self->peer, reader->peer[node->self]);
    }
    return rc;
}

/* All advertised addresses must be distinct. Member i has the numbers 2i (client) and 2i + 1 (peer). */
static int addresses_check(struct reader *reader)
{
    const struct node_options *node = &reader->options->node;
    for (unsigned a = 0; a < 2 * node->member_count; a++)
        for (unsigned b = 0; b < a; b++) {
            const struct node_member_options *one = &node->members[a / 2], *other = &node->members[b / 2];
            const char *mine = a % 2 == 0 ? one->client : one->peer;
            const char *yours = b % 2 == 0 ? other->client : other->peer;
            if (strcmp(mine, yours) != 0) continue;
            const struct source *source = a % 2 == 0 ? &reader->client[a / 2] : &reader->peer[a / 2];
            return complain(reader, source, "%s is the %s address of node %s too; give each its own", mine,
                            b % 2 == 0 ? "client" : "peer", other->name);
        }
    return 0;
}

/* Of two conflicting settings, the source to name in the error: the one with the higher precedence, which the user
 * probably set last. */
static const struct source *source_to_blame(const struct reader *reader, unsigned a, unsigned b)
{
    return reader->sources[a].origin >= reader->sources[b].origin ? &reader->sources[a] : &reader->sources[b];
}

/* The size of LMDB's map: 1 TiB, or an eighth of the address space if that is less. The map takes only address
 * space, not memory or disk space. */
static uint64_t map_bytes_of_host(void)
{
    struct rlimit limit;
    uint64_t space = (uintptr_t)&limit; /* the stack is at the top of the address space */
    if (getrlimit(RLIMIT_AS, &limit) == 0) space = MIN(space, limit.rlim_cur);
    return MIN(TIB, space / 8 / MIB * MIB);
}

/* Compute the sizes and intervals that are derived from settings. */
static void derived_apply(struct server_options *o)
{
    struct node_options *n = &o->node;

    n->entry_bytes_max = (uint32_t)MAX(2 * MIB, ENTRY_HEADER_BYTES + command_bytes(n->command_bytes_max));
    o->grpc_message_bytes_max = 2 * n->entry_bytes_max;
    n->append_inflight_bytes_max = n->ring_bytes / 4;
    n->journal_bytes = 4 * n->ring_bytes;

    /* These are zero unless a [testing] key has set them. */
    if (n->heartbeat_ns == 0 || n->heartbeat_ns >= n->election_timeout_ns) n->heartbeat_ns = n->election_timeout_ns / 5;
    if (n->events_bytes == 0) n->events_bytes = n->ring_bytes / 2;
    if (n->map_bytes == 0) n->map_bytes = map_bytes_of_host();
    if (o->memory_limit_bytes == 0) o->memory_limit_bytes = system_memory_bytes();
}

/* Under load, memtables take up to four times their nominal size. By default, keep that within a quarter of the
 * node's memory, and within half of the state machine's. */
static void memtable_default_apply(struct reader *reader)
{
    struct server_options *o = reader->options;
    if (reader->sources[SETTING(node.memtable_bytes)].origin != ORIGIN_DEFAULT) return;

    const uint64_t bytes_max = MIN(o->memory_limit_bytes / 16, o->node.memory_bytes / 8);
    o->node.memtable_bytes = MIN(o->node.memtable_bytes, bytes_max);
}

/* Check the constraints on sizes that a simple range cannot express. */
static int sizes_check(struct reader *reader)
{
    const struct server_options *o = reader->options;
    const struct node_options *n = &o->node;
    for (unsigned i = 0; i < SETTINGS; i++) {
        uint64_t value = settings[i].is_power_of_two ? setting_load(&settings[i], o) : 0;
        if ((value & (value - 1)) == 0) continue;

        const uint64_t rounded_down = (uint64_t)1 << (63 - __builtin_clzll(value));
        return complain(reader, &reader->sources[i], "%s %s is not a power of two; use %s", settings[i].key,
                        number_write(settings[i].kind, value).text, number_write(settings[i].kind, rounded_down).text);
    }

    /* Uncommitted entries may fill only a quarter of the ring, and the largest entry must fit (R10). */
    if (n->ring_bytes / 4 < n->entry_bytes_max)
        return complain(reader, source_to_blame(reader, SETTING(node.ring_bytes), SETTING(node.command_bytes_max)),
                        "limits.command %s is not below a quarter of limits.ring %s; make the ring larger",
                        text_write_bytes(n->command_bytes_max).text, text_write_bytes(n->ring_bytes).text);
    return 0;
}

/* --- paths --- */

/* Without `data`, use the first directory in the colon-separated list that systemd or the container image provides. */
static int data_default_apply(struct reader *reader)
{
    const struct source variable = {.origin = ORIGIN_ENVIRONMENT, .key = "STATE_DIRECTORY"};
    const struct config_value *table = reader->nodes[reader->options->node.self];
    const struct source source = source_in_file(table->place);
    const char *folders = getenv(variable.key);

    if (reader->sources[SETTING(node.data_directory)].origin != ORIGIN_DEFAULT) return 0;
    if (folders == NULL || folders[0] != '/')
        return complain(
            reader, &source,
            "[node.%s] has no data; write data = \"DIRECTORY\", or set STATE_DIRECTORY=/var/lib/lockstep/%s "
            "as the systemd unit does",
            table->key, table->key);

    int rc = setting_apply(reader, SETTING(node.data_directory), folders, variable);
    *strchrnul(reader->options->node.data_directory, ':') = 0;
    return rc;
}

/* Prefix a relative path with the configuration file's directory, in place. */
static int path_join(struct reader *reader, const struct source *source, char *path, size_t capacity)
{
    char joined[2 * 4096];
    if (path[0] == '/') return 0;
    (void)snprintf(joined, sizeof joined, "%s/%.4095s", reader->options->base_directory, path);
    return text_store(reader, source, "path", joined, path, capacity);
}

/* Determine the base directory, and resolve the data and journal directories against it. */
static int paths_resolve(struct reader *reader, const char *config_path)
{
    struct server_options *o = reader->options;
    struct node_options *n = &o->node;
    (void)snprintf(o->config_path, sizeof o->config_path, "%s", config_path);

    const char *slash = strrchr(config_path, '/');
    if (slash == NULL)
        (void)snprintf(o->base_directory, sizeof o->base_directory, ".");
    else if (slash == config_path)
        (void)snprintf(o->base_directory, sizeof o->base_directory, "/");
    else
        (void)snprintf(o->base_directory, sizeof o->base_directory, "%.*s", (int)(slash - config_path), config_path);

    int rc =
        path_join(reader, &reader->sources[SETTING(node.data_directory)], n->data_directory, sizeof n->data_directory);
    if (rc != 0 || n->journal_directory[0] == 0) return rc;

    /* All nodes have the same file and may share this disk, so each gets its own subdirectory. */
    char own[sizeof n->journal_directory + IDENTITY_NAME_BYTES_MAX];
    (void)snprintf(own, sizeof own, "%s/%s", n->journal_directory, n->members[n->self].name);
    rc = text_store(reader, &reader->sources[SETTING(node.journal_directory)], "storage.journal_dir", own,
                    n->journal_directory, sizeof n->journal_directory);
    if (rc != 0) return rc;
    return path_join(reader, &reader->sources[SETTING(node.journal_directory)], n->journal_directory,
                     sizeof n->journal_directory);
}

/* Replace each {node} in a [tls] path by this node's name, and resolve the path. */
static int tls_path_resolve(struct reader *reader, unsigned number)
{
    static const char mark[] = "{node}";
    const struct setting *setting = &settings[number];
    const struct node_options *node = &reader->options->node;
    char *path = (char *)reader->options + setting->offset, own[2 * 4096] = "";

    const char *rest = path;
    for (const char *at; (at = strstr(rest, mark)) != NULL; rest = at + strlen(mark))
        text_append(own, sizeof own, "%.*s%s", (int)(at - rest), rest, node->members[node->self].name);
    text_append(own, sizeof own, "%s", rest);

    int rc = text_store(reader, &reader->sources[number], setting->key, own, path, setting->field_bytes);
    return rc != 0 ? rc : path_join(reader, &reader->sources[number], path, setting->field_bytes);
}

/* Decide whether TLS is enabled, and resolve the paths of the TLS files. */
static int tls_options_finish(struct reader *reader)
{
    struct server_tls_options *tls = &reader->options->tls;
    const struct config_value *root = config_root(reader->config), *access = config_find(root, "access");

    /* Any mention of [tls] enables TLS, so that a TLS setting is never silently ignored. */
    tls->on = config_find(root, "tls") != NULL;
    for (unsigned i = 0; i < SETTINGS; i++)
        if (setting_key_in(&settings[i], "tls") != NULL) tls->on |= reader->sources[i].origin != ORIGIN_DEFAULT;
    if (!tls->on && access != NULL) {
        const struct source source = source_in_file(access->key_place);
        return complain(reader, &source,
                        "[access] has no effect without certificates that name the clients; add [tls]");
    }

    int rc = 0;
    for (unsigned i = 0; tls->on && rc == 0 && i < SETTINGS; i++)
        if (setting_key_in(&settings[i], "tls") != NULL && settings[i].kind == KIND_TEXT)
            rc = tls_path_resolve(reader, i);

    tls->needs_crl = reader->sources[SETTING(tls.crl)].origin != ORIGIN_DEFAULT;
    if (!tls->on || tls->needs_crl || rc != 0) return rc;

    /* By default, look next to the CA file, where `lockstep cert revoke` writes the list (TL6). */
    const char *slash = strrchr(tls->ca, '/');
    char beside[sizeof tls->ca + sizeof "ca.crl"] = "";
    text_append(beside, sizeof beside, "%.*sca.crl", slash != NULL ? (int)(slash + 1 - tls->ca) : 0, tls->ca);

    return text_store(reader, &reader->sources[SETTING(tls.ca)], "tls.crl", beside, tls->crl, sizeof tls->crl);
}

/* --- access without TLS --- */

/* Look up the users of allow_users. Only a node that is limited to loopback addresses can know its clients' users. */
static int allowed_users_read(struct reader *reader)
{
    struct server_options *o = reader->options;
    const struct source *source = &reader->sources[SETTING(allow_users)];

    if (o->tls.on || o->insecure) {
        o->users.admits_all = true;
        if (o->allow_users[0] == 0) return 0;
        return complain(reader, source, "allow_users has no effect with %s; remove one of them",
                        o->tls.on ? "[tls]" : "insecure");
    }

    char why[SERVER_WHY_BYTES_MAX];
    if (local_users_read(o->allow_users, &o->users, why, sizeof why) == 0) return 0;
    return complain(reader, source, "%s", why);
}

/* Reject a URL or an address in allow_hosts, which would never match. */
static int allowed_hosts_check(struct reader *reader)
{
    static const char letters[] = "*-.0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZ_abcdefghijklmnopqrstuvwxyz";

    for (struct slice rest = slice_of(reader->options->allow_hosts); rest.size > 0;) {
        const struct slice name = slice_split(&rest, ',');
        if (strspn(name.data, letters) == name.size && name.data[0] != '.') continue;
        return complain(reader, &reader->sources[SETTING(allow_hosts)],
                        "allow_hosts has \"%.*s\"; write a host name without a port, such as \"db.example.org\" or "
                        "\"*.example.org\"",
                        SLICE_WHOLE(name));
    }
    return 0;
}

/* --- displaying the settings --- */

static struct server_origin origin_of(const struct source *source)
{
    struct server_origin ret = {"default"};
    switch (source->origin) {
    case ORIGIN_DEFAULT: break;
    case ORIGIN_FILE: (void)snprintf(ret.text, sizeof ret.text, "line %u", source->place.line); break;
    case ORIGIN_ENVIRONMENT: environment_name(source->key, ret.text); break;
    case ORIGIN_FLAG: (void)snprintf(ret.text, sizeof ret.text, "flag"); break;
    }
    return ret;
}

/* Save where each value came from, as text, because the parsed file is about to be freed. */
static void origins_keep(const struct reader *reader)
{
    struct server_origins *origins = &reader->options->origins;
    for (unsigned i = 0; i < SETTINGS; i++) origins->settings[i] = origin_of(&reader->sources[i]);
    for (unsigned i = 0; i < reader->options->node.member_count; i++) {
        origins->client[i] = origin_of(&reader->client[i]);
        origins->peer[i] = origin_of(&reader->peer[i]);
    }
}

/* Format a setting's effective value. The result may point into `scratch`. */
static const char *setting_value(const struct setting *setting, const struct server_options *options,
                                 struct text_bytes *scratch)
{
    if (setting_is_text(setting)) return (const char *)options + setting->offset;
    uint64_t number = setting_load(setting, options);
    if (!setting_is_number(setting)) return kinds[setting->kind].words[number];
    *scratch = number_write(setting->kind, number);
    return scratch->text;
}

/* Visit each client's permissions, as a comma-separated list. */
static void permissions_visit(const struct access *access, server_value_visitor *visit, void *context)
{
    for (size_t i = 0; i < access->count; i++) {
        char key[128];
        char permissions[128 + ACCESS_LIMITED_MAX * ACCESS_LIMITED_BYTES] = "";

        if (access->rows[i].is_proxy) text_append(permissions, sizeof permissions, ACCESS_PROXY);
        for (unsigned permission = 1; permission <= PERMISSIONS_ALL; permission *= 2)
            if ((access->rows[i].permissions & permission) != 0)
                text_append(permissions, sizeof permissions, "%s%s", permissions[0] != 0 ? "," : "",
                            access_permission_name(permission));
        for (unsigned k = 0; k < access->rows[i].limited_count; k++)
            text_append(permissions, sizeof permissions, "%s%s", permissions[0] != 0 ? "," : "",
                        access->rows[i].limited[k]);

        (void)snprintf(key, sizeof key, "access.%s", access->rows[i].name);
        visit(context, key, permissions, "file");
    }
}

/* The map has one row per certificate name. Visit each node or client once, with all of its names. */
static void certificate_names_visit(const struct certificate_map *map, server_value_visitor *visit, void *context)
{
    for (size_t i = 0; i < map->count; i++) {
        const struct certificate_mapping *row = &map->rows[i];
        char key[128];
        char names[CERTIFICATE_HOSTS_BYTES_MAX] = "";
        size_t first = SIZE_MAX;

        for (size_t k = 0; k < map->count; k++) {
            if (map->rows[k].kind != row->kind || strcmp(map->rows[k].name, row->name) != 0) continue;
            text_append(names, sizeof names, "%s%s", first != SIZE_MAX ? "," : "", map->rows[k].from);
            if (first == SIZE_MAX) first = k;
        }

        (void)snprintf(key, sizeof key, "%s.%s.certificate_name", row->kind == HOLDER_NODE ? "node" : "access",
                       row->name);
        if (first == i) visit(context, key, names, "file");
    }
}

void server_values_visit(const struct server_options *options, const struct access *access, server_value_visitor *visit,
                         void *context)
{
    char key[128];
    for (unsigned i = 0; i < SETTINGS; i++) {
        struct text_bytes scratch;
        if (settings[i].text == NULL || (setting_key_in(&settings[i], "tls") != NULL && !options->tls.on)) continue;
        visit(context, settings[i].key, setting_value(&settings[i], options, &scratch),
              options->origins.settings[i].text);
    }

    for (unsigned i = 0; i < options->node.member_count; i++) {
        const struct node_member_options *member = &options->node.members[i];
        (void)snprintf(key, sizeof key, "node.%s.client", member->name);
        visit(context, key, member->client, options->origins.client[i].text);
        (void)snprintf(key, sizeof key, "node.%s.peer", member->name);
        visit(context, key, member->peer, options->origins.peer[i].text);
    }

    if (access == NULL) return;
    permissions_visit(access, visit, context);
    certificate_names_visit(&access->map, visit, context);
}

void server_value_print(void *buffer, const char *key, const char *value, const char *origin)
{
    (void)buffer_print(buffer, "%-23s  %-21s  %s\n", key, value[0] != 0 ? value : "-", origin);
}

bool server_setting_describe(unsigned number, struct server_setting *ret)
{
    /* Callers count only documented settings, so skip the test-only rows. */
    for (unsigned i = 0; i <= number && i < SETTINGS; i++)
        if (settings[i].text == NULL) number++;
    if (number >= SETTINGS) return false;

    const struct setting *setting = &settings[number];
    const char *quote = setting->kind == KIND_COUNT || setting->kind == KIND_SWITCH ? "" : "\"";
    *ret = (struct server_setting){.key = setting->key, .text = setting->text, .is_of_node = setting->is_of_node};

    if (setting->default_value != NULL && setting->default_value[0] != 0)
        text_append(ret->default_value, sizeof ret->default_value, "%s%s%s", quote, setting->default_value, quote);

    if (setting_is_number(setting))
        text_append(ret->range, sizeof ret->range, "%s to %s", number_write(setting->kind, setting->min).text,
                    number_write(setting->kind, setting->max).text);
    if (setting->is_power_of_two) text_append(ret->range, sizeof ret->range, ", a power of two");

    for (unsigned i = 0; i < CHOICES_MAX; i++)
        if (kinds[setting->kind].words[i] != NULL)
            text_append(ret->range, sizeof ret->range, "%s%s", ret->range[0] != 0 ? ", " : "",
                        kinds[setting->kind].words[i]);
    return true;
}

/* --- the whole configuration --- */

static int required_check(struct reader *reader)
{
    for (unsigned i = 0; i < SETTINGS; i++)
        if (settings[i].is_required && reader->sources[i].origin == ORIGIN_DEFAULT)
            return complain(reader, &whole_file, "no %s; write %s = \"NAME\" before the first table", settings[i].key,
                            settings[i].key);
    return 0;
}

int server_options_read(const char *path, const char *node_name, const struct server_override *overrides,
                        size_t override_count, struct server_options *ret, char why[SERVER_WHY_BYTES_MAX])
{
    struct config *config = NULL;
    struct config_error error;

    /* Too large for the stack. Copied to `ret` only on success. */
    struct server_options *options = calloc(1, sizeof *options);
    int rc = LOCKSTEP_ENOMEM;
    (void)snprintf(why, SERVER_WHY_BYTES_MAX, "%s: out of memory", path);
    if (options == NULL) goto out;

    rc = config_read(path, &config, &error);
    if (rc != 0) {
        if (rc != LOCKSTEP_ENOMEM) (void)snprintf(why, SERVER_WHY_BYTES_MAX, "%s", error.text);
        goto out;
    }

    struct reader reader = {.config = config, .options = options, .why = why};
    options->node.proposals_max = PROPOSALS_MAX;
    options->node.queries_max = QUERIES_MAX;
    options->node.sessions =
        (struct session_limits){.window = SESSIONS_WINDOW_MAX, .replies_bytes = SESSION_REPLIES_BYTES};

    /* Apply the sources in order of increasing precedence, starting with the defaults. */
    for (unsigned i = 0; i < SETTINGS; i++) {
        if (settings[i].default_value == NULL) continue;
        rc = setting_apply(&reader, i, settings[i].default_value, (struct source){.origin = ORIGIN_DEFAULT});
        lk_assert(rc == 0);
    }
    rc = file_read(&reader);
    if (rc == 0) rc = own_member_select(&reader, node_name);
    if (rc == 0) rc = environment_read(&reader, overrides, override_count);
    if (rc == 0) rc = overrides_read(&reader, overrides, override_count);

    /* All values are final now, so they can be checked against each other. */
    if (rc == 0) rc = required_check(&reader);
    if (rc == 0) rc = addresses_check(&reader);
    if (rc == 0) derived_apply(options);
    if (rc == 0) memtable_default_apply(&reader);
    if (rc == 0) rc = sizes_check(&reader);
    if (rc == 0) rc = data_default_apply(&reader);
    if (rc == 0) rc = paths_resolve(&reader, path);
    if (rc == 0) rc = tls_options_finish(&reader);
    if (rc == 0) rc = allowed_users_read(&reader);
    if (rc == 0) rc = allowed_hosts_check(&reader);
    if (rc != 0) goto out;

    /* A loopback-only node sees all clients at one address, so they would all share one quota. */
    if (!options->tls.on && !options->insecure &&
        reader.sources[SETTING(client_quota_percent)].origin == ORIGIN_DEFAULT)
        options->client_quota_percent = 100;

    origins_keep(&reader);
    why[0] = 0;
    *ret = *options;

out:
    config_close(config);
    free(options);
    return rc;
}
