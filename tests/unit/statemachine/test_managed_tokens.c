/* SPDX-License-Identifier: Apache-2.0 */
/* test_managed_tokens.c - page tokens, and their cipher. OpenSSL is the reference for the cipher and for the format. */
#include "tests/support/direct.h"
#include "tests/support/unit.h"

#include <openssl/core_names.h>
#include <openssl/evp.h>
#include <openssl/kdf.h>
#include <stdio.h>

#include "base/random.h"
#include "base/text.h"
#include "lockstep/table.h"
#include "statemachine/runtime/managed/managed.h"
#include "statemachine/runtime/managed/tables/aes.h"
#include "statemachine/runtime/managed/tables/siv.h"

/* --- the reference --- */

static struct siv_key reference_derive_key(const uint8_t *secret, const char *label)
{
    uint8_t secret_copy[SIV_SECRET_BYTES];
    char label_copy[SIV_LABEL_BYTES_MAX + 1];
    char mac[] = "CMAC";
    char cipher[] = "AES-256-CBC";
    memcpy(secret_copy, secret, sizeof secret_copy);
    text_format(label_copy, sizeof label_copy, "%s", label);
    const OSSL_PARAM parameters[] = {
        OSSL_PARAM_construct_utf8_string(OSSL_KDF_PARAM_MAC, mac, 0),
        OSSL_PARAM_construct_utf8_string(OSSL_KDF_PARAM_CIPHER, cipher, 0),
        OSSL_PARAM_construct_octet_string(OSSL_KDF_PARAM_KEY, secret_copy, sizeof secret_copy),
        OSSL_PARAM_construct_octet_string(OSSL_KDF_PARAM_SALT, label_copy, strlen(label)),
        OSSL_PARAM_construct_end(),
    };

    struct siv_key key;
    EVP_KDF *kdf = EVP_KDF_fetch(NULL, "KBKDF", NULL);
    EVP_KDF_CTX *context = EVP_KDF_CTX_new(kdf);
    ck_assert_int_eq(EVP_KDF_derive(context, key.bytes, sizeof key.bytes, parameters), 1);
    EVP_KDF_CTX_free(context);
    EVP_KDF_free(kdf);
    return key;
}

static void reference_encrypt(const struct siv_key *key, struct siv_associated_data associated, const uint8_t *text,
                              size_t text_bytes, uint8_t *ret_message)
{
    int written;
    EVP_CIPHER *cipher = EVP_CIPHER_fetch(NULL, "AES-128-SIV", NULL);
    EVP_CIPHER_CTX *context = EVP_CIPHER_CTX_new();
    ck_assert_int_eq(EVP_EncryptInit_ex2(context, cipher, key->bytes, NULL, NULL), 1);

    for (const struct lockstep_bytes *part = associated.parts; part < associated.parts + associated.count; part++)
        ck_assert_int_eq(EVP_EncryptUpdate(context, NULL, &written, part->at, (int)part->count), 1);
    ck_assert_int_eq(EVP_EncryptUpdate(context, ret_message + SIV_TAG_BYTES, &written, text, (int)text_bytes), 1);
    ck_assert_int_eq(EVP_CIPHER_CTX_ctrl(context, EVP_CTRL_AEAD_GET_TAG, SIV_TAG_BYTES, ret_message), 1);

    EVP_CIPHER_CTX_free(context);
    EVP_CIPHER_free(cipher);
}

/* --- the cipher --- */

static size_t from_hex(const char *digits, uint8_t *ret)
{
    ck_assert(text_parse_hex(digits, strlen(digits), ret));
    return strlen(digits) / 2;
}

TEST_LOOP(aes_gives_the_examples_of_fips_197_with_and_without_the_cpus_instructions, 0, 4)
{
    static const char *const ciphertexts[] = {"69c4e0d86a7b0430d8cdb78070b4c55a", "8ea2b7ca516745bfeafc49904b496089"};
    uint8_t key[AES_256_KEY_BYTES];
    aes_block block;
    aes_block wanted;
    (void)from_hex("000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f", key);
    (void)from_hex("00112233445566778899aabbccddeeff", (uint8_t *)&block);
    (void)from_hex(ciphertexts[_i % 2], (uint8_t *)&wanted);

    struct aes aes;
    aes_expand_key(key, _i % 2 == 0 ? AES_128_KEY_BYTES : AES_256_KEY_BYTES, &aes);
    if (_i >= 2) aes.substitute = aes_substitute_portably;

    block = aes_encrypt(&aes, block);
    ck_assert_mem_eq(&block, &wanted, sizeof block);
}

TEST(replicas_with_and_without_aes_instructions_substitute_every_byte_alike)
{
    static const uint8_t key[AES_128_KEY_BYTES];
    struct aes aes;
    aes_expand_key(key, sizeof key, &aes);

    aes_block state = {0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15};
    for (int i = 0; i <= UINT8_MAX; i++) {
        const aes_block chosen = aes.substitute(state);
        const aes_block portable = aes_substitute_portably(state);
        ck_assert_mem_eq(&chosen, &portable, sizeof chosen);
        state += 1;
    }
}

TEST_LOOP(siv_gives_the_examples_of_rfc_5297, 0, 2)
{
    static const struct example {
        const char *key, *parts[3], *text, *message;
    } examples[] = {
        {"fffefdfcfbfaf9f8f7f6f5f4f3f2f1f0f0f1f2f3f4f5f6f7f8f9fafbfcfdfeff",
         {"101112131415161718191a1b1c1d1e1f2021222324252627"},
         "112233445566778899aabbccddee",
         "85632d07c6e8f37f950acd320a2ecc9340c02b9690c4dc04daef7f6afe5c"},
        {"7f7e7d7c7b7a79787776757473727170404142434445464748494a4b4c4d4e4f",
         {"00112233445566778899aabbccddeeffdeaddadadeaddadaffeeddccbbaa99887766554433221100", "102030405060708090a0",
          "09f911029d74e35bd84156c5635688c0"},
         "7468697320697320736f6d6520706c61696e7465787420746f20656e6372797074207573696e67205349562d414553",
         "7bdb6e3b432667eb06f4d14bff2fbd0fcb900f2fddbe404326601965c889bf17dba77ceb094fa663b7a3f748ba8af829ea64ad544a272"
         "e"
         "9c485b62a3fd5c0d"},
    };
    const struct example *example = &examples[_i];
    struct siv_key key;
    uint8_t part_bytes[3][64];
    struct lockstep_bytes parts[3];
    struct siv_associated_data associated = {.parts = parts};
    (void)from_hex(example->key, key.bytes);
    for (size_t i = 0; i < 3 && example->parts[i] != NULL; i++)
        parts[associated.count++] = (struct lockstep_bytes){part_bytes[i], from_hex(example->parts[i], part_bytes[i])};

    uint8_t message[64];
    uint8_t wanted[64];
    siv_encrypt(&key, associated, message, from_hex(example->text, message + SIV_TAG_BYTES));

    const size_t message_bytes = from_hex(example->message, wanted);
    ck_assert_mem_eq(message, wanted, message_bytes);
}

TEST(siv_and_its_key_agree_with_openssl_and_any_flipped_bit_is_noticed)
{
    enum { PARTS_MAX = 3, PART_BYTES_MAX = 50, TEXT_BYTES_MAX = 4200 };
    struct random random;
    random_seed(&random, unit_seed(5297));

    for (uint64_t round = unit_rounds(1000); round > 0; round--) {
        uint8_t secret[SIV_SECRET_BYTES];
        char label[SIV_LABEL_BYTES_MAX + 1] = "";
        random_fill(&random, secret, sizeof secret);
        memset(label, 'a' + (int)(round % 26), random_between(&random, 1, SIV_LABEL_BYTES_MAX));
        const struct siv_key key = siv_derive_key(secret, label);
        const struct siv_key wanted_key = reference_derive_key(secret, label);
        ck_assert_mem_eq(&key, &wanted_key, sizeof key);

        /* Some releases of OpenSSL skip empty inputs, so there are none. */
        uint8_t part_bytes[PARTS_MAX][PART_BYTES_MAX];
        struct lockstep_bytes parts[PARTS_MAX];
        const struct siv_associated_data associated = {parts, random_between(&random, 0, PARTS_MAX)};
        random_fill(&random, part_bytes, sizeof part_bytes);
        for (size_t i = 0; i < PARTS_MAX; i++)
            parts[i] = (struct lockstep_bytes){part_bytes[i], random_between(&random, 1, PART_BYTES_MAX)};

        uint8_t text[TEXT_BYTES_MAX];
        uint8_t message[SIV_TAG_BYTES + TEXT_BYTES_MAX];
        uint8_t wanted[sizeof message];
        const size_t text_bytes = random_between(&random, 1, round % 10 == 0 ? TEXT_BYTES_MAX : 70);
        random_fill(&random, text, text_bytes);
        memcpy(message + SIV_TAG_BYTES, text, text_bytes);
        siv_encrypt(&key, associated, message, text_bytes);
        reference_encrypt(&key, associated, text, text_bytes, wanted);
        ck_assert_mem_eq(message, wanted, SIV_TAG_BYTES + text_bytes);

        ck_assert(siv_decrypt(&key, associated, message, text_bytes));
        ck_assert_mem_eq(message + SIV_TAG_BYTES, text, text_bytes);

        wanted[random_below(&random, SIV_TAG_BYTES + text_bytes)] ^= (uint8_t)(1U << random_below(&random, 8));
        ck_assert(!siv_decrypt(&key, associated, wanted, text_bytes));
    }
}

/* --- tokens --- */

enum { ID_BYTES_MAX = LOCKSTEP_STATE_KEY_BYTES_MAX - (sizeof "staff/" - 1), TOKEN_CAPACITY = 3 * ID_BYTES_MAX };

static const struct lockstep_table_spec staff = {.name = "staff"};
static const struct lockstep_schema schema = {.size = sizeof schema, .tables = {&staff}};

static struct direct machine;
static struct lockstep_scan wanted_scan;
static bool is_listing; /* commands do what queries do */
static char next_token[TOKEN_CAPACITY];

/* A page has one row, whose id is the reply. */
static int staff_list(struct lockstep_state *state, struct lockstep_bytes token)
{
    struct lockstep_scan scan = wanted_scan;
    scan.table = &staff;
    scan.page_token = token;
    if (!lockstep_scan_next(state, &scan)) return 0;

    text_format(next_token, sizeof next_token, "%s", (const char *)lockstep_scan_token(state, &scan).at);
    return lockstep_reply(state, scan.id);
}

static int staff_add(struct lockstep_state *state, struct lockstep_bytes id)
{
    if (is_listing) return staff_list(state, id);
    return lockstep_table_put(state, &staff, id, lockstep_text(""), NULL) ? 0 : 1;
}

static void staff_open(void)
{
    static const struct lockstep_managed definition = {.size = sizeof definition,
                                                       .name = "staff",
                                                       .version = "1",
                                                       .apply = staff_add,
                                                       .query = staff_list,
                                                       .schema = &schema};
    static struct lockstep_machine table;
    table = managed_machine(&definition);
    direct_open(&machine, &table);
    is_listing = false;

    wanted_scan = (struct lockstep_scan){0};
    ck_assert_int_eq(direct_say(&machine, "tax-111"), 0);
    ck_assert_int_eq(direct_say(&machine, "tax-222"), 0);
    ck_assert_int_eq(direct_say(&machine, "tax-333"), 0);
}

static void staff_close(void)
{
    direct_close(&machine);
}

TEST_FIXTURE(staff_open, staff_close);

static void expect_next_row(const char *token, const char *id)
{
    ck_assert_int_eq(direct_ask(&machine, token), 0);
    ck_assert_str_eq((const char *)machine.reply, id);
}

/* Tokens may be stored, and replicas must agree on them, so this format must not change. */
TEST_LOOP(a_token_is_the_padded_key_encrypted_under_the_clusters_secret, 0, 2)
{
    const bool is_reverse = _i == 1;
    wanted_scan = (struct lockstep_scan){.prefix = lockstep_text("tax-"), .reverse = is_reverse};
    expect_next_row("", is_reverse ? "tax-333" : "tax-111");

    uint8_t text[64] = {[3] = 0x80};
    uint8_t message[SIV_TAG_BYTES + sizeof text];
    char wanted[2 * sizeof message + 1];
    const struct siv_key key = reference_derive_key(machine.host.secret, "lockstep page token");
    const struct lockstep_bytes parts[] = {lockstep_text("staff/tax-"),
                                           lockstep_text(is_reverse ? "reverse" : "forward")};
    memset(text, is_reverse ? '3' : '1', 3);
    reference_encrypt(&key, (struct siv_associated_data){parts, 2}, text, sizeof text, message);
    *text_write_hex(wanted, message, sizeof message) = 0;

    ck_assert_str_eq(next_token, wanted);
    expect_next_row(wanted, "tax-222");
}

TEST(another_cluster_rejects_a_token)
{
    static const uint8_t other_secret[LOCKSTEP_SECRET_BYTES] = "the same in every test        !";
    expect_next_row("", "tax-111");

    machine.host.secret = other_secret;
    ck_assert_int_eq(direct_ask(&machine, next_token), LOCKSTEP_GRPC_INVALID_ARGUMENT);
}

/* Each id consists of the byte that begins the padding, and extends the previous id. */
TEST(a_token_hides_the_length_of_its_key_and_continues_after_any_key)
{
    static const size_t lengths[] = {1, 2, 62, 63, 64, 65, 127, 128, ID_BYTES_MAX - 1, ID_BYTES_MAX};
    static const size_t digits[] = {160, 160, 160, 160, 288, 288, 288, 416, 8224, 0};
    static char id[ID_BYTES_MAX];
    memset(id, 0x80, sizeof id);
    for (size_t i = 0; i < sizeof lengths / sizeof lengths[0]; i++) direct_apply(&machine, id, lengths[i]);

    wanted_scan.from = lockstep_text("u");
    next_token[0] = 0;
    for (size_t i = 0; i < sizeof lengths / sizeof lengths[0]; i++) {
        ck_assert_int_eq(direct_ask(&machine, next_token), 0);
        ck_assert_uint_eq(machine.reply_bytes, lengths[i]);
        ck_assert_uint_eq(strlen(next_token), digits[i]);
    }
}

TEST(a_token_of_release_0_6_continues_its_own_scan_with_an_encrypted_one)
{
    static const char after_first[] = "25073f0b117d78147461782d313131";
    static const char before_last[] = "d58bf07c0f9ce85f7461782d333333";
    expect_next_row(after_first, "tax-222");
    ck_assert_uint_eq(strlen(next_token), 160);
    ck_assert_int_eq(direct_ask(&machine, before_last), LOCKSTEP_GRPC_INVALID_ARGUMENT);

    wanted_scan.reverse = true;
    expect_next_row(before_last, "tax-222");
    ck_assert_int_eq(direct_ask(&machine, after_first), LOCKSTEP_GRPC_INVALID_ARGUMENT);
}

static const char after_72_letters[] =
    "2498655dc25e93c66161616161616161616161616161616161616161616161616161616161616161"
    "61616161616161616161616161616161616161616161616161616161616161616161616161616161";

/* The token is that of the row "aaa...", which does not exist. */
TEST(a_query_takes_a_token_of_release_0_6_only_for_a_key_that_exists)
{
    ck_assert_int_eq(direct_ask(&machine, after_72_letters), LOCKSTEP_GRPC_INVALID_ARGUMENT);

    wanted_scan.from = lockstep_text("tax-2");
    expect_next_row(after_72_letters, "tax-222");

    wanted_scan.from = lockstep_text("");
    is_listing = true;
    ck_assert_int_eq(direct_say(&machine, after_72_letters), 0);
    ck_assert_str_eq((const char *)machine.reply, "tax-111");
}

TEST(a_token_of_release_0_6_is_valid_although_it_has_the_length_of_an_encrypted_one)
{
    ck_assert_uint_eq(strlen(after_72_letters), 160);
    char id[73] = "";
    ck_assert_int_eq(direct_say(&machine, memset(id, 'a', sizeof id - 1)), 0);
    expect_next_row(after_72_letters, "tax-111");
}

TEST(arbitrary_text_of_any_length_is_no_token)
{
    static char text[TOKEN_CAPACITY];
    struct random random;
    random_seed(&random, unit_seed(134));

    for (size_t length = 1; length < sizeof text; length += length < 300 || length / 200 == 41 ? 1 : 97) {
        for (size_t i = 0; i < length; i++) text[i] = "0123456789abcdef"[random_below(&random, 16)];
        if (random_chance(&random, 1, 10)) text[random_below(&random, length)] = 'g';

        direct_query(&machine, text, length);
        ck_assert_int_eq(machine.code, LOCKSTEP_GRPC_INVALID_ARGUMENT);
    }
}
