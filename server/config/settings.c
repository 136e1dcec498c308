/* SPDX-License-Identifier: Apache-2.0 */
/* settings.c - the table of all settings, and the syntax of their values. To add a setting, add a row here. */
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "base/text.h"
#include "server/config/settings.h"

const struct kind_syntax kinds[] = {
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

#define FIELD(member) .offset = offsetof(struct server_options, member), sizeof(((struct server_options *)NULL)->member)

/* Settings of one TOML table must be adjacent. The manual lists them in this order. */
const struct setting settings[] = {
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
     "each such period. Members retain extra log for a continuous backup that has been down for up to this long."},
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
const unsigned setting_count = sizeof settings / sizeof settings[0];
static_assert(RAFT_MEMBERS_MAX == 16, "an error message states this number");
static_assert(sizeof settings / sizeof settings[0] <= SERVER_SETTINGS_MAX, "each setting has an origin");

unsigned setting_number(size_t offset)
{
    for (unsigned i = 0; i < setting_count; i++)
        if (settings[i].offset == offset) return i;
    lk_unreachable();
}

const char *setting_key_in(const struct setting *setting, const char *table)
{
    const char *dot = strchr(setting->key, '.');
    if (dot == NULL) return strcmp(table, setting->is_of_node ? "node" : "") == 0 ? setting->key : NULL;
    size_t bytes = (size_t)(dot - setting->key);
    return strlen(table) == bytes && memcmp(table, setting->key, bytes) == 0 ? dot + 1 : NULL;
}
