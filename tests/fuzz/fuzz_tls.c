/* SPDX-License-Identifier: Apache-2.0 */
/* fuzz_tls.c - uses the input as a name, as a caller's first bytes, and as an attacker's changes to a real handshake
 * and to the records after that handshake. A codec must never hand out plain text that the other codec did not send. */
#include <string.h>

#include "base/assert.h"
#include "base/crc32c.h"
#include "base/text.h"
#include "tests/fuzz/input.h"
#include "tests/support/certificates.h"

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count);

/* A real handshake is slow, so only one input in so many gets a handshake. */
enum { INPUTS_A_HANDSHAKE = 64, FLIGHTS = 12 };

static struct tls_context *context;
static uint8_t wire[8192];

struct end {
    struct tls *tls;
    size_t sent, received; /* bytes of the text, which both ends send */
};

static struct end end_open(enum tls_role role)
{
    struct end end = {0};
    int rc = tls_open(context, role, NULL, &end.tls);
    lk_assert(rc == 0);
    return end;
}

/* Decrypt in small chunks. The result must continue the `sent` bytes of the text. */
static void deliver(struct end *to, struct tls_input input, const uint8_t *text, size_t sent)
{
    for (int rc = 0; rc == 0 && (input.left > 0 || tls_has_input(to->tls));) {
        uint8_t plain[37];
        size_t bytes;
        rc = tls_decrypt(to->tls, &input, plain, sizeof plain, &bytes);
        lk_assert(to->received + bytes <= sent);
        lk_assert(memcmp(plain, text + to->received, bytes) == 0);
        to->received += bytes;
    }
}

static void attack(const uint8_t *text, size_t count)
{
    struct input choices = {text, count};
    struct end ends[] = {end_open(TLS_PEER_DIALS), end_open(TLS_PEER_PORT)};
    unsigned first_attacked = (unsigned)(count % FLIGHTS);
    for (unsigned flight = 0; flight < FLIGHTS; flight++) {
        struct end *from = &ends[flight % 2], *to = &ends[1 - flight % 2];
        const struct iovec part = {(uint8_t *)text + from->sent, (count - from->sent) / 2};
        size_t taken, bytes = tls_encrypt(from->tls, &part, 1, wire, sizeof wire, &taken);
        from->sent += taken;
        size_t at = bytes * input_byte(&choices) / 256;
        switch (flight < first_attacked ? 0 : input_byte(&choices) % 5) {
        case 1: wire[at] ^= input_byte(&choices); break;
        case 2: bytes = at; break;
        case 3: deliver(to, (struct tls_input){wire, bytes}, text, from->sent); break; /* a replay */
        case 4: deliver(to, (struct tls_input){choices.at, choices.left}, text, from->sent); break;
        default: break;
        }
        deliver(to, (struct tls_input){wire, at}, text, from->sent);
        deliver(to, (struct tls_input){wire + at, bytes - at}, text, from->sent);
        lk_assert(flight >= first_attacked || to->received == from->sent);
    }
    tls_close(ends[0].tls);
    tls_close(ends[1].tls);
}

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count)
{
    if (context == NULL) {
        struct certificates made;
        certificates_open(&made, "demo");
        context = certificates_context(&made, HOLDER_NODE, "n1");
        certificates_close(&made);
    }
    const struct holder holder = holder_parse(bytes, count);
    lk_assert(holder.kind == HOLDER_NOBODY || (text_is_name(holder.cluster) && text_is_name(holder.name)));
    struct end port = end_open(TLS_CLIENT_PORT);
    deliver(&port, (struct tls_input){bytes, count}, bytes, 0);
    lk_assert(!tls_is_ready(port.tls));
    tls_close(port.tls);
    if (count > 0 && crc32c(bytes, count) % INPUTS_A_HANDSHAKE == 0) attack(bytes, count);
    return 0;
}
