# SPDX-License-Identifier: Apache-2.0
"""The development tools with entities. mistaken_entities.c makes the mistake that MACHINE_MISTAKE names."""

import pathlib

from harness import settings
from harness.case import full_length_only, main
from test_kit import KitCase, StarterCase
from test_replay import TIME, ReplayCase
from test_toolchain import OWN_ZSTD, ToolchainCase


class EntityKitCase(KitCase):
    fixtures = settings.SOURCE / "extensions/entities/tests/system"


class Commands(EntityKitCase):
    def test_faults_are_logged_once_in_ten_seconds(self):
        self.build("entities")
        faults = 3 * "poll/1 vote weight=2000\n"
        out = self.machine("run entities.so", 0, f"poll/1 start\n{faults}+ 10s\n{faults}", "fault")
        self.assertEqual(out.count("log: fault of poll/1 at vote: too heavy"), 2, out)

    def test_run_shows_replies_events_jobs_and_timers(self):
        self.build("entities")
        out = self.machine(
            "run entities.so",
            lines="# a comment\n? .list\npoll/1 start\n+ 1h\npoll/1 vote weight=4\n"
            ".work thanks\n.work other\n+ 1h\npoll/1 start\npoll/2 start\n++ 3h\n",
        )
        for part in [
            "> ? .list\nnone\n",
            "  * a job waits in the queue thanks\n",
            "open weight=7\n  * poll/1  open  sum=7  timer in 30m",
            "of voter/1: vote weight=1\nok\n",
            "no job waits\n> + 1h\ntick at 90m\n  * poll/1  closed  sum=7\n> poll/1 start\nrefused (code 1000)",
            "tick at 5h\n  * poll/2  closed",
        ]:
            self.assertIn(part, out)

    def test_run_delivers_waiting_messages_and_shows_the_work_that_is_left(self):
        self.build("entities")
        out = self.machine(
            "run entities.so",
            lines="! .limits turns=1\npoll/1 start\n? poll/1\n! .configure thanks attempts=1\n"
            ".take thanks lease_ms=1\n+ 1s\n? .jobs thanks failed=1\n? .queues\n"
            "! .limits quota=1\npoll/2 start\n! .limits quota=1000\n? .usage\n",
        )
        for part in [
            "> ? poll/1\npoll/1  open  sum=3",
            "of voter/1: vote weight=1  failed; the worker did not answer\n",
            "> ? .queues\nthanks jobs=1 waiting=1 failed=1",
            "> poll/2 start\nrefused (code 1007)",
            '"failed_jobs":1',
        ]:
            self.assertIn(part, out)
        self.assertIn("begin the line with !", self.machine("run entities.so", 2, ".limits quota=1\n"))
        out = self.machine("run entities.so", lines="! .limits turns=1 quota=1\npoll/1 start\n? .waiting\n")
        self.assertIn("> ? .waiting\nwaiting: start from poll/1 to voter/1\n", out)

    def test_only_the_worker_that_took_a_job_answers_it(self):
        self.build("entities")
        job = "1-1735689600000-53"
        out = self.machine(
            "run entities.so", lines=f"poll/1 start\n@ann .take thanks\n@bob .done {job}\n@ann .done {job}\n"
        )
        self.assertIn(f"> @bob .done {job}\nrefused (code 1004)", out)
        self.assertIn(f"> @ann .done {job}\nok", out)

    def test_an_outage_ends_no_lease(self):
        self.build("entities")
        lines = (
            "poll/1 start\npoll/1 vote weight=4\n.take thanks\n++ 10m\n+ 29s\n? .jobs thanks\n+ 1s\n? .jobs thanks\n"
        )
        self.assertRegex(
            self.machine("run entities.so", lines=lines), "(?s)  taken\n.*tick at 630s.*the worker did not answer"
        )

    def test_run_keeps_the_state_after_a_crash_in_a_tick(self):
        self.build("entities")
        out = self.machine("run entities.so", 1, "poll/1 start\n+ 2h\n? poll/1\n", "timer")
        self.assertIn("> ? poll/1\npoll/1  open  sum=3", out)
        self.assertIn("line 2: in a tick, apply() ended with signal 6 (Aborted)", out)

    def test_correct_entities_pass(self):
        self.build("entities")
        report = self.run_machine_test("entities.so --from entities.so --rounds 1", 0)
        self.assertIn({"type": "poll", "phase": "lost"}, report["unreached"])
        self.assertGreater(report["dead_letters"], 0)

    @full_length_only
    def test_tiny_limits_are_met_and_lose_nothing(self):
        self.build("entities")
        counts = self.run_machine_test("entities.so --rounds 4 --length 200", 0, seed=1)["limits"]
        self.assertNotIn(0, counts.values(), counts)
        self.assertEqual(
            counts["caused"], sum(counts[name] for name in ("handled", "jobs", "failed_jobs", "dead_letters"))
        )

    @full_length_only
    def test_generated_answers_give_no_warning(self):
        self.file("order.c").write_text((settings.SOURCE / "extensions/entities/examples/shop/order.c").read_text())
        self.machine("build order.c")
        report = self.run_machine_test("order.so --rounds 2 --length 200", 0, skip="faults", seed=1)
        self.assertGreater(report["limits"]["dead_letters"], 0)
        self.assertEqual(report["dead_letters"], 0)

    def test_a_command_beyond_its_budget_is_no_mistake(self):
        self.build("entities")
        self.file("lines").write_text("poll/1 start\n")
        self.assertEqual(self.run_machine_test("entities.so lines --rounds 1", 0, "crowd")["ticks"], 1)

    def test_entities_exclude_the_other_templates(self):
        for flag in "--plain", "--service":
            self.assertIn("exclude each other", self.machine(f"new both {flag} --entities", 2))


class Mistakes(EntityKitCase):
    def test_each_mistake_of_entities_is_found_without_a_file(self):
        self.build("entities")
        for row in [
            ("timer", "crashes", "apply() ended with signal 6", 8),
            ("fault", "faults", "poll has a fault: too heavy", 2),
            ("static", "snapshots", "static variable", 4),
            ("address", "addresses", "there is no type pol;", 1),
            ("cycle", "cycles", "voter/3", 1),
            ("hasty", "limits", "signal 6", 8),
        ]:
            self.finds("entities.so", *row)
        self.finds("entities.so", "order", "order", "an entity differs", 20)  # the order also depends on the position

    def test_a_fault_in_the_first_tick_after_an_outage_is_found(self):
        self.build("entities")
        self.finds("entities.so -", "timer fault", "faults", "too late", 2, rounds=1, lines="poll/1 start\n++ 2h\n")

    def test_only_delays_show_that_a_timer_relies_on_a_message_to_another_partition_key(self):
        self.build("entities")
        self.finds("entities.so", "prompt", "delays", "is still delayed, a handler of poll has a fault: no votes", 3)
        self.finds(
            "entities.so", "hasty", "delays", "is still delayed, apply() ended with signal 6", 3, skip="symbols,limits"
        )
        words, far, near = "entities.so - --rounds 8", "poll/7 start\n+ 2h\n", "poll/1 start\n+ 2h\n"
        first, again = (self.run_machine_test(words, 1, "prompt", seed=1, lines=far) for _ in range(2))
        self.assertEqual(first, again)
        self.assertRegex(
            first["failure"]["text"],
            "^while `(start` from poll/7 to voter/[12]|vote` from voter/[12] to poll/7) is still",
        )
        self.run_machine_test(words, 0, "prompt", lines=near)  # voter/1 answers at once
        for probe in "delays", "faults":
            self.run_machine_test(words, 0, "prompt", skip=f"symbols,{probe}", lines=far)
        self.assertRegex(
            self.machine(f"test {words} --length 10 --skip symbols --seed 1", 0, far),
            "warning: only with delayed messages: dead letter .* vote",
        )

    def test_versions_are_compared(self):
        self.build("entities")
        for name, flags in [("narrow", "-DSUM_TYPE=uint32_t"), ("renamed", "-DSUM=total"), ("changed", "-DBONUS=1")]:
            self.build("entities", name, flags)
        others = "symbols,processes,snapshots,order"
        self.file("lines").write_text("poll/1 start\n" + 9 * "poll/1 vote weight=1\n")
        for name, sentence in [
            ("narrow", "cannot continue"),
            ("renamed", "cannot continue"),
            ("changed", "behave differently"),
        ]:
            failure = self.run_machine_test(f"{name}.so lines --from entities.so --rounds 8", 1, skip=others)["failure"]
            self.assertIn(sentence, failure["advice"], failure)
        self.run_machine_test("changed.so --from entities.so --rounds 1", 0, skip=others + ",answers")
        self.run_machine_test("entities.so --from narrow.so --rounds 1", 0, skip=others)
        self.file("lines").write_text("poll/10000 start\npoll/1 start\n+ 2h\n.work results\n")  # BG1: equal times
        self.run_machine_test("entities.so lines --from narrow.so --rounds 2", 0, "timed job", skip=others)


class Invariants(EntityKitCase):
    LINES = "lot/1 offer\nbuyer/2 bid lot=1 cents=5\nbuyer/3 bid lot=1 cents=7\n+ 1h\n"

    def build_auction(self, mistake, source="auction.c", flags="--native"):
        self.file(source).write_text((self.fixtures / "auction.c").read_text())
        self.machine(f"build {source} {flags} --flags=-DMISTAKE={mistake}")

    def test_a_correct_auction_passes(self):
        self.build_auction("NONE")
        self.assertIn("ok  invariant ", self.machine("test auction.so --rounds 2 --length 100 --seed 1"))

    def test_delays_show_that_a_lot_is_sold_while_a_better_bid_is_under_way(self):
        self.build_auction("RACE", flags="")
        failure = self.run_machine_test("auction.so - --length 4", 1, seed=1, lines=self.LINES)["failure"]
        self.assertEqual(
            (failure["probe"], len(failure["lines"]), failure["lines"][-1]), ("delays", 3, "+ 1h"), failure
        )
        self.assertRegex(
            failure["text"],
            r"^while `bid` from (buyer/.) to lot/1 is still delayed, "
            r"the invariant is broken: lot/1 is sold below the bid of \1$",
        )
        self.run_machine_test("auction.so - --length 4 --rounds 4", 0, skip="invariant", lines=self.LINES)

    def test_waiting_and_delayed_messages_are_not_quiet_and_their_probes_reach_quiet_moments(self):
        for mistake, moment in (
            ("SUM_IS_ALWAYS_CHECKED", "is still delayed"),
            ("LATE_BID_IS_LOST", "arrives after a delay"),
        ):
            self.build_auction(mistake)
            options = {"rounds": 1, "lines": "buyer/2 bid lot=1 cents=5\n"}
            self.finds("auction.so -", "", "limits", "the invariant is broken: the money adds up to -5", 1, **options)
            self.finds(
                "auction.so -",
                "",
                "delays",
                f"`bid` from buyer/2 to lot/1 {moment}, the invariant is broken: the money",
                1,
                skip="limits",
                **options,
            )

    def test_a_mistake_in_the_invariant_is_named(self):
        for mistake, build, sentence in [
            ("WRONG_TYPE", (), "the invariant of lot has a wrong argument: there is no type `lots`"),
            ("WRONG_RECORD", (), "the record of lot is a struct lot, which does not have 8 bytes"),
            (
                "NULL_POINTER",
                ("auction.cpp", ""),
                "the invariant itself has a fault: a NULL pointer, in auction_invariant\n",
            ),
        ]:
            self.build_auction(mistake, *build)
            self.assertIn(sentence, self.machine("run auction.so", 1, self.LINES))

    def test_the_simulator_checks_the_invariant(self):
        self.build_auction("WRONG_TYPE")
        out = self.machine("test auction.so - --rounds 1 --skip invariant --simulate 1 --seed 1", 1, self.LINES)
        self.assertRegex(out, r"n\d: the invariant is broken after position \d+: the invariant of lot")


class Starters(StarterCase):
    @full_length_only
    def test_new_entities_build_pass_and_run(self):
        self.assertIn(
            "tick at 10s\n  * tally/1  closed  total=5",
            self.follow("tally --entities", "tally/1 add amount=5\n+ 10s\n"),
        )


class CppStarters(Starters):
    language_flag = "--cpp"

    def test_a_behaviour_may_omit_its_optional_members(self):
        """Old versions of clang, which builds for the sandbox, do not warn about omitted members. g++ does."""
        self.machine("new tally --entities --cpp")

        self.machine("build tally.cpp --native '--flags=-Wextra -Werror'")


class Libraries(ToolchainCase):
    def test_an_archive_needs_a_native_build(self):
        self.archive("libown.a", OWN_ZSTD)
        self.shell("lockstep machine new actors --entities")

        self.assertIn("--native", self.shell("lockstep machine build actors.c libown.a", 2))


class Replay(ReplayCase):
    @full_length_only
    def test_an_entity_is_watched_and_debugged_when_another_entity_changes_it(self):
        shop = self.build("shop", settings.SOURCE / "extensions/entities/examples/shop/order.c", "--native")
        self.start(shop)
        for order in 1, 2:
            self.lockstep("ask", f"order/{order}", "place", "customer=7", "cents=5", "--to", self.source)
        answer = pathlib.Path(self.directory, "answer")
        answer.write_text("#!/bin/sh\necho charged payment=1\n")
        answer.chmod(0o755)
        self.lockstep("work", "payments", "--exec", answer, "--count", 1, "--to", self.source)
        self.lockstep("ask", "order/1", "ship", "--to", self.source)
        out = self.replay("--key", "order/2")
        self.assertRegex(
            out,
            rf"\d+  {TIME}  order/2 place customer=7 cents=5\n  before  \(absent\)\n"
            r"  after   order/2  placed .*timer in 15m",
        )
        (change,) = self.records("change", "--key", "customer/7")
        self.assertIn("ship", change["command"]["payload"])
        out = self.replay("--before", change["command"]["position"], "--gdb", lines=["continue", "continue"])
        self.assertRegex(out, r"Breakpoint \d+, order_ship (.*\n)*.*Breakpoint \d+, customer_")
        sandboxed = self.build("sandboxed", settings.SOURCE / "extensions/entities/examples/shop/order.c")
        self.assertIn(
            "--native", self.replay("--before", change["command"]["position"], "--gdb", "--machine", sandboxed, code=2)
        )


if __name__ == "__main__":
    main()
