/* SPDX-License-Identifier: Apache-2.0 */
/* bolt.c - writes a bbolt database, which is the format of an etcd snapshot.
 *
 * A database consists of named *buckets*, each of which is a B+tree of keys and values. The keys are collected in
 * memory and the values in a temporary file. At the end the keys are sorted, and each tree is built from its leaves
 * upwards, so no page is ever split or rewritten.
 *
 * The format is version 2 of go.etcd.io/bbolt, in the host's byte order. The file has two meta pages, then each
 * bucket's tree, and then the root, which is the tree of the buckets' names. */
#include "extensions/etcd/cli/bolt.h"

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/assert.h"
#include "cli/common/temporary.h"
#include "storage/directory/version_file.h"

enum { PAGE_BYTES = 4096, META_PAGES = 2, PAGE_BRANCH = 1, PAGE_LEAF = 2, PAGE_META = 4, ELEMENT_BUCKET = 1 };

/* A page has this head, `count` elements, and then their keys and values. `overflow` further pages belong to the
 * page. */
struct bolt_page {
    uint64_t number;
    uint16_t kind, count;
    uint32_t overflow;
};

/* key_at is the distance from the element to its key. The value follows the key. */
union bolt_element {
    struct {
        uint32_t flags, key_at, key_bytes, value_bytes;
    } leaf;
    struct {
        uint32_t key_at, key_bytes;
        uint64_t child;
    } branch;
};

/* A value of the root. */
struct bolt_bucket {
    uint64_t page, sequence;
};

struct bolt_meta {
    struct bolt_page page;
    uint32_t magic, version, page_bytes, flags;
    struct bolt_bucket root;
    uint64_t free_list, page_count, transaction, checksum;
    uint8_t padding[PAGE_BYTES - 80];
};
_Static_assert(sizeof(struct bolt_meta) == PAGE_BYTES, "a meta page is a whole page");

struct bolt_pair {
    uint8_t key[BOLT_KEY_BYTES_MAX]; /* padded with zeros */
    uint32_t key_bytes, value_bytes;
    uint64_t at; /* the value's offset; in a branch, the child's page */
};

/* The pairs of one level of a tree, in order. */
struct bolt_level {
    const struct bolt_pair *pairs;
    size_t count;
    const void *values; /* NULL = the level has branches */
    uint32_t flags;     /* of the leaves' elements */
};

void bolt_open(struct bolt *bolt, const char *const names[BOLT_BUCKETS])
{
    char path[STORAGE_PATH_BYTES_MAX];
    *bolt = (struct bolt){.names = names};
    for (unsigned i = 0; i < BOLT_BUCKETS; i++) buffer_open(&bolt->pairs[i], SIZE_MAX / 4);
    int fd = cli_temporary_open(path);
    if (fd >= 0) bolt->values = fdopen(fd, "w+");
    if (bolt->values == NULL) bolt->error = errno;
}

void bolt_close(struct bolt *bolt)
{
    if (bolt->values != NULL) fclose(bolt->values);
    for (unsigned i = 0; i < BOLT_BUCKETS; i++) buffer_close(&bolt->pairs[i]);
}

static struct bolt_pair bolt_pair_of(struct slice key, uint64_t at, size_t value_bytes)
{
    struct bolt_pair pair = {.key_bytes = (uint32_t)key.size, .value_bytes = (uint32_t)value_bytes, .at = at};
    lk_assert(key.size <= sizeof pair.key);
    memcpy(pair.key, key.data, key.size);
    return pair;
}

void bolt_put(struct bolt *bolt, unsigned bucket, struct slice key, struct slice value)
{
    const struct bolt_pair pair = bolt_pair_of(key, bolt->values_bytes, value.size);
    if (bolt->error != 0) return;

    if (!buffer_append(&bolt->pairs[bucket], &pair, sizeof pair)) bolt->error = ENOMEM;
    if (fwrite(value.data, 1, value.size, bolt->values) != value.size) bolt->error = errno;
    bolt->values_bytes += value.size;
}

/* --- writing --- */

/* Order keys bytewise. Keys are padded with zeros, so the length decides between a key and the same key with
 * trailing zero bytes. */
static int bolt_pairs_compare(const void *one, const void *other)
{
    const struct bolt_pair *a = one, *b = other;
    int order = memcmp(a->key, b->key, sizeof a->key);
    return order != 0 ? order : (int)a->key_bytes - (int)b->key_bytes;
}

static struct bolt_level bolt_level_of(const struct buffer *pairs, const void *values)
{
    return (struct bolt_level){(void *)pairs->memory, buffer_count(pairs) / sizeof(struct bolt_pair), values, 0};
}

/* Write the level's first pairs as one page, and remove them from the level. */
static void bolt_page_write(struct backup_writer *file, struct bolt_level *level)
{
    size_t count = 0, bytes = sizeof(struct bolt_page);
    for (; count < level->count; count++) {
        size_t more = sizeof(union bolt_element) + level->pairs[count].key_bytes + level->pairs[count].value_bytes;
        /* Give this page and the next at least two elements each, because bbolt panics when a key is deleted below a
         * branch with a single child. */
        bool may_end = count >= 2 && level->count - count >= 2;
        if (may_end && bytes + more > roundup(bytes, (size_t)PAGE_BYTES)) break;
        bytes += more;
    }

    bytes = roundup(bytes, (size_t)PAGE_BYTES);
    struct bolt_page *page = calloc(1, bytes);
    if (page == NULL) {
        file->error = LOCKSTEP_ENOMEM;
        return;
    }

    *page = (struct bolt_page){file->offset / PAGE_BYTES, level->values != NULL ? PAGE_LEAF : PAGE_BRANCH,
                               (uint16_t)count, (uint32_t)(bytes / PAGE_BYTES - 1)};
    union bolt_element *element = (void *)(page + 1);
    uint8_t *to = (void *)(element + count);
    for (size_t i = 0; i < count; i++, element++) {
        const struct bolt_pair *pair = &level->pairs[i];
        const uint32_t key_at = (uint32_t)(to - (uint8_t *)element);
        to = mempcpy(to, pair->key, pair->key_bytes);
        if (level->values != NULL) {
            *element = (union bolt_element){.leaf = {level->flags, key_at, pair->key_bytes, pair->value_bytes}};
            to = mempcpy(to, (const uint8_t *)level->values + pair->at, pair->value_bytes);
        } else {
            *element = (union bolt_element){.branch = {key_at, pair->key_bytes, pair->at}};
        }
    }
    if (count > 0) level->pairs += count; /* an empty level may have no array */
    level->count -= count;

    (void)backup_write_bytes(file, page, bytes, NULL, 0);
    free(page);
}

/* Write the level and all levels above. Returns the page at the top. An empty tree has one empty leaf. */
static uint64_t bolt_tree_write(struct backup_writer *file, struct bolt_level level)
{
    struct buffer above;
    uint64_t page;
    buffer_open(&above, SIZE_MAX / 4);

    /* The first key of each page becomes an element of the level above. */
    do {
        struct bolt_pair first = level.count > 0 ? level.pairs[0] : (struct bolt_pair){0};
        page = file->offset / PAGE_BYTES;
        first.at = page;
        first.value_bytes = 0;
        if (!buffer_append(&above, &first, sizeof first)) file->error = LOCKSTEP_ENOMEM;
        bolt_page_write(file, &level);
    } while (level.count > 0 && file->error == 0);

    level = bolt_level_of(&above, NULL);
    if (level.count > 1 && file->error == 0) page = bolt_tree_write(file, level);
    buffer_close(&above);
    return page;
}

static struct bolt_meta bolt_meta_of(uint64_t number, uint64_t root, uint64_t page_count)
{
    struct bolt_meta meta = {.page = {.number = number, .kind = PAGE_META},
                             .magic = 0xed0cdaed,
                             .version = 2,
                             .page_bytes = PAGE_BYTES,
                             .root = {.page = root},
                             .free_list = UINT64_MAX, /* none, as in etcd's own files */
                             .page_count = page_count,
                             .transaction = number};

    uint64_t hash = UINT64_C(0xcbf29ce484222325); /* FNV-1a */
    for (size_t i = sizeof meta.page; i < offsetof(struct bolt_meta, checksum); i++)
        hash = (hash ^ ((const uint8_t *)&meta)[i]) * UINT64_C(0x100000001b3);
    meta.checksum = hash;
    return meta;
}

/* --- reading back --- */

static bool bolt_bytes_are(struct slice file, uint64_t at, const void *bytes, size_t count)
{
    return at + count <= file.size && memcmp(file.data + at, bytes, count) == 0;
}

/* Whether the tree below this page has the first pairs of `leaves`. These pairs are removed from `leaves`. */
static bool bolt_page_matches(struct slice file, uint64_t number, struct bolt_level *leaves)
{
    const struct bolt_page *page = (const void *)(file.data + number * PAGE_BYTES);
    const union bolt_element *element = (const void *)(page + 1);
    const bool is_leaf = page->kind == PAGE_LEAF;
    if (page->number != number || (!is_leaf && page->kind != PAGE_BRANCH)) return false;

    for (unsigned i = 0; i < page->count; i++, element++) {
        const struct bolt_pair *pair = leaves->pairs;
        uint64_t at = (uint64_t)((const char *)element - file.data);
        if (leaves->count == 0 || at + sizeof *element > file.size) return false;

        at += is_leaf ? element->leaf.key_at : element->branch.key_at;
        if ((is_leaf ? element->leaf.key_bytes : element->branch.key_bytes) != pair->key_bytes ||
            !bolt_bytes_are(file, at, pair->key, pair->key_bytes))
            return false;

        if (!is_leaf) {
            /* Children are written before their parents. Checking that bounds both the page number and the
             * recursion. */
            if (element->branch.child >= number || !bolt_page_matches(file, element->branch.child, leaves))
                return false;
            continue;
        }

        if (element->leaf.flags != leaves->flags || element->leaf.value_bytes != pair->value_bytes ||
            !bolt_bytes_are(file, at + pair->key_bytes, (const uint8_t *)leaves->values + pair->at, pair->value_bytes))
            return false;

        leaves->pairs++;
        leaves->count--;
    }
    return true;
}

static bool bolt_tree_matches(struct slice file, uint64_t page, struct bolt_level leaves)
{
    return bolt_page_matches(file, page, &leaves) && leaves.count == 0;
}

/* Map the file after dropping it from the page cache, so that verification reads from the disk. On failure, returns
 * NULL and sets file->error. */
static void *bolt_file_map(struct backup_writer *file)
{
    if (file->error == 0) file->error = file->target.disk->flush(file->file, false);
    if (file->error == 0) file->error = file->target.disk->drop_cache(file->file);
    if (file->error != 0) return NULL;

    int fd = open(file->unfinished, O_RDONLY | O_CLOEXEC);
    void *map = mmap(NULL, file->offset, PROT_READ, MAP_SHARED, fd, 0);
    if (fd >= 0) close(fd);
    if (map == MAP_FAILED) file->error = LOCKSTEP_EIO;
    return map != MAP_FAILED ? map : NULL;
}

/* --- the whole file --- */

/* Write the database, read it back and compare it with the input. Any failure is left in file->error. */
static void bolt_file_write(const struct bolt *bolt, const void *values, struct backup_writer *file)
{
    struct bolt_meta metas[META_PAGES] = {0};
    struct bolt_bucket buckets[BOLT_BUCKETS];
    struct bolt_pair names[BOLT_BUCKETS];
    const struct bolt_level root = {names, BOLT_BUCKETS, buckets, ELEMENT_BUCKET};

    /* Reserve the meta pages. They point to the root, so they are filled in last. */
    (void)backup_write_bytes(file, metas, sizeof metas, NULL, 0);
    for (unsigned i = 0; i < BOLT_BUCKETS; i++) {
        const struct bolt_level leaves = bolt_level_of(&bolt->pairs[i], values);
        if (leaves.count > 0) qsort(bolt->pairs[i].memory, leaves.count, sizeof *leaves.pairs, bolt_pairs_compare);
        buckets[i] = (struct bolt_bucket){.page = bolt_tree_write(file, leaves)};
        names[i] = bolt_pair_of(slice_of(bolt->names[i]), i * sizeof *buckets, sizeof *buckets);
    }

    const uint64_t root_page = bolt_tree_write(file, root);
    for (unsigned i = 0; i < META_PAGES; i++) metas[i] = bolt_meta_of(i, root_page, file->offset / PAGE_BYTES);
    if (file->error == 0)
        file->error = file->target.disk->pwritev(file->file, &(struct iovec){metas, sizeof metas}, 1, 0);

    void *map = bolt_file_map(file);
    if (map == NULL) return;

    const struct slice read = slice_of_bytes(map, file->offset);
    bool matches = bolt_bytes_are(read, 0, metas, sizeof metas) && bolt_tree_matches(read, root_page, root);
    for (unsigned i = 0; matches && i < BOLT_BUCKETS; i++)
        matches = bolt_tree_matches(read, buckets[i].page, bolt_level_of(&bolt->pairs[i], values));
    if (!matches) file->error = LOCKSTEP_ECORRUPT;

    /* etcdutl expects a snapshot to end with the SHA-256 of the database. */
    const struct version_id id = version_id_of(map, read.size);
    (void)backup_write_bytes(file, id.sha256, sizeof id.sha256, NULL, 0);
    munmap(map, read.size);
}

bool bolt_write(struct bolt *bolt, struct backup_writer *file)
{
    if (bolt->error == 0 && fflush(bolt->values) != 0) bolt->error = errno;
    if (bolt->error != 0) return false;

    void *values = mmap(NULL, bolt->values_bytes, PROT_READ, MAP_SHARED, fileno(bolt->values), 0);
    if (values == MAP_FAILED) {
        bolt->error = errno;
        return false;
    }

    bolt_file_write(bolt, values, file);
    munmap(values, bolt->values_bytes);
    return file->error == 0;
}
