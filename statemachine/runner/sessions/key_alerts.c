/* SPDX-License-Identifier: Apache-2.0 */
/* key_alerts.c - see key_alerts.h. */
#include "statemachine/runner/sessions/key_alerts.h"

#include <string.h>

#include "base/assert.h"
#include "base/text.h"

enum { KEY_ALERT_WORDS = COMMAND_CLIENT_BYTES_MAX / sizeof(uint64_t) };

void key_alerts_raise(struct key_alerts *alerts, enum key_verdict verdict, const char *client, uint64_t time_ns)
{
    lk_assert(verdict != KEY_ADMITTED);
    struct key_alert_words *alert = &alerts->of[verdict];

    /* One client for each log entry is enough. */
    if (atomic_load_explicit(&alert->time_ns, memory_order_relaxed) == time_ns) return;

    uint64_t words[KEY_ALERT_WORDS] = {0};
    memcpy(words, client, strnlen(client, sizeof words - 1));
    for (unsigned i = 0; i < KEY_ALERT_WORDS; i++)
        atomic_store_explicit(&alert->client[i], words[i], memory_order_relaxed);
    alert->time_ns = time_ns;
}

void key_alerts_clear(struct key_alerts *alerts)
{
    for (unsigned verdict = 0; verdict < KEY_ADMITTED; verdict++) alerts->of[verdict].time_ns = 0;
}

struct key_alert key_alerts_read(const struct key_alerts *alerts, enum key_verdict verdict)
{
    lk_assert(verdict != KEY_ADMITTED);
    struct key_alert alert = {.time_ns = alerts->of[verdict].time_ns};

    /* The state machine can write any bytes to the board. */
    uint64_t words[KEY_ALERT_WORDS];
    for (unsigned i = 0; i < KEY_ALERT_WORDS; i++) words[i] = alerts->of[verdict].client[i];
    text_printable(alert.client, sizeof alert.client, words, strnlen((const char *)words, sizeof words - 1));
    return alert;
}
