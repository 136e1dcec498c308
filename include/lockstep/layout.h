/* SPDX-License-Identifier: Apache-2.0 */
/* layout.h - describes the fields of a flat struct, so that lockstep can store, show and convert the struct.
 *
 *     struct order { uint64_t cents; char note[24]; uint32_t items[200]; };
 *     LOCKSTEP_LAYOUT(order, cents, note, items);      defines order_layout
 *     LOCKSTEP_LAYOUT_EMPTY(cancel);                   defines cancel_layout, for a message without fields
 *
 * A field is an integer of stdint.h, an array of such integers (a list), or an array of char (a text that ends with a 0).
 * Any other field, such as a pointer, does not compile. Name all fields, in their order. The struct must have no padding:
 * put wide fields first, and choose the lengths of arrays so that the size is a multiple of the widest integer.
 * If the last field is a list or a text, then its unused end takes no memory in the state. */
#ifndef LOCKSTEP_LAYOUT_H
#define LOCKSTEP_LAYOUT_H

#include <stddef.h>
#include <stdint.h>

enum {
    LOCKSTEP_WORD_BYTES = 32, /* names have 1 to 31 of a-z A-Z 0-9 _, and a final 0 */
    LOCKSTEP_FIELDS_MAX = 24,
    LOCKSTEP_RECORD_BYTES_MAX = 16000
};

enum lockstep_field_kind { LOCKSTEP_UNSIGNED = 1, LOCKSTEP_SIGNED = 2, LOCKSTEP_TEXT = 3 };

struct lockstep_field {
    char name[LOCKSTEP_WORD_BYTES];
    uint32_t kind; /* enum lockstep_field_kind */
    uint32_t offset, bytes;
    uint32_t item_bytes; /* 1, 2, 4 or 8; less than `bytes` in a list */
};

/* A layout has no pointers, so it has the same bytes in a plugin, in the sandbox and in a snapshot. */
struct lockstep_layout {
    char name[LOCKSTEP_WORD_BYTES];
    uint32_t bytes, field_count;
    struct lockstep_field fields[LOCKSTEP_FIELDS_MAX];
};

/* clang-format off */
#define LOCKSTEP_LAYOUT(s, ...) \
    __attribute__((unused)) static const struct lockstep_layout s##_layout = {#s, sizeof(struct s), \
        LOCKSTEP_COUNT(__VA_ARGS__), {LOCKSTEP_FIELDS(LOCKSTEP_COUNT(__VA_ARGS__))(s, __VA_ARGS__)}}
#define LOCKSTEP_LAYOUT_EMPTY(s) \
    struct s { char unused; }; \
    __attribute__((unused)) static const struct lockstep_layout s##_layout = {#s, 0, 0, {{"", 0, 0, 0, 0}}}

/* --- the parts of these macros --- */

/* A field's shape is 16 * kind + item_bytes. The choice is made by the field's address, which tells an array from a pointer. */
#ifdef __cplusplus
extern "C++" {
template <typename Field> struct lockstep_shape; /* a field must be an integer of stdint.h, or an array */
template <size_t N> struct lockstep_shape<char (*)[N]> { enum { value = 16 * LOCKSTEP_TEXT + 1 }; };
#define LOCKSTEP_SHAPE_OF(item, kind) \
    template <> struct lockstep_shape<item *> { enum { value = 16 * kind + sizeof(item) }; }; \
    template <size_t N> struct lockstep_shape<item (*)[N]> : lockstep_shape<item *> {};
#define LOCKSTEP_SHAPES(bits) \
    LOCKSTEP_SHAPE_OF(uint##bits##_t, LOCKSTEP_UNSIGNED) LOCKSTEP_SHAPE_OF(int##bits##_t, LOCKSTEP_SIGNED)
LOCKSTEP_SHAPES(8) LOCKSTEP_SHAPES(16) LOCKSTEP_SHAPES(32) LOCKSTEP_SHAPES(64)
}
#define LOCKSTEP_SHAPE(s, f) lockstep_shape<decltype(&((struct s *)0)->f)>::value
#else
#define LOCKSTEP_SHAPES(bits) \
    uint##bits##_t *: 16 * LOCKSTEP_UNSIGNED + bits / 8, uint##bits##_t (*)[]: 16 * LOCKSTEP_UNSIGNED + bits / 8, \
    int##bits##_t *: 16 * LOCKSTEP_SIGNED + bits / 8, int##bits##_t (*)[]: 16 * LOCKSTEP_SIGNED + bits / 8
#define LOCKSTEP_SHAPE(s, f) _Generic(&((struct s *)0)->f, /* a field must be an integer of stdint.h, or an array */ \
    char (*)[]: 16 * LOCKSTEP_TEXT + 1, LOCKSTEP_SHAPES(8), LOCKSTEP_SHAPES(16), LOCKSTEP_SHAPES(32), LOCKSTEP_SHAPES(64))
#endif

#define LOCKSTEP_F1(s, f) \
    {#f, LOCKSTEP_SHAPE(s, f) / 16, offsetof(struct s, f), sizeof(((struct s *)0)->f), LOCKSTEP_SHAPE(s, f) % 16}
#define LOCKSTEP_F2(s, f, ...) LOCKSTEP_F1(s, f), LOCKSTEP_F1(s, __VA_ARGS__)
#define LOCKSTEP_F3(s, f, ...) LOCKSTEP_F1(s, f), LOCKSTEP_F2(s, __VA_ARGS__)
#define LOCKSTEP_F4(s, f, ...) LOCKSTEP_F1(s, f), LOCKSTEP_F3(s, __VA_ARGS__)
#define LOCKSTEP_F5(s, f, ...) LOCKSTEP_F1(s, f), LOCKSTEP_F4(s, __VA_ARGS__)
#define LOCKSTEP_F6(s, f, ...) LOCKSTEP_F1(s, f), LOCKSTEP_F5(s, __VA_ARGS__)
#define LOCKSTEP_F7(s, f, ...) LOCKSTEP_F1(s, f), LOCKSTEP_F6(s, __VA_ARGS__)
#define LOCKSTEP_F8(s, f, ...) LOCKSTEP_F1(s, f), LOCKSTEP_F7(s, __VA_ARGS__)
#define LOCKSTEP_F9(s, f, ...) LOCKSTEP_F1(s, f), LOCKSTEP_F8(s, __VA_ARGS__)
#define LOCKSTEP_F10(s, f, ...) LOCKSTEP_F1(s, f), LOCKSTEP_F9(s, __VA_ARGS__)
#define LOCKSTEP_F11(s, f, ...) LOCKSTEP_F1(s, f), LOCKSTEP_F10(s, __VA_ARGS__)
#define LOCKSTEP_F12(s, f, ...) LOCKSTEP_F1(s, f), LOCKSTEP_F11(s, __VA_ARGS__)
#define LOCKSTEP_F13(s, f, ...) LOCKSTEP_F1(s, f), LOCKSTEP_F12(s, __VA_ARGS__)
#define LOCKSTEP_F14(s, f, ...) LOCKSTEP_F1(s, f), LOCKSTEP_F13(s, __VA_ARGS__)
#define LOCKSTEP_F15(s, f, ...) LOCKSTEP_F1(s, f), LOCKSTEP_F14(s, __VA_ARGS__)
#define LOCKSTEP_F16(s, f, ...) LOCKSTEP_F1(s, f), LOCKSTEP_F15(s, __VA_ARGS__)
#define LOCKSTEP_F17(s, f, ...) LOCKSTEP_F1(s, f), LOCKSTEP_F16(s, __VA_ARGS__)
#define LOCKSTEP_F18(s, f, ...) LOCKSTEP_F1(s, f), LOCKSTEP_F17(s, __VA_ARGS__)
#define LOCKSTEP_F19(s, f, ...) LOCKSTEP_F1(s, f), LOCKSTEP_F18(s, __VA_ARGS__)
#define LOCKSTEP_F20(s, f, ...) LOCKSTEP_F1(s, f), LOCKSTEP_F19(s, __VA_ARGS__)
#define LOCKSTEP_F21(s, f, ...) LOCKSTEP_F1(s, f), LOCKSTEP_F20(s, __VA_ARGS__)
#define LOCKSTEP_F22(s, f, ...) LOCKSTEP_F1(s, f), LOCKSTEP_F21(s, __VA_ARGS__)
#define LOCKSTEP_F23(s, f, ...) LOCKSTEP_F1(s, f), LOCKSTEP_F22(s, __VA_ARGS__)
#define LOCKSTEP_F24(s, f, ...) LOCKSTEP_F1(s, f), LOCKSTEP_F23(s, __VA_ARGS__)
#define LOCKSTEP_NTH(a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p, q, r, s, t, u, v, w, x, count, ...) count
#define LOCKSTEP_COUNT(...) \
    LOCKSTEP_NTH(__VA_ARGS__, 24, 23, 22, 21, 20, 19, 18, 17, 16, 15, 14, 13, 12, 11, 10, 9, 8, 7, 6, 5, 4, 3, 2, 1, 0)
#define LOCKSTEP_JOIN(a, b) a##b
#define LOCKSTEP_FIELDS(count) LOCKSTEP_JOIN(LOCKSTEP_F, count)
/* clang-format on */

#endif
