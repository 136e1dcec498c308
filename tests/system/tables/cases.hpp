// SPDX-License-Identifier: Apache-2.0
// cases.hpp - the commands of table_cases.py, which describes them. wrapper.cpp includes this file, to save a build.
#ifndef LOCKSTEP_TESTS_CASES_HPP
#define LOCKSTEP_TESTS_CASES_HPP

#include <iterator>
#include <sstream>

#include <lockstep/table.hpp>

#include "cases.pb.h"

namespace cases
{

using lockstep::Index, lockstep::Key, lockstep::State;
using v1::Item;

constexpr Index<Item> kByRank("rank", [](const Item &item) { return Key(item.rank()); });

constexpr Index<Item> kByTag("tag",
                             [](const Item &item) { return std::vector<Key>(item.tags().begin(), item.tags().end()); });

constexpr Index<Item> kByEmail(
    "email",
    [](const Item &item) -> std::optional<Key> {
        if (item.email() == "-") return std::nullopt;
        return Key(item.email());
    },
    lockstep::kUnique);

constexpr lockstep::Table<Item> kItems("item", kByRank, kByTag, kByEmail);

inline Item ItemOf(const std::string &id, int rank)
{
    Item item;
    item.set_id(id);
    item.set_rank(rank);
    item.set_email("-");
    return item;
}

inline lockstep::Rows<Item> Scan(State state, std::string_view order)
{
    return order == "id" ? kItems.scan(state) : kItems.scan(state, order == "rank" ? kByRank : kByTag);
}

inline void Act(State state, Item item, std::string_view action, std::string_view other)
{
    if (action == "drop") {
        kItems.erase(state, other);
        return;
    }

    if (action == "push") {
        item = kItems.get(state, other).value_or(Item());
        item.set_rank(item.rank() + 100);
    } else if (action == "retag") {
        for (std::string &tag : *item.mutable_tags()) tag.insert(0, "z");
    } else if (action == "copy") {
        item = ItemOf(item.id() + "+", item.rank() + 10);
    } else {
        item.set_rank(item.rank() + 10);
    }
    kItems.put(state, item.id(), item);
}

// NOLINTNEXTLINE(misc-no-recursion): the inner walk does not nest.
inline int Walk(State state, std::string_view order, std::string_view action, std::string_view other)
{
    int visits_left = 20;
    for (const auto &[id, item] : Scan(state, order)) {
        state.reply(std::string(id) + ",");
        if (action == "nest") {
            state.reply("(");
            Walk(state, "rank", "raise", "");
            state.reply(")");
        } else {
            Act(state, item, action, other);
        }
        if (--visits_left == 0) break;
    }
    return 0;
}

inline Item Flawed(std::string_view flaw, const std::string &levels)
{
    // The flaw follows fields of every wire type, and valid text that is not ASCII.
    const std::string cut = std::string("Zürich München").substr(0, 10);
    Item item = ItemOf("x", 0);
    item.add_tags("Zürich");
    item.set_blob(cut);
    item.set_weight(-1.5);
    item.set_colour(UINT32_MAX);

    if (flaw == "text") item.set_email(cut);
    if (flaw == "repeated") item.add_tags(cut);
    if (flaw == "key") (*item.mutable_labels())[cut] = "a";
    if (flaw == "value") (*item.mutable_labels())["a"] = cut;
    if (flaw == "nested") item.mutable_child()->mutable_child()->set_last(cut);
    if (flaw == "mistyped") item.MergeFromString("\x18\x01");

    Item *inner = &item;
    for (int i = flaw == "deep" ? std::stoi(levels) : 0; i > 0; i--) inner = inner->mutable_child();
    return item;
}

inline int Store(State state, std::string_view place, const Item &item)
{
    if (place == "reply") return state.reply(item);

    if (place == "row") kItems.put(state, item.id(), item);
    if (place == "value") state.put("value", item);
    if (place == "timer") state.set_timer("timer", LOCKSTEP_NEVER, item);
    if (place == "job") state.add_job("queue", item);
    return state.reply("ok");
}

inline int Apply(State state, std::string_view command)
{
    std::istringstream stream{std::string(command)};
    std::vector<std::string> words(std::istream_iterator<std::string>(stream), {});
    if (words.size() < 4) words.resize(4);

    const std::string &verb = words[0];
    if (verb == "walk") return Walk(state, words[1], words[2], words[3]);
    if (verb == "store") return Store(state, words[1], Flawed(words[2], words[3]));
    if (verb == "read") return state.reply(kItems.get(state, "x") ? "ok" : "none");

    if (verb == "put") {
        Item item = ItemOf(words[1], std::stoi(words[2]));
        item.set_email(words[3]);
        item.mutable_tags()->Add(words.begin() + 4, words.end());
        kItems.put(state, item.id(), item);
        return state.reply("ok");
    }
    if (verb == "list") {
        for (const auto &[id, item] : Scan(state, words[1]))
            state.reply(std::string(id) + ":" + std::to_string(item.rank()) + ",");
        return 0;
    }
    if (verb == "find") {
        const auto item = kItems.find(state, kByEmail, words[1] == "-" ? Key() : Key(words[1]));
        return state.reply(item ? item->id() : "none");
    }
    if (verb == "renew") {
        for (int i = std::stoi(words[1]); i > 0; i--) state.set_timer(std::to_string(i), state.time_ns() + 1);
        return state.reply("ok");
    }
    if (verb == "page") {
        const auto page = kItems.page(state, kByRank, {}, words[1], 2);
        for (const Item &item : page.rows) state.reply(item.id() + ",");
        return state.reply(page.next_page_token);
    }
    return state.reject(1, "unknown");
}

inline int OnTimer(State state, std::string_view, std::string_view)
{
    const Item item = ItemOf(std::to_string(state.new_id()), static_cast<int>(kItems.count(state)));
    kItems.put(state, item.id(), item);
    return 0;
}

} // namespace cases

#endif
