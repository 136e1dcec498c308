/* SPDX-License-Identifier: Apache-2.0 */
/* problems.c - see problems.h. `lockstep explain` prints the rows, and test_problems.c raises each of them. */
#include "server/node/common/problems.h"

#include <string.h>

const char *const problem_level_names[] = {"ok", "info", "warn", "bad"};

const struct problem_kind problem_kinds[] = {
    [PROBLEM_MAY_BE_COPY] =
        {
            .code = "address_differs",
            .level = LEVEL_BAD,
            .effects = PROBLEM_STOPS_LOG,
            .cell = "moved or copied",
            .advice = "Tell the cluster the new address, or recover the copy.",
        },
    [PROBLEM_NO_LEADER] =
        {
            .code = "no_leader",
            .level = LEVEL_BAD,
            .cell = "no leader",
            .sentence = "NODE has no leader.",
            .advice = "Start the missing nodes. If they run, check the network between the nodes.",
            .meaning = "The node has known no leader for two election timeouts. A leader needs a majority of the "
                       "voters that are running, reach each other and can write to their disks. A node that is "
                       "isolated reports the same, although the others may work: ask another node, too.",
            .by_itself = "Commands and linearizable queries are rejected. No acknowledged command is lost by waiting. "
                         "The voters elect a leader as soon as a majority is back.",
            .to_do = "Fix the other problems that `lockstep status` shows. Only if a majority is permanently lost, "
                     "read `lockstep help recover`.",
        },
    [PROBLEM_MEMBER_UNREACHABLE] =
        {
            .code = "member_unreachable",
            .level = LEVEL_WARN,
            .cell = "unreachable",
            .sentence = "NODE does not answer.",
            .advice = "Check whether the node runs, and read its log.",
            .meaning = "The member's connections have closed, or no report has come from the member for 2 s (an "
                       "election timeout, if that is longer). Its process has exited or hangs, its host is down, or "
                       "the network is partitioned.",
            .by_itself = "The other members continue while a majority of the voters is left. The member catches up "
                         "when it returns.",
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
            .meaning =
                "The node that you asked receives reports from two members, but one of them receives nothing from the "
                "other. Two such voters cannot elect each other, so only one of them counts as available.",
            .by_itself = "The members dial each other at least once a second.",
            .to_do = "Each member must reach the peer address of every other member. The logs of the two members say "
                     "why a connection fails.",
        },
    [PROBLEM_NOT_BOOTSTRAPPED] =
        {
            .code = "not_bootstrapped",
            .level = LEVEL_BAD,
            .effects = PROBLEM_STOPS_LOG,
            .cell = "no cluster",
            .sentence = "NODE has an empty directory, and has found no cluster.",
            .advice = "Mount the data, restore a backup, or run `lockstep cluster init` if the cluster is new.",
            .meaning = "Either the cluster is new, or the nodes have lost their data: a volume is not mounted, or a "
                       "restore has failed.",
            .by_itself = "The node waits, and rejects commands. It never bootstraps a cluster automatically.",
            .to_do =
                "If the cluster had data, mount that data and restart the node, or run `lockstep backup restore`. If "
                "the cluster is new, start all nodes of the configuration file and run `lockstep cluster init`.",
        },
    [PROBLEM_NOT_ADMITTED] =
        {
            .code = "not_admitted",
            .level = LEVEL_WARN,
            .effects = PROBLEM_STOPS_LOG,
            .cell = "not admitted",
            .sentence = "NODE has an empty directory and does not vote.",
            .advice =
                "Mount the node's data again, or admit the node. If most nodes have lost their data, restore a backup.",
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
            .sentence = "NODE found corrupt data at startup.",
            .advice = "Keep the other members running, and check that disk.",
            .meaning = "A log entry or the snapshot on the node's disk has a wrong checksum. The node neither votes "
                       "nor leads without that data.",
            .by_itself = "The node asks the other members for the data, and then resumes. No leader is needed for "
                         "that. The others no longer have a log entry that they have compacted.",
            .to_do = "Check the disk. If no member has the data, start the node with an empty directory and run "
                     "`lockstep member replace`.",
        },
    [PROBLEM_DISK_FULL] =
        {
            .code = "disk_space",
            .level = LEVEL_BAD,
            .effects = PROBLEM_STOPS_LOG,
            .cell = "disk full",
            .advice = "Free some space. NODE then resumes automatically.",
        },
    [PROBLEM_DISK_STALLED] =
        {
            .code = "disk_speed",
            .level = LEVEL_BAD,
            .effects = PROBLEM_STOPS_LOG,
            .cell = "disk hangs",
            .advice = "Check the kernel log for errors of that disk.",
        },
    [PROBLEM_DISK_LOW] =
        {
            .code = "disk_space",
            .level = LEVEL_WARN,
            .cell = "disk low",
            .sentence = "NODE has little or no disk space left.",
            .advice = "Free some space, or move its directory.",
            .meaning = "warn: less than 10 % of the disk of the data directory or of the journal is free, or less than "
                       "the next snapshot needs, or the disk is smaller than five times the quota. bad: a write has "
                       "found no space. The node then stores new commands "
                       "only while its in-memory log (the ring) and its journal have space.",
            .by_itself =
                "Without space for a snapshot, the log grows. A leader whose disk is full offers leadership to the "
                "other voters. The node checks for free space once per second, and resumes when there is some.",
            .to_do = "Free some space, or enlarge the file system. Or stop the node, and move its directory to a "
                     "larger disk. Never delete a file in the data directory.",
        },
    [PROBLEM_DISK_SLOW] =
        {
            .code = "disk_speed",
            .level = LEVEL_WARN,
            .cell = "disk slow",
            .sentence = "The disk of NODE is slow, or hangs.",
            .advice = "See what else uses that disk.",
            .meaning = "warn: for a minute, the slowest flushes (p99 of fsync) of every second have taken more than "
                       "100 ms; or a read has taken several seconds; or the state machine has mostly waited for keys "
                       "that are not in the page cache, or for flushes and compaction. bad: "
                       "the journal or the log has completed no write for ten election timeouts.",
            .by_itself =
                "A command waits only for the fastest majority, so clients may notice nothing until another voter "
                "fails. A leader whose disk hangs hands leadership over, and resumes when the write returns.",
            .to_do =
                "See what else uses the disk, or give the journal a disk of its own with journal_dir. Check the kernel "
                "log. If the disk is broken, start the node on a new disk and run `lockstep member replace`.",
        },
    [PROBLEM_DISK_CORRUPT] =
        {
            .code = "disk_corrupt",
            .level = LEVEL_WARN,
            .cell = "disk corrupt",
            .sentence = "NODE could not read data back from its disk.",
            .advice = "Check that disk.",
            .meaning = "The running node has found a corrupt log entry, snapshot or SSTable on its disk.",
            .by_itself = "The node replaces a corrupt entry or snapshot with a new snapshot. For an SSTable, it halts "
                         "its replica and fetches the state of a healthy member. The problem is shown for another "
                         "hour, because the disk may fail again.",
            .to_do = "Check the disk, and replace it if it reports errors. If an SSTable is corrupt and no member is "
                     "healthy, restore a backup.",
        },
    [PROBLEM_APPLY_LAG_HIGH] =
        {
            .code = "apply_lag_high",
            .level = LEVEL_WARN,
            .cell = "lagging",
            .sentence = "NODE is behind the log.",
            .advice = "If the lag persists, lower the load, or check CPU, disk and network.",
            .meaning =
                "A log entry has waited 2 s for the node's state machine. On the leader, commands wait that long. On a "
                "follower, local queries see a stale state. The state machine may be replaying the log after a start, "
                "changing its version, paused for a snapshot or a write stall, or too slow for the load. Or entries "
                "are slow to arrive or to commit. "
                "Or the node's process has kept waiting for the CPU for 20 s, or its JSON transcoder hangs. A voter "
                "that has not stored an entry 1 s after its commit does not count for may_fail.",
            .by_itself = "At a lag of 5 s or more, the node is not ready, unless all voters lag alike. Leadership goes "
                         "to a much faster voter, if there is one.",
            .to_do = "Wait if the node or its state machine has just started, or is being upgraded. For snapshots, "
                     "set snapshot_in_fork in a plain state machine. Otherwise lower the load, or give the "
                     "node a faster host.",
        },
    [PROBLEM_SNAPSHOT_INSTALL_FAILED] =
        {
            .code = "snapshot_install_failed",
            .level = LEVEL_BAD,
            .effects = PROBLEM_STOPS_LOG,
            .cell = "snapshot fails",
            .sentence = "NODE cannot install the leader's snapshot.",
            .advice =
                "Give NODE the memory or the plugin that it lacks, or upgrade to a version that reads its snapshots.",
            .meaning = "The node needs the leader's snapshot to catch up, but its state machine does not start from "
                       "that snapshot.",
            .by_itself = "The node tries again.",
            .to_do = "Give the node the memory or the plugin that it lacks. If the state machine cannot read its own "
                     "snapshots, upgrade to a fixed version.",
        },
    [PROBLEM_MACHINE_STALLED] =
        {
            .code = "machine_stalled",
            .level = LEVEL_BAD,
            .effects = PROBLEM_STOPS_MACHINE,
            .cell = "machine hangs",
            .sentence = "The state machine of NODE does not return from a call.",
            .advice = "NODE restarts the state machine after runner.call_timeout.",
            .meaning = "A call into the state machine has lasted 5 s. The node applies no commands meanwhile, but it "
                       "still stores log entries and votes.",
            .by_itself = "Leadership moves to a member that has applied more. After runner.call_timeout (30 s), the "
                         "node kills the state machine's process and restarts it. A command gets more time while it "
                         "reads from the disk or changes keys, up to the size of the state.",
            .to_do =
                "Do not wait, because a retry or a similar call hangs again. Run `lockstep machine upgrade` with a "
                "fixed version, or with the previous one's SHA-256 from `lockstep machine versions`. After the "
                "first timeout, `lockstep machine calls` shows the line of the loop. If the call is meant to "
                "take that long, raise runner.call_timeout.",
        },
    [PROBLEM_MACHINE_HALTED] =
        {
            .code = "machine_halted",
            .level = LEVEL_BAD,
            .effects = PROBLEM_STOPS_MACHINE,
            .cell = "machine halted",
            .sentence = "The state machine of NODE cannot apply a command.",
            .advice = "Fix the cause that `lockstep status` names, or upgrade to a fixed version.",
            .meaning = "The state machine has failed twice at the same place in the log, or a new command has reached "
                       "its CPU limit. The node applies nothing after that place, but it still stores log entries and "
                       "votes.",
            .by_itself = "The node tries again, and asks for a state transfer from a member that has passed the "
                         "command. If no member can apply the command, the leader skips it, unless the configuration "
                         "forbids that or a client may have seen a result.",
            .to_do =
                "Run `lockstep machine upgrade` with a fixed version, or `lockstep machine skip` with the "
                "position that `lockstep status` shows. If the active version no longer starts on any member, restart "
                "the nodes with a fixed build and --substitute-for.",
        },
    [PROBLEM_MACHINE_DEGRADED] =
        {
            .code = "machine_degraded",
            .level = LEVEL_WARN,
            .cell = "machine degraded",
            .sentence = "The state machine of NODE runs without its hash, snapshots, timers, statistics or database.",
            .advice = "Upgrade to a fixed state machine.",
            .meaning = "warn: the state machine has failed in hash(), in report(), in a snapshot call or at a timer, "
                       "or its snapshot is late, has lost its fork, or cannot be restored. bad: `lockstep import sql` "
                       "is running or was "
                       "interrupted, so all other SQL is rejected.",
            .by_itself = "After a failure, commands are applied as usual. Without hash() only replies are compared, "
                         "without snapshots the log grows, and timers pause for up to a minute. An interrupted import "
                         "waits for you, and so do timers and the answers of jobs.",
            .to_do = "Fix the state machine. `lockstep status` names the failed call and the next step. To continue an "
                     "import, run its command again. To discard it, run `lockstep import sql --abandon`.",
        },
    [PROBLEM_IMPORT_OPEN] =
        {
            .code = "machine_degraded",
            .level = LEVEL_BAD,
            .cell = "importing",
            .advice = "If `lockstep import sql` is no longer running, run it again with the same file, or with "
                      "--abandon to restore the previous database.",
        },
    [PROBLEM_MEMORY_LOW] =
        {
            .code = "memory",
            .level = LEVEL_WARN,
            .cell = "memory low",
            .sentence = "NODE has too little memory for its state machine.",
            .advice = "Give NODE more memory and raise runner.memory, or make the state and its quota smaller.",
            .meaning = "warn: the state machine uses more than 90 % of runner.memory. Or the quota is more than half "
                       "of runner.memory or of the host's memory, although a snapshot may double the state. bad: the "
                       "state machine ran out of memory twice at the same place in the log, or the node was killed "
                       "three times while its state machine started.",
            .by_itself = "At its limit the state machine restarts with 25 % more. Beyond that, the state machine is "
                         "halted, and tries again at least once a minute. The node still stores log entries and votes, "
                         "and no acknowledged command is lost by waiting.",
            .to_do = "Give the host or container more memory, raise runner.memory, and restart the nodes one at a "
                     "time. Set runner.memory if the whole node is killed. Keep the quota at a quarter of the memory. "
                     "If the state machine leaks, run `lockstep machine upgrade` with a fixed version.",
        },
    [PROBLEM_BAD_RELEASE] =
        {
            .code = "bad_release",
            .level = LEVEL_WARN,
            .cell = "bad release",
            .sentence = "NODE has skipped several commands since the last upgrade.",
            .advice = "Roll back to the previous version of the state machine.",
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
            .advice = "Upgrade to a fixed state machine, or skip the command yourself.",
            .meaning = "The leader's state machine is halted at a command, and the leader cannot prove that no member "
                       "has applied that command.",
            .by_itself = "The leader decides if a missing member returns and removes the doubt. It never decides about "
                         "a command of an earlier leader.",
            .to_do = "Start any member that is down. If the problem stays, upgrade to a fixed state machine, or run "
                     "`lockstep machine skip`, which says what is at stake.",
        },
    [PROBLEM_STATE_DIVERGED] =
        {
            .code = "state_diverged",
            .level = LEVEL_BAD,
            .effects = PROBLEM_STOPS_MACHINE,
            .cell = "state diverged",
            .sentence = "NODE's state differs from that of the majority.",
            .advice = "NODE rejects requests until a state transfer has replaced its state. Check that the state "
                      "machine is deterministic.",
            .meaning = "After the same commands, the node's hashes differ from those of a majority of the voters. The "
                       "state machine is not deterministic, or the host's memory is faulty.",
            .by_itself = "The node stops its state machine, keeps the evidence in its data directory, and gets the "
                         "state of another member by a state transfer. After a second divergence within an hour, the "
                         "state machine stays stopped.",
            .to_do = "Read the evidence in the directory divergence-N, and upgrade to a deterministic version. If the "
                     "host was at fault, restart the node. If no member can ever supply a state, stop the node and "
                     "delete the file `hashes` in its data directory to accept its own state.",
        },
    [PROBLEM_STATES_DISAGREE] =
        {
            .code = "states_disagree",
            .level = LEVEL_BAD,
            .cell = "states disagree",
            .sentence = "The states of the members differ, and no majority agrees.",
            .advice = "Start any missing voters, and deploy a deterministic version first. Then keep the state of one "
                      "member, and replace the others, whose replies may have been wrong.",
            .command = "lockstep explain states_disagree",
            .meaning = "After the same commands, members have different states, and no majority of the voters shares "
                       "one hash, or the member that differs hears nobody who knows that majority. Clients may have "
                       "received different answers from different nodes.",
            .by_itself = "No member can tell which state is right. A managed state machine rejects all calls except "
                         "local queries, once no majority could agree even with the absent voters. A plain one keeps "
                         "serving, because only its hash() may be wrong.",
            .to_do =
                "Start the missing voters, so that a majority can form. If none does, first deploy a deterministic "
                "version with `lockstep machine upgrade`. If the states still differ, compare them with `lockstep "
                "state list --local` or `lockstep query --local`, and choose the member to keep. Run `lockstep member "
                "snapshot NAME` and, unless it leads, `lockstep leader transfer NAME`. Then restart each other member "
                "with an empty directory and run `lockstep member replace`, one at a time. The replies of those "
                "members may have been wrong.",
        },
    [PROBLEM_REPLIES_DISAGREE] =
        {
            .code = "replies_disagree",
            .level = LEVEL_WARN,
            .cell = "replies disagree",
            .sentence = "The members computed different replies to the same commands.",
            .advice = "Make the replies of those commands deterministic.",
            .meaning = "The states do not differ, but a reply does, and no majority of the voters agrees on it. The "
                       "reply may contain an address, a time or uninitialized memory. A client that retries the "
                       "command after a failover may get another reply.",
            .by_itself = "All members continue, and a replica whose state diverges is still repaired. After ten "
                         "seconds the comparison of replies starts again, so the problem ends if new replies agree. "
                         "The event log keeps the range of commands.",
            .to_do = "Find the command in the range that the problem names, and upgrade to a fixed version.",
        },
    [PROBLEM_ADDRESS_DIFFERS] =
        {
            .code = "address_differs",
            .level = LEVEL_WARN,
            .cell = "has moved",
            .sentence = "NODE runs at an address that the cluster does not know.",
            .advice = "Tell the cluster the new address.",
            .meaning = "The addresses in the node's configuration file differ from those in the cluster's log. warn: "
                       "the node takes part, but clients are sent to the addresses in the log. bad: no member has "
                       "reached the node, which may run on a copy of a data directory. It contacts nobody, and "
                       "rejects commands and queries.",
            .by_itself = "A member whose own file has the new address dials both addresses alternately. Once the "
                         "node has been dialled, it takes part, also after a restart.",
            .to_do = "If the node has moved, run the `lockstep member move` that `lockstep status` shows. If a "
                     "majority has moved, first restart each moved node with --raft.confirm_move. If the node is a "
                     "copy, turn it into a new cluster with `lockstep recover`. If its file is wrong, correct the file "
                     "and restart the node.",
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
            .by_itself = "Log time (the clock that the state machine sees) follows the majority, also while this node "
                         "leads, so no timer fires early. If no majority agrees, log time jumps only to the earlier "
                         "clock, and timers may be late.",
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
            .meaning = "Log time (the clock that the state machine sees) is more than 10 s ahead of the clocks of a "
                       "majority of the voters. These clocks were ahead and have been corrected, or they are behind "
                       "now. The leader reports this problem.",
            .by_itself = "Log time runs 10 % slower until it is right, which takes ten times as long as it is ahead. "
                         "Timers take 11 % longer meanwhile, and the state machine sees a wrong time of day.",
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
                       "Members and clients reject an expired certificate.",
            .by_itself = "Lockstep does not renew certificates. The node loads new files without a restart.",
            .to_do = "Run `lockstep cert node` and copy the files to the node. For a relay, run `lockstep cert "
                     "client`. For the CA, run `lockstep cert ca --rotate`. If a program such as cert-manager renews "
                     "the certificate, see why it has not.",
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
            .by_itself = "The node rejects the certificates in the old list, and accepts all other valid certificates.",
            .to_do = "Replace the file, and check the job that fetches it. The node loads the file without a restart.",
        },
    [PROBLEM_PEER_UNKNOWN] =
        {
            .code = "peer_unknown",
            .level = LEVEL_WARN,
            .cell = "peer unknown",
            .sentence = "NODE has no leader, and rejects a peer that claims to be a newer member.",
            .advice = "If the peer is a member, add it to the configuration file of NODE and restart NODE. Otherwise "
                      "revoke its certificate.",
            .command = "lockstep member list",
            .meaning =
                "The node's log and file do not name the peer, or the log shows the peer's removal. Either the peer "
                "was added while the node was away, or somebody uses the key of a node that is not a member.",
            .by_itself =
                "The node asks the members that it knows, and catches up as soon as one of them confirms the peer.",
            .to_do = "Ask another node for `lockstep member list`. If the peer is a member, add it to the node's file, "
                     "or give --raft.trusted_peers if the name was removed before, and restart the node. If the peer "
                     "is not a member, run `lockstep cert revoke`.",
        },
    [PROBLEM_SPLIT_BRAIN] =
        {
            .code = "split_brain",
            .level = LEVEL_WARN,
            .cell = "split brain",
            .sentence = "NODE was dialled by another incarnation of the cluster, which has served too.",
            .advice = "Stop the cluster that your clients should not use, and move its data directories aside.",
            .meaning = "A cluster has worked beside the one that was restored or recovered from it. Commands that one "
                       "of them has acknowledged are missing in the other.",
            .by_itself = "A node of the older incarnation exits as soon as it finds the newer one at a member's "
                         "address. The problem is shown for an hour after the last connection.",
            .to_do = "Make sure that all nodes of the unwanted cluster have stopped. List its last commands with "
                     "`lockstep inspect --commands`, and resubmit those that you need.",
        },
    [PROBLEM_CLIENT_LIMIT_NEAR] =
        {
            .code = "client_limit_near",
            .level = LEVEL_WARN,
            .cell = "many clients",
            .sentence = "NODE is near a limit for clients.",
            .advice = "See which clients hold the most, or raise limits.connections.",
            .command = "lockstep status --clients",
            .meaning = "More than 90 % of the node's connections, file descriptors or sessions are in use.",
            .by_itself = "At the limit, further clients are rejected. A session that is not kept alive expires.",
            .to_do = "Look for a client that opens connections or sessions and never closes them. Otherwise raise "
                     "limits.connections, `ulimit -n` and the memory limit. The number of sessions is fixed.",
        },
    [PROBLEM_KEY_RETENTION_INHERITED] =
        {
            .code = "key_retention_short",
            .level = LEVEL_INFO,
            .cell = "key retention",
            .sentence = "Idempotency keys are guaranteed for only a minute.",
            .advice = "When your clients generate dated keys, raise the retention to that of a new cluster.",
            .command = "lockstep cluster key-retention 10m",
            .meaning =
                "The cluster was upgraded, and has kept the key retention of lockstep 0.5. Under load, a command "
                "that is repeated after more than a minute can be applied twice. The leader reports this problem.",
            .by_itself = "Nothing changes, because a longer retention lowers the rate of keys that a client may send.",
            .to_do = "Give your stubs the current channel file, whose keys have no rate limit. Then set the retention "
                     "with `lockstep cluster key-retention`. Setting it to 1m also ends this notice.",
        },
    [PROBLEM_KEY_SHARE_NEAR] =
        {
            .code = "key_share_near",
            .level = LEVEL_WARN,
            .cell = "many keys",
            .sentence = "A client has used half of its share of idempotency keys.",
            .advice = "Let that client generate dated keys, or lower the retention.",
            .command = "lockstep cluster key-retention",
            .meaning = "A client sends its own idempotency keys at more than half of the rate that the retention "
                       "allows. All clients without a name count as one. The leader reports this problem.",
            .by_itself = "When the share is used up, that client's new keys are rejected. The alert ends a minute "
                         "after the client has slowed down.",
            .to_do = "If the keys are random, use the current channel file, whose dated keys have no rate limit. "
                     "Otherwise lower the retention with `lockstep cluster key-retention`.",
        },
    [PROBLEM_KEYS_REJECTED] =
        {
            .code = "keys_rejected",
            .level = LEVEL_WARN,
            .cell = "keys rejected",
            .sentence = "Commands are rejected for their idempotency keys.",
            .advice = "Let that client generate dated keys, or lower the retention.",
            .command = "lockstep cluster key-retention",
            .meaning = "In the last minute, a client has exceeded its share of idempotency keys, or has sent a dated "
                       "key that is too old to be checked. The leader reports this problem.",
            .by_itself = "The share becomes free as its keys outlive the retention. Clients with other names, dated "
                         "keys and sessions are not affected. A client with a slow clock learns the time.",
            .to_do = "For a share, lower the retention with `lockstep cluster key-retention`, which takes effect "
                     "immediately, or use the current channel file. For an old date, check the client's clock.",
        },
    [PROBLEM_UPGRADE_OPEN] =
        {
            .code = "builds",
            .level = LEVEL_INFO,
            .cell = "upgrade open",
            .sentence = "An upgrade of lockstep is not finished.",
            .advice = "", /* each cause has its own */
            .meaning = "info: the members have run different builds for an hour, or the cluster still writes an older "
                       "format level than the leader's build can. warn: the node's replica has diverged from the "
                       "others after a start with another build, so the node is not ready. bad: the log has a format "
                       "level or a type of entry that the node's build does not know.",
            .by_itself = "Builds that know the format level work together. A node whose build is too old applies "
                         "nothing from that entry on, and does not lead.",
            .to_do =
                "Restart the remaining nodes with the new build, and wait for /readyz of each node before you stop the "
                "next. When no member will return to an older build, run `lockstep cluster finalize-upgrade`.",
        },
    [PROBLEM_BUILD_DIFFERS] =
        {
            .code = "builds",
            .level = LEVEL_WARN,
            .cell = "build differs",
            .advice = "Stop the rollout, and restart NODE with the previous build.",
        },
    [PROBLEM_BUILD_TOO_OLD] =
        {
            .code = "builds",
            .level = LEVEL_BAD,
            .effects = PROBLEM_STOPS_MACHINE,
            .cell = "build too old",
            .advice = "Restart NODE with the newest build.",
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
            .by_itself = "The leader sends its snapshot. The node's state machine starts from that snapshot, and then "
                         "the node accepts log entries again.",
            .to_do =
                "Wait. A large state takes as long as the network, the disk and the state machine's restore() need.",
        },
    [PROBLEM_REPLAY_DIFFERS] =
        {
            .code = "replay_differs",
            .level = LEVEL_BAD,
            .cell = "replay differs",
            .sentence = "The state machine of NODE gave different results when it replayed the log.",
            .advice = "Make the state machine and its hash() deterministic, and upgrade to that version.",
            .meaning = "The state machine depends on something outside the log, such as a clock, or the host's memory "
                       "is faulty. Answers that clients have received may no longer hold.",
            .by_itself =
                "The node asks for a state transfer from a member that still has the first results. If no member has "
                "them, the node continues with the new results. The problem is shown for an hour, or until an upgrade.",
            .to_do = "Run `lockstep machine check` and `lockstep machine test`, and upgrade to a fixed version. Check "
                     "what clients were told since the last snapshot.",
        },
    [PROBLEM_OUT_OF_MEMORY] =
        {
            .code = "memory",
            .level = LEVEL_BAD,
            .effects = PROBLEM_STOPS_MACHINE,
            .cell = "out of memory",
            .advice = "Give NODE more memory, or raise runner.memory.",
        },
    [PROBLEM_QUOTA_NEAR] =
        {
            .code = "quota",
            .level = LEVEL_WARN,
            .cell = "quota near",
            .sentence = "The state is near its quota, or has reached it.",
            .advice = "Remove data, or raise the quota with `lockstep state quota SIZE`.",
            .command = "lockstep state quota",
            .meaning = "warn: the state takes 80 % of the quota. bad: commands of clients that would make the state "
                       "grow are rejected with error code 1007. Keys and values count for the quota, and so do "
                       "entities, jobs, dead letters and waiting messages.",
            .by_itself = "Queries, commands that add no data, timers and the answers of workers continue. Above twice "
                         "the quota, the timers and waiting messages of entities are held back. No data is removed, "
                         "and no timer or message is lost.",
            .to_do = "Delete keys, or end entities and let workers finish the jobs. Or raise the quota, if every "
                     "member has the memory. If waiting messages fill the state and form a cycle, `lockstep state "
                     "limits --messages 100` makes them dead letters.",
        },
    [PROBLEM_QUOTA_REACHED] =
        {
            .code = "quota",
            .level = LEVEL_BAD,
            .cell = "quota reached",
            .advice = "Remove data, or raise the quota with `lockstep state quota SIZE`.",
            .command = "lockstep state quota",
        },
    [PROBLEM_CALLS_FAULTING] =
        {
            .code = "calls_faulting",
            .level = LEVEL_WARN,
            .cell = "queries fault",
            .sentence = "Calls of the state machine keep faulting.",
            .advice = "Read the latest faults, then fix the state machine or roll it back.",
            .command = "lockstep machine calls",
            .meaning =
                "At least five calls have ended in an exception, a crash or a hang, each within a minute of the "
                "previous one. Rejections do not count. For queries, the problem names the node that has run them. A "
                "command also counts if it faults in its rehearsal.",
            .by_itself = "A call that faults is undone, and its client gets an error. The problem ends after a minute "
                         "without a fault, or when another version takes over.",
            .to_do =
                "`lockstep machine calls` and the dashboard list the faults with their source lines and log "
                "positions. Reproduce one with the `lockstep machine replay` command next to it, and deploy a fix with "
                "`lockstep machine upgrade`. To roll back, give it the previous version's SHA-256 from `lockstep "
                "machine versions`.",
        },
    [PROBLEM_BUDGET_NEAR] =
        {
            .code = "budget_near",
            .level = LEVEL_WARN,
            .cell = "",
            .sentence = "A call of the state machine has used over half of its budget.",
            .advice = "Split its work into batches, or let it ask for over twice its need with lockstep_allow().",
            .meaning = "A command, timer or answer has a budget of accesses to the state, by default 100,000. Beyond "
                       "that it is rejected, and a timer or an answer becomes a dead letter. A method that visits a "
                       "growing table will get there.",
            .by_itself =
                "The problem ends 25 hours after the last such call, or 10 minutes after one that was rejected. "
                "It also ends when another version takes over, and may when the node restarts.",
            .to_do = "Let the method handle a bounded number of rows, and continue from a timer. Or let it raise its "
                     "own budget with lockstep_allow(), which is allow() in C++ and Rust, and Allow() in Go. All other "
                     "calls wait while it runs. To tell timers apart, name them with lockstep_name_call().",
        },
    [PROBLEM_CALLS_REJECTED] =
        {
            .code = "calls_rejected",
            .level = LEVEL_WARN,
            .cell = "rejects calls",
            .sentence = "NODE rejects a client's calls, or lets them expire.",
            .advice = "Lower the load, or make the calls cheaper.",
            .command = "lockstep status --clients",
            .meaning =
                "For 3 s, at least 5 % of a client's calls have been rejected by one of lockstep's own limits, or "
                "have passed their deadline. The state machine's rejections do not count. The problem names the "
                "client with the most failures, its latest failure, and the client with the most requests in "
                "the node.",
            .by_itself =
                "Clients take turns, and the cluster serves as many calls as it can. The problem ends 5 s after "
                "the last failure.",
            .to_do = "If the cluster is overloaded, slow the busiest client down, and find the expensive methods with "
                     "`lockstep machine calls`. If a client has reached its quota, raise limits.client_quota. If calls "
                     "expire under a light load, give them longer deadlines. If the problem says that the state "
                     "machine has failed, has paused or is being upgraded, the load is not the cause.",
        },
    [PROBLEM_QUERIES_DELAY_COMMANDS] =
        {
            .code = "queries_delay_commands",
            .level = LEVEL_WARN,
            .cell = "slow queries",
            .sentence = "Commands on NODE mostly wait for queries.",
            .advice = "Let that query poll lockstep_should_return(), or send it to a learner. A query in Go cannot "
                      "poll, so return pages or stream in steps.",
            .command = "lockstep machine calls",
            .meaning = "Committed commands have waited for queries for 2 s within 10 s, and longer than it took to "
                       "apply them. A query keeps the state machine's thread until it returns, or until it is "
                       "interrupted after its time slice. Only a query that polls can be interrupted. Many short "
                       "queries can have the same effect. Learners do not report this problem.",
            .by_itself = "The problem ends 10 s after the waiting has stopped.",
            .to_do = "Rebuild a plugin that was built before 0.5, and call lockstep_should_return() in long loops of "
                     "C, C++ or Rust. A query in Go always blocks commands until it returns, so split it into pages or "
                     "the steps of a stream. Or send the queries to a follower or a learner, with `--consistency "
                     "follower`.",
        },
    [PROBLEM_EVENTS_TOO_LARGE] =
        {
            .code = "events_too_large",
            .level = LEVEL_WARN,
            .cell = "events too large",
            .sentence = "The events of one command did not fit into the history of NODE.",
            .advice = "Raise limits.ring, or spread the work over several commands.",
            .meaning = "A member keeps recent events in half of limits.ring, and shows a command's events only when "
                       "the command has finished. These events overwrote each other before then, so their watchers "
                       "got OUT_OF_RANGE. A cluster that has had no watcher does not report this problem.",
            .by_itself = "The command was applied normally. The problem is shown for an hour.",
            .to_do = "`lockstep watch --backup DIR` recovers the events from a continuous backup. For the future, "
                     "raise limits.ring on all nodes, or let the state machine continue large work in ticks.",
        },
    [PROBLEM_JOBS_FAILED] =
        {
            .code = "jobs_failed",
            .level = LEVEL_WARN,
            .cell = "jobs failed",
            .sentence = "Jobs have used up their attempts.",
            .advice = "Fix the cause, then run `lockstep jobs --retry QUEUE`.",
            .command = "lockstep jobs",
            .meaning = "A job has failed at its last attempt, and the state machine has not handled that failure. No "
                       "worker gets such a job.",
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
                       "worker or too few, a worker has misspelt its name, or the job fails repeatedly.",
            .by_itself = "The job stays open until a worker finishes it, or its attempts are used up.",
            .to_do = "Look at `lockstep jobs QUEUE`, and start workers, for example with `lockstep work QUEUE`. If "
                     "jobs are meant to take that long, raise runner.stuck_after.",
        },
    [PROBLEM_MESSAGES_STUCK] =
        {
            .code = "messages_stuck",
            .level = LEVEL_WARN,
            .cell = "messages stuck",
            .sentence = "Messages between entities have waited for a long time.",
            .advice = "Raise the quota if it is reached. Otherwise lower the load.",
            .command = "lockstep state quota",
            .meaning = "The oldest waiting message is older than runner.stuck_after (5 min). The state is above twice "
                       "its quota, or entities send messages faster than the cluster delivers them.",
            .by_itself = "The messages are kept, and are delivered in order.",
            .to_do = "Fix the other problems first. Then look for entities that send messages in a cycle, or lower the "
                     "load.",
        },
    [PROBLEM_SHARD_FENCED] =
        {
            .code = "shard_fenced",
            .level = LEVEL_BAD,
            .cell = "shard fenced",
            .sentence = "This shard serves no entity, because it was restored, recovered, or left out of a rejoin.",
            .advice = "When all shards run, compare them and let this shard serve again.",
            .command = "lockstep shard rejoin",
            .meaning = "A restored shard may have buckets that other shards have taken since, and may lack messages "
                       "that it has confirmed.",
            .by_itself = "Nothing. Other shards keep their messages for this shard.",
            .to_do =
                "Restore every shard that you mean to restore. Then rejoin, and read the differences before you accept "
                "them. If the other shards have gone back to a backup that lacks this shard, stop its nodes.",
        },
    [PROBLEM_SHARD_REJOINING] =
        {
            .code = "shard_rejoining",
            .level = LEVEL_WARN,
            .cell = "shard rejoining",
            .sentence = "Messages between shards are held, because a rejoin has started and has not finished.",
            .advice = "If the rejoin was interrupted, run it again.",
            .command = "lockstep shard rejoin",
            .meaning = "A rejoin holds the messages and the buckets for a few seconds, while it gives each bucket one "
                       "owner. Clients are served.",
            .by_itself = "Nothing, if the command has exited. The held messages count for the quota.",
            .to_do = "Run the rejoin again, when all shards answer.",
        },
    [PROBLEM_SHARD_STUCK] =
        {
            .code = "shard_stuck",
            .level = LEVEL_WARN,
            .cell = "shard stuck",
            .sentence = "Messages or buckets do not reach another shard.",
            .advice = "Look for a shard that is down, full or fenced.",
            .command = "lockstep shard list",
            .meaning = "For 10 s, some bucket has confirmed none of the messages that wait for it, or a move has not "
                       "ended. The other shard does not work or is far above its quota, or the relay cannot connect. "
                       "The entities of a moving bucket take no command.",
            .by_itself = "The messages are kept, count for the quota, and are delivered in order. A move ends when "
                         "both shards work. No timeout decides a move, so no entity has two owners.",
            .to_do = "Repair the other shard, or raise its quota. If that shard is lost, restore it and rejoin. If all "
                     "shards are healthy, read the lines of the relay in the leader's log: with TLS the relay needs "
                     "tls.relay_certificate and its permissions.",
        },
    [PROBLEM_TIMERS_LATE] =
        {
            .code = "timers_late",
            .level = LEVEL_WARN,
            .cell = "timers late",
            .sentence = "The state machine's timers are late.",
            .advice = "Look for failed timers in the node's log, or lower the load.",
            .meaning = "A timer has been due for longer than runner.stuck_after (5 min). Timers become due faster than "
                       "the cluster runs them, or the cluster is catching up after an outage.",
            .by_itself = "The timers run in the order in which they became due. Missed periods count once.",
            .to_do = "Fix the other problems first. Then look for timers with short periods or slow handlers.",
        },
    [PROBLEM_BACKFILL_STUCK] =
        {
            .code = "backfill_stuck",
            .level = LEVEL_WARN,
            .cell = "backfill stuck",
            .sentence = "A backfill or the build of an index does not advance.",
            .advice = "Fix the other problems first. Then check the backfill's timer.",
            .command = "lockstep machine calls",
            .meaning = "An unfinished backfill has made no progress for runner.stuck_after (5 min), not counting "
                       "outages. Other timers use up the ticks, its own timer is gone, or it repeats the same rows.",
            .by_itself = "The backfill keeps its place. Calls that need an incomplete index wait or are rejected.",
            .to_do = "Look for timers with short periods or slow handlers, and deploy a version that corrects them or "
                     "the backfill. If your backfill pauses for that long on purpose, raise runner.stuck_after.",
        },
    [PROBLEM_DEAD_LETTERS] =
        {
            .code = "dead_letters",
            .level = LEVEL_WARN,
            .cell = "dead letters",
            .sentence = "Messages, timers or answers have become dead letters.",
            .advice = "Read the reasons, then deliver each dead letter again, or drop it.",
            .command = "lockstep dead-letters",
            .meaning = "The state machine could not process a message, a timer or the answer to a job, and no rule has "
                       "handled that. A backfill, or the verification of an index, also stops in this way at a row "
                       "that it cannot accept.",
            .by_itself = "A dead letter is kept until an operator delivers or drops it.",
            .to_do = "Read the reasons in `lockstep dead-letters`, and fix the cause. Then run `lockstep dead-letters "
                     "--again ID` or `lockstep dead-letters --drop ID`.",
        },
    [PROBLEM_ENTITIES_STOPPED] =
        {
            .code = "entities_stopped",
            .level = LEVEL_WARN,
            .cell = "entities stopped",
            .sentence = "Entities were stopped after a fault.",
            .advice = "Fix the state machine, then send each entity .resume, .restart or .end.",
            .meaning = "A handler had a fault, and its behaviour stops the entity then. A stopped entity takes no "
                       "messages, and its timer does not fire.",
            .by_itself = "The entity keeps its record, and stays stopped.",
            .to_do = "Find the entities with `lockstep list TYPE --stopped`, and the faults in the node's log. Fix the "
                     "state machine. Then run `lockstep ask ADDRESS .resume`, or send .restart or .end.",
        },
    [PROBLEM_SETTINGS_CHANGING] =
        {
            .code = "settings_differ",
            .level = LEVEL_INFO,
            .cell = "settings differ",
            .sentence = "The nodes' files differ from each other, or from the cluster.",
            .advice = "Give all nodes the same files, with the current members.",
            .meaning = "info: a changed setting has not reached all nodes yet, or a file's members, addresses or ring "
                       "differ from those in the cluster's log. warn: nodes have differed for three minutes in a "
                       "setting that must be equal, or for an hour if the setting needs a restart. A revoked "
                       "certificate or permission may still work at some nodes.",
            .by_itself = "For the members, the log takes precedence. Otherwise each node follows its own files, so the "
                         "answer to a client depends on the node that it asks.",
            .to_do = "Compare `lockstep config check --show` on the named nodes, and their CA files and revocation "
                     "lists. Nodes reload [access], the other nodes' sections and those files automatically. For "
                     "other settings, restart the nodes one at a time.",
        },
    [PROBLEM_SETTINGS_DIFFER] =
        {
            .code = "settings_differ",
            .level = LEVEL_WARN,
            .cell = "settings differ",
            .advice = "Give all nodes the same files, and restart those that still differ.",
        },
    [PROBLEM_RELOAD_FAILED] =
        {
            .code = "reload_failed",
            .level = LEVEL_WARN,
            .cell = "reload failed",
            .sentence = "NODE has rejected a changed file.",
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
                "`lockstep backup follow` has reported to this cluster before, but not for five minutes. Its process "
                "has exited, its disk is full, or it cannot reach the cluster. The leader shows the problem.",
            .by_itself = "The members keep more of the log for `storage.snapshot_age`, so that the backup can continue "
                         "without a gap. After a day the problem is no longer shown.",
            .to_do = "Start the backup again, or fix the cause that its log names. `lockstep backup verify --list` "
                     "shows whether a gap was left.",
        },
    [PROBLEM_STOP_WAITS] =
        {
            .code = "stop_waits",
            .level = LEVEL_INFO,
            .cell = "wants to stop",
            .sentence = "NODE stops when the cluster can spare it.",
            .advice = "Bring the other voters back.",
            .meaning = "The node runs with --keep-quorum and has received SIGTERM, as in a rollout or a restart. "
                       "Without this node, too few voters would be left.",
            .by_itself = "The node serves as usual, and stops as soon as enough other voters have caught up.",
            .to_do = "Fix the other problems. SIGINT stops the node immediately, and commands are then rejected.",
        },
    [PROBLEM_READ_ONLY] =
        {
            .code = "read_only",
            .level = LEVEL_WARN,
            .cell = "read-only",
            .sentence = "NODE runs with read_only.",
            .advice = "When you have read what you need, start NODE without read_only.",
            .meaning = "The setting keeps a restored state as it is. While this node leads, commands are rejected, no "
                       "timer fires, and no job is offered.",
            .by_itself = "Queries are answered.",
            .to_do = "Restart the node without the setting. All timers that are overdue then fire.",
        },
    [PROBLEM_OF_NEWER_BUILD] = {.code = "",
                                .level = LEVEL_WARN,
                                .cell = "has a problem",
                                .advice = "Ask NODE itself for its status."},
};

enum problem_code problem_find(const char *name, enum problem_level level)
{
    for (enum problem_code code = 0; code < PROBLEM_CODES; code++)
        if (problem_kinds[code].level == level && strcmp(problem_kinds[code].code, name) == 0) return code;

    return PROBLEM_OF_NEWER_BUILD;
}
