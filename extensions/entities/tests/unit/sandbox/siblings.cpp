/* SPDX-License-Identifier: Apache-2.0 */
/* siblings.cpp - uses the parts of the headers and of C++ that the example leaves out. */
#include "lockstep/entity.h"

#include <vector>

struct toy {
    bool is_new;
    double weight;
};
LOCKSTEP_LAYOUT(toy, is_new, weight);
struct child {
    LOCKSTEP_LIST(int16_t, 2) list;
    LOCKSTEP_LIST(toy, 3) toys;
};
LOCKSTEP_LAYOUT(child, LIST(list), STRUCT_LIST(toys, toy));
struct poke {
    uint8_t at;
};
LOCKSTEP_LAYOUT(poke, REQUIRED(at));
LOCKSTEP_LAYOUT_EMPTY(wake);

static const std::vector<int16_t> prices = {-5, -7};

/* These two operators have the same name in WebAssembly's text format. */
struct rack {
    [[gnu::noinline]] int operator()(int at) const
    {
        return at + 1;
    }
    [[gnu::noinline]] int operator[](int at) const
    {
        return at - 1;
    }
};

static int child_poke(lockstep_turn *turn, void *record, const void *message)
{
    int16_t price = prices.at(rack()(rack()[static_cast<const poke *>(message)->at]));
    *static_cast<child *>(record) = {.list = {2, {price, 0}}, .toys = {1, {{true, 0.25}}}};
    LOCKSTEP_TELL(turn, "child", 0, wake, 0);
    LOCKSTEP_TELL(turn, "child", "twin", wake, 0);
    return 0;
}

static const char *const phases[] = {"awake", nullptr};
static const lockstep_rule rules[] = {LOCKSTEP_ON(0, poke, child_poke, 0), LOCKSTEP_ON(0, wake, nullptr, 0), {}};
static const lockstep_behaviour children = {
    .size = sizeof children, .type = "child", .record = &child_layout, .phases = phases, .rules = rules};
LOCKSTEP_ENTITIES("siblings", "1", &children);
