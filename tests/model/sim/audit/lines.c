/* SPDX-License-Identifier: Apache-2.0 */
/* lines.c - the commands and queries that clients, workers and operators send to the tests' state machines.
 * kit/sim/workload.h describes the notation. A client picks each line with equal chance, so some are repeated. */
#include "tests/model/sim/audit/audit.h"

const char *const accounts_commands[] = {
    "account/{1..6} pay {\"type\":\"account\",\"to\":{1..6},\"cents\":{1..999}}",
    "account/{1..6} pay {\"type\":\"account\",\"to\":{1..4},\"cents\":{1..99},\"more\":2}",
    "account/{1..6} pay {\"type\":\"escrow\",\"to\":{1..6},\"cents\":{1..99}}",
    "account/{1..6} pay {\"type\":\"escrow\",\"to\":{1..6},\"cents\":{1..9},\"more\":{0..79}}",
    "account/{1..6} pay {\"type\":\"vault\",\"to\":{1..6},\"cents\":{1..99}}",
    "account/{1..6} pay {\"type\":\"nobody\",\"to\":1,\"cents\":{1..99}}",
    "account/{1..6} freeze",
    "account/{1..6} save",
    "account/{1..6} release",
    "account/{1..6} print",
    "escrow/{1..20} release",
    "! vault/{1..6} .resume",
    "account/{1..6} pay {\"type\":\"courier\",\"to\":{1..2},\"cents\":{1..99}}",
    "account/{1..6} pay {\"type\":\"courier\",\"to\":1,\"cents\":{1..99},\"more\":1}",
    "courier/{1..2} release",
    "courier/{1..2} freeze",
    ".take statements {\"count\":{1..3},\"lease_ms\":{1..999}}",
    ".take statements {\"lease_ms\":{1..9999}}",
    ".keep {job} {\"attempt\":{1..2},\"lease_ms\":{1..999}}",
    ".fail {job} {\"attempt\":{1..2}}",
    ".done {job} printed {\"job\":\"{job}\"}",
    ".done {job} printed {\"job\":\"{job}\",\"unknown\":{0..1}}",
    "! .configure statements {\"attempts\":{1..3},\"backoff_ms\":{1..999}}",
    "! .retry statements",
    "! .discard statements",
    "! .discard {job}",
    "! .again {told}",
    "! .again {1..3}",
    "! .drop {told}",
    "! .limits {\"turns\":{1..5},\"messages\":{5..200}}",
    "! .limits {\"quota\":{bytes}}",
    "! .limits {\"quota\":{1000..20000}}",
    "! .limits {\"quota\":{500..5000},\"turns\":{1..2}}",
    "! .limits {\"quota\":200000,\"messages\":1000}",
    "! .limits {\"quota\":200000,\"turns\":10000}",
    NULL,
};
/* An account confirms at once, an escrow by its timer, and a courier when a worker has answered. */
#define TRANSFER "teller/{1..2} transfer {\"ticket\":{id},\"cents\":{1..19},"
const char *const accounts_transfers[] = {
    TRANSFER "\"type\":\"account\",\"to\":{1..6},\"timeout_ms\":{1..999}}",
    TRANSFER "\"type\":\"escrow\",\"to\":{1..20},\"timeout_ms\":{1..1999}}",
    TRANSFER "\"type\":\"courier\",\"to\":{1..2},\"timeout_ms\":{1..9999}}",
    ".take statements {\"lease_ms\":{1..999}}",
    ".done {job} printed {\"job\":\"{job}\"}",
    NULL,
};
const char *const accounts_queries[] = {
    ".show account/{1..6}", ".list vault",   ".queues", ".jobs statements {\"failed\":{0..1}}",
    ".dead-letters",        ".dead-letters", ".usage",  NULL};

/* The single letters are those of locks.h. The state machine rejects `misprint` after asking for a job. */
const char *const locks_commands[] = {
    "hold {1..12} {0..9999} p",
    "hold {1..12} {0..99} p",
    "hold {1..12} {0..9} a",
    "hold {1..12} {0..999} g",
    "hold {1..12} {0..999} r",
    "hold {1..3} {0..999} c",
    "extend {1..12} {0..999} p",
    "free {1..12}",
    "print p",
    "print r",
    "print g",
    "print c",
    "misprint p",
    ".take statements {\"count\":{1..3},\"lease_ms\":{1..999}}",
    ".take statements {\"lease_ms\":{1..999}}",
    ".take statements {\"lease_ms\":{1..9999}}",
    ".keep {job} {\"attempt\":{1..2},\"lease_ms\":{1..999}}",
    ".fail {job} {\"attempt\":{1..2}}",
    ".done {job} {\"data\":\"p\"}",
    ".done {job} {\"data\":\"a\"}",
    ".done {job} {\"data\":\"g\"}",
    ".done {job} {\"data\":\"r\"}",
    ".done {job} unreadable",
    "! .configure statements {\"attempts\":{1..2},\"backoff_ms\":{1..999}}",
    "! .retry statements",
    "! .discard statements",
    "! .discard {job}",
    "! .again {told}",
    "! .drop {told}",
    "! .limits {\"quota\":{1..3999}}",
    "! .limits {\"quota\":{4000..19999}}",
    "! .limits {\"quota\":{4000..19999}}",
    NULL,
};
const char *const locks_queries[] = {
    "count", ".dead-letters", ".dead-letters", ".jobs statements {\"failed\":{0..1}}", ".usage", NULL};

/* The number is the seed of the state machine's choices. */
const char *const indexes_commands[] = {
    "put {0..999999}",
    "put {0..999999}",
    "put {0..999999}",
    "put {0..999999}",
    "put {0..999999}",
    "put {0..999999}",
    "delete {0..999999}",
    "undo {0..999999}",
    "loop {0..999999}",
    "later {0..999999}",
    "crash {0..999999}",
    "backlog",
    "! .again {told}",
    "! .drop {told}",
    "! .limits {\"quota\":{1..99999}}",
    NULL,
};
const char *const indexes_queries[] = {"list {0..999999}", "list {0..999999}", ".dead-letters", NULL};
