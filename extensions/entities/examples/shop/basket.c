/* SPDX-License-Identifier: Apache-2.0 */
/* basket.c - a record with a list of structs, for "Records" in extensions/entities/docs/entities.md. */
#include <lockstep/entity.h>

/* clang-format off */
struct line { char item[24]; uint32_t cents; double kg; bool is_gift; };
LOCKSTEP_LAYOUT(line, REQUIRED(item), cents, kg, is_gift);

struct basket { LOCKSTEP_LIST(struct line, 20) lines; };
LOCKSTEP_LAYOUT(basket, STRUCT_LIST(lines, line));
/* clang-format on */

static int on_line(struct lockstep_turn *turn, void *record, const void *message)
{
    struct basket *basket = record;
    if (basket->lines.count == 20) return lockstep_refuse(turn, 1, "the basket is full");
    basket->lines.items[basket->lines.count++] = *(const struct line *)message;
    return 0;
}

enum { OPEN };
static const char *const phases[] = {"open", NULL};
static const struct lockstep_rule rules[] = {LOCKSTEP_ON(OPEN, line, on_line, OPEN), {0}};
static const struct lockstep_behaviour basket = {
    .size = sizeof basket, .type = "basket", .record = &basket_layout, .phases = phases, .rules = rules};
LOCKSTEP_ENTITIES("baskets", "1", &basket);
