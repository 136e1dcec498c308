/* SPDX-License-Identifier: Apache-2.0 */
/* machine.h - the plugin interface: the functions that a replicated state machine offers to lockstep. C11 and C++.
 *
 * A state machine is a shared object that exports a single symbol, `lockstep_machine`. A plain state machine needs only
 * this header. state.h and entity.h define the symbol for their kinds of state machines, whose runtime is then linked
 * into the plugin:
 *     cc -shared -fPIC -fvisibility=hidden bank.c $(pkg-config --cflags --libs lockstep-machine) -o bank.so
 *
 * Determinism. Every replica applies the same commands in the same order. All replicas must reach the same state and
 * give the same replies, byte for byte. Therefore apply():
 *   - depends on nothing but the state, the command with its position, term, times and client, and the values
 *     `secret`, `first_quota_bytes` and `bootstrap_ns` of struct lockstep_host, which are the same on every replica
 *   - uses no clock, random numbers, environment, files, threads or memory addresses (not even to sort or to hash)
 *   - keeps all state in the state machine that open() returned, and none in static variables: a process may
 *     run several state machines
 *   - never iterates in an order that depends on addresses or on a hash with a seed of its own (take the seed from
 *     host->secret), and leaves no byte of a reply uninitialised
 *   - uses floating point only if every host in the cluster computes the same result (compile with
 *     -ffp-contract=off)
 *   - answers FATAL with the code LOCKSTEP_ENOMEM (lockstep/errors.h) when memory runs out, never REJECT: other
 *     replicas may have enough. The replica then waits for memory, and the command is not skipped
 * To find mistakes, lockstep hashes all replies and compares these hashes, and the results of hash(), between replicas.
 *
 * Faults. A state machine runs in a process of its own. If the state machine crashes, exits, hangs or answers FATAL,
 * lockstep terminates that process and starts the state machine again from the newest snapshot. A command that fails
 * twice on most replicas, or reaches cpu_limit_ms once, is skipped, and its client gets an error. A command counts as
 * applied once the state machine has asked for the next one, so report a failure before that.
 *
 * Threads. lockstep never makes two calls on a state machine at the same time, with one exception: if the state machine
 * has snapshot_begin, snapshot_write runs concurrently with the other calls.
 *
 * Versions. Every struct begins with `size`, which its creator sets, and grows only at its end. So a plugin stays
 * usable with every later lockstep. Check LOCKSTEP_HAS before you use a member that is marked with the release that
 * added it. */
#ifndef LOCKSTEP_MACHINE_H
#define LOCKSTEP_MACHINE_H

#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

/* The oldest release that runs a plugin built with this header: 10000 * major + 100 * minor. The first number is for
 * a plain state machine, and the second for one with a runtime. */
#define LOCKSTEP_MACHINE_ABI    200
#define LOCKSTEP_RUNTIME_ABI    400
#define LOCKSTEP_MACHINE_SYMBOL "lockstep_machine"

/* The longest reply. This limit is fixed, not a setting: with different limits, nodes could give different replies. */
#define LOCKSTEP_REPLY_BYTES_MAX      2097152
#define LOCKSTEP_EVENT_NAME_BYTES_MAX 1024
#define LOCKSTEP_EVENT_BYTES_MAX      (LOCKSTEP_REPLY_BYTES_MAX + 1024)

/* In the `session` of an idempotency key: the client needs the key for only a minute. */
#define LOCKSTEP_KEY_IS_BRIEF (UINT64_C(1) << 62)

#define LOCKSTEP_SECRET_BYTES        32
#define LOCKSTEP_QUOTA_BYTES_DEFAULT (UINT64_C(2) << 30)

/* Whether the creator of a struct offers a member that may be missing: LOCKSTEP_HAS(replies, event). */
#define LOCKSTEP_HAS(object, member)                                                                                   \
    ((object)->size > (size_t)((const char *)&(object)->member - (const char *)(object)) && (object)->member != NULL)

#if defined(__GNUC__)
#define LOCKSTEP_MACHINE_EXPORT __attribute__((visibility("default")))
#else
#define LOCKSTEP_MACHINE_EXPORT
#endif

/* Marks a member that an initializer may leave out. Without a default value, g++ would warn. */
#if defined(__cplusplus) && __cplusplus >= 201402L
#define LOCKSTEP_OPTIONAL = {}
#else
#define LOCKSTEP_OPTIONAL
#endif

/* The kinds of commands. Only a state machine with due_ns() gets ticks. A tick has no payload, and no client gets its
 * reply. */
enum lockstep_kind {
    LOCKSTEP_FROM_CLIENT = 0,
    LOCKSTEP_TICK = 4, /* do the work that is due at the command's time_ns; there may be none */
    /* The same, but the previous tick broke the state machine and was skipped. The state machine may now leave that
     * work out. */
    LOCKSTEP_TICK_AFTER_SKIP = 5,
    LOCKSTEP_CALL = 6, /* a call of a method of the state machine's service; the payload is the request message */
};

/* A command. The struct is valid until the next call of batch->next. The payload is read in place from its log entry:
 * it has NO alignment (read numbers with memcpy), and is valid only until apply() returns. */
struct lockstep_command {
    uint32_t size;
    uint32_t kind;     /* enum lockstep_kind */
    uint64_t index;    /* of the command's log entry */
    uint64_t position; /* the command's number in the log, from 1, without gaps */
    uint64_t term;

    /* Log time in ns since 1970. Every replica sees the same value. Log time follows the clocks of a majority of the
     * voters within about a second. It may stall, or jump forward by any amount, for example after an outage: do
     * not expect a command at every moment.
     * Log time falls only if most clocks were far ahead and an operator runs `lockstep time rewind`. A state machine
     * with due_ns() then gets a tick, and may bring the times in its state forward. Other timers are late by the
     * error. */
    uint64_t time_ns;
    /* Without a session (0), seq is meaningless. If bit 63 of `session` is set, the pair represents an idempotency
     * key. */
    uint64_t session, seq;

    const uint8_t *payload;
    size_t payload_bytes;

    /* The name in the client's certificate, of up to 63 characters; valid as long as the payload. "" for a
     * client without TLS, and for a tick. */
    const char *client;

    /* The log time at which the cluster last began to take commands: after an outage, a change of leader or a
     * rewind. Nobody may have been able to renew a lease before then. So let a lease end only when its whole length has
     * passed since its last renewal and also since this time. Never later than time_ns. */
    uint64_t resumed_ns;

    /* The cluster gets another id when it is restored from a backup or recovered, and may then lack commands
     * that clients have seen. */
    uint64_t cluster_id;
    uint64_t method; /* of a LOCKSTEP_CALL: the row in the service's `methods` */

    /* Since 0.7. Only for a runtime that keeps idempotency keys itself. If the key counts for all clients: the session
     * and the seq that it has for a client without a name, as 16 unaligned bytes. Otherwise NULL. */
    const uint8_t *shared_key;
};

struct lockstep_payload {
    const uint8_t *bytes;
    size_t count;
};

/* The commands to apply, in order. Call batch->next until it returns NULL. Answer each command once before you take the
 * next; a command without an answer counts as OK with an empty reply. Two answers to the same command, or a return from
 * apply() before next returned NULL, count as FATAL. */
struct lockstep_batch {
    uint32_t size;
    uint32_t reserved;
    const struct lockstep_command *(*next)(struct lockstep_batch *batch);

    /* Show the payloads of up to `capacity` commands after the current command, and return their number.
     * Use them only to prefetch memory: each replica shows other commands, and some of them are never applied. */
    size_t (*peek)(struct lockstep_batch *batch, struct lockstep_payload *ret, size_t capacity);
};

enum lockstep_outcome {
    LOCKSTEP_OK = 0,
    LOCKSTEP_REJECT = 1, /* rejected, on every replica alike; the client gets the code (not 0) and the reply */
    LOCKSTEP_POISON = 2, /* this command must not be applied. Handled like FATAL */
    /* this replica cannot continue (out of memory, a broken invariant): the state is thrown away */
    LOCKSTEP_FATAL = 3,
};

/* Receives the state machine's replies. `bytes` are copied before the call returns. More than LOCKSTEP_REPLY_BYTES_MAX
 * bytes count as FATAL. */
struct lockstep_replies {
    uint32_t size;
    uint32_t reserved;

    /* Answer the query, or the command that batch->next returned last.
     * code   with OK: 0. With REJECT: a code of the state machine's choice, 1 or more. With POISON and FATAL: any
     *        number, for the log
     * An OK with a code, or a REJECT without, counts as FATAL. After POISON or FATAL, next returns NULL. */
    void (*answer)(struct lockstep_replies *replies, enum lockstep_outcome outcome, int32_t code, const void *bytes,
                   size_t count);

    /* NULL in a query. Tell watchers about an effect of the current command. Like replies, events must be the
     * same on every replica. Both arguments are copied.
     * name    1 to LOCKSTEP_EVENT_NAME_BYTES_MAX bytes; a watcher chooses events by a prefix of the name
     * bytes   at most LOCKSTEP_EVENT_BYTES_MAX
     * A command may have any number of events, before or after its answer, but watchers miss them if together they
     * exceed half of limits.ring: 32 MiB by default (docs/watch.md). An event beyond the limits above is FATAL. */
    void (*event)(struct lockstep_replies *replies, const void *name, size_t name_bytes, const void *bytes,
                  size_t count);

    /* NULL in apply(). The name of the client that gets the answer to the query, as `client` of struct
     * lockstep_command. A state machine that limits who may read what checks this name. */
    const char *client;
};

struct lockstep_map; /* belongs to lockstep */

/* Functions that lockstep offers to the state machine. Valid until close() returns. */
struct lockstep_host {
    uint32_t size;
    uint32_t abi; /* the LOCKSTEP_MACHINE_ABI that lockstep was built with */
    void *context;

    /* Write a line to the node's log. Call this only while lockstep is calling the state machine. */
    void (*log)(void *context, const char *line);

    /* The member `definition` of the state machine's table. */
    const void *definition;

    /* Set a number that this node's /metrics shows as lockstep_app_NAME{type="TYPE"}. A name that ends in
     * _total is a counter. name has up to 31 of a-z A-Z 0-9 _. type has up to 255 bytes of UTF-8, and may be "". The
     * first 256 pairs are shown, also on the dashboard, to anyone who may monitor the node.
     * Call this only from open(), apply() and restore(), and from report() of a managed state machine. */
    void (*metric)(void *context, const char *name, const char *type, uint64_t value);

    /* Both are fixed when the cluster is bootstrapped, are
     * the same on every replica, and outlive upgrades, `backup restore` and `recover`.
     * first_quota_bytes  for a state machine that limits its state: the quota until an operator sets one. It is
     *                    LOCKSTEP_QUOTA_BYTES_DEFAULT, or less if the first node has too little memory for that.
     * secret             LOCKSTEP_SECRET_BYTES random bytes. Use them as the key for hashing the keys of clients, so
     *                    that no client can choose keys that collide. Show neither the secret nor such a hash in a
     *                    reply, an event or a log line. */
    uint64_t first_quota_bytes;
    const uint8_t *secret;

    /* Report that a long call is making progress, so that lockstep does not mistake the call for a hang. Takes a few
     * ns. A query that was interrupted (see should_return) ends after runner.call_timeout even so. */
    void (*progress)(void *context);

    /* The cluster's id now, as in struct lockstep_command. For queries; no command may depend on the result. */
    uint64_t (*cluster_id)(void *context);

    /* The ordered map in which a runtime keeps the state. NULL for a plain state machine. */
    struct lockstep_map *map;

    /* Name the method of the current command or query, for the metrics and the dashboard. Call this before
     * you do the work. The method is shown as SCOPE.NAME, or as NAME if scope is "", in up to 128 of
     * a-z A-Z 0-9 _ - . /. The first 250 methods are told apart, and anyone who may monitor the node sees them, so
     * never pass a client's text. The methods of a service are named automatically. */
    void (*name_call)(void *context, const char *scope, const char *name);

    /* Count the work so far as a call of its own, such as one timer of a tick. The answer to the command or
     * query is then not counted, unless you name another call. This has no effect on the state or the reply.
     * code  0, the code of a rejection, or LOCKSTEP_FAULTED (lockstep/errors.h) for an exception that you have caught
     * why   the text of that fault; may be NULL */
    void (*end_call)(void *context, int32_t code, const char *why, size_t why_bytes);

    /* Since 0.5. Poll this in a long query, about once per millisecond or more often; it takes about 30 ns. If the
     * result is not 0, the query is interrupted: return soon, with any answer or none, and cache no partial result.
     * lockstep drops that answer, and runs the query again beside the commands, in a forked copy of this process. That
     * copy has only the calling thread, so the query must not depend on another thread or its locks. Its changes to
     * memory are lost.
     * The result stays the same for the rest of an interrupted call. It is always 0 outside query() and serve(), and on
     * other threads. */
    int (*should_return)(void *context);

    /* Since 0.6. When the cluster was bootstrapped, in ns since 1970, rounded down to a second. Like `secret`, this is
     * the same on every replica and never changes. It is 0 in a cluster that was bootstrapped before 0.6. */
    uint64_t (*bootstrap_ns)(void *context);

    /* Since 0.6. In query() and serve() on a node, each call returns a new random number. Mix it into the seed of a
     * generator, or else equal queries get equal numbers. It is 0 in all other calls and on other threads, and also in
     * the kit, the simulator and a replay, which must be repeatable. */
    uint64_t (*query_nonce)(void *context);

    /* Since 0.6. Not 0 if the only client is the author, as in the kit. A reply may then contain the text of a fault.
     * Elsewhere, give that text to end_call(), because it can quote data that the client must not see. */
    int (*shows_faults)(void *context);

    /* Since 0.6. Both give a backtrace to the fault that the current call then reports with end_call().
     * record_stack  records the caller's stack, for example in a panic hook
     * run_traced    returns function(argument). If a C++ exception leaves that function, records the stack at its
     *               `throw`; or aborts the process, if an allocation has failed */
    void (*record_stack)(void *context);
    int (*run_traced)(void *context, int (*function)(void *argument), void *argument);

    /* Since 0.6. For a runtime that keeps idempotency keys itself: how long the cluster guarantees a client's own key.
     * All replicas see a change at the same command. 0 = the cluster has no such setting. */
    uint64_t (*key_retention_ns)(void *context);

    /* Since 0.7. Not 0 if this file runs in place of another one, with --substitute-for. Only for a runtime that
     * records which file has written the state. */
    int (*is_substitute)(void *context);

    /* Since 0.7. Replace `cpu_limit_ms` of struct lockstep_machine for the rest of the current command or query, and
     * begin to count again. 0 = no limit. Takes a few ns. */
    void (*limit_cpu)(void *context, uint32_t ms);

    /* Since 0.7. For a runtime: the current call has used more than half of its budget, which `status` then reports. */
    void (*report_budget)(void *context, uint64_t used, uint64_t budget);

    /* Since 0.7. For a language runtime. In query() and serve(), returns the address of a byte that another process sets
     * to 1 once nobody waits for the answer, and to 2 if the query then runs on for as long as its CPU limit. The address
     * is valid until the call returns. In all other calls and on other threads, returns NULL. */
    const volatile uint8_t *(*abandoned)(void *context);

    /* Since 0.7. For a garbage collector: how many more bytes this process may allocate, or UINT64_MAX if it has no
     * limit. Takes several microseconds. The result differs between replicas, so no reply or state may depend on it. */
    uint64_t (*memory_left)(void *context);

    /* Since 0.7. For a language runtime whose stacks lockstep cannot unwind: explain the signal that is about to end
     * the process. Async-signal-safe; any thread.
     * cause      one line for the operator
     * addresses  the return addresses on the stack, innermost first; without any, lockstep unwinds the stack itself */
    void (*record_crash)(void *context, const char *cause, const uintptr_t *addresses, size_t address_count);

    /* Since 0.7. For a runtime: not 0 if this file is a substitute for one whose runtime had no budgets. It then has to
     * accept every call that the other has accepted, whatever budget it declares. */
    int (*waives_budget)(void *context);
};

/* 128 bits that stand for the whole state. Equal states must have equal hashes on every host; different states
 * should have different hashes. */
struct lockstep_hash {
    uint64_t low, high;
};

/* Receives the bytes of a snapshot. write returns 0 or a negative error; the state machine then stops writing and
 * returns that error. */
struct lockstep_writer {
    uint32_t size;
    uint32_t reserved;
    int (*write)(struct lockstep_writer *writer, const void *bytes, size_t count);
};

/* Provides the bytes of a snapshot. read sets *ret_count to 0 at the end. */
struct lockstep_reader {
    uint32_t size;
    uint32_t reserved;
    int (*read)(struct lockstep_reader *reader, void *to, size_t capacity, size_t *ret_count);

    /* The `version` of the state machine that wrote the bytes. After an upgrade this is the old version. */
    const char *version;

    /* Say why restore() is about to return an error. The operator of an upgrade sees the text. */
    void (*explain)(struct lockstep_reader *reader, const char *why);

    /* Not 0 in the dry run of an upgrade that is not a rollback. restore() may then make further checks. */
    uint32_t tries_upgrade;

    /* Not 0 in the leader's dry run of an upgrade or a rollback without --force.
     * restore() may then reject a state with pending work that this version cannot do. */
    uint64_t checks_pending_work;

    /* Since 0.5. NULL except in the leader's dry run, where no client waits for this state machine. Tell the operator
     * something before the upgrade changes anything. The text is copied; a later one of the same kind replaces it.
     * needs_confirmation  not 0: data is at risk, so even a script has to confirm the upgrade */
    void (*warn)(struct lockstep_reader *reader, const char *text, int needs_confirmation);

    /* Since 0.7; check `size`. Not 0 if the restore is no upgrade or rollback. This file may still differ from the one
     * that wrote the bytes, because either may be a substitute. */
    uint64_t is_restart;
};

struct lockstep_service; /* lockstep/service.h */
struct lockstep_call;
struct lockstep_runtime; /* belongs to lockstep */

/* A plain state machine needs the members from `name` to `restore`. */
struct lockstep_machine {
    uint32_t size; /* sizeof(struct lockstep_machine) when the plugin was compiled */
    uint32_t abi;  /* LOCKSTEP_MACHINE_ABI when the plugin was compiled */
    /* Passed to open() as host->definition, for functions that serve several tables. */
    const void *definition LOCKSTEP_OPTIONAL;

    /* For a runtime. Called once, after the plugin is loaded: fill the table that lockstep uses in place of this one,
     * up to ret->size bytes. Returns 0; or a negative number, with the reason in `why`, if the definition has a
     * mistake. */
    int (*load)(const void *definition, struct lockstep_machine *ret, char *why, size_t why_capacity) LOCKSTEP_OPTIONAL;

    const char *name LOCKSTEP_OPTIONAL;    /* 1..63 of a-z 0-9 - _ */
    const char *version LOCKSTEP_OPTIONAL; /* 1..63 printable characters */

    /* Create a state machine with an empty state. Returns 0, or a negative number, which counts as FATAL. */
    int (*open)(const struct lockstep_host *host, void **ret_machine) LOCKSTEP_OPTIONAL;

    /* Free the state machine and all memory that belongs to it. Not called when the state machine's process exits. */
    void (*close)(void *machine) LOCKSTEP_OPTIONAL;

    /* Apply a batch. Returns 0; a negative number counts as FATAL. Each replica divides the log into batches
     * differently, so the result must not depend on where a batch begins or ends. */
    int (*apply)(void *machine, struct lockstep_batch *batch, struct lockstep_replies *replies) LOCKSTEP_OPTIONAL;

    /* Hash the state. lockstep calls this often, so keep the hash up to date in apply. */
    struct lockstep_hash (*hash)(void *machine) LOCKSTEP_OPTIONAL;

    /* Snapshots let lockstep compact the log, and carry the state to other members and to new versions.
     * snapshot_write is called between two commands, with snapshot = NULL, and writes the current state without
     * changing it. The bytes go into memory, at most runner.memory of them. Commands and queries wait for this call,
     * but not for the disk; see snapshot_in_fork. Returns 0, or a negative number, which gives up only this snapshot.
     * Another process restores each snapshot, and compares hash(), before the snapshot replaces the log. */
    int (*snapshot_write)(void *machine, void *snapshot, struct lockstep_writer *writer) LOCKSTEP_OPTIONAL;

    /* Read a snapshot into a state machine that open() has just created. A new version converts the state here. */
    int (*restore)(void *machine, struct lockstep_reader *reader) LOCKSTEP_OPTIONAL;

    /* Answer a query, once, without changing the state. `query` has no alignment and is valid until this function
     * returns. OK and REJECT mean the same as in apply; any other outcome, or a negative return value, fails only this
     * query. replies->client is the name of the client that asks. */
    int (*query)(void *machine, const uint8_t *query, size_t query_bytes,
                 struct lockstep_replies *replies) LOCKSTEP_OPTIONAL;

    /* Offer these two if commands cannot wait for snapshot_write, and snapshot_in_fork is no option. snapshot_begin
     * freezes the state in constant time, and returns like snapshot_write. That function then writes the frozen state
     * from another thread, while apply continues. snapshot_end frees the frozen state. */
    int (*snapshot_begin)(void *machine, void **ret_snapshot) LOCKSTEP_OPTIONAL;
    void (*snapshot_end)(void *machine, void *snapshot) LOCKSTEP_OPTIONAL;

    /* The log time at which the state machine wants a tick; UINT64_MAX = never. Keep the wanted times in the state.
     * The tick comes at that time or later, after the commands that are in the log by then. If a tick leaves work
     * undone, return the tick's time_ns + 1: an earlier time gets only one tick per second. lockstep asks after every
     * batch. A tick also comes before a query if the newest command is old, so that queries can use its time. */
    uint64_t (*due_ns)(void *machine) LOCKSTEP_OPTIONAL;

    /* The state machine's own gRPC service. Its commands come to apply(). */
    const struct lockstep_service *service LOCKSTEP_OPTIONAL;

    /* Run one step of a query of the service, without changing the state. Returns 0; a negative number
     * fails only this call. May be NULL if the service has only commands. */
    int (*serve)(void *machine, struct lockstep_call *call) LOCKSTEP_OPTIONAL;

    /* Check what must be true of the state after every command, without changing the state. Only the kit, the simulator
     * and `lockstep machine replay` call this, also from within batch->next. Returns 0; or another number, with the
     * reason in `why`. */
    int (*invariant)(void *machine, char *why, size_t why_capacity) LOCKSTEP_OPTIONAL;

    /* Set by a runtime: its version, and the metrics that it shows to the operator. */
    const struct lockstep_runtime *runtime LOCKSTEP_OPTIONAL;

    /* Since 0.6. Set this to 1, and commands continue during a snapshot: lockstep calls snapshot_write, with
     * snapshot = NULL, in a forked copy of the process. That copy has only the calling thread, so the function must not
     * depend on another thread or its locks. The function may call host->log; its metrics and its changes to memory are
     * lost. Some snapshots are still written without a fork: the one for an upgrade, for example, and all while the
     * process has MAP_SHARED memory, which a fork does not freeze. Excludes snapshot_begin. */
    uint64_t snapshot_in_fork LOCKSTEP_OPTIONAL;

    /* Since 0.7. A command or a query that uses this much CPU time without calling host->progress counts as an endless
     * loop, and fails immediately. Time spent waiting for the CPU or the disk does not count. Replays, the commands of an
     * earlier leader and queries in a forked process have no limit, and host->limit_cpu changes it for one call. 0 = calls
     * end only after runner.call_timeout, and a command is then tried twice. */
    uint64_t cpu_limit_ms LOCKSTEP_OPTIONAL;
};

/* The symbol that a plugin exports. This declaration makes the symbol visible; define it like this:
 *     const struct lockstep_machine lockstep_machine = {.size = sizeof(struct lockstep_machine), .abi = ..., ...}; */
extern LOCKSTEP_MACHINE_EXPORT const struct lockstep_machine lockstep_machine;

/* The `load` function of the managed runtime in liblockstep-machine.a. LOCKSTEP_MANAGED refers to this function; do
 * not call it yourself. The symbol is hidden, so that a build without the library fails. */
__attribute__((visibility("hidden"))) int lockstep_managed_load(const void *definition, struct lockstep_machine *ret,
                                                                char *why, size_t why_capacity);

/* The `load` function of the entity runtime in liblockstep-machine.a. LOCKSTEP_ENTITIES refers to this function; do
 * not call it yourself. The symbol is hidden, so that a build without the library fails. */
__attribute__((visibility("hidden"))) int lockstep_entities_load(const void *definition, struct lockstep_machine *ret,
                                                                 char *why, size_t why_capacity);

#define LOCKSTEP_WITH_RUNTIME(its_load, its_definition)                                                                \
    const struct lockstep_machine lockstep_machine = {.size = sizeof(struct lockstep_machine),                         \
                                                      .abi = LOCKSTEP_RUNTIME_ABI,                                     \
                                                      .definition = &(its_definition),                                 \
                                                      .load = (its_load)}

#ifdef __cplusplus
}
#endif

#endif
