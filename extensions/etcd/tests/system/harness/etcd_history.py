# SPDX-License-Identifier: Apache-2.0
"""Checks what concurrent clients of the etcd API saw (EV1 to EV3).

Every response has a revision, so the order of the calls is known, and the checker needs no search: it runs the calls
through a model in that order.
"""

import collections
import dataclasses
import math

from harness import etcd
from harness.history import Violation

KeyValue = collections.namedtuple("KeyValue", "key value create_revision mod_revision version")
Event = collections.namedtuple("Event", "kv prev_kv")  # the version of a deletion is 0


def key_value(message):
    return KeyValue(*(getattr(message, name) for name in KeyValue._fields))


@dataclasses.dataclass
class Call:
    """Every value that a call puts is unique."""

    method: str
    request: dict
    began: float
    ended: float = math.inf
    response: object = None
    not_appended: bool = False


@dataclasses.dataclass
class Watch:
    """A watch with prev_kv from revision 2 on, through all its streams."""

    keys: dict
    responses: list = dataclasses.field(
        default_factory=list
    )  # each is (revision of the header, [Event]); progress has no events
    next_revision: int = 2


def covers(request, key):
    return request["key"] <= key < request["range_end"] if "range_end" in request else key == request["key"]


class Model:
    def __init__(self):
        self.states = [None, {}]  # by revision

    def run(self, call):
        """Return the call's response without headers, and its events. The model stays as it is."""
        events = []
        fields = getattr(self, call.method.removeprefix("KV/").lower())(call.request, events)
        return etcd.types(call.method)[1](**fields), events

    def commit(self, events):
        state = {**self.states[-1], **{event.kv.key: event.kv for event in events}}
        self.states.append({key: kv for key, kv in state.items() if kv.version})

    def range(self, request, _):
        kvs = [
            kv._asdict()
            for key, kv in sorted(self.states[request.get("revision") or -1].items())
            if covers(request, key)
        ]
        return {"kvs": kvs, "count": len(kvs)}

    def put(self, request, events):
        revision, old = len(self.states), self.states[-1].get(request["key"])
        created, version = (old.create_revision, old.version + 1) if old else (revision, 1)
        events.append(Event(KeyValue(request["key"], request["value"], created, revision, version), old))
        return {"prev_kv": old._asdict()} if old else {}

    def deleterange(self, request, events):
        old = self.states[-1].get(request["key"])
        if old:
            events.append(Event(KeyValue(old.key, b"", 0, len(self.states), 0), old))
        return {"deleted": 1, "prev_kvs": [old._asdict()]} if old else {}

    def txn(self, request, events):
        (compare,), (read,) = request["compare"], request["failure"]
        old = self.states[-1].get(compare["key"])
        if (old.mod_revision if old else 0) != compare["mod_revision"]:
            return {"responses": [{"response_range": self.range(read["request_range"], events)}]}
        return {
            "succeeded": True,
            "responses": [{"response_put": self.put(put["request_put"], events)} for put in request["success"]],
        }


def has_written(call):
    return (
        call.method == "KV/Put"
        or getattr(call.response, "succeeded", False)
        or getattr(call.response, "deleted", 0) > 0
    )


def without_headers(response):
    copy = type(response).FromString(response.SerializeToString())
    for message in [copy, *(getattr(r, r.WhichOneof("response")) for r in getattr(copy, "responses", []))]:
        message.ClearField("header")
    return copy


def effect(call):
    """Return what identifies the revision of a write: its first value, or else the key that it deletes."""
    request = call.request["success"][0]["request_put"] if call.method == "KV/Txn" else call.request
    return request.get("value", request["key"])


def require(condition, text):
    if not condition:
        raise Violation(text())


def replay(calls, last_revision, whole):
    """Return the calls that took effect in their order, and all events. The watch `whole` tells which calls without a
    response took effect."""
    writes, reads, unknown = {}, collections.defaultdict(list), collections.defaultdict(list)
    for call in sorted(calls, key=lambda call: call.began):
        if call.response is None:
            if call.method != "KV/Range" and not call.not_appended:
                unknown[effect(call)].append(call)
        elif has_written(call):
            other = writes.setdefault(call.response.header.revision, call)
            require(other is call, lambda: f"EV1: two writes have one revision:\n{other}\n{call}")
        else:
            reads[call.response.header.revision].append(call)
    require(max([*writes, *reads]) <= last_revision, lambda: f"EV1: the revisions after {last_revision} are lost")
    first_kvs = {event.kv.mod_revision: event.kv for _, events in whole.responses for event in reversed(events)}

    model, order, all_events = Model(), [], []

    def run(call):
        response, events = model.run(call)
        require(
            call.response is None or without_headers(call.response) == response,
            lambda: f"EV1: after revision {len(model.states) - 1}, the model answers\n{response}to {call}",
        )
        order.append(call)
        return events

    for revision in range(1, last_revision + 1):
        if revision > 1:
            if revision not in writes:
                kv = first_kvs.get(revision)
                require(kv and unknown[kv.value or kv.key], lambda: f"EV1: no call explains revision {revision}: {kv}")
                writes[revision] = unknown[kv.value or kv.key].pop(0)  # of equal deletions, the earliest fits best
            events = run(writes[revision])
            require(
                events, lambda: f"EV1: the write of revision {revision} should have changed nothing: {writes[revision]}"
            )
            model.commit(events)
            all_events += events
        for call in reads[revision]:
            run(call)
    return order, all_events


def check_real_time(order):
    latest = order[0]  # of the calls so far, the one that began last
    for call in order:
        require(call.ended >= latest.began, lambda: f"EV2: this call ended:\n{call}\nbefore this one began:\n{latest}")
        latest = max(latest, call, key=lambda c: c.began)


def check_watch(watch, all_events):
    due = collections.deque(event for event in all_events if covers(watch.keys, event.kv.key))
    for revision, events in watch.responses:
        for event in events:
            expected = due.popleft() if due else None
            require(event == expected, lambda: f"EV3: the watch of {watch.keys} got {event} instead of {expected}")
        complete = events[-1].kv.mod_revision if events else revision
        require(
            not due or due[0].kv.mod_revision > complete,
            lambda: f"EV3: the watch of {watch.keys} is said to be at revision {complete}, and lacks {due[0]}",
        )
    require(not due, lambda: f"EV3: the watch of {watch.keys} lacks {due[0]}")


def judge(calls, watches, last_revision):
    """watches: the first one covers all keys. Raises Violation, or returns a summary."""
    order, all_events = replay(calls, last_revision, watches[0])
    check_real_time(order)
    for watch in watches:
        check_watch(watch, all_events)
    return (
        f"{len(calls)} calls, {last_revision} revisions, "
        f"{sum(call.response is None for call in calls)} calls without a "
        f"response, of which {sum(call.response is None for call in order)} took effect; "
        f"{sum(len(events) for watch in watches for _, events in watch.responses)} events in {len(watches)} watches"
    )
