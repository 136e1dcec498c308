/* SPDX-License-Identifier: Apache-2.0 */
/* problems.c - see problems.h. docs/operate.md lists the rows, and test_problems.c raises each of them. */
#include "server/node/common/problems.h"

#include <assert.h>

#include "server/node/common/common.h"

static_assert(PROBLEM_CODES <= 64, "a set of codes is a uint64_t");

const char *const problem_level_names[] = {"ok", "info", "warn", "bad"};

const struct problem_kind problem_kinds[] = {
    [PROBLEM_NO_LEADER] =
        {
            .code = "no_leader",
            .level = LEVEL_BAD,
            .cell = "no leader",
            .sentence = "NODE has no leader.",
            .advice = "Start the missing nodes. If they run, check the network between the nodes.",
            .meaning =
                "The node has known no leader for two election timeouts. A leader needs a majority of the "
                "voters that are running, reach each other and can write to their disks. A node that is isolated "
                "reports the same, although the others may work: ask another node, too.",
            .by_itself = "Commands and linearizable queries are refused. No acknowledged command is lost by waiting. "
                         "The voters elect a leader as soon as a majority is back.",
            .to_do =
                "Fix the other problems that `lockstep status` shows. Only if a majority is permanently lost, read "
                "`lockstep help recover`.",
        },
    [PROBLEM_MEMBER_UNREACHABLE] =
        {
            .code = "member_unreachable",
            .level = LEVEL_WARN,
            .cell = "unreachable",
            .sentence = "NODE does not answer.",
            .advice = "Check the node on its host.",
            .command = "systemctl status lockstep@NODE",
            .meaning = "The member's connections have closed, or no report has come from the member for 2 s (an "
                       "election timeout, if that is longer). Its process has exited or hangs, its host is down, "
                       "or the network is partitioned.",
            .by_itself =
                "The other members continue while a majority of the voters is left. The member catches up when "
                "it returns.",
            .to_do = "Start the node, or fix the network. If its data is permanently lost, start it with an empty "
                     "directory and run `lockstep member replace`.",
        },
    [PROBLEM_NETWORK_PARTITION] =
        {
            .code = "network_partition",
            .level = LEVEL_WARN,
            .cell = "partitioned",
            .sentence = "NODE receives nothing from another running member.",
            .advice = "Check routes and firewalls between the peer addresses, in both directions.",
            .meaning = "The node that you asked receives reports from two members, but one of them receives nothing "
                       "from the other. Two such voters "
                       "cannot elect each other, so only one of them counts as available.",
            .by_itself = "The members dial each other at least once a second.",
            .to_do = "Each member must reach the peer address of every other member. The logs of the two members "
                     "say why a connection fails.",
        },
    [PROBLEM_NOT_BOOTSTRAPPED] =
        {
            .code = "not_bootstrapped",
            .level = LEVEL_INFO,
            .effects = PROBLEM_STOPS_LOG,
            .cell = "bootstrapping",
            .sentence = "NODE waits for the cluster to be bootstrapped.",
            .advice = "Start all nodes of the configuration file.",
            .meaning = "The node's data directory is new, and the node has found no existing cluster.",
            .by_itself = "The cluster is bootstrapped 2 s after all nodes of the configuration file run and reach each "
                         "other.",
            .to_do = "Start the other nodes. A node that is listed alone needs `lockstep serve --bootstrap`, once.",
        },
    [PROBLEM_NOT_ADMITTED] =
        {
            .code = "not_admitted",
            .level = LEVEL_WARN,
            .effects = PROBLEM_STOPS_LOG,
            .cell = "not admitted",
            .sentence = "NODE has an empty directory and does not vote.",
            .advice = "Admit the node to the cluster.",
            .command = "lockstep member replace NODE",
            .meaning = "The cluster exists, but does not know the node's data directory. A node whose directory was "
                       "emptied has forgotten its votes and its log entries, so it must not count as the old member.",
            .by_itself = "The node waits.",
            .to_do = "If the directory is merely not mounted, mount it and restart the node. Otherwise run `lockstep "
                     "member replace`, or `lockstep member add` for a new name.",
        },
    [PROBLEM_REPAIRING] =
        {
            .code = "repairing",
            .level = LEVEL_WARN,
            .effects = PROBLEM_STOPS_LOG,
            .cell = "repairing",
            .sentence = "NODE found corrupt data at its start.",
            .advice = "Keep the other members running, and check that disk.",
            .meaning =
                "A log entry or the snapshot on the node's disk has a wrong checksum. The node neither votes nor "
                "leads without that data.",
            .by_itself = "The node gets the data back from the other members, and then resumes. No leader is needed "
                         "for that.",
            .to_do = "Check the disk. If no member has the data, start the node with an empty directory and run "
                     "`lockstep member replace`.",
        },
    [PROBLEM_DISK_FULL] =
        {
            .code = "disk_full",
            .level = LEVEL_BAD,
            .effects = PROBLEM_STOPS_LOG,
            .cell = "disk full",
            .sentence = "NODE cannot write: its disk is full.",
            .advice = "Free some space. NODE then resumes automatically.",
            .meaning = "A write to the journal, the log or a snapshot found no space. The node stores new commands "
                       "only while its in-memory log (the ring) and its journal have space.",
            .by_itself = "A leader offers leadership to the other voters. The node looks for space once a second, and "
                         "resumes when there is some.",
            .to_do = "Free some space, or enlarge the file system. Never delete a file in the data directory.",
        },
    [PROBLEM_DISK_STALLED] =
        {
            .code = "disk_stalled",
            .level = LEVEL_BAD,
            .effects = PROBLEM_STOPS_LOG,
            .cell = "disk hangs",
            .sentence = "The disk of NODE does not complete a write.",
            .advice = "Check the kernel log for errors of that disk.",
            .meaning = "The journal or the log has completed no write for ten election timeouts.",
            .by_itself = "A leader hands leadership over. The node resumes when the write returns.",
            .to_do = "Check the kernel log for errors of the disk. If the disk is broken, start the node on a new "
                     "disk and run `lockstep member replace`.",
        },
    [PROBLEM_DISK_LOW] =
        {
            .code = "disk_low",
            .level = LEVEL_WARN,
            .cell = "disk low",
            .sentence = "NODE has little disk space left.",
            .advice = "Free some space, or move its directory.",
            .meaning = "Less than 10 % of the disk of the data directory or of the journal is free, or less than the "
                       "next snapshot needs.",
            .by_itself = "The node works normally until a write finds no space. Without space for a snapshot, the log "
                         "grows.",
            .to_do = "Free some space. Or stop the node, move its directory to a larger disk, and start it again.",
        },
    [PROBLEM_DISK_SLOW] =
        {
            .code = "disk_slow",
            .level = LEVEL_WARN,
            .cell = "disk slow",
            .sentence = "NODE needs more than 100 ms to flush.",
            .advice = "See what else uses that disk.",
            .meaning = "For a minute, the slowest flushes (p99 of fsync) of every second have taken more than 100 ms.",
            .by_itself = "A command waits only for the fastest majority. So clients may notice nothing until another "
                         "voter fails.",
            .to_do = "See what else uses the disk, or give the journal a disk of its own with journal_dir.",
        },
    [PROBLEM_DISK_CORRUPT] =
        {
            .code = "disk_corrupt",
            .level = LEVEL_WARN,
            .cell = "disk corrupt",
            .sentence = "NODE could not read data back from its disk.",
            .advice = "Check that disk, then restart NODE.",
            .meaning = "The running node has found a corrupt log entry or snapshot on its disk.",
            .by_itself = "The machine still has the state, so the node replaces the corrupt data by a new snapshot. "
                         "The problem is shown until the node restarts, because the disk may fail again.",
            .to_do = "Check the disk, and replace it if it reports errors. Then restart the node.",
        },
    [PROBLEM_APPLY_LAG_HIGH] =
        {
            .code = "apply_lag_high",
            .level = LEVEL_WARN,
            .cell = "lagging",
            .sentence = "NODE has an apply lag of 2 s or more.",
            .advice = "If the lag persists, lower the load, or check CPU, disk and network.",
            .meaning =
                "A log entry has waited 2 s for the node's machine. On the leader, commands wait that long. On a "
                "follower, local queries see a stale state. The machine may be replaying the log after a start, "
                "changing its version, or too slow for the load. Or entries are slow to arrive or to commit.",
            .by_itself =
                "At a lag of 5 s or more, the node is not ready. Leadership goes to a voter with a much smaller "
                "lag, if there is such a voter.",
            .to_do = "Wait if the node or its machine has just started. Otherwise lower the load, or give the node a "
                     "faster host.",
        },
    [PROBLEM_SNAPSHOT_INSTALL_FAILED] =
        {
            .code = "snapshot_install_failed",
            .level = LEVEL_BAD,
            .effects = PROBLEM_STOPS_LOG,
            .cell = "snapshot fails",
            .sentence = "NODE cannot install the leader's snapshot.",
            .advice = "See the log of NODE for the reason.",
            .meaning = "The node needs the leader's snapshot to catch up, but its machine does not start from that "
                       "snapshot.",
            .by_itself = "The node tries again.",
            .to_do = "Give the node the memory or the machine's file that it lacks. If the machine cannot read its "
                     "own snapshots, upgrade to a fixed machine.",
        },
    [PROBLEM_MACHINE_STALLED] =
        {
            .code = "machine_stalled",
            .level = LEVEL_BAD,
            .effects = PROBLEM_STOPS_MACHINE,
            .cell = "machine hangs",
            .sentence = "The machine of NODE does not return from a call.",
            .advice = "NODE restarts the machine after runner.call_timeout.",
            .meaning = "A call into the machine has lasted 5 s. The node applies no commands meanwhile, but it still "
                       "stores log entries and votes.",
            .by_itself = "Leadership moves to a member that has applied more. After runner.call_timeout (30 s), the "
                         "node kills the machine's process and restarts it.",
            .to_do = "Look for an endless loop in the machine. If the call is meant to take so long, raise "
                     "runner.call_timeout.",
        },
    [PROBLEM_MACHINE_HALTED] =
        {
            .code = "machine_halted",
            .level = LEVEL_BAD,
            .effects = PROBLEM_STOPS_MACHINE,
            .cell = "machine halted",
            .sentence = "The machine of NODE cannot apply a command.",
            .advice = "Fix the cause that `lockstep status` names, or upgrade to a fixed machine.",
            .meaning = "The machine has failed twice at the same place in the log. The node applies nothing after "
                       "that place, but it still stores log entries and votes.",
            .by_itself =
                "The node tries again, and asks for a state transfer from a member that has passed the command. If "
                "no member can apply the command, the leader skips it, unless the configuration forbids that "
                "or a client may have seen a result.",
            .to_do = "Run `lockstep machine upgrade` with a fixed machine, or `lockstep machine skip` with the "
                     "position that `lockstep status` shows.",
        },
    [PROBLEM_MACHINE_CRASH_LOOP] =
        {
            .code = "machine_crash_loop",
            .level = LEVEL_BAD,
            .effects = PROBLEM_STOPS_MACHINE,
            .cell = "crash loop",
            .sentence = "NODE was killed three times while its machine started.",
            .advice = "Give NODE more memory, or set runner.memory.",
            .meaning = "The node's process was killed three times before its machine had caught up. The usual cause is "
                       "the OOM killer.",
            .by_itself = "The node backs off for a minute, in which it only stores entries and votes. Then it restarts "
                         "the machine.",
            .to_do = "Give the node more memory. Or set runner.memory, so that only the machine's process is killed.",
        },
    [PROBLEM_MACHINE_DEGRADED] =
        {
            .code = "machine_degraded",
            .level = LEVEL_WARN,
            .cell = "machine degraded",
            .sentence = "The machine of NODE runs without its hash, its snapshots or its timers.",
            .advice = "Upgrade to a fixed machine.",
            .meaning = "The machine has failed in hash(), in a snapshot call or at a timer, or its snapshot is late or "
                       "cannot be restored.",
            .by_itself = "Commands are applied as usual. Without hash() only replies are compared, without snapshots "
                         "the log grows, and timers pause for up to a minute.",
            .to_do = "Fix the machine. `lockstep status` names the failed call and the next step.",
        },
    [PROBLEM_MEMORY_LOW] =
        {
            .code = "memory_low",
            .level = LEVEL_WARN,
            .cell = "memory low",
            .sentence = "The machine of NODE has used most of runner.memory.",
            .advice = "Raise runner.memory, or make the state smaller.",
            .meaning = "The machine's process holds more than 90 % of runner.memory.",
            .by_itself = "At the limit the machine restarts with 25 % more. Beyond that, it is halted.",
            .to_do = "Raise runner.memory, and restart the nodes one at a time. Or look for a leak in the machine.",
        },
    [PROBLEM_BAD_RELEASE] =
        {
            .code = "bad_release",
            .level = LEVEL_WARN,
            .cell = "bad release",
            .sentence = "NODE has skipped several commands in a row since the last upgrade.",
            .advice = "Roll back to the previous version of the machine.",
            .meaning = "The active version has failed at three or more commands, less than ten minutes apart.",
            .by_itself = "The leader skips each of these commands, and all clients wait meanwhile.",
            .to_do = "Run the `lockstep machine upgrade` that `lockstep status` shows. Clients may keep sending.",
        },
    [PROBLEM_SKIP_IN_DOUBT] =
        {
            .code = "skip_in_doubt",
            .level = LEVEL_WARN,
            .cell = "skip in doubt",
            .sentence = "NODE does not skip a failing command, because a client may have seen a result.",
            .advice = "Bring all members back, or skip the command yourself.",
            .meaning = "The leader's machine is halted at a command, and the leader cannot prove that no member "
                       "has applied that command.",
            .by_itself = "The leader decides when the reports of the members remove the doubt.",
            .to_do = "Start the missing members. Otherwise run `lockstep machine skip`, which says what is at stake.",
        },
    [PROBLEM_STATE_DIVERGED] =
        {
            .code = "state_diverged",
            .level = LEVEL_BAD,
            .effects = PROBLEM_STOPS_MACHINE,
            .cell = "state diverged",
            .sentence = "NODE's state differs from that of the majority.",
            .advice = "NODE refuses requests until a state transfer has replaced its state. Check that the machine is "
                      "deterministic.",
            .meaning =
                "After the same commands, the node's hashes differ from those of a majority of the voters. The machine "
                "is not deterministic, or the host's memory is faulty.",
            .by_itself =
                "The node stops its machine, keeps the evidence in its data directory, and gets the state of another "
                "member by a state transfer. After a second difference within an hour, the machine stays "
                "stopped.",
            .to_do = "Read the evidence in the folder divergence-N, make the machine deterministic, and restart the "
                     "node.",
        },
    [PROBLEM_STATES_DISAGREE] =
        {
            .code = "states_disagree",
            .level = LEVEL_BAD,
            .cell = "states disagree",
            .sentence = "The states of the members differ, and no majority agrees.",
            .advice = "Check that the machine and its hash() are deterministic.",
            .meaning = "After the same commands, members have different hashes, and no majority of the voters shares "
                       "one hash. Clients may get different answers from different nodes.",
            .by_itself = "All members continue, because none can tell which state is right.",
            .to_do = "Start the missing voters, so that a majority can form. Make the machine and its hash() "
                     "deterministic. If the states still differ, replace the members whose state is wrong.",
        },
    [PROBLEM_ADDRESS_DIFFERS] =
        {
            .code = "address_differs",
            .level = LEVEL_WARN,
            .cell = "has moved",
            .sentence = "NODE runs at an address that the cluster does not know.",
            .advice = "Tell the cluster the new address.",
            .meaning = "The addresses in the node's configuration file differ from those in the cluster's log. "
                       "Clients are sent to the addresses in the log.",
            .by_itself = "A member whose own file has the new address dials both addresses alternately.",
            .to_do = "Run the `lockstep member move` that `lockstep status` shows, or correct the node's file and "
                     "restart the node.",
        },
    [PROBLEM_CONFIG_DRIFT] =
        {
            .code = "config_drift",
            .level = LEVEL_INFO,
            .cell = "config drift",
            .sentence = "The configuration file of NODE differs from the cluster.",
            .advice = "Bring the configuration files up to date before the next restart.",
            .meaning = "The file's members or addresses differ from those in the cluster's log, or the file allows "
                       "larger log entries "
                       "than the ring of another member can hold.",
            .by_itself = "The log takes precedence, so the cluster works normally.",
            .to_do = "Give all nodes the same file, with the members that `lockstep member list` shows. The problem "
                     "ends at the node's next start.",
        },
    [PROBLEM_CLOCK_SKEW] =
        {
            .code = "clock_skew",
            .level = LEVEL_WARN,
            .cell = "clock skew",
            .sentence = "The clock of NODE differs from the majority's clocks.",
            .advice = "Set the clock of that host, and run NTP on all hosts.",
            .meaning = "The host's clock is more than 10 s ahead of the clocks of a majority of the voters, or behind "
                       "them. If no majority agrees, as in a cluster of two, each side has this problem.",
            .by_itself = "Log time (the clock that the machine sees) follows the majority, also while this node leads, "
                         "so no timer fires early. If no "
                         "majority agrees, log time jumps only to the earlier clock, and timers may be late.",
            .to_do = "Compare the hosts' clocks with a clock that you trust. Set the wrong ones, and run NTP on all "
                     "hosts. The node needs no restart.",
        },
    [PROBLEM_LOG_TIME_AHEAD] =
        {
            .code = "log_time_ahead",
            .level = LEVEL_WARN,
            .cell = "log time ahead",
            .sentence = "Log time is ahead of the majority's clocks.",
            .advice = "Check the clocks of all hosts. If they are right, wait, or rewind log time.",
            .command = "lockstep time rewind",
            .meaning = "Log time (the clock that the machine sees) is more than 10 s ahead of the clocks of a majority "
                       "of the voters. These clocks were "
                       "ahead and have been corrected, or they are behind now. The leader reports this problem.",
            .by_itself = "Log time runs 10 % slower until it is right, which takes ten times as long as it is "
                         "ahead. Timers take 11 % longer meanwhile, and the machine sees a wrong time of day.",
            .to_do = "Set the clocks of all hosts, and run NTP. If the problem stays and you cannot wait, `lockstep "
                     "time rewind` sets log time back.",
        },
    [PROBLEM_CERTIFICATE_EXPIRING] =
        {
            .code = "certificate_expiring",
            .level = LEVEL_WARN,
            .cell = "cert expiring",
            .sentence = "The certificate of NODE or its CA expires soon.",
            .advice = "Renew the certificate.",
            .command = "lockstep cert node NODE",
            .meaning = "The node's certificate, that of its shard's relay, or the CA expires soon, or has expired. "
                       "Members and clients refuse an "
                       "expired certificate.",
            .by_itself = "Lockstep does not renew certificates. The node loads new files without a restart.",
            .to_do = "Run `lockstep cert node` and copy the files to the node. For a relay, run `lockstep cert "
                     "client`. For the CA, run `lockstep cert ca "
                     "--rotate`. If a program such as cert-manager renews the certificate, see why it has not.",
        },
    [PROBLEM_TLS_OPTIONAL] =
        {
            .code = "tls_optional",
            .level = LEVEL_INFO,
            .cell = "TLS optional",
            .sentence = "NODE accepts connections without TLS.",
            .advice = "Set tls.clients and tls.peers to \"require\".",
            .meaning = "The node has certificates, but still accepts clients or peers without TLS. Such a connection "
                       "has all permissions.",
            .by_itself = "Nothing changes. The setting is meant for the time in which a running cluster moves to TLS.",
            .to_do = "When all clients and nodes have certificates, set tls.clients and tls.peers to \"require\".",
        },
    [PROBLEM_CRL_OUTDATED] =
        {
            .code = "crl_outdated",
            .level = LEVEL_WARN,
            .cell = "CRL outdated",
            .sentence = "The revocation list of NODE is outdated.",
            .advice = "Get the current revocation list from the CA.",
            .meaning = "The date for the next update of a list in tls.crl has passed. The CA may have revoked more "
                       "certificates since.",
            .by_itself = "The node refuses the certificates in the old list, and accepts all other valid certificates.",
            .to_do = "Replace the file, and check the job that fetches it. The node loads the file without a restart.",
        },
    [PROBLEM_PEER_UNKNOWN] =
        {
            .code = "peer_unknown",
            .level = LEVEL_WARN,
            .cell = "peer unknown",
            .sentence = "NODE has no leader, and refuses a peer that claims to be a newer member.",
            .advice = "If the peer is a member, add it to the configuration file of NODE and restart NODE. Otherwise "
                      "revoke its certificate.",
            .command = "lockstep member list",
            .meaning =
                "The node's log and file do not name the peer, or the log shows the peer's removal. Either the "
                "peer was added while the node was away, or somebody uses the key of a node that is not a member.",
            .by_itself =
                "The node asks the members that it knows, and catches up as soon as one of them confirms the peer.",
            .to_do =
                "Ask another node for `lockstep member list`. If the peer is a member, add it to the node's file, or "
                "give --raft.trusted_peers if the name was removed before, and restart the node. If the peer is not a "
                "member, run `lockstep cert revoke`.",
        },
    [PROBLEM_CLIENT_LIMIT_NEAR] =
        {
            .code = "client_limit_near",
            .level = LEVEL_WARN,
            .cell = "many clients",
            .sentence = "NODE is near a limit for clients.",
            .advice = "See which clients hold the most, or raise the limit.",
            .command = "lockstep status --clients",
            .meaning = "More than 90 % of the node's connections, file descriptors or sessions are in use.",
            .by_itself = "At the limit, further clients are refused. A session that is not kept alive expires.",
            .to_do = "Look for a client that opens connections or sessions and never closes them. Otherwise raise the "
                     "limit.",
        },
    [PROBLEM_VERSION_SKEW] =
        {
            .code = "version_skew",
            .level = LEVEL_INFO,
            .cell = "version skew",
            .sentence = "The members have run different builds for an hour.",
            .advice = "Restart the nodes with the same build, one at a time.",
            .meaning = "A rolling upgrade of lockstep was begun and not finished.",
            .by_itself = "The builds work together, so the cluster works normally.",
            .to_do = "Restart the remaining nodes with the new build. Wait for /readyz of each node before you stop "
                     "the next.",
        },
    [PROBLEM_BUILD_TOO_OLD] =
        {
            .code = "build_too_old",
            .level = LEVEL_BAD,
            .effects = PROBLEM_STOPS_MACHINE,
            .cell = "build too old",
            .sentence = "NODE runs a build that cannot read the cluster's log.",
            .advice = "Restart NODE with the newest build.",
            .meaning = "The log has a format level or a type of entry that the node's build does not know.",
            .by_itself = "The node applies nothing from that entry on, and does not lead.",
            .to_do = "Restart the node with the build that the other members run.",
        },
    [PROBLEM_UPGRADE_NOT_FINALIZED] =
        {
            .code = "upgrade_not_finalized",
            .level = LEVEL_INFO,
            .cell = "not finalized",
            .sentence = "The cluster writes an older format level than NODE can.",
            .advice = "Run `lockstep cluster finalize-upgrade` when no member will return to an older build.",
            .meaning = "The leader's build has a newer format level than the cluster.",
            .by_itself = "The cluster works as before, and the older build can still be started.",
            .to_do =
                "Restart all members with the new build. To stay with it, run `lockstep cluster finalize-upgrade`.",
        },
    [PROBLEM_NEEDS_SNAPSHOT] =
        {
            .code = "needs_snapshot",
            .level = LEVEL_INFO,
            .effects = PROBLEM_STOPS_LOG,
            .cell = "needs snapshot",
            .sentence = "NODE stores no commands until it has the leader's snapshot.",
            .advice = "Wait for NODE before you stop another node.",
            .meaning = "The node is new or was away, and the leader's log no longer has the entries that the node "
                       "lacks. The node does not count for the majority that a command needs.",
            .by_itself = "The leader sends its snapshot. The node's machine starts from that snapshot, and then the "
                         "node accepts log entries again.",
            .to_do = "Wait. A large state takes as long as the network, the disk and the machine's restore() need.",
        },
    [PROBLEM_REPLAY_DIFFERS] =
        {
            .code = "replay_differs",
            .level = LEVEL_BAD,
            .cell = "replay differs",
            .sentence = "The machine of NODE gave different results when it applied the log again.",
            .advice = "Make the machine and its hash() deterministic, then restart NODE.",
            .meaning = "The machine depends on something outside the log, such as a clock, or the host's memory is "
                       "faulty. Answers that clients have received may no longer hold.",
            .by_itself = "The node asks for a state transfer from a member that still has the first results. If no "
                         "member has them, "
                         "the node continues with the new results. The problem is shown until the node restarts.",
            .to_do = "Run `lockstep machine check` and `lockstep machine test`, and upgrade to a fixed machine. Check "
                     "what clients were told since the last snapshot.",
        },
    [PROBLEM_OUT_OF_MEMORY] =
        {
            .code = "out_of_memory",
            .level = LEVEL_BAD,
            .effects = PROBLEM_STOPS_MACHINE,
            .cell = "out of memory",
            .sentence = "The machine of NODE has run out of memory.",
            .advice = "Give NODE more memory, or raise runner.memory.",
            .meaning = "Twice at the same place in the log, the machine could not allocate memory, or its process was "
                       "killed. The node applies nothing after that place, but it still stores log entries and votes.",
            .by_itself = "The node tries again, at least once a minute. No acknowledged command is lost by waiting.",
            .to_do = "Raise runner.memory, or give the host or container more memory, and restart the node. Then "
                     "lower the quota, if the machine has one. If the machine leaks, or a command allocates without "
                     "limit, run `lockstep machine upgrade` with a fixed machine.",
        },
    [PROBLEM_QUOTA_TOO_HIGH] =
        {
            .code = "quota_too_high",
            .level = LEVEL_WARN,
            .cell = "quota too high",
            .sentence = "The memory of NODE cannot hold the state that the quota allows.",
            .advice = "Give NODE more memory, or lower the quota with `lockstep state quota SIZE`.",
            .command = "lockstep state usage",
            .meaning = "The quota is more than half of runner.memory, or of the memory of the node's host or "
                       "container. A snapshot may double the memory of the state. Timers and messages of entities may "
                       "also make the state twice as large as the quota.",
            .by_itself = "Nothing happens while the state is small. If it grows, the machine runs out of memory and is "
                         "halted before the quota refuses a command.",
            .to_do = "Raise runner.memory, or give the node more memory. Or lower the quota. A quarter of the memory "
                     "also leaves space for snapshots and upgrades.",
        },
    [PROBLEM_QUOTA_NEAR] =
        {
            .code = "quota_near",
            .level = LEVEL_WARN,
            .cell = "quota near",
            .sentence = "The state has reached 80 % of its quota.",
            .advice = "Remove data, or raise the quota with `lockstep state quota SIZE`.",
            .command = "lockstep state usage",
            .meaning = "The state takes 80 % of the quota, or more. Keys and values count for the quota, and so do "
                       "entities, jobs, dead letters and waiting messages.",
            .by_itself = "All commands are accepted until the quota is reached.",
            .to_do = "Delete keys, or end entities and let workers finish the jobs. Or raise the quota, if every "
                     "member has the memory.",
        },
    [PROBLEM_QUOTA_REACHED] =
        {
            .code = "quota_reached",
            .level = LEVEL_BAD,
            .cell = "quota reached",
            .sentence = "The state has reached its quota.",
            .advice = "Remove data, or raise the quota with `lockstep state quota SIZE`.",
            .command = "lockstep state usage",
            .meaning = "Commands of clients that would make the state grow are refused with the code 1007. For a "
                       "managed machine, this problem begins when the quota has refused a command, or the free space "
                       "is less than 1 % of the quota or than an average key with its value.",
            .by_itself =
                "Queries, commands that add no data, timers and the answers of workers continue. No data is removed.",
            .to_do = "Delete keys, or end entities and let workers finish the jobs. Or raise the quota, if every "
                     "member has the memory.",
        },
    [PROBLEM_QUOTA_FAR_EXCEEDED] =
        {
            .code = "quota_far_exceeded",
            .level = LEVEL_BAD,
            .cell = "timers wait",
            .sentence = "The state is more than twice as large as its quota.",
            .advice = "Remove data, or raise the quota with `lockstep state quota SIZE`.",
            .command = "lockstep state usage",
            .meaning = "The timers of entities and the waiting messages are held back, and commands that would make "
                       "the state grow are refused. Either the quota was lowered, or timers keep adding data.",
            .by_itself = "No timer and no message is lost. They resume when the state is below twice the quota.",
            .to_do = "Look for a timer that adds jobs or entities without limit. Remove data, or raise the quota. If "
                     "waiting messages fill the state and form a cycle, `lockstep state limits --messages 100` makes "
                     "them dead letters.",
        },
    [PROBLEM_JOBS_FAILED] =
        {
            .code = "jobs_failed",
            .level = LEVEL_WARN,
            .cell = "jobs failed",
            .sentence = "Jobs have used up their attempts.",
            .advice = "Fix the cause, then run `lockstep jobs --retry QUEUE`.",
            .command = "lockstep jobs",
            .meaning = "A job has failed at its last attempt, and no rule of its entity takes the job back. No worker "
                       "gets such a job.",
            .by_itself = "The job is kept until an operator retries or drops it.",
            .to_do = "Read the reasons in `lockstep jobs QUEUE --failed`. Run `lockstep jobs --retry` or `lockstep "
                     "jobs --drop`, with the id of a job or the name of a queue.",
        },
    [PROBLEM_JOBS_STUCK] =
        {
            .code = "jobs_stuck",
            .level = LEVEL_WARN,
            .cell = "jobs stuck",
            .sentence = "A job has been open for a long time.",
            .advice = "Start a worker, or see why the jobs do not finish.",
            .command = "lockstep jobs",
            .meaning = "The oldest open job of a queue is older than runner.stuck_after (5 min). The queue has no "
                       "worker or too few, a worker has misspelt its name, or the job fails again and again.",
            .by_itself = "The job stays open until a worker finishes it, or its attempts are used up.",
            .to_do = "Look at `lockstep jobs QUEUE`, and start workers, for example with `lockstep work QUEUE`. If "
                     "jobs are meant to take so long, raise runner.stuck_after.",
        },
    [PROBLEM_MESSAGES_STUCK] =
        {
            .code = "messages_stuck",
            .level = LEVEL_WARN,
            .cell = "messages stuck",
            .sentence = "Messages between entities have waited for a long time.",
            .advice = "Raise the quota if it is reached. Otherwise lower the load.",
            .command = "lockstep state usage",
            .meaning = "The oldest waiting message is older than runner.stuck_after (5 min). The state is above twice "
                       "its quota, or entities send messages faster than the cluster delivers them.",
            .by_itself = "The messages are kept, and are delivered in order.",
            .to_do = "Fix the other problems first. Then look for entities that send messages in a cycle, or lower "
                     "the load.",
        },
    [PROBLEM_SHARD_FENCED] =
        {
            .code = "shard_fenced",
            .level = LEVEL_BAD,
            .cell = "shard fenced",
            .sentence = "This shard serves no entity, because it was restored or recovered.",
            .advice = "When all shards run, compare them and let this shard serve again.",
            .command = "lockstep shard rejoin",
            .meaning = "A restored shard may have buckets that other shards have taken since, and may lack messages "
                       "that it has confirmed.",
            .by_itself = "Nothing. Other shards keep their messages for this shard.",
            .to_do = "Restore every shard that you mean to restore. Then rejoin, and read the differences before you "
                     "accept them.",
        },
    [PROBLEM_SHARDS_PAUSED] =
        {
            .code = "shards_paused",
            .level = LEVEL_WARN,
            .cell = "shards paused",
            .sentence = "Messages between shards are held, because an operator has paused the shards.",
            .advice = "End the pause when the backups are made.",
            .command = "lockstep shard resume",
            .meaning = "A pause lets the backups of all shards fit together. Clients are served, but no message "
                       "reaches another shard, and no bucket moves.",
            .by_itself = "Nothing: a pause never ends by itself. The held messages count for the quota.",
            .to_do = "Make the backups, and resume. If a rejoin was interrupted, run that again.",
        },
    [PROBLEM_OUTBOX_STUCK] =
        {
            .code = "outbox_stuck",
            .level = LEVEL_WARN,
            .cell = "outbox stuck",
            .sentence = "Another shard has not confirmed this shard's messages for a long time.",
            .advice = "Look for a shard that is down, full or fenced.",
            .command = "lockstep shard list",
            .meaning = "For 10 s, some bucket has confirmed none of the messages that wait for it. Its shard does not "
                       "work or is above twice its quota, or the relay cannot connect.",
            .by_itself = "The messages are kept, and are delivered in order. They count for the quota.",
            .to_do = "Repair that shard, or raise its quota. If all shards are well, read the lines of the relay in "
                     "this leader's log: with TLS it needs tls.relay_certificate and its permissions.",
        },
    [PROBLEM_MOVE_STUCK] =
        {
            .code = "move_stuck",
            .level = LEVEL_WARN,
            .cell = "move stuck",
            .sentence = "A bucket has been moving between two shards for a long time.",
            .advice = "Look for a shard that is down, paused or fenced.",
            .command = "lockstep shard list",
            .meaning = "A move has not ended within 10 s. The entities of its bucket take no command meanwhile.",
            .by_itself = "The move ends when both shards work. No timeout decides it, so no entity has two owners.",
            .to_do = "Repair the other shard. If it is lost, restore it and rejoin. If all shards are well, read the "
                     "lines of the relay in the log of the giving shard's leader: with TLS it needs "
                     "tls.relay_certificate and its permissions.",
        },
    [PROBLEM_TIMERS_LATE] =
        {
            .code = "timers_late",
            .level = LEVEL_WARN,
            .cell = "timers late",
            .sentence = "The machine's timers are late.",
            .advice = "Look for failed timers in the node's log, or lower the load.",
            .meaning = "A timer has been due for longer than runner.stuck_after (5 min). Timers become due faster than "
                       "the cluster runs them, or the cluster is catching up after an outage. Or the tick() of a "
                       "managed machine is refused, or leaves the timer due.",
            .by_itself = "The timers run in the order in which they became due. Missed periods count once. A tick() "
                         "that has changed nothing is tried again each second.",
            .to_do = "Fix the other problems first. Then look for timers with short periods or slow handlers. The "
                     "node's log has the reason for a refused tick(); upgrade to a fixed machine.",
        },
    [PROBLEM_DEAD_LETTERS] =
        {
            .code = "dead_letters",
            .level = LEVEL_WARN,
            .cell = "dead letters",
            .sentence = "Messages have become dead letters.",
            .advice = "Read the reasons, then deliver each dead letter again, or drop it.",
            .command = "lockstep dead-letters",
            .meaning =
                "An entity could not take a message, a timer or the answer to a job, and no rule has handled that.",
            .by_itself = "A dead letter is kept until an operator delivers or drops it.",
            .to_do = "Read the reasons in `lockstep dead-letters`, and fix the cause. Then run `lockstep dead-letters "
                     "--again "
                     "ID` or `lockstep dead-letters --drop ID`.",
        },
    [PROBLEM_ENTITIES_STOPPED] =
        {
            .code = "entities_stopped",
            .level = LEVEL_WARN,
            .cell = "entities stopped",
            .sentence = "Entities were stopped after a fault.",
            .advice = "Fix the machine, then send each entity .resume, .restart or .end.",
            .meaning = "A handler had a fault, and its behaviour stops the entity then. A stopped entity takes no "
                       "messages, and its timer does not fire.",
            .by_itself = "The entity keeps its record, and stays stopped.",
            .to_do = "Find the entities with `lockstep list TYPE --stopped`, and the faults in the node's log. Fix the "
                     "machine. Then run `lockstep ask ADDRESS .resume`, or send .restart or .end.",
        },
    [PROBLEM_SETTINGS_CHANGING] =
        {
            .code = "settings_changing",
            .level = LEVEL_INFO,
            .cell = "settings change",
            .sentence = "A changed setting has not reached all nodes yet.",
            .advice = "Finish the rollout: give all nodes the same files.",
            .meaning = "The nodes differ in a setting that must be equal, as they do while a change is rolled out.",
            .by_itself = "Each node follows its own files. After three minutes the problem becomes settings_differ; "
                         "after an hour, if the setting needs a restart.",
            .to_do = "Copy the files to the remaining nodes. They read [access], certificate_name, the CA file and the "
                     "revocation list by themselves. For other settings, restart the nodes one at a time.",
        },
    [PROBLEM_SETTINGS_DIFFER] =
        {
            .code = "settings_differ",
            .level = LEVEL_WARN,
            .cell = "settings differ",
            .sentence = "The nodes differ in a setting that must be equal.",
            .advice = "Give all nodes the same files, and restart those that still differ.",
            .meaning = "The difference has lasted longer than a rollout takes. A permission that was taken away, or a "
                       "certificate that was revoked, may still work at some nodes.",
            .by_itself = "Each node follows its own files, so the answer to a client depends on the node that it asks.",
            .to_do =
                "Compare `lockstep config show` on the named nodes, or their CA files and revocation lists. A node "
                "whose files are right may show reload_failed, or need a restart for this setting.",
        },
    [PROBLEM_RELOAD_FAILED] =
        {
            .code = "reload_failed",
            .level = LEVEL_WARN,
            .cell = "reload failed",
            .sentence = "NODE has refused a changed file.",
            .advice = "Fix the file that `lockstep status` names.",
            .meaning = "The node's configuration file, certificate, key, CA file or revocation list is invalid. The "
                       "change is not in effect, and the node may not be able to start again with these files.",
            .by_itself = "The node keeps the previous permissions and certificates. It reads the files again when they "
                         "change, and every 30 s.",
            .to_do = "Fix the file. `lockstep config check` on that host checks all files.",
        },
    [PROBLEM_BACKUP_STALLED] =
        {
            .code = "backup_stalled",
            .level = LEVEL_WARN,
            .cell = "backup stalled",
            .sentence = "The continuous backup has stalled.",
            .advice = "Check the log of `lockstep backup follow` on its host.",
            .meaning =
                "`lockstep backup follow` has reported to this cluster before, but not for five minutes. Its "
                "process has exited, its disk is full, or it cannot reach the cluster. The leader shows the problem.",
            .by_itself = "The members keep more of the log for an hour, so that the backup can continue without a gap. "
                         "After a day the problem is no longer shown.",
            .to_do = "Start the backup again, or fix the cause that its log names. `lockstep backup list` shows "
                     "whether a gap was left.",
        },
    [PROBLEM_UNKNOWN] =
        {
            .code = "unknown",
            .level = LEVEL_WARN,
            .cell = "has a problem",
            .sentence = "NODE reports a problem that this build does not know.",
            .advice = "Ask NODE itself for its status.",
            .meaning = "The member runs a newer build, which knows more problems than the node that you asked.",
            .by_itself = "The node shows the member's own text, and trusts the member to say whether it is available.",
            .to_do = "Run `lockstep status` and `lockstep explain` of the newer build against that member.",
        },
};
