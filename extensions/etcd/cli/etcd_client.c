/* SPDX-License-Identifier: Apache-2.0 */
/* etcd_client.c - reads all keys and leases through etcd's v3 API, for `import etcd` and `export etcd`.
 *
 * The server is either a real etcd or lockstep's etcd-api state machine. etcd_client_begin() fixes a revision, and
 * all pages of keys are read at that revision, so the copy is consistent. Leases have no revisions, and are read
 * afterwards. A final check detects whether a client has written in the meantime.
 *
 * Only a few fields of each message matter here, so they are accessed by number, and the rest passes through
 * unchanged. */
#include "extensions/etcd/cli/etcd_client.h"

#include <inttypes.h>
#include <stdlib.h>
#include <sys/param.h>

#include "base/text.h"
#include "cli/common/output.h"
#include "clients/c/call.h"

enum { HEADER_REVISION = 3 };
enum { RANGE_KEY = 1, RANGE_END, RANGE_LIMIT, RANGE_REVISION, RANGE_KEYS_ONLY = 8, RANGE_COUNT_ONLY };
enum { PAGE_ITEMS = 2, PAGE_MORE, PAGE_COUNT }; /* the items are the keys of a Range, or the leases of LeaseLeases */
enum { LEASE_ID = 1 };

enum {
    PAGE_KEYS_FIRST = 16, /* etcd limits a page by its keys, not by its bytes; so the limit adapts to the values */
    PAGE_KEYS_MAX = 500,  /* as in Kubernetes; etcd builds a whole page in memory, even if large values follow */
    PAGE_BYTES_WANTED = 2 << 20,
    LEASE_CALLS_MAX = 256,
    BUFFER_BYTES_MAX = 1 << 30,
};
#define PROGRESS_NS UINT64_C(2000000000)

struct known_lease {
    uint64_t id;
    int64_t keys;
};

void etcd_client_open(struct etcd_client *etcd, const struct cli *cli)
{
    *etcd = (struct etcd_client){.cli = cli, .page_keys = PAGE_KEYS_FIRST, .progress_ns = cli_now_ns() + PROGRESS_NS};
    buffer_open(&etcd->request, BUFFER_BYTES_MAX);
    buffer_open(&etcd->response, BUFFER_BYTES_MAX);
    buffer_open(&etcd->last_key, BUFFER_BYTES_MAX);
    buffer_open(&etcd->known_leases, BUFFER_BYTES_MAX);
    key_ranges_open(&etcd->ranges);
}

void etcd_client_close(struct etcd_client *etcd)
{
    lockstep_client_close(etcd->client);
    key_ranges_close(&etcd->ranges);
    buffer_close(&etcd->known_leases);
    buffer_close(&etcd->last_key);
    buffer_close(&etcd->response);
    buffer_close(&etcd->request);
}

/* --- messages --- */

struct lockstep_wire_field etcd_client_field(struct slice message, uint32_t number)
{
    struct lockstep_wire wire = lockstep_wire_of(message.data, message.size);
    struct lockstep_wire_field field, found = {0};
    while (lockstep_wire_next(&wire, &field) == 1)
        if (field.number == number) found = field;
    return found;
}

void etcd_client_put_number(struct buffer *to, uint32_t number, uint64_t value)
{
    uint8_t field[1 + LOCKSTEP_WIRE_VARINT_BYTES_MAX];
    (void)buffer_append(to, field, (size_t)(lockstep_wire_put_uint(field, number, value) - field));
}

void etcd_client_put_bytes(struct buffer *to, uint32_t number, struct slice bytes)
{
    uint8_t head[1 + LOCKSTEP_WIRE_VARINT_BYTES_MAX];
    (void)buffer_append(to, head, (size_t)(lockstep_wire_put_head(head, number, bytes.size) - head));
    (void)buffer_append(to, bytes.data, bytes.size);
}

const char *etcd_client_key_name(const char *words, struct slice key)
{
    static char name[160];
    char text[101] = "";
    if (key.size > 0) text_printable(text, sizeof text, key.data, key.size);
    snprintf(name, sizeof name, "%s \"%s%s\"", words, text, key.size >= sizeof text ? "..." : "");
    return name;
}

static struct lockstep_wire etcd_client_response(const struct etcd_client *etcd)
{
    return lockstep_wire_of(buffer_bytes(&etcd->response), buffer_count(&etcd->response));
}

static bool etcd_client_next_item(struct lockstep_wire *page, struct slice *ret)
{
    for (struct lockstep_wire_field field; lockstep_wire_next(page, &field) == 1;) {
        *ret = slice_of_bytes(field.bytes, field.count);
        if (field.number == PAGE_ITEMS) return true;
    }
    return false;
}

/* --- calls --- */

static bool etcd_client_fail(struct etcd_client *etcd, int error, const char *text)
{
    etcd->error = error;
    text_printable(etcd->why, sizeof etcd->why, text, strlen(text));
    return false;
}

static void etcd_client_call_ended(void *context, const struct lockstep_result *result)
{
    struct etcd_client *etcd = context;
    struct lockstep_wire wire = lockstep_wire_of(result->reply, result->reply_bytes);
    struct lockstep_wire_field field;

    /* Validate the whole message once, so that later field lookups need no error handling. */
    int rc = 1;
    while (rc == 1) rc = lockstep_wire_next(&wire, &field);

    if (result->error != 0)
        (void)etcd_client_fail(etcd, result->error, result->text);
    else if (rc != 0)
        (void)etcd_client_fail(etcd, LOCKSTEP_EPROTO, "the response is not a protobuf message");
    else
        (void)buffer_append(&etcd->response, result->reply, result->reply_bytes);
}

/* Start a call with the fields in etcd->request, and clear that buffer for the next call. A failure is recorded in
 * etcd->error. */
static void etcd_client_call_start(struct etcd_client *etcd, const char *path, lockstep_result_callback *callback)
{
    struct buffer *request = &etcd->request;
    int rc = request->incomplete
                 ? LOCKSTEP_ENOMEM
                 : client_call_path(etcd->client, path, buffer_bytes(request), buffer_count(request), callback, etcd);
    if (rc != 0) (void)etcd_client_fail(etcd, rc, lockstep_error_text(rc));
    buffer_clear(request);
}

/* Let the calls that have been started fill `response`. */
static bool etcd_client_wait(struct etcd_client *etcd)
{
    etcd->unread = (struct lockstep_wire){0};
    buffer_clear(&etcd->response);
    cli_wait(etcd->cli, etcd->client);
    if (etcd->response.incomplete || etcd->last_key.incomplete || etcd->known_leases.incomplete)
        return etcd_client_fail(etcd, LOCKSTEP_ENOMEM, lockstep_error_text(LOCKSTEP_ENOMEM));
    return etcd->error == 0;
}

bool etcd_client_call(struct etcd_client *etcd, const char *path)
{
    etcd->error = 0;
    etcd_client_call_start(etcd, path, etcd_client_call_ended);
    return etcd_client_wait(etcd);
}

/* --- keys --- */

/* Ask for the keys of the next range, with the options that are in `request`. */
static bool etcd_client_range(struct etcd_client *etcd)
{
    const struct key_ranges *ranges = &etcd->ranges;
    if (ranges->start.incomplete || ranges->end.incomplete)
        return etcd_client_fail(etcd, LOCKSTEP_ENOMEM, lockstep_error_text(LOCKSTEP_ENOMEM));

    /* As the end of a range, a single zero byte means "no upper bound". */
    const struct slice end = buffer_count(&ranges->end) > 0 ? slice_of_buffer(&ranges->end) : (struct slice){"", 1};
    etcd_client_put_bytes(&etcd->request, RANGE_KEY, slice_of_buffer(&ranges->start));
    etcd_client_put_bytes(&etcd->request, RANGE_END, end);
    return etcd_client_call(etcd, "/etcdserverpb.KV/Range");
}

bool etcd_client_begin(struct etcd_client *etcd)
{
    etcd_client_put_number(&etcd->request, RANGE_COUNT_ONLY, true);
    if (!etcd_client_range(etcd)) return false;

    struct lockstep_wire_field header = etcd_client_field(slice_of_buffer(&etcd->response), RESPONSE_HEADER);
    etcd->revision = etcd_client_field(slice_of_bytes(header.bytes, header.count), HEADER_REVISION).value;
    etcd->keys_expected = etcd_client_field(slice_of_buffer(&etcd->response), PAGE_COUNT).value;
    return true;
}

/* Choose the range that follows the page in `response`. */
static void etcd_client_range_advance(struct etcd_client *etcd)
{
    const struct slice response = slice_of_buffer(&etcd->response);
    struct key_page page = {.range_keys = etcd_client_field(response, PAGE_COUNT).value};
    struct slice item, last = {0};
    for (struct lockstep_wire items = etcd_client_response(etcd); etcd_client_next_item(&items, &item); page.keys++)
        last = item;

    if (page.keys > 0) {
        const struct lockstep_wire_field key = etcd_client_field(last, KV_KEY);
        page.last_key = slice_of_bytes(key.bytes, key.count);
        page.has_more = etcd_client_field(response, PAGE_MORE).value != 0;
    }
    key_ranges_advance(&etcd->ranges, &page);
}

/* Fetch the next page of keys, which may be empty, into etcd->unread. The page size grows while responses are small.
 * Returns false after an error. */
static bool etcd_client_page_read(struct etcd_client *etcd)
{
    /* If the response is too large, retry with fewer keys per page. */
    for (;; etcd->page_keys = MAX(etcd->page_keys / 8, 1)) {
        etcd_client_put_number(&etcd->request, RANGE_LIMIT, etcd->page_keys);
        etcd_client_put_number(&etcd->request, RANGE_REVISION, etcd->revision);
        etcd_client_put_number(&etcd->request, RANGE_KEYS_ONLY, etcd->is_check);
        if (etcd_client_range(etcd)) break;
        if (etcd->error == LOCKSTEP_ETOOBIG && etcd->page_keys > 1) continue;

        if (etcd->error == LOCKSTEP_ETOOBIG)
            snprintf(etcd->why, sizeof etcd->why, "the value of %s has more than 4 MiB",
                     etcd_client_key_name("the key after", slice_of_buffer(&etcd->last_key)));
        if (etcd->error == LOCKSTEP_EWINDOW)
            snprintf(etcd->why, sizeof etcd->why, "revision %" PRIu64 " was compacted while it was being read",
                     etcd->revision);
        return false;
    }

    /* A page that its range has cut short says nothing about the size of a full one. */
    const bool is_full = etcd_client_field(slice_of_buffer(&etcd->response), PAGE_MORE).value != 0;
    if (is_full && buffer_count(&etcd->response) < PAGE_BYTES_WANTED / 2)
        etcd->page_keys = MIN(2 * etcd->page_keys, PAGE_KEYS_MAX);
    etcd->unread = etcd_client_response(etcd);
    etcd_client_range_advance(etcd);

    if (cli_now_ns() < etcd->progress_ns) return true;
    fprintf(stderr, "lockstep: %s: %s of %s keys%s\n", etcd->cli->command->name, show_count(etcd->keys),
            show_count(etcd->keys_expected), etcd->is_check ? " checked for writes" : "");
    etcd->progress_ns = cli_now_ns() + PROGRESS_NS;
    return true;
}

/* Record a lease, with a change to its count of keys. Id 0 means that the key has no lease. Duplicates are merged
 * later. */
static void etcd_client_lease_note(struct etcd_client *etcd, struct known_lease lease)
{
    if (lease.id != 0) (void)buffer_append(&etcd->known_leases, &lease, sizeof lease);
}

bool etcd_client_next_key(struct etcd_client *etcd, struct slice *ret)
{
    if (etcd->keys == etcd->keys_expected) return false;
    while (!etcd_client_next_item(&etcd->unread, ret)) {
        if (etcd->ranges.has_ended)
            return etcd_client_fail(etcd, LOCKSTEP_EPROTO,
                                    "it lists fewer keys than it counts; check that its members agree");
        if (!etcd_client_page_read(etcd)) return false;
    }

    struct lockstep_wire_field key = etcd_client_field(*ret, KV_KEY);
    buffer_clear(&etcd->last_key);
    (void)buffer_append(&etcd->last_key, key.bytes, key.count);
    etcd_client_lease_note(etcd, (struct known_lease){etcd_client_field(*ret, KV_LEASE).value, .keys = 1});
    etcd->keys++;
    etcd->bytes += ret->size;
    return true;
}

/* --- leases --- */

static struct known_lease *etcd_client_leases(const struct etcd_client *etcd, size_t *ret_count)
{
    *ret_count = buffer_count(&etcd->known_leases) / sizeof(struct known_lease);
    return (void *)etcd->known_leases.memory;
}

static int etcd_client_ids_compare(const void *one, const void *other)
{
    return memcmp(one, other, sizeof(uint64_t));
}

/* A lagging etcd member may list too few leases, so include the leases of all keys read. Their TTLs come from the
 * leader. */
bool etcd_client_list_leases(struct etcd_client *etcd)
{
    struct slice item;
    size_t count, distinct = 0;
    if (!etcd_client_call(etcd, "/etcdserverpb.Lease/LeaseLeases")) return false;
    for (struct lockstep_wire page = etcd_client_response(etcd); etcd_client_next_item(&page, &item);)
        etcd_client_lease_note(etcd, (struct known_lease){.id = etcd_client_field(item, LEASE_ID).value});

    /* Merge duplicates. The result stays sorted for the bsearch() in etcd_client_next_lease(). */
    struct known_lease *leases = etcd_client_leases(etcd, &count);
    if (count > 0) qsort(leases, count, sizeof *leases, etcd_client_ids_compare);
    for (size_t i = 0; i < count; i++) {
        if (distinct > 0 && leases[distinct - 1].id == leases[i].id)
            leases[distinct - 1].keys += leases[i].keys;
        else
            leases[distinct++] = leases[i];
    }
    buffer_truncate(&etcd->known_leases, distinct * sizeof *leases);

    etcd->leases_asked = etcd->leases = etcd->keys_ended = 0;
    return true;
}

/* Append a LeaseTimeToLive response as an item of a page, so that leases can be iterated in the same way as keys. */
static void etcd_client_lease_came(void *context, const struct lockstep_result *result)
{
    struct etcd_client *etcd = context;
    if (result->error == 0)
        etcd_client_put_bytes(&etcd->response, PAGE_ITEMS, result_reply(result));
    else
        (void)etcd_client_fail(etcd, result->error, result->text);
}

bool etcd_client_next_lease(struct etcd_client *etcd, struct slice *ret)
{
    size_t count;
    const struct known_lease *leases = etcd_client_leases(etcd, &count);
    while (!etcd_client_next_item(&etcd->unread, ret)) {
        if (etcd->leases_asked == count) return false;

        /* Each lease needs its own RPC, so keep many in flight. */
        while (etcd->leases_asked < count && lockstep_client_running(etcd->client) < LEASE_CALLS_MAX) {
            etcd_client_put_number(&etcd->request, LEASE_ID, leases[etcd->leases_asked++].id);
            etcd_client_call_start(etcd, "/etcdserverpb.Lease/LeaseTimeToLive", etcd_client_lease_came);
        }
        if (!etcd_client_wait(etcd)) return false;
        etcd->unread = etcd_client_response(etcd);
    }

    const uint64_t id = etcd_client_field(*ret, TIME_TO_LIVE_ID).value;
    const struct known_lease *lease = bsearch(&id, leases, count, sizeof *leases, etcd_client_ids_compare);
    if (lease == NULL)
        return etcd_client_fail(etcd, LOCKSTEP_EPROTO, "a response is for a different lease than requested");

    /* An expired lease has no granted TTL, and etcd has deleted its keys. */
    if (etcd_client_field(*ret, TIME_TO_LIVE_GRANTED).value != 0)
        etcd->leases++;
    else
        etcd->keys_ended += (uint64_t)lease->keys;
    return true;
}

/* --- changes meanwhile --- */

/* Detect writes since the copy. A put leaves a key with a later revision, and a delete leaves too few keys.
 *
 * Keys that vanished with an expired lease are not writes. Each surviving key is subtracted from its lease's count, so
 * the totals match whenever the lease expires. Keys are read in pages, because a revision filter would make etcd load
 * all values into memory. */
static bool etcd_client_compare(struct etcd_client *etcd, struct etcd_client *now, bool *ret)
{
    struct slice item;
    *ret = true;
    if (etcd_client_begin(now) && now->revision == etcd->revision) return true;

    while (*ret && now->error == 0 && etcd_client_next_key(now, &item)) {
        *ret = etcd_client_field(item, KV_MOD_REVISION).value <= etcd->revision;
        etcd_client_lease_note(etcd, (struct known_lease){etcd_client_field(item, KV_LEASE).value, .keys = -1});
    }

    if (now->error == LOCKSTEP_EWINDOW) *ret = false; /* a client has compacted the revision */
    if (!*ret) return true;
    if (now->error != 0) return etcd_client_fail(etcd, now->error, now->why);

    if (!etcd_client_list_leases(etcd)) return false;
    while (etcd_client_next_lease(etcd, &item)) continue;
    *ret = now->keys == etcd->keys - etcd->keys_ended;
    return etcd->error == 0;
}

bool etcd_client_is_unwritten(struct etcd_client *etcd, bool *ret)
{
    const uint64_t leases = etcd->leases;

    /* The second reader borrows the connection, and must not close it. */
    struct etcd_client now;
    etcd_client_open(&now, etcd->cli);
    now.client = etcd->client;
    now.is_check = true;
    const bool is_done = etcd_client_compare(etcd, &now, ret);

    now.client = NULL;
    etcd_client_close(&now);
    etcd->leases = leases;
    return is_done;
}
