// SPDX-License-Identifier: Apache-2.0
// wrapper.cpp - the parts of lockstep/table.hpp that the guide does not run, for test_tables.py. Each command is a word.
#include <lockstep/table.hpp>

#include <ranges>

#include "cases.hpp"
#include "legacy.pb.h"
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
constexpr Table<Note> kLines("part");
constexpr lockstep::Schema kSchema(kDescriptors, kNotes, kLines, cases::kItems, cases::kLines);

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

// A range or a value outlives the strings that it is made of. Those are too long to lie within a std::string.
static int UseTemporaries(State state)
{
    const std::string name(40, 'n');
    for (const int number : {1, 2, 3}) kLines.put(state, Key(name, number), Note());

    lockstep::IdRange ids{.prefix = Key(name)};
    ids.from = Key(name, 2);
    const lockstep::Keys keys{.prefix = "part/" + std::string(Key(name))};
    const lockstep::Value value = name + "!";

    const auto scan = state.scan(keys);
    const lockstep::IdRange copy = std::exchange(ids, {});
    const std::vector<std::string> reuse(8, std::string(42, '?'));

    state.put("value", value);
    return state.reply(std::to_string(kLines.count(state, copy)) + "," + std::to_string(state.count(keys)) + "," +
                       std::to_string(std::ranges::distance(scan)) + "," +
                       (state.get("value") == name + "!" ? "same" : "changed"));
}

// The views that this takes are valid for as long as the caller's temporaries.
static std::string ReadAfterChanges(lockstep::Keys keys)
{
    const std::string_view first = keys.after;
    const std::string_view of_copy = lockstep::Keys(keys).prefix;
    for (const char letter : {'b', 'c', 'd'}) keys.after = std::string(40, letter);
    keys.after = keys.after.substr(38);

    const std::vector<std::string> reuse(8, std::string(40, '?'));
#ifdef __cpp_lib_format
    return std::format("{:.2},{:.2},{}", first, of_copy, keys.after);
#else /* the C++ library of Debian 12 */
    return std::string(first.substr(0, 2)) + "," + std::string(of_copy.substr(0, 2)) + "," + std::string(keys.after);
#endif
}

// A range views in place whatever is not a temporary, and a scan has its own copy. Nothing is moved from.
static int UseViews(State state)
{
    std::string name = "viewed";
    const std::string_view view = name;
    const lockstep::Keys keys{.prefix = name, .from = view, .to = {view.begin(), view.end()}, .after = name.c_str()};
    for (const lockstep::Bound &member : {keys.prefix, keys.from, keys.to, keys.after})
        if (member.data() != name.data()) return state.reply("copied");
    if (std::hash<lockstep::Bound>()(keys.to) != std::hash<std::string_view>()(view)) return state.reply("other hash");

    /* NOLINTNEXTLINE(bugprone-use-after-move): this checks that put() moves nothing. */
    state.put(name, std::move(name));
    const auto scan = state.scan({.prefix = name});
    name[0] = '?';

    for (const auto &[key, value] : scan) state.reply(std::string(key) + "=" + std::string(value) + ",");
    return state.reply(ReadAfterChanges({.prefix = std::string(40, 'p'), .after = std::string(40, 'a')}));
}

// The members of a range serve as views, also in a constant.
constexpr lockstep::Keys kLineKeys{.prefix = "line/", .from = {"line/s", 5}};
static_assert(kLineKeys.prefix == "line/" && kLineKeys.from == kLineKeys.prefix && kLineKeys.to.empty());
static_assert(kLineKeys.prefix.substr(1).starts_with("ine"));

// The word for a feed may stand anywhere after the name.
static_assert(Table<Note>("feed", kByRank, lockstep::kEmitChanges, kByTag).emits_changes && !kNotes.emits_changes);
static_assert(Table<Note>("feed", kByRank, lockstep::kEmitChanges, kByTag).indexes[1] == &kByTag);

// Tables and schemas keep pointers to their arguments.
static_assert(std::constructible_from<Table<Note>, const char *, const Index<Note> &>);
static_assert(!std::constructible_from<Table<Note>, const char *, const Index<Note> &, Index<Note>>);
static_assert(!std::constructible_from<lockstep::Schema, Table<Note>>);
static_assert(!std::constructible_from<lockstep::Schema, decltype((kDescriptors)), Table<Note>>);

template <class M> static bool IsAcceptedIfReadable(const M &message)
{
    const bool is_readable = M().ParseFromString(message.SerializeAsString());
    try {
        return !lockstep::serialize(message).empty() && is_readable;
    } catch (const lockstep::Error &) {
        return !is_readable;
    }
}

// Try the bytes at which the rules of UTF-8 change, at and across the end of a word.
static int CompareTextsWithParser(State state)
{
    const google::protobuf::LogSilencer silencer;

    for (const char lead : std::string_view("\x7f\x80\xc1\xc2\xdf\xe0\xe1\xed\xef\xf0\xf1\xf4\xf5"))
        for (const char second : std::string_view("\x7f\x80\x8f\x90\x9f\xa0\xbf\xc0"))
            for (const char *tail : {"", "\x80", "\xbf\xbf", "!", "\x80!", "\x80\x80\x80"})
                for (const char *head : {"", "1234567", "12345678"}) {
                    Note note;
                    note.set_number(std::string(head) + lead + second + tail);
                    if (!IsAcceptedIfReadable(note)) return state.reply(note.number());
                }
    return state.reply("equal");
}

// Small messages are encoded on the stack, and text is checked a word at a time.
static int CompareSizesWithProtobuf(State state)
{
    const google::protobuf::LogSilencer silencer;

    for (size_t size = 1; size <= 600; size++) {
        Note note;
        note.set_number(std::string(size, 'n'));
        if (lockstep::serialize(note) != note.SerializeAsString()) return state.reply(std::to_string(size));

        for (size_t place = 0; size <= 30 && place < size; place++) {
            Note invalid = note;
            (*invalid.mutable_number())[place] = '\xff';
            if (!IsAcceptedIfReadable(invalid)) return state.reply(invalid.number());
        }
    }
    return state.reply("equal");
}

// Replies with the size of the request, and with whether it has the memory of an earlier one.
static int DescribeRequest(State state, const Note &request)
{
    const bool is_reused = request.number().empty() && request.number().capacity() >= 100;
    if (request.rank() == 1) lockstep::handler<DescribeRequest>(state, lockstep::bytes(""));

    return state.reply(std::to_string(request.ByteSizeLong()) + (is_reused ? " reused," : ","));
}

// The request has a text of this size, and an unknown field.
static int FollowRequest(State state, size_t size)
{
    const std::string request = NoteOf(2, {"tag"}, std::string(size, 'n').c_str()).SerializeAsString() + "\x78\x01";
    lockstep::handler<DescribeRequest>(state, lockstep::bytes(request));
    return lockstep::handler<DescribeRequest>(state, lockstep::bytes(""));
}

// Entries of maps, groups and extensions are levels too, and proto2 allows any bytes in a string.
static int CompareDepthsWithParser(State state)
{
    const google::protobuf::LogSilencer silencer;
    cases::Item item;
    legacy::v1::Legacy boxed, extended;
    cases::Item *in_item = &item;
    legacy::v1::Legacy *in_boxed = &boxed, *in_extended = &extended;

    for (int level = 1; level <= 110; level++) {
        in_item = &(*in_item->mutable_children())[""];
        in_boxed = in_boxed->mutable_box()->mutable_inner();
        in_extended = in_extended->MutableExtension(legacy::v1::extra);
        extended.set_text(level == 1 ? "\xfc" : "");

        if (!IsAcceptedIfReadable(item) || !IsAcceptedIfReadable(boxed) || !IsAcceptedIfReadable(extended))
            return state.reply(std::to_string(level));
    }
    return state.reply("equal");
}

// Each of these writes half a letter.
static int WriteCutText(State state, std::string_view place)
{
    const Note note = NoteOf(0, {"M\xc3"});
    google::protobuf::Any any;

    if (place == "any") lockstep::pack(note, &any);
    if (place == "event") state.emit("event", note);
    if (place == "row") kLines.put(state, "cut", note);
    if (place == "caught") {
        try {
            kLines.put(state, "cut", note);
        } catch (const lockstep::Error &) {
            return state.reply("caught");
        }
    }
    return 0;
}

static int ReplyMistyped(State state)
{
    return state.reply(lockstep::parse<Note>("\x20\x41").value_or(Note()));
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
    if (word == "lines") return ReplyRanks(state, kLines.scan(state, Key("a/b")));
    if (word == "first-line") {
        const auto first = kLines.first(state, Key("a/b"));
        return state.reply(first ? std::to_string(first->row.rank()) : "none");
    }
    if (word == "flood")
        for (;;) state.put("flood", "");
    if (word == "kind") return state.reply(Note::Kind_Name(std::get<0>(Key::decode<Note::Kind>(urgent))));
    if (word == "count") return state.reply(std::to_string(kNotes.count(state, kByTag, Key("y"))));
    if (word == "first-page") return state.reply(std::to_string(kNotes.page(state, {}, "", 2).rows.size()));
    if (word == "erase") return state.reply(kNotes.erase(state, "a") ? "erased" : "absent");

    if (word == "temporaries") return UseTemporaries(state);
    if (word == "views") return UseViews(state);
    if (word == "texts") return CompareTextsWithParser(state);
    if (word == "sizes") return CompareSizesWithProtobuf(state);
    if (word == "small request") return FollowRequest(state, 100);
    if (word == "large request") return FollowRequest(state, 20'000);
    if (word == "nested request") return lockstep::handler<DescribeRequest>(state, lockstep::bytes("\x10\x01"));
    if (word == "depths") return CompareDepthsWithParser(state);
    if (word == "echo") return ReplyMistyped(state);
    if (word.starts_with("cut ")) return WriteCutText(state, word.substr(4));

    if (word == "throw") kNotes.put(state, "e", NoteOf(0, {}, "seven"));
    return cases::Apply(state, word);
}

LOCKSTEP_MANAGED("notes", "1", .apply = lockstep::handler<Apply>, .query = lockstep::handler<cases::Query>,
                 .on_timer = lockstep::handler<cases::OnTimer>, .schema = &kSchema);
