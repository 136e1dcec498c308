/* SPDX-License-Identifier: Apache-2.0 */
/* kv_lmdb_check.c - verifies the structure of data.mdb, so that corruption cannot crash LMDB.
 * LMDB follows page numbers, offsets and lengths in its pages, and has no checksums. A single flipped bit can cause a
 * SIGBUS, a SIGSEGV, an abort, or a tree that no longer finds a key. So every page that LMDB could reach is checked
 * before the file is mapped:
 *
 *   meta 0 │ meta 1     the newer page is in force; they are written in turn, so their transaction numbers differ by 1
 *     ├ free pages      by the transaction that freed them: 8 bytes count, 8 bytes for each page, descending
 *     └ names           t0, t1, ...: each with the root of its tree
 *          └ tree       branch: {key, page}; leaf: {key, value} or {key, first page of a large value}
 *
 * - A page contains its own number and kind. Its nodes fill the page without gap or overlap. Its keys ascend, within
 *   the range that the parent page gives. All leaves have the same depth. No page is used twice, and no used page is in
 *   the free list.
 * - The trees of the older meta page are not checked, because LMDB may leave the roots of an unfinished transaction
 *   there. So a flipped bit in either transaction number can make the older page count. Its trees are then whole, but a
 *   transaction old.
 * The format is that of LMDB 0.9 on 64-bit little-endian hosts; mdb.c calls these MDB_meta, MDB_db, MDB_page,
 * MDB_node. */
#include "storage/log/kv_lmdb_check.h"

#include <errno.h>
#include <inttypes.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/assert.h"
#include "base/text.h"
#include "lockstep/errors.h"

enum {
    PAGE_HEADER_BYTES = 16,
    NODE_HEADER_BYTES = 8,
    PAGE_BYTES_MIN = 512,
    PAGE_BYTES_MAX = 65536,
    PAGE_BRANCH = 1,
    PAGE_LEAF = 2,
    PAGE_OVERFLOW = 4,
    PAGE_META = 8,
    NODE_LARGE = 1, /* the value has pages of its own */
    NODE_TABLE = 2, /* the value is a struct table */
    TABLE_INTEGER_KEYS = 8,
    TABLE_FLAGS = 0xff, /* flags that describe keys and values */
    META_VERSION = 1,
    META_FIRST_PAGES = 2,
    DEPTH_MAX = 32,
    FREE_PAGES_PER_READ = 64,
};

static const uint32_t META_MAGIC = 0xBEEFC0DE;
static const uint64_t NO_PAGE = UINT64_MAX;

struct table {
    uint32_t pad; /* in the table of free pages: the page size */
    uint16_t flags, depth;
    uint64_t branch_pages, leaf_pages, overflow_pages, entries, root;
};
static_assert(sizeof(struct table) == 48, "MDB_db");

enum { FREE_PAGES, NAMES };

struct meta_page {
    uint64_t page;
    uint16_t pad, page_flags;
    uint32_t zero;
    uint32_t magic, version;
    uint64_t address, map_bytes;
    struct table tables[2];
    uint64_t last_page, transaction;
};
static_assert(sizeof(struct meta_page) == 152, "MDB_page and MDB_meta");

struct page_header {
    uint64_t page;
    uint16_t pad, flags;
    union {
        struct {
            uint16_t lower, upper; /* free space, between the list of node offsets and the nodes */
        };
        uint32_t pages; /* number of pages of a large value */
    };
};
static_assert(sizeof(struct page_header) == PAGE_HEADER_BYTES, "MDB_page");

/* A node of a page. `key` is a number that sorts like LMDB's key, which is an integer or a name of up to 8 bytes. */
struct node {
    uint64_t key;
    uint64_t page;        /* branch: the child page; leaf: the first page of a large value */
    uint64_t value_bytes; /* leaf only */
    uint64_t begin, end;  /* within the page */
    uint64_t offset;      /* of an inline value, within the page */
    bool large;
};

enum tree_kind { TREE_FREE_PAGES, TREE_NAMES, TREE_VALUES };

/* The state of one check. A full check reads every tree with pread(); a partial check reads a few pages of an open
 * map. */
struct walk {
    int fd;
    const char *path;
    uint64_t page_bytes, last_page, transaction;
    uint8_t *used;    /* a bit for each page */
    uint8_t *pages;   /* the pages from the root to the current page, from the top level down */
    uint8_t *covered; /* marks the parts of the current page that nodes occupy, in 2-byte units */
    struct table tables[64];
    uint32_t table_count; /* number of trees in the tree of names */
    char *why;
    size_t why_capacity;

    /* For a check of some pages of an open map. `used`, `pages` and `covered` are NULL then. */
    const uint8_t *mapping;
    uint64_t name; /* of the only table to note in `tables` */
};

struct tree {
    enum tree_kind kind;
    uint16_t depth;
};

__attribute__((format(printf, 3, 4))) static int corrupt(const struct walk *w, uint64_t page, const char *format, ...)
{
    char what[160];
    va_list args;
    va_start(args, format);
    vsnprintf(what, sizeof what, format, args);
    va_end(args);

    return text_fail(LOCKSTEP_ECORRUPT, w->why, w->why_capacity,
                     "%s: corrupt: page %" PRIu64
                     " %s; keep it for examination, give the node an empty directory and run member replace",
                     w->path, page, what);
}

static int walk_read_at(const struct walk *w, uint64_t offset, void *to, size_t bytes)
{
    if (w->mapping != NULL) {
        memcpy(to, w->mapping + offset, bytes);
        return 0;
    }

    for (size_t done = 0; done < bytes;) {
        ssize_t n = pread(w->fd, (uint8_t *)to + done, bytes - done, (off_t)(offset + done));
        if (n < 0 && errno == EINTR) continue;
        if (n == 0) return corrupt(w, offset / w->page_bytes, "lies past the end of the file");
        if (n < 0)
            return text_fail(LOCKSTEP_EIO, w->why, w->why_capacity, "%s: cannot be read: %s; check the disk", w->path,
                             strerror(errno));
        done += (size_t)n;
    }
    return 0;
}

/* Mark pages as used. Fails if any of them was already used. from: the page that refers to them. */
static int walk_take_pages(struct walk *w, uint64_t page, uint64_t count, uint64_t from)
{
    if (page < META_FIRST_PAGES || page > w->last_page || count - 1 > w->last_page - page)
        return corrupt(w, from, "refers to page %" PRIu64 ", which does not exist", page);

    for (uint64_t p = page; w->used != NULL && p < page + count; p++) {
        uint8_t bit = (uint8_t)(1u << (p & 7));
        if ((w->used[p >> 3] & bit) != 0) return corrupt(w, from, "refers to page %" PRIu64 ", which is in use", p);
        w->used[p >> 3] |= bit;
    }
    return 0;
}

/* --- the contents of leaves --- */

/* Check the first page of a large value, and mark all of the value's pages as used. Only the first page has a
 * header. */
static int take_large(struct walk *w, const struct node *node, uint64_t from)
{
    struct page_header header;
    uint64_t least = (PAGE_HEADER_BYTES + node->value_bytes + w->page_bytes - 1) / w->page_bytes;
    int rc = walk_take_pages(w, node->page, 1, from);
    if (rc == 0) rc = walk_read_at(w, node->page * w->page_bytes, &header, sizeof header);
    if (rc != 0) return rc;

    if (header.page != node->page || header.flags != PAGE_OVERFLOW || header.pages < least)
        return corrupt(w, node->page, "is not the first page of a large value");
    return header.pages == 1 ? 0 : walk_take_pages(w, node->page + 1, header.pages - 1, from);
}

/* Mark the pages of a free list as used. Fails if any of them is in a tree. */
static int take_free(struct walk *w, const struct node *node, uint64_t page)
{
    uint64_t numbers[FREE_PAGES_PER_READ];
    uint64_t count = 0, before = UINT64_MAX;
    uint64_t at = node->large ? node->page * w->page_bytes + PAGE_HEADER_BYTES : page * w->page_bytes + node->offset;
    if (node->key == 0 || node->key > w->transaction)
        return corrupt(w, page, "lists pages freed by transaction %" PRIu64 ", but the newest is %" PRIu64, node->key,
                       w->transaction);

    int rc = walk_read_at(w, at, &count, sizeof count);
    if (rc != 0) return rc;
    if (node->value_bytes < sizeof count || count > node->value_bytes / sizeof count - 1)
        return corrupt(w, page, "holds a list of free pages that is longer than the page allows");
    at += sizeof count;

    /* Only the full check has a bitmap of used pages to compare the list with. */
    while (count > 0 && w->used != NULL) {
        uint64_t some = MIN(count, (uint64_t)FREE_PAGES_PER_READ);
        rc = walk_read_at(w, at, numbers, some * sizeof numbers[0]);
        for (uint64_t i = 0; rc == 0 && i < some; i++) {
            if (numbers[i] >= before) return corrupt(w, page, "holds a list of free pages out of order");
            before = numbers[i];
            rc = walk_take_pages(w, before, 1, page);
        }
        if (rc != 0) return rc;
        count -= some;
        at += some * sizeof numbers[0];
    }
    return 0;
}

/* Record a named table, so that the caller can walk the table's tree afterwards. */
static int walk_take_name(struct walk *w, const struct node *node, const uint8_t *bytes, uint64_t page)
{
    struct table table;
    if (node->large || node->value_bytes != sizeof table || w->table_count == sizeof w->tables / sizeof table)
        return corrupt(w, page, "holds a name without a tree");

    memcpy(&table, bytes + node->offset, sizeof table);
    if (table.flags != TABLE_INTEGER_KEYS) return corrupt(w, page, "holds a tree of an unexpected type");
    if (w->mapping == NULL || node->key == w->name) w->tables[w->table_count++] = table;
    return 0;
}

/* --- pages --- */

/* Read node i of a page with a good header. Fails if the node reaches beyond the page. */
static int walk_node_read(struct walk *w, const uint8_t *bytes, enum tree_kind kind, unsigned i, struct node *ret)
{
    struct page_header header;
    uint16_t place, low, high, flags, key_bytes;
    memcpy(&header, bytes, sizeof header);
    bool leaf = header.flags == PAGE_LEAF;

    memcpy(&place, bytes + PAGE_HEADER_BYTES + i * sizeof place, sizeof place);
    if ((place & 1) != 0 || place < header.upper || place > w->page_bytes - NODE_HEADER_BYTES)
        return corrupt(w, header.page, "has node %u at byte %u", i, place);

    memcpy(&low, bytes + place, sizeof low);
    memcpy(&high, bytes + place + 2, sizeof high);
    memcpy(&flags, bytes + place + 4, sizeof flags);
    memcpy(&key_bytes, bytes + place + 6, sizeof key_bytes);

    /* In a leaf, low and high are the size of the value. In a branch, they and the flags form a 48-bit page number. */
    *ret = (struct node){.begin = place, .offset = (uint64_t)place + NODE_HEADER_BYTES + key_bytes};
    uint64_t inline_bytes = 0;
    if (leaf) {
        ret->value_bytes = low | (uint32_t)high << 16;
        ret->large = (flags & NODE_LARGE) != 0;
        inline_bytes = ret->large ? sizeof ret->page : ret->value_bytes;
        if ((flags & ~NODE_LARGE) != (kind == TREE_NAMES ? NODE_TABLE : 0))
            return corrupt(w, header.page, "has node %u of an unexpected type", i);
    } else {
        ret->page = low | (uint64_t)high << 16 | (uint64_t)flags << 32;
    }

    bool first_of_branch = !leaf && i == 0; /* LMDB never reads this key, and may leave it out */
    bool key_good = kind == TREE_NAMES ? key_bytes >= 1 && key_bytes <= sizeof ret->key : key_bytes == sizeof ret->key;
    if (!key_good && !(first_of_branch && key_bytes == 0))
        return corrupt(w, header.page, "has a key of %u bytes in node %u", key_bytes, i);

    ret->end = ret->offset + inline_bytes;
    ret->end += ret->end & 1; /* nodes are 2-byte aligned */
    if (ret->end > w->page_bytes) return corrupt(w, header.page, "has node %u extending past its end", i);

    /* Names sort bytewise, which is the order of big-endian numbers. */
    memcpy(&ret->key, bytes + place + NODE_HEADER_BYTES, key_bytes);
    if (kind == TREE_NAMES) ret->key = __builtin_bswap64(ret->key);
    if (ret->large) memcpy(&ret->page, bytes + ret->offset, sizeof ret->page);
    return 0;
}

/* Check the header, nodes and keys of a single page. Every key must lie in first..last. */
static int page_check(struct walk *w, const uint8_t *bytes, uint64_t page, const struct tree *tree, bool leaf,
                      uint64_t first, uint64_t last, unsigned *ret_count)
{
    struct page_header header;
    struct node node;
    memcpy(&header, bytes, sizeof header);
    if (header.page != page || header.flags != (leaf ? PAGE_LEAF : PAGE_BRANCH))
        return corrupt(w, page, "is not the expected %s page", leaf ? "leaf" : "branch");
    if (header.lower <= PAGE_HEADER_BYTES || (header.lower & 1) != 0 || header.upper < header.lower ||
        header.upper > w->page_bytes)
        return corrupt(w, page, "has its nodes from byte %u to byte %u", header.lower, header.upper);

    unsigned count = (header.lower - PAGE_HEADER_BYTES) / 2u;
    if (!leaf && count < 2 && tree->kind != TREE_FREE_PAGES) return corrupt(w, page, "is a branch with one child");

    /* The nodes fill the rest of the page exactly if none overlap and their sizes add up. */
    uint64_t nodes_bytes = 0;
    if (w->covered != NULL) memset(w->covered, 0, w->page_bytes / 2);
    for (unsigned i = 0; i < count; i++) {
        int rc = walk_node_read(w, bytes, tree->kind, i, &node);
        if (rc != 0) return rc;
        nodes_bytes += node.end - node.begin;
        for (uint64_t at = node.begin; w->covered != NULL && at < node.end; at += 2)
            if (w->covered[at / 2]++ != 0) return corrupt(w, page, "has node %u overlapping another node", i);

        /* The first key of a branch is implicit. */
        if (!leaf && i == 0) continue;
        if (node.key < first || node.key > last) return corrupt(w, page, "has key %" PRIu64 " out of order", node.key);
        if (i + 1 < count && node.key == UINT64_MAX) return corrupt(w, page, "has a key after the last one");
        first = node.key + 1;
    }

    if (nodes_bytes != w->page_bytes - header.upper) return corrupt(w, page, "has a hole between its nodes");
    *ret_count = count;
    return 0;
}

/* Get a page: in place from an open map, or else in this level's buffer, which stays valid during the recursion. */
static int walk_page_read(struct walk *w, unsigned level, uint64_t page, uint64_t from, const uint8_t **ret)
{
    int rc = walk_take_pages(w, page, 1, from);
    if (rc != 0) return rc;

    if (w->mapping != NULL) {
        *ret = w->mapping + page * w->page_bytes;
        return 0;
    }

    uint8_t *copy = w->pages + level * w->page_bytes;
    *ret = copy;
    return walk_read_at(w, page * w->page_bytes, copy, w->page_bytes);
}

/* Check the subtree under `page`, in which all keys must lie in first..last. from: the parent page, for messages. */
static int walk_page(struct walk *w, const struct tree *tree, unsigned level, uint64_t page, uint64_t from,
                     uint64_t first, uint64_t last)
{
    const uint8_t *bytes = NULL;
    bool leaf = level + 1u == tree->depth;
    unsigned count = 0;
    struct node node, next;

    int rc = walk_page_read(w, level, page, from, &bytes);
    if (rc == 0) rc = page_check(w, bytes, page, tree, leaf, first, last, &count);
    if (rc == 0) rc = walk_node_read(w, bytes, tree->kind, 0, &next);

    for (unsigned i = 0; i < count && rc == 0; i++) {
        node = next;
        if (i + 1 < count) rc = walk_node_read(w, bytes, tree->kind, i + 1, &next);
        if (rc != 0) break;

        if (!leaf) {
            uint64_t child_first = i == 0 ? first : node.key;
            uint64_t child_last = i + 1 < count ? next.key - 1 : last;
            rc = walk_page(w, tree, level + 1, node.page, page, child_first, child_last);
            continue;
        }

        if (node.large) rc = take_large(w, &node, page);
        if (rc == 0 && tree->kind == TREE_FREE_PAGES) rc = take_free(w, &node, page);
        if (rc == 0 && tree->kind == TREE_NAMES) rc = walk_take_name(w, &node, bytes, page);
    }
    return rc;
}

/* Check all pages of one tree. An empty tree has no root and depth 0. */
static int walk_tree(struct walk *w, const struct table *table, enum tree_kind kind, uint64_t from)
{
    const struct tree tree = {.kind = kind, .depth = table->depth};
    if ((table->root == NO_PAGE) != (table->depth == 0) || table->depth > DEPTH_MAX)
        return corrupt(w, from, "has a tree of depth %u", table->depth);
    return table->root == NO_PAGE ? 0 : walk_page(w, &tree, 0, table->root, from, 0, UINT64_MAX);
}

/* Check all trees and free lists of a meta page. */
static int walk_meta(struct walk *w, const struct meta_page *meta)
{
    w->last_page = meta->last_page;
    w->transaction = meta->transaction;
    uint64_t page_count = meta->last_page + 1;

    w->used = calloc(1, page_count / 8 + 1);
    w->pages = malloc(DEPTH_MAX * w->page_bytes);
    w->covered = malloc(w->page_bytes / 2);
    int rc = w->used != NULL && w->pages != NULL && w->covered != NULL ? 0 : LOCKSTEP_ENOMEM;
    if (rc != 0) snprintf(w->why, w->why_capacity, "%s: out of memory; free some memory", w->path);

    /* The tree of names yields the roots of the other tables. All walks share one bitmap, which detects a page that
     * belongs to two trees, or is both in use and free. */
    if (rc == 0) rc = walk_tree(w, &meta->tables[NAMES], TREE_NAMES, meta->page);
    for (uint32_t i = 0; rc == 0 && i < w->table_count; i++)
        rc = walk_tree(w, &w->tables[i], TREE_VALUES, meta->tables[NAMES].root);
    if (rc == 0) rc = walk_tree(w, &meta->tables[FREE_PAGES], TREE_FREE_PAGES, meta->page);

    free(w->covered);
    free(w->pages);
    free(w->used);
    return rc;
}

/* --- meta pages --- */

/* Read and check a meta page, and take the page size from it. Page 1 can be located only after page 0 has been read. */
static int meta_read(struct walk *w, uint64_t page, struct meta_page *ret)
{
    int rc = walk_read_at(w, page * w->page_bytes, ret, sizeof *ret);
    if (rc != 0) return rc;
    if (ret->magic != META_MAGIC) return corrupt(w, page, "is not a valid meta page");
    if (ret->version > META_VERSION)
        return text_fail(LOCKSTEP_EVERSION, w->why, w->why_capacity,
                         "%s: written by a newer version of LMDB (format %" PRIu32 ", this one reads up to %d); "
                         "install that version",
                         w->path, ret->version, META_VERSION);

    const struct table *tables = ret->tables;
    uint32_t page_bytes = tables[FREE_PAGES].pad;
    bool size_good =
        page_bytes >= PAGE_BYTES_MIN && page_bytes <= PAGE_BYTES_MAX && (page_bytes & (page_bytes - 1)) == 0;
    bool header_good = ret->page == page && ret->page_flags == PAGE_META && ret->version == META_VERSION;
    bool tables_good = (tables[FREE_PAGES].flags & TABLE_FLAGS) == TABLE_INTEGER_KEYS && tables[NAMES].flags == 0;
    if (!size_good || !header_good || !tables_good || ret->last_page >= (uint64_t)INT64_MAX / page_bytes)
        return corrupt(w, page, "is not a valid meta page");

    w->page_bytes = page_bytes;
    return 0;
}

int kv_lmdb_check(int fd, const char *path, uint64_t file_bytes, uint64_t *ret_page_bytes, char *why,
                  size_t why_capacity)
{
    struct walk w = {.fd = fd, .path = path, .page_bytes = PAGE_BYTES_MIN, .why = why, .why_capacity = why_capacity};
    struct meta_page metas[2];
    int rc = meta_read(&w, 0, &metas[0]);
    if (rc == 0) rc = meta_read(&w, 1, &metas[1]);
    if (rc != 0) return rc;

    bool second_is_newer = metas[1].transaction > metas[0].transaction;
    const struct meta_page *newest = second_is_newer ? &metas[1] : &metas[0];
    const struct meta_page *older = second_is_newer ? &metas[0] : &metas[1];

    /* Transaction n writes meta page n % 2. */
    bool alternate = newest->transaction - older->transaction == 1 && metas[0].transaction % 2 == 0;
    bool same_page_size = metas[0].tables[FREE_PAGES].pad == metas[1].tables[FREE_PAGES].pad;
    if (!same_page_size || !alternate) return corrupt(&w, newest->page, "is inconsistent with the other meta page");

    /* Accessing a mapped page past the end of the file would raise SIGBUS. */
    uint64_t least = (newest->last_page + 1) * w.page_bytes;
    if (file_bytes < least)
        return text_fail(LOCKSTEP_ECORRUPT, why, why_capacity,
                         "%s: truncated: %" PRIu64 " bytes of at least %" PRIu64
                         "; keep it for examination, give the node an empty directory and run member replace",
                         path, file_bytes, least);

    rc = walk_meta(&w, newest);
    *ret_page_bytes = w.page_bytes;
    return rc;
}

/* --- an open map --- */

/* Prepare a partial check of an open map. Such a check has no message buffer, and only returns an error code. */
static void view_walk_begin(const struct lmdb_view *view, struct walk *ret, struct meta_page *ret_meta)
{
    memcpy(ret_meta, view->mapping + view->meta_page * view->page_bytes, sizeof *ret_meta);
    *ret = (struct walk){.path = "",
                         .page_bytes = view->page_bytes,
                         .last_page = ret_meta->last_page,
                         .transaction = ret_meta->transaction,
                         .mapping = view->mapping};
}

int kv_lmdb_check_free_list(const struct lmdb_view *view)
{
    struct walk w;
    struct meta_page meta;
    view_walk_begin(view, &w, &meta);
    return walk_tree(&w, &meta.tables[FREE_PAGES], TREE_FREE_PAGES, meta.page);
}

/* Check one page on the path to a key, without visiting its children. */
static int path_page_check(struct walk *w, const struct tree *tree, unsigned level, uint64_t page,
                           struct lmdb_keys keys, unsigned *ret_count)
{
    const uint8_t *bytes = NULL;
    int rc = walk_page_read(w, level, page, page, &bytes);
    if (rc != 0) return rc;

    bool leaf = level + 1u == tree->depth;
    return page_check(w, bytes, page, tree, leaf, keys.first, keys.last, ret_count);
}

/* Check child i of the branch at `level`, without constraining the child's keys. */
static int path_sibling_check(struct walk *w, const struct tree *tree, unsigned level, const uint8_t *branch,
                              unsigned i)
{
    struct node node;
    int rc = walk_node_read(w, branch, tree->kind, i, &node);
    if (rc != 0) return rc;

    unsigned count = 0;
    return path_page_check(w, tree, level + 1, node.page, (struct lmdb_keys){0, UINT64_MAX}, &count);
}

/* Check a branch, move *page to its child for this key, and narrow *keys to that child. */
static int path_descend(struct walk *w, const struct tree *tree, unsigned level, uint64_t key, bool erases,
                        uint64_t *page, struct lmdb_keys *keys)
{
    unsigned count = 0;
    int rc = path_page_check(w, tree, level, *page, *keys, &count);
    if (rc != 0) return rc;

    /* Search from the end, where entries are appended. */
    const uint8_t *bytes = w->mapping + *page * w->page_bytes;
    struct node node;
    unsigned child = count - 1;
    for (;;) {
        rc = walk_node_read(w, bytes, tree->kind, child, &node);
        if (rc != 0) return rc;
        if (child == 0 || node.key <= key) break;

        keys->last = node.key - 1;
        child--;
    }

    if (child > 0) keys->first = node.key;
    *page = node.page;
    if (!erases) return 0;

    /* After an erase, LMDB may rebalance the child with either neighbour. */
    if (child > 0) rc = path_sibling_check(w, tree, level, bytes, child - 1);
    if (rc == 0 && child + 1 < count) rc = path_sibling_check(w, tree, level, bytes, child + 1);
    return rc;
}

int kv_lmdb_check_path(const struct lmdb_view *view, const char *table, uint64_t key, bool erases,
                       struct lmdb_keys *ret)
{
    struct walk w;
    struct meta_page meta;
    view_walk_begin(view, &w, &meta);

    /* Find the table's root. The name is encoded like the keys of walk_node_read(). */
    memcpy(&w.name, table, strnlen(table, sizeof w.name));
    w.name = __builtin_bswap64(w.name);
    if (walk_tree(&w, &meta.tables[NAMES], TREE_NAMES, meta.page) != 0 || w.table_count != 1) return LOCKSTEP_ECORRUPT;

    const struct tree tree = {.kind = TREE_VALUES, .depth = w.tables[0].depth};
    uint64_t page = w.tables[0].root;
    *ret = (struct lmdb_keys){0, UINT64_MAX};
    if (tree.depth == 0) return page == NO_PAGE ? 0 : LOCKSTEP_ECORRUPT;

    unsigned leaf_level = tree.depth - 1u;
    for (unsigned level = 0; level < leaf_level; level++)
        if (path_descend(&w, &tree, level, key, erases, &page, ret) != 0) return LOCKSTEP_ECORRUPT;

    /* Erasing a large value also follows its first page. */
    if (erases) return walk_page(&w, &tree, leaf_level, page, page, ret->first, ret->last);
    return path_page_check(&w, &tree, leaf_level, page, *ret, &(unsigned){0});
}
