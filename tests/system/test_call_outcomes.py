# SPDX-License-Identifier: Apache-2.0
"""The table of cases that every `call` follows. A scripted server plays each case against each client.

Only the full length has the stubs that need a compiler.
"""

import dataclasses
import itertools
import re
import tempfile
from concurrent import futures

from google.protobuf.descriptor_pb2 import FileDescriptorSet
from grpc import StatusCode
from harness import bank, ports, process, settings
from harness.case import Case, main
from harness.clients import SECONDS, Failure, start_drivers
from harness.scripted import ERROR_PAGE, ScriptedServer, answer

HOUR = 3600
DATED = "lockstep-1800000000000-"
KEEP_THE_KEY = "only this call was not applied.* keep the .*key"

# What a node can answer.
APPLIED = answer("OK", position=7, durability="fsync")
DROPPED = answer(None)
LEADER_LOST = answer("UNAVAILABLE")
PROPOSAL_LOST = answer("ABORTED")
TIMED_OUT = answer("DEADLINE_EXCEEDED")
NO_LEADER = answer("UNAVAILABLE", outcome="not-appended")
BUSY = answer("RESOURCE_EXHAUSTED", outcome="not-appended", retry_after_ms=20)
BUSY_FOR_LONG = BUSY.plus(retry_after_ms=HOUR * 1000)
BUSY_AFTER_OWN_RETRY = answer("RESOURCE_EXHAUSTED", retry_after_ms=HOUR * 1000)
NOT_YET = answer("UNAVAILABLE", outcome="not-appended", retry_after_ms=20)
NOT_YET_FOR_LONG = NOT_YET.plus(retry_after_ms=HOUR * 1000)
DENIED = answer("PERMISSION_DENIED", outcome="not-appended")
NO_METHOD = answer("UNIMPLEMENTED", outcome="not-appended")
QUARANTINED = answer("INVALID_ARGUMENT", outcome="not-appended", cause="machine")
OTHER_REQUEST = answer("INVALID_ARGUMENT", outcome="not-appended")  # or one that is too large
SKIPPED = answer("ABORTED", outcome="skipped", position=7)
REPLY_EVICTED = answer("ALREADY_EXISTS", repeated="yes", position=7)
TOO_OLD = answer("OUT_OF_RANGE", time=0)
NEVER_SEEN = TOO_OLD.plus(key_window_ms=HOUR * 1000)
FENCED = answer("UNAVAILABLE", outcome="refused", code=1016, error_bin="CPgH")
ENTITY_ENDED = answer("ABORTED", code=1011, error_bin="CPMH")


def refusal(status, **trailers):
    return answer(status, outcome="refused", position=7, **trailers)


@dataclasses.dataclass
class Row:
    script: list  # a call makes exactly one attempt for each answer
    outcome: str
    status: str = "OK"  # that a stub reports
    key: str = ""  # the caller's own
    key_count: int = 1
    is_for_entities: bool = False  # only a stub's `call` reaches lockstep's own services


CASES = {
    "an answer": Row([APPLIED], "applied"),
    "failures are retried": Row([DROPPED, LEADER_LOST, PROPOSAL_LOST, TIMED_OUT, NO_LEADER, APPLIED], "applied"),
    "a proxy's error page is retried": Row([ERROR_PAGE, ERROR_PAGE, APPLIED], "applied"),
    "back-pressure is retried": Row([BUSY, BUSY, BUSY, BUSY, APPLIED], "applied"),
    "an incomplete index is retried": Row([NOT_YET, NOT_YET, APPLIED], "applied"),
    "the caller's key is sent": Row([LEADER_LOST, APPLIED], "applied", key="order-1"),
    # Rejections alone prove that nothing was applied.
    "a final rejection": Row([NO_LEADER, BUSY, DENIED], "not applied", "PERMISSION_DENIED"),
    "no such method": Row([NO_METHOD], "not applied", "UNIMPLEMENTED"),
    "quarantined": Row([QUARANTINED], "not applied", "INVALID_ARGUMENT"),
    "busy beyond the deadline": Row([BUSY_FOR_LONG], "not applied", "RESOURCE_EXHAUSTED"),
    "incomplete beyond the deadline": Row([NOT_YET_FOR_LONG], "not applied", "UNAVAILABLE"),
    # No rejection erases an unknown outcome.
    "dropped, then incomplete": Row([DROPPED, NOT_YET_FOR_LONG], "unknown", "UNAVAILABLE"),
    "dropped, then busy": Row([DROPPED, BUSY_FOR_LONG], "unknown", "UNAVAILABLE"),
    "lost, then denied": Row([LEADER_LOST, NO_LEADER, DENIED], "unknown", "UNAVAILABLE"),
    "timed out, then no such method": Row([TIMED_OUT, NO_METHOD], "unknown", "UNAVAILABLE"),
    "lost, then quarantined": Row([PROPOSAL_LOST, QUARANTINED], "unknown", "UNAVAILABLE", key="order-2"),
    "lost, then fenced": Row([LEADER_LOST, FENCED, DENIED], "unknown", "UNAVAILABLE", is_for_entities=True),
    # A rejection describes one call. A dated key from the caller continues an earlier one, which may have been applied.
    # The status tells its caller whether to repeat it again, and so does each library's counterpart.
    "resumed, then denied": Row([NO_LEADER, DENIED], "unknown", "PERMISSION_DENIED", key=DATED + "a"),
    "resumed with another request": Row([OTHER_REQUEST], "unknown", "INVALID_ARGUMENT", key=DATED + "h"),
    "resumed, lost, then denied": Row([LEADER_LOST, DENIED], "unknown", "PERMISSION_DENIED", key=DATED + "i"),
    "resumed, lost, then busy": Row([LEADER_LOST, BUSY_FOR_LONG], "unknown", "UNAVAILABLE", key=DATED + "j"),
    "resumed, then busy": Row([BUSY_FOR_LONG], "unknown", "UNAVAILABLE", key=DATED + "b"),
    "resumed, then no such method": Row([NO_METHOD], "unknown", "UNIMPLEMENTED", key=DATED + "c"),
    "resumed, then quarantined": Row([QUARANTINED], "unknown", "INVALID_ARGUMENT", key=DATED + "d"),
    "resumed, then skipped": Row([SKIPPED], "not applied", "ABORTED", key=DATED + "e"),
    "resumed, then refused": Row([refusal("NOT_FOUND", repeated="yes")], "refused", "NOT_FOUND", key=DATED + "f"),
    "resumed, then answered": Row([NO_LEADER, APPLIED], "applied", key=DATED + "g"),
    "the caller's key is denied": Row([DENIED], "not applied", "PERMISSION_DENIED", key="order-3"),
    "the caller's key meets back-pressure": Row([BUSY_FOR_LONG], "not applied", "RESOURCE_EXHAUSTED", key="order-4"),
    "the caller's key has no date": Row([DENIED], "not applied", "PERMISSION_DENIED", key="lockstep-180000000000-a"),
    # Only the trailer makes an error a rejection.
    "busy without the trailer": Row([BUSY_AFTER_OWN_RETRY], "unknown", "UNAVAILABLE"),
    "the response does not fit": Row([answer("RESOURCE_EXHAUSTED")], "unknown", "RESOURCE_EXHAUSTED"),
    "a permission is revoked": Row([answer("PERMISSION_DENIED")], "unknown", "PERMISSION_DENIED"),
    "a proxy finds nothing": Row([answer("NOT_FOUND")], "unknown", "NOT_FOUND"),
    "an entity ends": Row([ENTITY_ENDED], "unknown", "ABORTED", is_for_entities=True),
    # An answer that is stored with the key settles earlier attempts.
    "lost, then skipped": Row([LEADER_LOST, SKIPPED], "not applied", "ABORTED"),
    "lost, then the reply is gone": Row([LEADER_LOST, REPLY_EVICTED], "reply gone", "ALREADY_EXISTS"),
    "lost, then refused": Row([LEADER_LOST, refusal("ALREADY_EXISTS", repeated="yes")], "refused", "ALREADY_EXISTS"),
    # A handler's status and code are never read as the node's.
    **{f"the handler's {s.name}": Row([refusal(s.name)], "refused", s.name) for s in list(StatusCode)[1:]},
    "the handler's code": Row([refusal("UNAVAILABLE", code=1016)], "refused", "UNAVAILABLE"),
    # A key that is too old is replaced only if no copy can have been applied.
    "too old": Row([TOO_OLD], "unknown", "OUT_OF_RANGE"),
    "too old, and evicted meanwhile": Row([BUSY, TOO_OLD.plus(key_window_ms=20)], "unknown", "OUT_OF_RANGE"),
    "too old, and never seen": Row([NEVER_SEEN, APPLIED], "applied", key_count=2),
    "too old after a lost attempt": Row([LEADER_LOST, NEVER_SEEN], "unknown", "OUT_OF_RANGE"),
    "the caller's key is too old": Row([NEVER_SEEN], "unknown", "OUT_OF_RANGE", key="lockstep-1000000000000-a"),
}


class Outcomes(Case):
    @classmethod
    def setUpClass(cls):
        folder = bank.copy(cls.enterClassContext(tempfile.TemporaryDirectory()))
        bank.shell(folder, "protoc --descriptor_set_out=bank.set bank.proto")
        descriptor = FileDescriptorSet.FromString((folder / "bank.set").read_bytes()).file[0].SerializeToString()
        cls.clients = {}

        def add_client(name, start):
            server = ScriptedServer(descriptor)
            cls.addClassCleanup(server.close)
            cls.clients[name] = start(server.endpoint)
            cls.clients[name].server = server

        for language in bank.STUBS:
            add_client(f"{language} stub", lambda to: bank.Stub(cls.enterClassContext, to, folder, language))
        for language in ("python", "node"):
            add_client(f"{language} library", lambda to: bank.Package(cls.addClassCleanup, to, language))
        add_client("C library", lambda to: bank.CLibrary(cls.enterClassContext, to))
        add_client("lockstep call", bank.CommandLine)

    def with_each_client(self, check):
        with futures.ThreadPoolExecutor(len(self.clients)) as pool:
            checks = {name: pool.submit(check, client) for name, client in self.clients.items()}
        for name, checked in checks.items():
            with self.subTest(name):
                checked.result()

    def play(self, client, row):
        # A library waits for its deadline if the time to retry lies beyond. On a slow host, a short deadline may pass
        # before the script has ended.
        waits = row.script[-1].trailers.get("retry_after_ms") == HOUR * 1000
        for seconds in (0.5, 2, 8, 32) if waits else (SECONDS,):
            client.server.play(row.script)
            end = client.deposit("ann", row.key, seconds)
            if not client.server.script and end.outcome == row.outcome:
                break
        return end, client.server.attempts

    def check_case(self, client, name, row):
        end, attempts = self.play(client, row)
        keys = [attempt.key for attempt in attempts]

        self.assertEqual((end.outcome, len(attempts)), (row.outcome, len(row.script)), name)
        self.assertIn(end.status, (row.status, None), name)
        self.assertEqual(len(set(keys)), row.key_count, name)
        self.assertRegex(keys[0], f"^{row.key}$" if row.key else r"^lockstep-\d{13}-[0-9a-f]{32}$", name)
        if row.outcome == "unknown":
            self.assertEqual(end.key, keys[-1], name)
            if re.match(r"lockstep-\d{13}-", row.key):
                self.assertEqual(end.retryable, row.status == "UNAVAILABLE", name)
            elif isinstance(client, bank.CommandLine):
                self.assertTrue(end.retryable, name)
        if row.outcome == "not applied":
            needs_advice = bool(row.key) and row.script[-1] != SKIPPED
            self.assertEqual(bool(re.search(KEEP_THE_KEY, end.text)), needs_advice, f"{name}: {end.text}")
        if row.outcome == "refused" and end.code is not None:
            self.assertEqual(end.code, row.script[-1].trailers.get("code", StatusCode[row.status].value[0]), name)
        if row.outcome == "applied":
            self.assertIn((end.cents, end.position), ((5, 7), (5, None)), name)
        return keys[0]

    def test_each_case_ends_as_the_table_says(self):
        def check(client):
            rows = {
                name: row for name, row in CASES.items() if isinstance(client, bank.Stub) or not row.is_for_entities
            }
            keys = {self.check_case(client, name, row) for name, row in rows.items()}
            self.assertEqual(len(keys), len(rows))

        self.with_each_client(check)

    def test_a_command_that_reaches_no_node_says_nothing_about_earlier_calls_with_its_key(self):
        nowhere = f"127.0.0.1:{ports.free_port()}"

        for driver in start_drivers(self.addCleanup, languages=("python", "node")):
            client = driver.open([nowhere], timeout=0.05)
            for send, arguments in (
                (client.propose, {"command": "a"}),
                (client.ask, {"address": "a/b", "message": "c"}),
            ):
                with self.assertRaisesRegex(Failure, "^OutcomeUnknown") as unknown:
                    send(**arguments, idempotency_key=DATED + "a")
                self.assertEqual(unknown.exception.idempotency_key, DATED + "a")
                with self.assertRaisesRegex(Failure, f"^Unavailable: .*{KEEP_THE_KEY}"):
                    send(**arguments, idempotency_key="order-1")

        # Most of these fail in a query that precedes the command.
        for words in ("call Deposit", "propose a", "propose a -o json", "ask a/b c"):
            command = [settings.PROGRAM, *words.split(), "--to", nowhere, "--idempotency-key"]
            code, _, errors = process.run([*command, DATED + "a"], SECONDS)
            self.assertEqual(code, 6, f"{words}: {errors}")

            code, _, errors = process.run([*command, "order-1"], SECONDS)
            self.assertEqual(code, 4, f"{words}: {errors}")
            self.assertRegex(errors, KEEP_THE_KEY)

    def test_the_key_of_an_unknown_command_without_a_key_sends_nothing(self):
        for name in ("python library", "node library"):
            library = self.clients[name]
            library.server.play([answer("PERMISSION_DENIED")])
            with self.assertRaisesRegex(Failure, "^OutcomeUnknown") as unknown:
                library.client.ask(address="a/b", message="c")

            self.assertFalse(unknown.exception.retryable, name)
            with self.assertRaisesRegex(Failure, "^Invalid: .* may have been applied$"):
                library.client.propose(command="a", idempotency_key=unknown.exception.idempotency_key)

    def test_the_command_line_waits_for_the_methods_while_a_proxy_reaches_no_node(self):
        client = self.clients["lockstep call"]
        client.server.query_error_pages = 3
        self.check_case(client, "an answer", CASES["an answer"])

    def test_a_rejected_call_waits_as_long_as_it_is_told_and_then_longer(self):
        def check(client):
            _, attempts = self.play(client, Row([BUSY.plus(retry_after_ms=110)] * 3 + [APPLIED], "applied"))
            pauses = [later.arrived - earlier.arrived for earlier, later in itertools.pairwise(attempts)]
            for pause, least in zip(pauses, (0.1, 0.2, 0.4), strict=True):
                self.assertGreater(pause, least)

        self.with_each_client(check)

    def test_keys_are_dated_by_the_time_that_a_node_has_told(self):
        def hours_ahead(attempt):
            return round((int(attempt.key.split("-")[1]) / 1000 - attempt.arrived_wall) / HOUR)

        def check(client):
            # This host's clock is slow, then fast, and then right.
            for script, hours in (
                ([NEVER_SEEN.plus(time=HOUR), APPLIED], [0, 1]),
                ([APPLIED.plus(time=-HOUR)], [1]),
                ([refusal("NOT_FOUND", time=0)], [-1]),
                ([APPLIED], [0]),
            ):
                _, attempts = self.play(client, Row(script, ""))
                self.assertEqual([hours_ahead(attempt) for attempt in attempts], hours)
                if isinstance(client, bank.CommandLine):
                    break

        self.with_each_client(check)

    def test_a_library_does_not_reset_a_call_that_the_node_has_rejected(self):
        """A node closes a connection with too many resets."""
        for name in ("python library", "node library", "C library"):
            client = self.clients[name]
            before = client.server.resets
            for script in ([BUSY, NO_LEADER, DENIED], [refusal("NOT_FOUND")], [APPLIED]):
                self.play(client, Row(script, ""))
            self.assertEqual(client.server.resets, before, name)


if __name__ == "__main__":
    main()
