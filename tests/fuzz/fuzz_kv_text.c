/* SPDX-License-Identifier: Apache-2.0 */
/* fuzz_kv_text.c - two kv machines apply each input line as a command and must agree. A rejected command must change
 * nothing, and any quoted bytes must be read back unchanged, also from a list. direct.c checks the contract of answers. */
#include "base/assert.h"
#include "tests/support/direct.h"
#include "tests/support/kv_inside.h"

#include <stdlib.h>
#include <string.h>

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count);

/* Opening a machine is expensive, so the machines serve many inputs. They are then closed to expose leaks. */
enum { INPUTS_PER_MACHINE = 512 };
enum { VALUE_BYTES_MAX = 1 << 20 }; /* as in kv.c */

static struct lockstep_machine kv;
static struct direct one, other;
static unsigned inputs;

static bool hashes_equal(struct lockstep_hash a, struct lockstep_hash b)
{
    return a.low == b.low && a.high == b.high;
}

static void apply_line(const uint8_t *line, size_t count)
{
    struct lockstep_hash before = direct_hash(&one);
    direct_apply(&one, line, count);
    if (one.outcome == LOCKSTEP_REJECT) lk_assert(hashes_equal(before, direct_hash(&one)));
    direct_apply(&other, line, count);
    lk_assert(one.outcome == other.outcome);
    lk_assert(one.code == other.code);
    lk_assert(one.reply_bytes == other.reply_bytes);
    lk_assert(memcmp(one.reply, other.reply, one.reply_bytes) == 0);
    struct lockstep_hash after = direct_hash(&one);
    lk_assert(hashes_equal(after, direct_hash(&other)));
    lk_assert(one.code < LOCKSTEP_NO_RULE); /* kv keeps within the limits of a managed machine */
    direct_query(&one, line, count);        /* a query must never change the state */
    lk_assert(hashes_equal(after, direct_hash(&one)));
}

/* Writes bytes as a quoted word and returns the word's length. */
static size_t quote(char *to, const uint8_t *bytes, size_t count)
{
    static const char hex[] = "0123456789abcdef";
    size_t at = 0;
    to[at++] = '"';
    for (size_t i = 0; i < count; i++) {
        if (bytes[i] == '"' || bytes[i] == '\\') to[at++] = '\\';
        if (bytes[i] >= 0x20 || i % 2 == 0) { /* bare control characters are allowed inside quotes; a newline, too */
            to[at++] = (char)bytes[i];
            continue;
        }
        to[at++] = '\\';
        to[at++] = 'x';
        to[at++] = hex[bytes[i] >> 4];
        to[at++] = hex[bytes[i] & 15];
    }
    to[at++] = '"';
    return at;
}

/* The put goes to both machines, so that their states stay equal. */
static void put_and_get(const uint8_t *bytes, size_t count)
{
    size_t key_bytes = count < 1024 ? count : 1024;
    char *text = malloc(16 + 4 * key_bytes + 4 * count);
    lk_assert(text != NULL);
    memcpy(text, "put ", 4);
    size_t at = 4 + quote(text + 4, bytes, key_bytes);
    text[at++] = ' ';
    at += quote(text + at, bytes, count);
    direct_apply(&other, text, at);
    direct_apply(&one, text, at);
    lk_assert(one.code == (count == 0 ? 4 : 0)); /* an empty key is bad syntax */
    memcpy(text, "get ", 4);
    at = 4 + quote(text + 4, bytes, key_bytes);
    direct_query(&one, text, at);
    if (count > 0) {
        lk_assert(one.code == 0);
        lk_assert(one.reply_bytes == count);
        lk_assert(memcmp(one.reply, bytes, count) == 0);
    }
    free(text);
}

/* A key is the first key with itself as the prefix. Its line in the list, after "put ", must change nothing. */
static void list_and_put(const uint8_t *bytes, size_t count)
{
    static const char options[] = " limit 1 values";
    static char text[LOCKSTEP_REPLY_BYTES_MAX + 4];
    memcpy(text, "list ", 5);
    size_t at = 5 + quote(text + 5, bytes, count < 1024 ? count : 1024);
    memcpy(text + at, options, sizeof options);
    direct_query(&one, text, at + strlen(options));
    lk_assert(one.code == 0);
    at = strcspn((const char *)one.reply, "\n");
    memcpy(text, "put ", 4);
    memcpy(text + 4, one.reply, at);
    direct_apply(&one, text, 4 + at);
    lk_assert(one.code == 0);
    lk_assert(hashes_equal(direct_hash(&one), direct_hash(&other)));
}

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count)
{
    if (inputs++ % INPUTS_PER_MACHINE == 0) {
        if (inputs > 1) direct_close(&one);
        if (inputs > 1) direct_close(&other);
        kv = kv_machine();
        direct_open(&one, &kv);
        direct_open(&other, &kv);
    }
    const uint8_t *end = bytes + count;
    for (const uint8_t *line = bytes; line < end;) {
        const uint8_t *newline = memchr(line, '\n', (size_t)(end - line));
        const uint8_t *next = newline != NULL ? newline + 1 : end;
        apply_line(line, (size_t)(next - line));
        line = next;
    }
    if (count <= VALUE_BYTES_MAX) put_and_get(bytes, count);
    if (count > 0 && count <= VALUE_BYTES_MAX / 8) list_and_put(bytes, count);
    return 0;
}
