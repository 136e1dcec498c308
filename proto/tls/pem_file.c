/* SPDX-License-Identifier: Apache-2.0 */
/* pem_file.c - reads a whole file of certificates or revocation lists, or rejects it (TL6). Any thread.
 *
 * OpenSSL takes everything that it does not recognise for a comment, such as an indented block, DER or UTF-16. A
 * revocation list that is skipped in this way lets revoked clients in. So the text between the blocks is checked here.
 * Source: RFC 7468, section 2. */
#include <errno.h>
#include <string.h>

#include "base/encoding.h"
#include "base/slice.h"
#include "proto/tls/internal.h"

enum { DER_SEQUENCE = 0x30, BASE64_LINE_BYTES = 64 };

struct pem_reader {
    const char *path;
    const struct pem_format *format;
    void *list;
    const char *begin; /* of the file's content, which is followed by a NUL */
    struct slice rest;
    char *why;
};

/* The number of the line that contains this byte. */
static unsigned pem_line_of(const struct pem_reader *reader, const char *at)
{
    unsigned line = 1;
    for (const char *c = reader->begin; c < at; c++) line += *c == '\n';
    return line;
}

/* Whether a boundary line, or the base64 of a block that has lost its boundaries, begins here. */
static bool pem_is_stray_block(const char *text)
{
    if (strncmp(text, "--BEGIN", strlen("--BEGIN")) == 0 || strncmp(text, "--END", strlen("--END")) == 0) return true;

    /* "MI" encodes the start of a DER sequence. */
    return strncmp(text, "MI", strlen("MI")) == 0 && strspn(text, TEXT_BASE64_DIGITS) >= BASE64_LINE_BYTES;
}

/* Skip the text before `end`, which may only be a comment. */
static int pem_skip_comment(struct pem_reader *reader, const char *end)
{
    for (const char *at = reader->rest.data; at < end; at++) {
        if ((unsigned char)*at < ' ' && *at != '\t' && *at != '\n' && *at != '\r')
            return tls_explain(reader->why, LOCKSTEP_EINVAL,
                               "%s has binary data in line %u, such as DER, UTF-16 or an incomplete copy; convert "
                               "each %s to PEM, and save the file as UTF-8",
                               reader->path, pem_line_of(reader, at), reader->format->noun);
        if (pem_is_stray_block(at))
            return tls_explain(reader->why, LOCKSTEP_EINVAL,
                               "%s has an indented, corrupt or incomplete %s in line %u; put -----BEGIN and -----END "
                               "at the start of their lines, or copy the file again",
                               reader->path, reader->format->noun, pem_line_of(reader, at));
    }

    reader->rest = slice_between(end, reader->rest.data + reader->rest.size);
    return 0;
}

/* The start of the last BEGIN line in a text that has one. */
static const char *pem_last_boundary(struct slice text)
{
    static const char boundary[] = "-----BEGIN ";
    const char *at = text.data + text.size - strlen(boundary);
    while (at > text.data && strncmp(at, boundary, strlen(boundary)) != 0) at--;
    return at;
}

/* Add the content of the block that begins at reader->rest to the list. */
static int pem_add_block(const struct pem_reader *reader, const char *label, const uint8_t *der, long der_bytes)
{
    const struct pem_format *format = reader->format;
    const unsigned line = pem_line_of(reader, reader->rest.data);

    /* A key is often kept in one file with its certificate, and x509_key_read() finds it there. */
    if (strstr(label, "PRIVATE KEY") != NULL || strstr(label, "PARAMETERS") != NULL) return 0;
    if (strcmp(label, format->label) != 0)
        return tls_explain(reader->why, LOCKSTEP_EINVAL,
                           "%s has a block in line %u that is not a %s; keep only blocks with BEGIN %s in this file",
                           reader->path, line, format->noun, format->label);

    const uint8_t *end = der + der_bytes;
    const int rc = format->add(reader->list, &der, der_bytes);
    if (rc == LOCKSTEP_EFULL)
        return tls_explain(reader->why, LOCKSTEP_EINVAL, "%s has more than %d %ss; keep only those of this cluster",
                           reader->path, CERTIFICATES_MAX, format->noun);
    if (rc != 0 || der != end)
        return tls_explain(reader->why, LOCKSTEP_EINVAL,
                           "%s has a corrupt or incomplete %s in line %u; copy the file again", reader->path,
                           format->noun, line);
    return 0;
}

/* Read the next block, and the comment before it. Without a readable block, the whole rest must be a comment. */
static int pem_read_block(struct pem_reader *reader)
{
    const char *end = reader->rest.data + reader->rest.size;
    BIO *input = BIO_new_mem_buf(reader->rest.data, (int)reader->rest.size);
    if (input == NULL) return tls_explain(reader->why, LOCKSTEP_EINVAL, "%s: out of memory", reader->path);

    char *label = NULL;
    char *headers = NULL;
    uint8_t *der = NULL;
    long der_bytes = 0;
    const bool has_block = PEM_read_bio(input, &label, &headers, &der, &der_bytes) == 1;
    const char *block_end = end - BIO_ctrl_pending(input);
    BIO_free(input);
    if (!has_block) return pem_skip_comment(reader, end);

    int rc = pem_skip_comment(reader, pem_last_boundary(slice_between(reader->rest.data, block_end)));
    if (rc == 0) rc = pem_add_block(reader, label, der, der_bytes);
    reader->rest = slice_between(block_end, end);

    OPENSSL_free(label);
    OPENSSL_free(headers);
    OPENSSL_clear_free(der, (size_t)der_bytes);
    return rc;
}

static int pem_read_content(struct pem_reader *reader)
{
    const char *end = reader->rest.data + reader->rest.size;
    const uint8_t *der = (const uint8_t *)reader->begin;
    if (reader->format->may_be_der && *der == DER_SEQUENCE &&
        reader->format->add(reader->list, &der, (long)reader->rest.size) == 0)
        reader->rest = slice_between((const char *)der, end);

    int rc = 0;
    while (rc == 0 && reader->rest.size > 0) rc = pem_read_block(reader);

    ERR_clear_error();
    return rc;
}

int pem_file_read(const char *path, const struct pem_format *format, void *list, char *why)
{
    FILE *file = pem_open(path, false, why);
    if (file == NULL) return LOCKSTEP_EINVAL;

    char *content = OPENSSL_malloc(PEM_BYTES_MAX + 1);
    const size_t bytes = content != NULL ? fread(content, 1, PEM_BYTES_MAX, file) : 0;

    int rc = 0;
    if (content == NULL || ferror(file)) {
        rc = tls_explain(why, LOCKSTEP_EINVAL, "%s cannot be read: %s", path, strerror(errno));
    } else {
        content[bytes] = 0;
        rc = pem_read_content(&(struct pem_reader){
            .path = path, .format = format, .list = list, .begin = content, .rest = {content, bytes}, .why = why});
    }

    OPENSSL_clear_free(content, bytes); /* the file may contain a key */
    (void)fclose(file);
    return rc;
}
