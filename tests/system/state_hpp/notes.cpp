// SPDX-License-Identifier: Apache-2.0
// A service for test_kit.py that uses lockstep/state.hpp. notes.txt has the expected results.
#include <ranges>

#include <lockstep/state.hpp>

#include "notes.pb.h"

namespace
{

using namespace notes::v1;

int Put(lockstep::State state, Note note)
{
    note.mutable_text()->append(state.client());
    state.put(note.key(), note);
    return state.reply(note);
}

int PutText(lockstep::State state, const Note &note)
{
    state.put(note.key(), note.text());

    Note stored;
    stored.set_text(state.get<std::string>(note.key()).value());
    return state.reply(stored);
}

int PutCount(lockstep::State state, const Note &note)
{
    Count count;
    state.prefetch({"n/a", std::string("absent"), ""});
    count.set_count(state.count());
    state.put(note.key(), count);
    return state.reply(count);
}

int Keep(lockstep::State state, const Note &note)
{
    static std::string_view kept;

    Note previous;
    previous.set_text(std::string(kept));

    state.put("kept", note.key());
    kept = state.get("kept").value();
    return state.reply(previous);
}

int Get(lockstep::State state, const Note &request)
{
    if (const auto note = state.get<Note>(request.key())) return state.reply(*note);
    return state.reject(LOCKSTEP_GRPC_NOT_FOUND, "no such note");
}

// Rejects with the request as a detail, in the way that its key names.
int Reject(lockstep::State state, const Note &note)
{
    if (note.key() == "throw") throw lockstep::rejection(LOCKSTEP_GRPC_ABORTED, "thrown", note);
    if (note.key() != "c") return state.reject(LOCKSTEP_GRPC_ABORTED, "returned", note, Count());

    const lockstep_detail detail = {"notes.v1.Count", lockstep_text("\x08\x07")};
    return lockstep_reject_with_details(state, LOCKSTEP_GRPC_ABORTED, "from C", &detail, 1);
}

// Quotes a text, which cannot forge a detail.
int Quote(lockstep::State state, const Note &note)
{
    return state.reject(LOCKSTEP_GRPC_ABORTED, note.text());
}

// Lists up to three notes. The prefix is a temporary, which the range must outlive.
int List(lockstep::State state, const ListRequest &request)
{
    auto notes = state.scan<Note>({.prefix = "n/" + request.name(),
                                   .from = request.from(),
                                   .to = request.to(),
                                   .after = request.after(),
                                   .reverse = request.reverse()});

    Note list;
    for (const auto &[key, note] : notes | std::views::take(3))
        list.mutable_text()->append(key).append("=").append(note.text()).append(";");
    return state.reply(list);
}

// The iterator outlives its range, whose memory the second range reuses.
int Second(lockstep::State state, const ListRequest &request)
{
    auto pair = state.scan({.prefix = request.name()}).begin();
    const auto other = state.scan({.prefix = std::string(request.name().size(), '~')});

    Note second;
    if (pair != other.end() && ++pair != other.end()) second.set_key(std::string((*pair).key));
    return state.reply(second);
}

int Sum(lockstep::State state, const Count &request)
{
    Count sum = state.cursor<Count>().value_or(Count());
    if (!state.has_request()) return 0;

    sum.set_count(sum.count() + request.count());
    state.send(sum);
    return state.resume(sum);
}

// The kit runs only the first step of a stream.
int SumAgain(lockstep::State state, const Count &request)
{
    lockstep_call *step = static_cast<lockstep_state *>(state)->call;
    step->cursor = step->request;
    return Sum(state, request);
}

// Bytes that do not parse stand for the empty request of a type with required fields, which proto3 lacks.
int SumResumed(lockstep::State state, const Count &)
{
    lockstep_call *step = static_cast<lockstep_state *>(state)->call;
    step->has_request = false;
    return lockstep::handler<Sum>(state, lockstep_text("\xff"));
}

// The functions for plain state machines must compile too.
[[maybe_unused]] void RejectPlainly(lockstep_replies *replies, lockstep_call *call)
{
    lockstep::reject(replies, LOCKSTEP_GRPC_ABORTED, "no", Note(), Count());
    lockstep::reject(call, LOCKSTEP_GRPC_ABORTED, "no", Note());
    lockstep::reject(call, LOCKSTEP_GRPC_ABORTED, "no");
}

constexpr lockstep_method methods[] = {
    lockstep::command<Put>("/notes.v1.Notes/Put"),
    lockstep::command<PutText>("/notes.v1.Notes/PutText"),
    lockstep::command<PutCount>("/notes.v1.Notes/PutCount"),
    lockstep::command<Keep>("/notes.v1.Notes/Keep"),
    lockstep::query<Get>("/notes.v1.Notes/Get"),
    lockstep::command<Reject>("/notes.v1.Notes/Reject"),
    lockstep::query<Reject>("/notes.v1.Notes/RejectQuery"),
    lockstep::query<Quote>("/notes.v1.Notes/Quote"),
    lockstep::query<List>("/notes.v1.Notes/List"),
    lockstep::query<Second>("/notes.v1.Notes/Second"),
    lockstep::query<Sum>("/notes.v1.Notes/Sum"),
    lockstep::query<SumAgain>("/notes.v1.Notes/SumAgain"),
    lockstep::query<SumResumed>("/notes.v1.Notes/SumResumed"),
};

constexpr unsigned char descriptors[] = {
#include "descriptors.inc"
};

constexpr lockstep_service service = LOCKSTEP_SERVICE(methods, descriptors);

} // namespace

LOCKSTEP_MANAGED("notes", "1", .service = &service);
