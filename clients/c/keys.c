/* SPDX-License-Identifier: Apache-2.0 */
/* keys.c - the idempotency keys that an application passes. Any thread; owns nothing.
 *
 * A rejection describes one call, and says nothing about earlier calls with the same key. */
#include <string.h>

#include "base/text.h"
#include "clients/c/internal.h"

static const char key_note_dated[] = " (an earlier call with this idempotency key may have been applied)";
static const char key_note_own[] = " (only this call was not applied; keep the idempotency key for a retry)";

/* The key travels as gRPC metadata, which must be printable ASCII and loses leading and trailing spaces. */
bool client_key_is_valid(const char *key)
{
    size_t bytes = 0;
    while (key[bytes] > ' ' && key[bytes] <= '~') bytes++;
    return bytes > 0 && bytes <= LOCKSTEP_IDEMPOTENCY_KEY_BYTES_MAX && key[bytes] == 0;
}

bool client_key_is_dated(struct slice key)
{
    constexpr size_t date_digits = 13;
    if (!slice_take(&key, "lockstep-") || key.size <= date_digits) return false;

    for (size_t i = 0; i < date_digits; i++)
        if (key.data[i] < '0' || key.data[i] > '9') return false;
    return key.data[date_digits] == '-';
}

void client_key_qualify_rejection(struct slice key, struct lockstep_result *result, char text[LOCKSTEP_TEXT_BYTES_MAX])
{
    const bool is_dated = client_key_is_dated(key);
    const char *note = is_dated ? key_note_dated : key_note_own;

    /* A long cause must not push the note out. */
    text_format(text, LOCKSTEP_TEXT_BYTES_MAX - strlen(note), "%s", result->text);
    text_append(text, LOCKSTEP_TEXT_BYTES_MAX, "%s", note);
    result->text = text;

    /* A dated key comes from an earlier call whose outcome was unknown. */
    if (!is_dated) return;
    result->fate = LOCKSTEP_UNKNOWN;

    /* These errors promise that nothing has happened. The others name a cause that the application must fix. */
    if (error_is_transient(result->error) || result->error == LOCKSTEP_EUNREACHABLE) result->error = LOCKSTEP_EUNKNOWN;
}
