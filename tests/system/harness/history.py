# SPDX-License-Identifier: Apache-2.0
"""Records the answers that clients saw, and checks them against the nodes' logs.

Every payload is unique, so the bytes identify a command. judge() takes the logs of stopped nodes (read by dump_log) and
the index that every node had applied. Up to that index it checks the rules of tests/system/README.md: V1 equal-logs, V2
acknowledged-once, V3 unknown-at-most-once, V4 nothing-invented, V5 true-replies (against Machine, a model of kv) and V6
fresh-reads.
"""

import struct

from harness.api import APPLIED, NOT_APPENDED, UNKNOWN


class Command:
    """One command as a client saw it. Times are time.monotonic()."""

    __slots__ = ("payload", "worker", "began", "ended", "outcome", "index", "position", "code", "reply", "why")

    def __init__(self, payload, began, worker=None):
        self.payload = payload
        self.worker = worker  # the load worker that sent the command
        self.began = began
        self.ended = None
        self.outcome = UNKNOWN  # until an answer says more
        self.index = self.position = self.code = 0
        self.reply = b""
        self.why = ""

    def applied(self, response, now):
        self.outcome, self.ended = APPLIED, now
        self.index, self.position = response.index, response.position
        self.code, self.reply = response.code, response.reply

    def failed(self, outcome, why, now):
        self.outcome, self.ended, self.why = outcome, now, why


class Read:
    """One linearizable query for the register REGISTER."""

    __slots__ = ("began", "ended", "index", "code", "reply")

    def __init__(self, began, ended, response):
        self.began, self.ended = began, ended
        self.index, self.code, self.reply = response.index, response.code, response.reply


REGISTER = b"register"
NO_SUCH_KEY = 1  # kv's code for a query of a key that nobody has put


class Logged:
    __slots__ = ("index", "position", "payload")

    def __init__(self, index, position, payload):
        self.index, self.position, self.payload = index, position, payload


RECORD = struct.Struct("<QQI4x")  # index, position, bytes of the payload that follows


def parse_dump(data):
    """dump_log's output: RECORD and payload, command by command."""
    at, log = 0, []
    while at < len(data):
        index, position, count = RECORD.unpack_from(data, at)
        at += RECORD.size
        if at + count > len(data):
            raise ValueError("the dump ends inside a command")
        log.append(Logged(index, position, data[at : at + count]))
        at += count
    return log


class Machine:
    """A model of the kv commands that the load uses: put, append and incr on bare words, without refusals."""

    def __init__(self):
        self.values = {}

    def apply(self, payload):
        verb, key, value = payload.split(b" ", 2)
        if verb == b"put":
            self.values[key] = value
            return b""
        if verb == b"append":
            self.values[key] = self.values.get(key, b"") + value
            return b"%d" % len(self.values[key])
        if verb == b"incr":
            self.values[key] = b"%d" % (int(self.values.get(key, b"0")) + int(value))
            return self.values[key]
        raise ValueError(payload)


class Violation(AssertionError):
    pass


def shown(payload):
    return repr(payload[:60]) + (f"... ({len(payload)} bytes)" if len(payload) > 60 else "")


def judge(commands, reads, logs, applied_index):
    """logs: {node: [Logged]}. Raises Violation, naming rule, node and command. Returns a summary line."""
    logs = {name: [c for c in log if c.index <= applied_index] for name, log in logs.items()}
    reference = max(logs, key=lambda name: len(logs[name]))
    log = logs[reference]
    _same_logs(logs, reference)
    by_payload = {}
    for logged in log:
        if logged.payload in by_payload:
            raise Violation(
                f"V2, V3: {shown(logged.payload)} was applied twice: positions "
                f"{by_payload[logged.payload].position} and {logged.position}"
            )
        by_payload[logged.payload] = logged
    counts = _commands(commands, by_payload)
    sent = {command.payload for command in commands}
    for logged in log:
        if logged.payload not in sent:
            raise Violation(f"V4: position {logged.position} holds what nobody sent: {shown(logged.payload)}")
    _order(commands, log)
    _replies(commands, log)
    _reads(commands, reads, log)
    return (
        f"{counts[APPLIED]} acknowledged, {counts[UNKNOWN]} unknown, {counts[NOT_APPENDED]} not appended, "
        f"{len(reads)} reads; {len(log)} in each of {len(logs)} logs"
    )


def _same_logs(logs, reference):
    log = logs[reference]
    for at, logged in enumerate(log):
        if logged.position != at + 1:
            raise Violation(f"V1: {reference}: position {logged.position} is where {at + 1} belongs")
        if at > 0 and logged.index < log[at - 1].index:
            raise Violation(f"V1: {reference}: index falls at position {logged.position}")
    for name, other in logs.items():
        for mine, theirs in zip(log, other):
            if (mine.index, mine.position, mine.payload) != (theirs.index, theirs.position, theirs.payload):
                raise Violation(
                    f"V1: {reference} and {name} differ: index {mine.index}, position {mine.position}, "
                    f"{shown(mine.payload)} against index {theirs.index}, position {theirs.position}, "
                    f"{shown(theirs.payload)}"
                )
        if len(other) != len(log):
            raise Violation(
                f"V1: {name} holds {len(other)} commands, {reference} holds {len(log)}; the first that "
                f"is missing: position {log[len(other)].position}, {shown(log[len(other)].payload)}"
            )


def _commands(commands, by_payload):
    counts = {APPLIED: 0, NOT_APPENDED: 0, UNKNOWN: 0}
    for command in commands:
        counts[command.outcome] += 1
        logged = by_payload.get(command.payload)
        if command.outcome == APPLIED:
            if logged is None:
                raise Violation(
                    f"V2: acknowledged and lost: {shown(command.payload)}, index {command.index}, "
                    f"position {command.position}"
                )
            if (logged.index, logged.position) != (command.index, command.position):
                raise Violation(
                    f"V2: {shown(command.payload)} was acknowledged at index {command.index}, position "
                    f"{command.position}, but is at {logged.index}, {logged.position}"
                )
        elif command.outcome == NOT_APPENDED and logged is not None:
            raise Violation(
                f"V3: said to be not appended, but is at position {logged.position}: "
                f"{shown(command.payload)}: {command.why}"
            )
    return counts


def _order(commands, log):
    sent = {command.payload: command for command in commands}
    latest_began = 0.0
    for logged in log:
        command = sent[logged.payload]
        if command.outcome == APPLIED and command.ended < latest_began:
            raise Violation(f"V2: position {logged.position} was acknowledged before an earlier command was sent")
        latest_began = max(latest_began, command.began)


def _replies(commands, log):
    answered = {command.position: command for command in commands if command.outcome == APPLIED}
    machine = Machine()
    for logged in log:
        reply = machine.apply(logged.payload)
        command = answered.get(logged.position)
        if command is not None and (command.code, command.reply) != (0, reply):
            raise Violation(
                f"V5: position {logged.position}, {shown(logged.payload)}: the answer was "
                f"{command.code} {shown(command.reply)}, the log gives 0 {shown(reply)}"
            )


def _reads(commands, reads, log):
    """Check V6 in two sweeps. A read must cover every write and read that ended before the read began."""
    writes = [(command.ended, command.index) for command in commands if command.outcome == APPLIED]
    known = sorted(writes + [(read.ended, read.index) for read in reads])
    values, indexes = [None], [0]
    for logged in log:
        verb, key, value = logged.payload.split(b" ", 2)
        if verb == b"put" and key == REGISTER:
            values.append(value)
            indexes.append(logged.index)
    newest = at = value_at = 0
    by_began = sorted(reads, key=lambda read: read.began)
    state = {}
    for read in sorted(reads, key=lambda read: read.index):
        while value_at + 1 < len(indexes) and indexes[value_at + 1] <= read.index:
            value_at += 1
        state[id(read)] = values[value_at]
    for read in by_began:
        while at < len(known) and known[at][0] < read.began:
            newest = max(newest, known[at][1])
            at += 1
        if read.index < newest:
            raise Violation(
                f"V6: a read that began at {read.began:.6f} shows index {read.index}; index {newest} was known before"
            )
        expected = state[id(read)]
        if expected is None and read.code != NO_SUCH_KEY:
            raise Violation(f"V6: a read at index {read.index} shows {shown(read.reply)} before any write")
        if expected is not None and (read.code, read.reply) != (0, expected):
            raise Violation(
                f"V6: a read at index {read.index} shows {read.code} {shown(read.reply)}, the log gives "
                f"{shown(expected)}"
            )
