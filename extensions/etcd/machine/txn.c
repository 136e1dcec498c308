/* SPDX-License-Identifier: Apache-2.0 */
/* txn.c - the Txn method, which evaluates comparisons and then runs one of two lists of operations atomically.
 *
 * A request can be wrong in several ways at once, and the client must get the error that etcd would report. So the
 * passes follow etcd's order: parse and validate both branches, look for keys that are written twice, evaluate all
 * comparisons, check the chosen operations, and run them. There is no undo code, because the managed runtime rolls a
 * rejected command back.
 *
 * A Txn can contain Txns. Each level uses up at least one of BRANCH_OPERATIONS_MAX, which bounds every recursion
 * here. */
#include "etcd.h"

enum {
    BRANCH_OPERATIONS_MAX = 128, /* less the longest list of each enclosing Txn */
    OPERATIONS_MAX = 4096,       /* of a whole request; the search for duplicates is quadratic */
};

enum { TXN_COMPARISONS = 1, TXN_SUCCESS, TXN_FAILURE };
enum { RESPONSE_SUCCEEDED = 2, RESPONSE_OPERATIONS };
enum { COMPARE_RESULT = 1, COMPARE_TARGET, COMPARE_KEY, COMPARE_FIRST_OPERAND, COMPARE_END = 64 };
enum { RESULT_EQUAL, RESULT_GREATER, RESULT_LESS, RESULT_NOT_EQUAL };
enum { TARGET_NUMBER, TARGET_CREATED, TARGET_MODIFIED, TARGET_VALUE, TARGET_LEASE }; /* in the order of the operands */

/* The operations of a request are in one array. A Txn is followed by its branch `success`, and then by `failure`. */
struct etcd_operation {
    enum etcd_operation_kind kind;
    struct lockstep_bytes request;
    struct etcd_span span;          /* of a DeleteRange; of a Put only the key */
    struct etcd_operation *failure; /* of a Txn: where its second branch begins */
    struct etcd_operation *next;    /* the operation after this one and all that it contains */
    bool has_succeeded;
};

struct etcd_operations {
    struct etcd_operation *begin, *end;
};

static struct etcd_operations etcd_txn_branch(struct etcd_operation *txn, bool success)
{
    return success ? (struct etcd_operations){txn + 1, txn->failure}
                   : (struct etcd_operations){txn->failure, txn->next};
}

/* --- reading --- */

static bool etcd_comparison_read(struct etcd *etcd, struct lockstep_bytes bytes, struct etcd_message *ret,
                                 struct etcd_span *ret_span)
{
    if (!etcd_read(etcd, bytes, "vvbVVVBV", ret)) return false;
    *ret_span = (struct etcd_span){.key = ret->bytes[COMPARE_KEY]};

    /* The field number of range_end is too high for etcd_read(). */
    struct lockstep_wire wire = lockstep_wire_of(bytes.at, bytes.count);
    for (struct lockstep_wire_field field; etcd_read_next(&wire, COMPARE_END, &field);) {
        if (field.type != LOCKSTEP_WIRE_BYTES) return etcd_refuse(etcd, ETCD_MALFORMED);
        ret_span->end = etcd_field_bytes(&field);
    }

    return ret_span->key.count > 0 || etcd_refuse(etcd, ETCD_EMPTY_KEY);
}

/* The length of the Txn's longest list. */
static size_t etcd_txn_width(struct lockstep_bytes bytes)
{
    size_t counts[TXN_FAILURE + 1] = {0}, width = 0;
    struct lockstep_wire wire = lockstep_wire_of(bytes.at, bytes.count);
    for (struct lockstep_wire_field field; lockstep_wire_next(&wire, &field) == 1;) {
        if (field.number > TXN_FAILURE) continue;

        counts[field.number]++;
        width = MAX(width, counts[field.number]);
    }
    return width;
}

static bool etcd_txn_read(struct etcd *etcd, struct etcd_operations *unused, struct etcd_operation *txn,
                          size_t width_max);

/* Read a RequestOp into the first unused operations. */
static bool etcd_operation_read(struct etcd *etcd, struct etcd_operations *unused, struct lockstep_bytes bytes,
                                size_t width_max)
{
    struct etcd_message fields;
    if (!etcd_read(etcd, bytes, "BBBB", &fields)) return false;
    if (fields.chosen == 0) return etcd_refuse(etcd, ETCD_KEY_NOT_FOUND);
    if (unused->begin == unused->end) return etcd_refuse(etcd, ETCD_TOO_MANY_OPERATIONS);

    struct etcd_operation *operation = unused->begin++;
    *operation =
        (struct etcd_operation){.kind = fields.chosen, .request = fields.bytes[fields.chosen], .next = unused->begin};
    if (operation->kind == ETCD_TXN) return etcd_txn_read(etcd, unused, operation, width_max);
    if (operation->kind == ETCD_RANGE) return etcd_range_read(etcd, operation->request, &fields);

    bool is_valid = operation->kind == ETCD_PUT ? etcd_put_read(etcd, operation->request, &fields)
                                                : etcd_delete_range_read(etcd, operation->request, &fields);
    if (!is_valid) return false;

    /* Remember the written keys for the duplicate check. */
    operation->span.key = fields.bytes[1];
    if (operation->kind == ETCD_DELETE_RANGE) operation->span.end = fields.bytes[2];
    return true;
}

/* Parse and validate a Txn, and lay the operations of both branches out after it, taking them from `unused`. No list
 * may be longer than `width_max`, which shrinks at each level of nesting. */
static bool etcd_txn_read(struct etcd *etcd, struct etcd_operations *unused, struct etcd_operation *txn,
                          size_t width_max)
{
    struct etcd_message fields;
    struct etcd_span span;
    if (!etcd_read(etcd, txn->request, "bbb", &fields)) return false;

    const size_t width = etcd_txn_width(txn->request);
    if (width > width_max) return etcd_refuse(etcd, ETCD_TOO_MANY_OPERATIONS);

    for (uint32_t list = TXN_COMPARISONS; list <= TXN_FAILURE; list++) {
        if (list == TXN_FAILURE) txn->failure = unused->begin;
        struct lockstep_wire wire = lockstep_wire_of(txn->request.at, txn->request.count);
        for (struct lockstep_wire_field field; etcd_read_next(&wire, list, &field);) {
            const struct lockstep_bytes element = etcd_field_bytes(&field);
            bool is_valid = list == TXN_COMPARISONS ? etcd_comparison_read(etcd, element, &fields, &span)
                                                    : etcd_operation_read(etcd, unused, element, width_max - width);
            if (!is_valid) return false;
        }
    }

    txn->next = unused->begin;
    return true;
}

/* --- keys that are written twice --- */

/* Whether `put` is a Put whose key `operation` also writes or deletes. In this check etcd takes a range_end of one
 * zero byte literally, and not as "all further keys", so such a deletion overlaps nothing. */
static bool etcd_overwrites(const struct etcd_operation *operation, const struct etcd_operation *put)
{
    return put->kind == ETCD_PUT && (operation->kind == ETCD_PUT || operation->kind == ETCD_DELETE_RANGE) &&
           !etcd_span_is_endless(operation->span) && etcd_span_has(operation->span, put->span.key);
}

/* Whether two operations of a branch, including their nested operations, write the same key. etcd allows a nested
 * Txn to delete a key that an earlier nested Txn puts. */
static bool etcd_operations_collide(const struct etcd_operation *earlier, const struct etcd_operation *later)
{
    bool may_delete = earlier->kind == ETCD_TXN && later->kind == ETCD_TXN;
    for (const struct etcd_operation *a = earlier; a < earlier->next; a++)
        for (const struct etcd_operation *b = later; b < later->next; b++)
            if (etcd_overwrites(a, b) || (b->kind == ETCD_DELETE_RANGE && !may_delete && etcd_overwrites(b, a)))
                return true;
    return false;
}

static bool etcd_txn_has_duplicate(struct etcd_operation *txn)
{
    for (struct etcd_operation *earlier = txn + 1; earlier < txn->next; earlier = earlier->next) {
        if (earlier->kind == ETCD_TXN && etcd_txn_has_duplicate(earlier)) return true;

        /* Only one branch runs, so compare only within the same branch. */
        const struct etcd_operation *end = etcd_txn_branch(txn, earlier < txn->failure).end;
        for (const struct etcd_operation *later = earlier->next; later < end; later = later->next)
            if (etcd_operations_collide(earlier, later)) return true;
    }
    return false;
}

/* --- deciding --- */

/* Evaluate a comparison with etcd's leniency: an operand that does not match the target counts as zero, an unknown
 * target compares equal, and an unknown operator is true. */
static bool etcd_comparison_holds_for(const struct etcd_message *comparison, const struct etcd_version *version)
{
    const uint64_t target = (uint64_t)comparison->numbers[COMPARE_TARGET];
    const uint32_t field = comparison->chosen == COMPARE_FIRST_OPERAND + target ? comparison->chosen : 0;
    const int64_t numbers[] = {[TARGET_NUMBER] = version->number,
                               [TARGET_CREATED] = version->created,
                               [TARGET_MODIFIED] = version->modified.revision,
                               [TARGET_LEASE] = version->lease};
    const int64_t number = target <= TARGET_LEASE ? numbers[target] : 0;
    const int64_t operand = comparison->numbers[field];
    int order = target == TARGET_VALUE ? etcd_compare_bytes(version->value, comparison->bytes[field])
                                       : (number > operand) - (number < operand);

    switch (comparison->numbers[COMPARE_RESULT]) {
    case RESULT_EQUAL: return order == 0;
    case RESULT_GREATER: return order > 0;
    case RESULT_LESS: return order < 0;
    case RESULT_NOT_EQUAL: return order != 0;
    default: return true;
    }
}

/* Not inlined, so that the large scan is not in each frame of the recursion. */
__attribute__((noinline)) static bool etcd_comparison_holds(struct etcd *etcd, struct lockstep_bytes bytes)
{
    struct etcd_message comparison;
    struct etcd_span span;
    struct etcd_scan scan;
    struct etcd_version version;
    bool has_keys = false;
    if (etcd->status != 0 || !etcd_comparison_read(etcd, bytes, &comparison, &span)) return false;

    etcd_scan_begin(etcd, &scan, span, etcd->head.revision, false);
    while (etcd_scan_next(etcd, &scan, &version)) {
        if (!etcd_comparison_holds_for(&comparison, &version)) return false;
        has_keys = true;
    }
    if (has_keys) return true;

    /* A missing key compares as all zeros, except that a comparison of its value always fails. */
    return comparison.numbers[COMPARE_TARGET] != TARGET_VALUE &&
           etcd_comparison_holds_for(&comparison, &(struct etcd_version){0});
}

/* Choose the branches of this Txn and of its nested ones. All comparisons see the state before the first operation. */
static void etcd_txn_decide(struct etcd *etcd, struct etcd_operation *txn)
{
    struct lockstep_wire wire = lockstep_wire_of(txn->request.at, txn->request.count);
    txn->has_succeeded = true;
    for (struct lockstep_wire_field field; txn->has_succeeded && etcd_read_next(&wire, TXN_COMPARISONS, &field);)
        txn->has_succeeded = etcd_comparison_holds(etcd, etcd_field_bytes(&field));

    const struct etcd_operations branch = etcd_txn_branch(txn, txn->has_succeeded);
    for (struct etcd_operation *operation = branch.begin; operation < branch.end; operation = operation->next)
        if (operation->kind == ETCD_TXN) etcd_txn_decide(etcd, operation);
}

/* --- running --- */

/* Call `check` for each operation of this kind in the branches that will run. */
static void etcd_txn_check(struct etcd *etcd, struct etcd_operation *txn, enum etcd_operation_kind kind,
                           void (*check)(struct etcd *etcd, struct lockstep_bytes bytes))
{
    const struct etcd_operations branch = etcd_txn_branch(txn, txn->has_succeeded);
    for (struct etcd_operation *operation = branch.begin; operation < branch.end; operation = operation->next) {
        if (operation->kind == ETCD_TXN) etcd_txn_check(etcd, operation, kind, check);
        if (operation->kind == kind) check(etcd, operation->request);
    }
}

static void etcd_txn_run(struct etcd *etcd, struct etcd_operation *txn)
{
    static void (*const functions[])(struct etcd *, struct lockstep_bytes) = {
        [ETCD_RANGE] = etcd_serve_range, [ETCD_PUT] = etcd_serve_put, [ETCD_DELETE_RANGE] = etcd_serve_delete_range};
    const struct etcd_operations branch = etcd_txn_branch(txn, txn->has_succeeded);

    etcd_write_number(etcd, RESPONSE_SUCCEEDED, txn->has_succeeded);
    for (struct etcd_operation *operation = branch.begin; operation < branch.end && etcd->status == 0;
         operation = operation->next) {
        size_t outer = etcd_write_open(etcd, RESPONSE_OPERATIONS);
        size_t inner = etcd_write_open(etcd, operation->kind);
        if (operation->kind == ETCD_TXN)
            etcd_txn_run(etcd, operation);
        else
            functions[operation->kind](etcd, operation->request);
        etcd_write_close(etcd, inner);
        etcd_write_close(etcd, outer);
    }

    etcd_write_header(etcd, etcd->depth == 0 ? etcd->head.revision : 0, 0); /* a nested Txn has an empty header */
}

void etcd_serve_txn(struct etcd *etcd, struct lockstep_bytes bytes)
{
    const size_t capacity = 1 + MIN(bytes.count / 4, OPERATIONS_MAX); /* an operation has at least 4 bytes */
    struct etcd_operation *txn = etcd_allocate(etcd, capacity * sizeof *txn);
    if (txn == NULL) return;

    struct etcd_operations unused = {txn + 1, txn + capacity};
    *txn = (struct etcd_operation){.kind = ETCD_TXN, .request = bytes};
    if (!etcd_txn_read(etcd, &unused, txn, BRANCH_OPERATIONS_MAX)) return;

    /* The first error is kept and prevents any operation from running, so the steps need no checks in between. */
    if (etcd_txn_has_duplicate(txn)) (void)etcd_refuse(etcd, ETCD_DUPLICATE_KEY);
    etcd_txn_decide(etcd, txn);
    etcd_txn_check(etcd, txn, ETCD_PUT, etcd_put_check);
    etcd_txn_check(etcd, txn, ETCD_RANGE, etcd_range_check);
    etcd_txn_run(etcd, txn);
}
