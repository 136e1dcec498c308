/* SPDX-License-Identifier: Apache-2.0 */
/* orders.c - the managed state machine in the READMEs of the Python and Node.js clients.
 *
 *   place ID CENTS       a new order, and a job "ID CENTS" in the queue `payments`    reply: placed
 *   cancel ID            only for an order that is not yet paid                       reply: cancelled
 *   status ID            a query                                                      reply: placed, paid or cancelled
 *   count PREFIX         a query for the number of orders whose ids begin with PREFIX
 *
 * The key order/ID holds the order's status. Each change is also an event with that name. */
#include <stdio.h>

#include <lockstep/state.h>

enum { BAD_REQUEST = 1, NO_SUCH_ORDER, ORDER_EXISTS, TOO_LATE };

static struct lockstep_bytes key_of(struct lockstep_state *state, const char *id)
{
    return lockstep_format(state, "order/%s", id);
}

static bool is_placed(struct lockstep_state *state, const char *id)
{
    struct lockstep_bytes status;
    if (!lockstep_get(state, key_of(state, id), &status)) return false;

    return strcmp(lockstep_string(state, status), "placed") == 0;
}

static void set_status(struct lockstep_state *state, const char *id, const char *status)
{
    struct lockstep_bytes key = key_of(state, id);
    lockstep_put(state, key, lockstep_text(status));
    lockstep_emit(state, key, lockstep_text(status));
}

static int place(struct lockstep_state *state, const char *id, int cents)
{
    if (cents <= 0) return lockstep_reject(state, BAD_REQUEST, "an order needs a price");
    if (lockstep_get(state, key_of(state, id), NULL)) return lockstep_reject(state, ORDER_EXISTS, "the order exists");

    set_status(state, id, "placed");
    lockstep_job(state, "payments", lockstep_format(state, "%s %d", id, cents));
    return lockstep_printf(state, "placed");
}

static int cancel(struct lockstep_state *state, const char *id)
{
    if (!lockstep_get(state, key_of(state, id), NULL)) return lockstep_reject(state, NO_SUCH_ORDER, "no such order");
    if (!is_placed(state, id)) return lockstep_reject(state, TOO_LATE, "the order is paid or cancelled");

    set_status(state, id, "cancelled");
    return lockstep_printf(state, "cancelled");
}

static int orders_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    const char *line = lockstep_string(state, command);
    char id[64], extra;
    int cents;

    if (sscanf(line, "place %63[^ ]%*[ ]%9d %c", id, &cents, &extra) == 2) return place(state, id, cents);
    if (sscanf(line, "cancel %63s %c", id, &extra) == 1) return cancel(state, id);

    return lockstep_reject(state, BAD_REQUEST, "the commands are: place ID CENTS | cancel ID");
}

static int orders_query(struct lockstep_state *state, struct lockstep_bytes query)
{
    const char *line = lockstep_string(state, query);
    char id[64], extra;

    if (sscanf(line, "status %63s %c", id, &extra) == 1) {
        struct lockstep_bytes status;
        if (!lockstep_get(state, key_of(state, id), &status))
            return lockstep_reject(state, NO_SUCH_ORDER, "no such order");

        return lockstep_reply(state, status);
    }

    if (sscanf(line, "count %63s %c", id, &extra) == 1) {
        struct lockstep_range orders = {.prefix = key_of(state, id)};
        return lockstep_printf(state, "%llu", (unsigned long long)lockstep_count(state, &orders));
    }

    return lockstep_reject(state, BAD_REQUEST, "the queries are: status ID | count PREFIX");
}

/* The answer is the payment's receipt. A real shop would refund an order that was cancelled in the meantime. */
static int orders_on_answer(struct lockstep_state *state, const struct lockstep_job *job, struct lockstep_bytes receipt)
{
    char id[64] = "";
    sscanf(lockstep_string(state, job->request), "%63[^ ]", id);

    lockstep_put(state, lockstep_format(state, "receipt/%s", id), receipt);
    if (is_placed(state, id)) set_status(state, id, "paid");
    return 0;
}

LOCKSTEP_MANAGED("orders", "1", .apply = orders_apply, .query = orders_query, .on_answer = orders_on_answer);
