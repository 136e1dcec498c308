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
constexpr lockstep::Table<Item> kLines("line", lockstep::kEmitChanges);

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

inline int First(State state, std::string_view order, bool reverse)
{
    const auto found =
        order == "id" ? kItems.first(state, {.reverse = reverse}) : kItems.first(state, kByRank, {.reverse = reverse});
    return state.reply(found ? found->id : "none");
}

// Replace the digits 0 and 1 by those bytes, or the reverse.
inline std::string SwapDigits(std::string text)
{
    for (char &letter : text)
        if (letter == 0 || letter == 1 || letter == '0' || letter == '1') letter ^= '0';
    return text;
}

inline int ListLines(State state, const Key &prefix, std::string_view token)
{
    state.reply(std::to_string(kLines.count(state, prefix)) + ",");

    const auto page = kLines.page<lockstep::kWithIds>(state, prefix, token, 10);
    for (const auto &[id, line] : page.rows) {
        const auto [text, number] = Key::decode<std::string, int64_t>(id);
        state.reply(SwapDigits(text) + "/" + std::to_string(number) + ",");
    }
    return state.reply(page.next_page_token);
}

inline int Query(State state, std::string_view query)
{
    std::string text, token;
    std::istringstream{std::string(query)} >> text >> token;
    return ListLines(state, Key(SwapDigits(text)), token);
}

inline int Decode(std::string_view shape, const Key &key)
{
    if (shape == "byte") return std::get<1>(Key::decode<std::string, uint8_t>(key));
    if (shape == "rest") return std::get<0>(Key::decode<int>(std::get<1>(Key::decode<std::string, Key>(key))));
    if (shape == "short") Key::decode<std::string>(key);
    if (shape == "long") Key::decode<std::string, int, int>(key);
    if (shape == "swapped") Key::decode<int64_t, std::string>(key);
    return 0;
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

    if (verb == "require") return state.reply(std::to_string(kItems.require(state, words[1]).rank()));
    if (verb == "first") return First(state, words[1], words[2] == "reverse");
    if (verb == "lines") return ListLines(state, Key(SwapDigits(words[1])), words[2]);
    if (verb == "decode") return state.reply(std::to_string(Decode(words[1], Key(words[2], std::stoi(words[3])))));

    if (verb == "raise") {
        const Item raised = kItems.update(state, words[1], [](Item &item) { item.set_rank(item.rank() + 10); });
        return state.reply(std::to_string(raised.rank()));
    }
    if (verb == "line") {
        Item line;
        line.set_blob(std::string(std::stoul("0" + words[3]) << 10, 'x'));
        kLines.put(state, Key(SwapDigits(words[1]), std::stoll(words[2])), line);
        return state.reply("ok");
    }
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
