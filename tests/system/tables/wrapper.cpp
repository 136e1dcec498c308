// SPDX-License-Identifier: Apache-2.0
// wrapper.cpp - the parts of lockstep/table.hpp that the guide does not run, for test_tables.py. Each command is a word.
#include <lockstep/table.hpp>

#include "notes.pb.h"

using lockstep::Index, lockstep::Key, lockstep::State, lockstep::Table;
using notes::v1::Note;

constexpr Index<Note> kByRank("rank", [](const Note &note) { return Key(note.kind(), note.rank()); });

constexpr Index<Note> kByTag("tag", [](const Note &note) {
    std::vector<Key> keys;
    for (const std::string &tag : note.tags()) keys.emplace_back(tag);
    return keys;
});

constexpr Index<Note> kByNumber(
    "number",
    [](const Note &note) -> std::optional<Key> {
        if (note.number().empty()) return std::nullopt;
        return Key(std::stoi(note.number()));
    },
    lockstep::kUnique);

constexpr unsigned char kDescriptors[] = {
#include "descriptors.inc"
};

constexpr Table<Note> kNotes("note", kByRank, kByTag, kByNumber);
constexpr Table<Note> kLines("line");
constexpr lockstep::Schema kSchema(kDescriptors, kNotes, kLines);

static Note NoteOf(int rank, std::initializer_list<const char *> tags, const char *number = "")
{
    Note note;
    note.set_kind(Note::URGENT);
    note.set_rank(rank);
    note.set_number(number);
    for (const char *tag : tags) note.add_tags(tag);
    return note;
}

static int ReplyRanks(State state, const lockstep::Rows<Note> &rows)
{
    for (const auto &[id, note] : rows) state.reply(std::to_string(note.rank()) + ",");
    return 0;
}

static int Fill(State state)
{
    kNotes.put(state, "a", NoteOf(10, {"x", "y"}, "7"));
    kNotes.put(state, "b", NoteOf(-1, {"y"}));
    kNotes.put(state, "c", NoteOf(9, {}));
    for (const int rank : {10, -1, 9}) kLines.put(state, Key("a/b", rank), NoteOf(rank, {}));
    kLines.put(state, Key("a", 5), NoteOf(5, {}));
    return state.reply("filled");
}

static int CompareKeys(State state)
{
    const std::string text("a\0\1\2", 4);
    lockstep_key key = {};
    lockstep_key_text(&key, lockstep::bytes(text));
    lockstep_key_int(&key, -5);
    lockstep_key_uint(&key, UINT64_MAX);

    const bool is_equal = lockstep::view(lockstep_key_bytes(&key)) == Key(Key(text, int8_t{-5}), UINT64_MAX);
    return state.reply(is_equal ? "equal" : "different");
}

static int PutDuplicate(State state)
{
    try {
        kNotes.put(state, "d", NoteOf(0, {}, "07"));
    } catch (const lockstep::Error &) {
        return state.reply("caught");
    }
    return 0;
}

// The entries of a map must have the same order in every process.
static int PutAny(State state, bool is_deterministic)
{
    Note inner;
    for (int i = 0; i < 20; i++) (*inner.mutable_labels())["label" + std::to_string(i)] = i;

    Note note;
    if (is_deterministic)
        lockstep::pack(inner, note.mutable_any());
    else
        note.mutable_any()->PackFrom(inner);

    kNotes.put(state, "any", note);
    return 0;
}

static int Apply(State state, std::string_view word)
{
    const Key urgent(Note::URGENT);
    if (word == "fill") return Fill(state);
    if (word == "keys") return CompareKeys(state);
    if (word == "duplicate") return PutDuplicate(state);
    if (word == "pack" || word == "PackFrom") return PutAny(state, word == "pack");
    if (word == "ranks") return ReplyRanks(state, kNotes.scan(state, kByRank, urgent));
    if (word == "reverse") return ReplyRanks(state, kNotes.scan(state, kByRank, {.prefix = urgent, .reverse = true}));
    if (word == "bounds")
        return ReplyRanks(state, kNotes.scan(state, kByRank, {.from = Key(urgent, -1), .to = Key(urgent, 10)}));
    if (word == "tags") return ReplyRanks(state, kNotes.scan(state, kByTag, {}));
    if (word == "lines") return ReplyRanks(state, kLines.scan(state, {.prefix = Key("a/b")}));
    if (word == "count") return state.reply(std::to_string(kNotes.count(state, kByTag, Key("y"))));
    if (word == "page") return state.reply(std::to_string(kNotes.page(state, {}, "", 2).rows.size()));
    if (word == "erase") return state.reply(kNotes.erase(state, "a") ? "erased" : "absent");

    if (word == "throw") kNotes.put(state, "e", NoteOf(0, {}, "seven"));
    return state.reject(1, "unknown");
}

LOCKSTEP_MANAGED("notes", "1", .apply = lockstep::handler<Apply>, .schema = &kSchema);
