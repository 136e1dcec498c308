/* SPDX-License-Identifier: Apache-2.0 */
/* layout.h - describes the fields of a struct, so that lockstep can store, show and convert the struct. C11 and C++20.
 *
 *     struct line { uint32_t cents; bool is_gift; char name[20]; };
 *     LOCKSTEP_LAYOUT(line, cents, is_gift, name);     defines line_layout
 *     LOCKSTEP_LAYOUT_EMPTY(cancel);                   defines cancel_layout, for a message without fields
 *
 * Write a layout outside functions, and name all fields in their order. A wrong layout does not compile.
 *
 *     in the struct                                    in the layout
 *     uint64_t id; bool is_new; double weight;         id, is_new, weight          any integer of stdint.h
 *     char note[24];                                   note                        a text that ends with a 0
 *     struct line best;                                STRUCT(best, line)
 *     LOCKSTEP_LIST(uint32_t, 8) cents;                LIST(cents)                 also of bool and of double
 *     LOCKSTEP_TEXT_LIST(24, 5) tags;                  LIST(tags)
 *     LOCKSTEP_LIST(struct line, 20) lines;            STRUCT_LIST(lines, line)
 *
 * REQUIRED(id) or REQUIRED(LIST(tags)) rejects a client's JSON without the field. Any other field that is left out is
 * 0. If the last field is a list or a text, then its unused end takes no memory in the state. */
#ifndef LOCKSTEP_LAYOUT_H
#define LOCKSTEP_LAYOUT_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum {
    LOCKSTEP_WORD_BYTES = 32, /* names have 1 to 31 of a-z A-Z 0-9 _, and a final 0 */
    LOCKSTEP_FIELDS_MAX = 24, /* of one struct */
    LOCKSTEP_NESTED_MAX = 31, /* the fields of a record, at all depths, that are a struct or a list of structs */
    LOCKSTEP_RECORD_BYTES_MAX = 16000
};

/* Of a field, or of the items of a list. */
enum lockstep_field_kind {
    LOCKSTEP_UNSIGNED = 1,
    LOCKSTEP_SIGNED = 2,
    LOCKSTEP_TEXT = 3,
    LOCKSTEP_BOOL = 4,
    LOCKSTEP_DOUBLE = 5,
    LOCKSTEP_STRUCT = 6
};

struct lockstep_field {
    char name[LOCKSTEP_WORD_BYTES];
    uint32_t kind; /* enum lockstep_field_kind */
    uint32_t offset, bytes;
    uint32_t item_bytes; /* of one value, which is all of `bytes` unless the field is a list */
    uint32_t items_max;  /* 0 = the field is not a list */
    uint32_t is_required;
    const struct lockstep_layout *layout; /* of a LOCKSTEP_STRUCT */
};

struct lockstep_layout {
    char name[LOCKSTEP_WORD_BYTES];
    uint32_t bytes, field_count;
    struct lockstep_field fields[LOCKSTEP_FIELDS_MAX];
};

/* clang-format off */
/* The type of a list: `count` says how many of the `items` are in use. To assign one list to another, give both the
 * same typedef. */
#define LOCKSTEP_LIST(type, items_max)       struct { uint32_t count; type items[items_max]; }
#define LOCKSTEP_TEXT_LIST(bytes, items_max) struct { uint32_t count; char items[items_max][bytes]; }

/* Define s_layout, which describes `struct s`. List all fields in their order. */
#define LOCKSTEP_LAYOUT(s, ...) \
    LOCKSTEP_CHECK_COUNT(s, LOCKSTEP_25TH(__VA_ARGS__,,,,,,,,,,,,,,,,,,,,,,,,,)) \
    LOCKSTEP_DEFINE(s, LOCKSTEP_COUNT(__VA_ARGS__), LOCKSTEP_EACH(LOCKSTEP_PARSE, LOCKSTEP_SKIP, s, __VA_ARGS__))

/* Define `struct s` and s_layout for a message without fields. */
#define LOCKSTEP_LAYOUT_EMPTY(s) \
    struct s { char unused; }; \
    __attribute__((unused)) static const struct lockstep_layout s##_layout = {#s, 0, 0, {{"", 0, 0, 0, 0, 0, 0, NULL}}}

/* --- implementation of the macros above; not for direct use --- */

/* Each argument becomes ", (struct, name, form, nested struct, is_required)". A marker is found by pasting it to a
 * prefix. The result is a macro only for a marker, and then pushes its own second argument before the default. */
#define LOCKSTEP_PARSE(s, f, ...) \
    LOCKSTEP_CALL(LOCKSTEP_PARSE_FORM, s, LOCKSTEP_PICK(LOCKSTEP_IF_##f, (f, 0), ~))
#define LOCKSTEP_PARSE_FORM(s, f, needed)  , (s, LOCKSTEP_PICK(LOCKSTEP_AS_##f, (f, PLAIN, ~), ~), needed)
#define LOCKSTEP_IF_REQUIRED(f)            ~, (f, 1)
#define LOCKSTEP_AS_LIST(f)                ~, (f, LIST, ~)
#define LOCKSTEP_AS_STRUCT(f, nested)      ~, (f, STRUCT, nested)
#define LOCKSTEP_AS_STRUCT_LIST(f, nested) ~, (f, STRUCT_LIST, nested)

#define LOCKSTEP_DEFINE(s, count, ...) LOCKSTEP_DEFINE_PARSED(s, count, __VA_ARGS__)
#define LOCKSTEP_DEFINE_PARSED(s, count, nothing, ...) \
    LOCKSTEP_CHECKS_BEGIN(s) \
    LOCKSTEP_EACH(LOCKSTEP_CHECK_TYPE, LOCKSTEP_SKIP, s, __VA_ARGS__) \
    LOCKSTEP_CHECK_FIRST(s, __VA_ARGS__, ~) \
    LOCKSTEP_CHECK_ORDER(s, __VA_ARGS__) \
    LOCKSTEP_ASSERT(sizeof(struct s) <= LOCKSTEP_RECORD_BYTES_MAX, "struct " #s " has more than 16,000 bytes") \
    LOCKSTEP_CHECKS_END \
    __attribute__((unused)) static const struct lockstep_layout s##_layout = \
        {#s, sizeof(struct s), count, {LOCKSTEP_EACH(LOCKSTEP_DESCRIBE, LOCKSTEP_SKIP, s, __VA_ARGS__)}}

/* A struct lockstep_field. */
#define LOCKSTEP_DESCRIBE(s, field, ...) LOCKSTEP_FIELD field,
#define LOCKSTEP_FIELD(s, f, form, nested, needed) LOCKSTEP_FIELD_##form(s, f, LOCKSTEP_MEMBER(s, f), nested, needed)
#define LOCKSTEP_FIELD_PLAIN(s, f, m, nested, needed) \
    {#f, LOCKSTEP_KIND(m), offsetof(struct s, f), sizeof m, sizeof m, 0, needed, NULL}
#define LOCKSTEP_FIELD_STRUCT(s, f, m, nested, needed) \
    {#f, LOCKSTEP_STRUCT, offsetof(struct s, f), sizeof m, sizeof m, 0, needed, &nested##_layout}
#define LOCKSTEP_FIELD_LIST(s, f, m, nested, needed) \
    {#f, LOCKSTEP_KIND(m.items[0]), offsetof(struct s, f), sizeof m, LOCKSTEP_ITEMS(m), needed, NULL}
#define LOCKSTEP_FIELD_STRUCT_LIST(s, f, m, nested, needed) \
    {#f, LOCKSTEP_STRUCT, offsetof(struct s, f), sizeof m, LOCKSTEP_ITEMS(m), needed, &nested##_layout}
#define LOCKSTEP_ITEMS(m) sizeof m.items[0], sizeof m.items / sizeof m.items[0]

/* The checks. `lockstep machine build` shows only the first that fails. */
#define LOCKSTEP_CHECK_COUNT(s, f) \
    LOCKSTEP_ASSERT(sizeof LOCKSTEP_QUOTE(f) == 1, \
        #s "." LOCKSTEP_QUOTE(f) " is field 25 of at most 24; move some fields into a nested struct")
#define LOCKSTEP_CHECK_TYPE(s, field, ...) LOCKSTEP_CHECK_FIELD field
#define LOCKSTEP_CHECK_FIELD(s, f, form, nested, needed) \
    LOCKSTEP_ASSERT(sizeof #f <= LOCKSTEP_WORD_BYTES, #s "." #f " has a name of more than 31 characters") \
    LOCKSTEP_CHECK_##form(#s "." #f, #f, LOCKSTEP_MEMBER(s, f), nested)
#define LOCKSTEP_CHECK_PLAIN(path, f, m, nested) \
    LOCKSTEP_ASSERT(!LOCKSTEP_IS_STRUCT(m), \
        path " needs a marker: LIST(" f "), STRUCT(" f ", NAME) or STRUCT_LIST(" f ", NAME)") \
    LOCKSTEP_ASSERT(LOCKSTEP_KIND(m) || !LOCKSTEP_IS_ARRAY(m), \
        path " is an array, which has no length; use LOCKSTEP_LIST or LOCKSTEP_TEXT_LIST") \
    LOCKSTEP_ASSERT(LOCKSTEP_KIND(m), path " must be an integer of stdint.h, a bool, a double or an array of char")
#define LOCKSTEP_CHECK_STRUCT(path, f, m, nested) \
    LOCKSTEP_ASSERT(LOCKSTEP_IS(m, struct nested), path " is marked as STRUCT, but is no struct " #nested)
#define LOCKSTEP_CHECK_ANY_LIST(path, m) \
    LOCKSTEP_ASSERT(LOCKSTEP_IS_STRUCT(m), path " is marked as a list, but is no LOCKSTEP_LIST") \
    LOCKSTEP_ASSERT(LOCKSTEP_IS(m.count, uint32_t) && offsetof(__typeof__(m), count) == 0 && \
        LOCKSTEP_HAS_TWO_FIELDS(m), \
                    path " is marked as a list, but is no LOCKSTEP_LIST")
#define LOCKSTEP_CHECK_LIST(path, f, m, nested) LOCKSTEP_CHECK_ANY_LIST(path, m) \
    LOCKSTEP_ASSERT(LOCKSTEP_KIND(m.items[0]), \
        path " must hold integers of stdint.h, bools, doubles or texts; for structs, write STRUCT_LIST(" f ", NAME)")
#define LOCKSTEP_CHECK_STRUCT_LIST(path, f, m, nested) LOCKSTEP_CHECK_ANY_LIST(path, m) \
    LOCKSTEP_ASSERT(LOCKSTEP_IS(m.items[0], struct nested), \
        path " is marked as STRUCT_LIST, but its items are no struct " #nested)

#define LOCKSTEP_CHECK_FIRST(s, field, ...) \
    LOCKSTEP_ASSERT(offsetof(struct s, LOCKSTEP_NAME field) == 0, \
        LOCKSTEP_MISPLACED(s, field, "is not the first field"))
#define LOCKSTEP_CHECK_NEXT(s, field, next, ...) \
    LOCKSTEP_JOIN(LOCKSTEP_CHECK_BEFORE_, LOCKSTEP_IS_END next)(s, field, next)
#define LOCKSTEP_CHECK_BEFORE_0(s, field, next) \
    LOCKSTEP_ASSERT(LOCKSTEP_GAP(s, field, offsetof(struct s, LOCKSTEP_NAME next)) < \
        __alignof__(LOCKSTEP_MEMBER(s, LOCKSTEP_NAME next)), \
                    LOCKSTEP_MISPLACED(s, field, "is not followed by " LOCKSTEP_QUOTE(LOCKSTEP_NAME next)))
#define LOCKSTEP_CHECK_BEFORE_1(s, field, next) \
    LOCKSTEP_ASSERT(LOCKSTEP_GAP(s, field, sizeof(struct s)) < __alignof__(struct s), \
        LOCKSTEP_MISPLACED(s, field, "is not the last field"))
#define LOCKSTEP_GAP(s, field, until) \
    (until - offsetof(struct s, LOCKSTEP_NAME field) - sizeof LOCKSTEP_MEMBER(s, LOCKSTEP_NAME field))
#define LOCKSTEP_MISPLACED(s, field, how) \
    #s "." LOCKSTEP_QUOTE(LOCKSTEP_NAME field) " " how "; a layout names all fields of its struct, in their order"

/* A small field can lie where padding would be, so offsets do not show that a layout omits it. Initialisers count the
 * fields. */
#ifdef __cplusplus
extern "C++" {
template <typename Value, typename Wanted> inline constexpr bool lockstep_is = __is_same(Value, Wanted);
template <typename Value> inline constexpr bool lockstep_is_array = false;
template <typename Item, size_t N> inline constexpr bool lockstep_is_array<Item[N]> = true;
}
#define LOCKSTEP_ASSERT(condition, why) static_assert(LOCKSTEP_QUIET(condition), why);
#define LOCKSTEP_IS(m, type)  lockstep_is<__typeof__(m), type>
#define LOCKSTEP_IS_ARRAY(m)  lockstep_is_array<__typeof__(m)>
#define LOCKSTEP_IS_STRUCT(m) __is_class(__typeof__(m))
#define LOCKSTEP_CHECKS_BEGIN(s)
#define LOCKSTEP_CHECKS_END
#define LOCKSTEP_HAS_ONLY(type, ...) \
    ([]<typename Type>(Type *) { return !requires { Type{__VA_ARGS__ {}}; }; }(static_cast<type *>(nullptr)))
#define LOCKSTEP_HAS_TWO_FIELDS(m) LOCKSTEP_HAS_ONLY(__typeof__(m), {}, {},)
#define LOCKSTEP_BRACES(...)       {},
#define LOCKSTEP_CHECK_ORDER(s, ...) \
    LOCKSTEP_EACH(LOCKSTEP_CHECK_NEXT, LOCKSTEP_SKIP, s, __VA_ARGS__) \
    LOCKSTEP_ASSERT(LOCKSTEP_HAS_ONLY(struct s, LOCKSTEP_EACH(LOCKSTEP_BRACES, LOCKSTEP_SKIP, s, __VA_ARGS__)), \
                    "struct " #s " has a field that its layout omits")
#else
#define LOCKSTEP_ASSERT(condition, why) _Static_assert(LOCKSTEP_QUIET(condition), why);
#define LOCKSTEP_IS(m, type)  __builtin_types_compatible_p(__typeof__(m), type)
#define LOCKSTEP_IS_ARRAY(m) \
    (!LOCKSTEP_IS(m, __typeof__(1 ? m : m)) && __builtin_classify_type(m) == __builtin_classify_type(""))
#define LOCKSTEP_IS_STRUCT(m) (__builtin_classify_type(m) == __builtin_classify_type(*(struct lockstep_field *)0))
#define LOCKSTEP_CHECKS_BEGIN(s) \
    _Pragma("GCC diagnostic push") _Pragma("GCC diagnostic ignored \"-Wmissing-braces\"") LOCKSTEP_ALLOW_ZEROS \
    _Pragma("GCC diagnostic ignored \"-Wmissing-field-initializers\"") \
    __attribute__((unused)) static inline void s##_layout_check(void) {
#define LOCKSTEP_CHECKS_END } _Pragma("GCC diagnostic pop")
#define LOCKSTEP_HAS_TWO_FIELDS(m)   (sizeof((__typeof__(m)[]){[0].count = 0, {0}, 0}) > sizeof m)
#define LOCKSTEP_CHECK_ORDER(s, ...) LOCKSTEP_EACH(LOCKSTEP_CHECK_NEXT, LOCKSTEP_CHECK_REST, s, __VA_ARGS__)
/* After a zero for this field and for each later field of the layout, one more zero must begin the array's second
 * struct. */
#define LOCKSTEP_CHECK_REST(s, field, ...) \
    LOCKSTEP_ASSERT(__extension__ sizeof((struct s[]){[0].LOCKSTEP_NAME field = \
        LOCKSTEP_ZEROS(field, __VA_ARGS__) 0}) > sizeof(struct s), \
                    LOCKSTEP_MISPLACED(s, field, "is followed by a field that the layout omits"))
#define LOCKSTEP_ZERO(s, f, form, ...) LOCKSTEP_ZERO_##form(LOCKSTEP_MEMBER(s, f))
#define LOCKSTEP_ZERO_STRUCT(m)      {0},
#define LOCKSTEP_ZERO_LIST(m)        {0},
#define LOCKSTEP_ZERO_STRUCT_LIST(m) {0},
#define LOCKSTEP_ZERO_END(m)
#ifdef __clang__
#define LOCKSTEP_ZERO_PLAIN(m) {0},
#define LOCKSTEP_ALLOW_ZEROS   _Pragma("GCC diagnostic ignored \"-Wbraced-scalar-init\"")
#else /* gcc always warns of braces around a number */
#define LOCKSTEP_ZERO_PLAIN(m) __builtin_choose_expr(LOCKSTEP_IS_ARRAY(m), "", 0),
#define LOCKSTEP_ALLOW_ZEROS   _Pragma("GCC diagnostic ignored \"-Wint-conversion\"")
#endif
#define LOCKSTEP_ZEROS(...) \
    LOCKSTEP_24_ZEROS(LOCKSTEP_ZERO, __VA_ARGS__, LOCKSTEP_8_ENDS, LOCKSTEP_8_ENDS, LOCKSTEP_8_ENDS)
#define LOCKSTEP_8_ENDS \
    LOCKSTEP_END, LOCKSTEP_END, LOCKSTEP_END, LOCKSTEP_END, LOCKSTEP_END, LOCKSTEP_END, LOCKSTEP_END, LOCKSTEP_END
#define LOCKSTEP_24_ZEROS(...) LOCKSTEP_24_TIMES(__VA_ARGS__)
#define LOCKSTEP_24_TIMES(Z, a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p, q, r, s, t, u, v, w, x, ...) \
    Z a Z b Z c Z d Z e Z f Z g Z h Z i Z j Z k Z l Z m Z n Z o Z p Z q Z r Z s Z t Z u Z v Z w Z x
#endif

#ifdef __clang__ /* which would print the whole condition */
#define LOCKSTEP_QUIET(...) __builtin_choose_expr((__VA_ARGS__), 1, 0)
#else
#define LOCKSTEP_QUIET(...) (__VA_ARGS__) != 0
#endif

/* An enum lockstep_field_kind, or 0. */
#define LOCKSTEP_KIND(m) \
    (LOCKSTEP_IS_INTEGER(m, uint) * LOCKSTEP_UNSIGNED + LOCKSTEP_IS_INTEGER(m, int) * LOCKSTEP_SIGNED + \
     LOCKSTEP_IS(m, char[sizeof m]) * LOCKSTEP_TEXT + LOCKSTEP_IS(m, bool) * LOCKSTEP_BOOL + \
     LOCKSTEP_IS(m, double) * LOCKSTEP_DOUBLE)
#define LOCKSTEP_IS_INTEGER(m, sign) \
    (LOCKSTEP_IS(m, sign##8_t) + LOCKSTEP_IS(m, sign##16_t) + LOCKSTEP_IS(m, sign##32_t) + LOCKSTEP_IS(m, sign##64_t))

#define LOCKSTEP_MEMBER(s, f)           (((struct s *)0)->f)
#define LOCKSTEP_NAME(s, f, ...)        f
#define LOCKSTEP_END                    (~, ~, END, ~, ~)
#define LOCKSTEP_IS_END(s, f, form, ...) LOCKSTEP_PICK(LOCKSTEP_AT_##form, (0), ~)
#define LOCKSTEP_AT_END                 ~, (1)
#define LOCKSTEP_SKIP(...)
#define LOCKSTEP_SPREAD(...)            __VA_ARGS__
#define LOCKSTEP_CALL(macro, ...)       macro(__VA_ARGS__)
#define LOCKSTEP_PICK(...)              LOCKSTEP_SECOND(__VA_ARGS__)
#define LOCKSTEP_SECOND(a, b, ...)      LOCKSTEP_SPREAD b
#define LOCKSTEP_QUOTE(a)               LOCKSTEP_QUOTED(a)
#define LOCKSTEP_QUOTED(a)              #a
#define LOCKSTEP_JOIN(a, b)             LOCKSTEP_JOINED(a, b)
#define LOCKSTEP_JOINED(a, b)           a##b
#define LOCKSTEP_25TH(a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p, q, r, s, t, u, v, w, x, y, ...) y
#define LOCKSTEP_COUNT(...) \
    LOCKSTEP_25TH(__VA_ARGS__, 24, 23, 22, 21, 20, 19, 18, 17, 16, 15, 14, 13, 12, 11, 10, 9, 8, 7, 6, 5, 4, 3, 2, 1, 0)

/* A(s, FIELD, LATER FIELDS..., LOCKSTEP_END) from the first field to the last, and then Z(the same) from the last to
 * the first. */
#define LOCKSTEP_EACH(A, Z, s, ...) \
    LOCKSTEP_JOIN(LOCKSTEP_F, LOCKSTEP_COUNT(__VA_ARGS__))(A, Z, s, __VA_ARGS__, LOCKSTEP_END)
#define LOCKSTEP_F1(A, Z, s, f, ...) A(s, f, __VA_ARGS__, ~) Z(s, f, __VA_ARGS__)
#define LOCKSTEP_F2(A, Z, s, f, ...) A(s, f, __VA_ARGS__) LOCKSTEP_F1(A, Z, s, __VA_ARGS__) Z(s, f, __VA_ARGS__)
#define LOCKSTEP_F3(A, Z, s, f, ...) A(s, f, __VA_ARGS__) LOCKSTEP_F2(A, Z, s, __VA_ARGS__) Z(s, f, __VA_ARGS__)
#define LOCKSTEP_F4(A, Z, s, f, ...) A(s, f, __VA_ARGS__) LOCKSTEP_F3(A, Z, s, __VA_ARGS__) Z(s, f, __VA_ARGS__)
#define LOCKSTEP_F5(A, Z, s, f, ...) A(s, f, __VA_ARGS__) LOCKSTEP_F4(A, Z, s, __VA_ARGS__) Z(s, f, __VA_ARGS__)
#define LOCKSTEP_F6(A, Z, s, f, ...) A(s, f, __VA_ARGS__) LOCKSTEP_F5(A, Z, s, __VA_ARGS__) Z(s, f, __VA_ARGS__)
#define LOCKSTEP_F7(A, Z, s, f, ...) A(s, f, __VA_ARGS__) LOCKSTEP_F6(A, Z, s, __VA_ARGS__) Z(s, f, __VA_ARGS__)
#define LOCKSTEP_F8(A, Z, s, f, ...) A(s, f, __VA_ARGS__) LOCKSTEP_F7(A, Z, s, __VA_ARGS__) Z(s, f, __VA_ARGS__)
#define LOCKSTEP_F9(A, Z, s, f, ...) A(s, f, __VA_ARGS__) LOCKSTEP_F8(A, Z, s, __VA_ARGS__) Z(s, f, __VA_ARGS__)
#define LOCKSTEP_F10(A, Z, s, f, ...) A(s, f, __VA_ARGS__) LOCKSTEP_F9(A, Z, s, __VA_ARGS__) Z(s, f, __VA_ARGS__)
#define LOCKSTEP_F11(A, Z, s, f, ...) A(s, f, __VA_ARGS__) LOCKSTEP_F10(A, Z, s, __VA_ARGS__) Z(s, f, __VA_ARGS__)
#define LOCKSTEP_F12(A, Z, s, f, ...) A(s, f, __VA_ARGS__) LOCKSTEP_F11(A, Z, s, __VA_ARGS__) Z(s, f, __VA_ARGS__)
#define LOCKSTEP_F13(A, Z, s, f, ...) A(s, f, __VA_ARGS__) LOCKSTEP_F12(A, Z, s, __VA_ARGS__) Z(s, f, __VA_ARGS__)
#define LOCKSTEP_F14(A, Z, s, f, ...) A(s, f, __VA_ARGS__) LOCKSTEP_F13(A, Z, s, __VA_ARGS__) Z(s, f, __VA_ARGS__)
#define LOCKSTEP_F15(A, Z, s, f, ...) A(s, f, __VA_ARGS__) LOCKSTEP_F14(A, Z, s, __VA_ARGS__) Z(s, f, __VA_ARGS__)
#define LOCKSTEP_F16(A, Z, s, f, ...) A(s, f, __VA_ARGS__) LOCKSTEP_F15(A, Z, s, __VA_ARGS__) Z(s, f, __VA_ARGS__)
#define LOCKSTEP_F17(A, Z, s, f, ...) A(s, f, __VA_ARGS__) LOCKSTEP_F16(A, Z, s, __VA_ARGS__) Z(s, f, __VA_ARGS__)
#define LOCKSTEP_F18(A, Z, s, f, ...) A(s, f, __VA_ARGS__) LOCKSTEP_F17(A, Z, s, __VA_ARGS__) Z(s, f, __VA_ARGS__)
#define LOCKSTEP_F19(A, Z, s, f, ...) A(s, f, __VA_ARGS__) LOCKSTEP_F18(A, Z, s, __VA_ARGS__) Z(s, f, __VA_ARGS__)
#define LOCKSTEP_F20(A, Z, s, f, ...) A(s, f, __VA_ARGS__) LOCKSTEP_F19(A, Z, s, __VA_ARGS__) Z(s, f, __VA_ARGS__)
#define LOCKSTEP_F21(A, Z, s, f, ...) A(s, f, __VA_ARGS__) LOCKSTEP_F20(A, Z, s, __VA_ARGS__) Z(s, f, __VA_ARGS__)
#define LOCKSTEP_F22(A, Z, s, f, ...) A(s, f, __VA_ARGS__) LOCKSTEP_F21(A, Z, s, __VA_ARGS__) Z(s, f, __VA_ARGS__)
#define LOCKSTEP_F23(A, Z, s, f, ...) A(s, f, __VA_ARGS__) LOCKSTEP_F22(A, Z, s, __VA_ARGS__) Z(s, f, __VA_ARGS__)
#define LOCKSTEP_F24(A, Z, s, f, ...) A(s, f, __VA_ARGS__) LOCKSTEP_F23(A, Z, s, __VA_ARGS__) Z(s, f, __VA_ARGS__)
/* clang-format on */

#endif
