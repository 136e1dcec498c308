# SPDX-License-Identifier: Apache-2.0
"""Runs the commands that the documents show in an empty folder, and compares their output with the text."""

import json
import os
import pathlib
import re
import signal

from harness import conda, process, settings
from harness.case import main
from harness.guides import VARYING, VARYING_WITH_UPGRADES, GuideCase, blurred, code_blocks, steps
from harness.waiting import until

PYTHON_PLUGIN = '--plugin=protoc-gen-grpc="$(command -v grpc_python_plugin)"'
README_BUG = "Finding bugs before your users do"
LEASES_TEST = """
#include <cassert>

#include "leases.hpp"

int main()
{
    constexpr uint64_t kSecond = 1'000'000'000;
    Leases leases;
    const auto expire = [&](uint64_t time_s, uint64_t resumed_s) {
        lockstep_command tick = {};
        tick.time_ns = time_s * kSecond;
        tick.resumed_ns = resumed_s * kSecond;
        return leases.Expire(tick);
    };

    leases.Renew("ada", 10 * kSecond);
    leases.Renew("bob", 10 * kSecond);
    leases.Renew("ada", 11 * kSecond);
    assert(expire(12, 0) == std::vector<std::string>{"bob"});

    assert(expire(60, 60).empty());
    assert(leases.DueNs() == 62 * kSecond);
    assert(expire(62, 60) == std::vector<std::string>{"ada"});
    assert(leases.DueNs() == UINT64_MAX);
}
"""


class GettingStarted(GuideCase):
    document = "docs/start.md"
    varying = re.compile(VARYING.pattern + r"| +pid \d+ +")

    def setUp(self):
        super().setUp()
        self.checkout = pathlib.Path(self.directory)
        (self.checkout / "build").symlink_to(settings.BUILD)
        (self.checkout / "examples").symlink_to(settings.SOURCE / "examples")

    def source(self, script):
        """Run shell commands, and keep their variables and their working directory."""
        code, out, errors = process.run(
            ["bash", "-ec", f"{script}\nenv -0"], environment=self.environment, directory=self.directory
        )
        self.assertEqual(code, 0, errors)
        self.environment = dict(pair.split("=", 1) for pair in out.split("\0") if pair)
        self.directory = self.environment["PWD"]

    def save(self, name):
        """Copy the program out of the guide. It must be the same as the example, and as that of the home page."""
        (shown,) = code_blocks(self.document, "c")
        self.assertIn(shown, (settings.SOURCE / "examples/seats" / name).read_text())
        self.assertEqual(code_blocks("docs/site/home.md", "c"), [shown])
        pathlib.Path(self.directory, name).write_text(shown)

    def book_with_a_stub(self):
        protoc = f"protoc -I $TREE/proto/lockstep/v1 lockstep.proto --python_out=. --grpc_out=. {PYTHON_PLUGIN}"
        book = "PYTHONPATH=. /usr/bin/python3 $TREE/examples/seats/book.py 9F"

        self.follow([(protoc, "")])
        self.follow([(f"{book} order-1", "code 0: booked")] * 2)
        self.follow([(f"{book} order-2", "code 1: that seat is taken")])

    def status(self):
        return process.run(["lockstep", "status"], environment=self.environment)[1]

    def exit_code(self, shown, out):
        return 5 if "the state machine rejected the request" in shown else 0

    def test_the_readme_builds_starts_and_calls_its_state_machine(self):
        quick_start = [step for step in steps("README.md") if step not in steps("README.md", README_BUG)]
        self.follow([(command, shown or "...") for command, shown in quick_start])
        self.stop_local()

    def test_the_code_is_at_most_90_columns_wide(self):
        for document in ("README.md", self.document):
            for line in "".join(code_blocks(document, r"\w+")).splitlines():
                self.assertLessEqual(len(line), 90, line)

    def test_the_guide_leads_to_an_upgraded_cluster_that_has_lost_two_nodes(self):
        headings = re.findall(r"(?m)^## (\d.*)", (settings.SOURCE / self.document).read_text())
        build, start, kill, upgrade = (self.with_own_ports(steps(self.document, title)) for title in headings)
        first_port = self.port

        self.environment.update(HOME=self.directory, PATH=os.environ["PATH"], no_proxy="*")
        self.source(code_blocks(self.document, "sh")[0])
        self.save("seats.c")
        self.follow(build)

        local, (export, _), *proposals = start
        started = self.follow([local])
        self.source(export)
        self.assertIn(f"export LOCKSTEP_ENDPOINTS={self.environment['LOCKSTEP_ENDPOINTS']}\n", started)
        self.follow(proposals)

        # A reader takes seconds to get here. A node that has not yet heard from the first leader cannot vote.
        until(lambda: "Any 2 of the 5 nodes may fail" in self.status(), settings.timeout(30), self.status)

        # The leader dies last. Otherwise n2 could die as the candidate, and the others would wait for an election
        # timeout, which in this test is as long as the client's deadline.
        pids = re.findall(r"pid (\d+)", started)
        self.follow([(f"kill -9 {pids[1]} {pids[0]}", ""), *kill[1:]])
        self.book_with_a_stub()

        self.edit(pathlib.Path(self.directory, "seats.c"))
        self.follow(upgrade)

        self.port = first_port
        del self.environment["LOCKSTEP_RAFT_ELECTION_TIMEOUT"]  # a restarted cluster would first wait that long
        self.follow([local])
        until(
            lambda: re.search(r"(?s)machine seats 1.*(up to date +same.*){5}", self.status()),
            settings.timeout(60),
            self.status,
            pause=0.5,
        )
        self.follow(upgrade[-1:])  # only the new version has the query
        self.stop_local()


class ReadmeBug(GuideCase):
    def exit_code(self, shown, out):
        if "nothing was changed" in shown:
            return 5
        return 1 if "the invariant is broken" in shown else 0

    def ship_three_orders(self):
        commands = ["local --machine shop.so", """call Restock '{"sku":"s1","quantity":9}'"""]
        for order in ("o1", "o2", "o3"):
            request = {"id": order, "customer": "ada", "sku": "s1", "quantity": 1}
            commands += [f"call PlaceOrder '{json.dumps(request)}'", f"call Pay '{json.dumps({'id': order})}'"]
        commands.append("work shipping --count 3 --exec 'printf track-9'")
        self.follow([(f"lockstep {command}", "...") for command in commands])

    def swap_paid_and_shipped(self):
        """The dry run reads the enum from the descriptors, so editing those saves a second build."""
        plugin = pathlib.Path(self.directory, "shop.so")
        data = plugin.read_bytes()
        for name, old, new in ((b"PAID", 2, 3), (b"SHIPPED", 3, 2)):
            self.assertIn(b"%s\x10%c" % (name, old), data)
            data = data.replace(b"%s\x10%c" % (name, old), b"%s\x10%c" % (name, new))
        plugin.unlink()
        plugin.write_bytes(data)

    def test_the_kit_finds_the_race_and_the_upgrade_stops_with_the_lines_shown(self):
        pathlib.Path(self.directory, "examples").symlink_to(settings.SOURCE / "examples")
        *race, (upgrade, plan) = steps("README.md", README_BUG)
        self.follow([(command, f"{shown}...") for command, shown in race])

        # This seed draws an extreme quantity, which the failure does not need.
        plain = '...\n    Restock {"sku":"s1","quantity":3}\n...the invariant is broken...'
        self.follow([("lockstep machine test shop.so examples/shop/shop.txt --seed 1", plain)])

        # The README wraps the longest line, and omits the advice at the end. This build has left its timers behind,
        # which adds a note.
        self.ship_three_orders()
        self.swap_paid_and_shipped()
        self.follow([(upgrade, plan.replace("\n  ", " ").replace("\nlockstep:", "\n...lockstep:") + "...")])
        self.stop_local()

    def test_the_excerpt_is_from_the_shop(self):
        (excerpt,) = code_blocks("README.md", "cpp")
        for line in excerpt.replace("    ...\n", "").splitlines():
            self.assertIn(line, (settings.SOURCE / "examples/shop/shop.cpp").read_text())


class Local(GuideCase):
    def wait_for_output(self, command, shown):
        """For an output that needs time to become true, such as the status of all members."""

        def output():
            return process.run(command.split(), settings.timeout(60), self.environment, self.directory)[1]

        until(
            lambda: blurred(output()) == blurred(shown), settings.timeout(60), lambda: f"{shown}\n{output()}", pause=0.5
        )

    def test_the_guides_show_what_a_cluster_of_kv_does(self):
        (local, shown), *first_steps = steps("docs/local.md")
        started = self.start_local(local)
        self.assertIn(blurred(shown.removesuffix("...\n")), blurred(started))
        for step in first_steps:
            self.wait_for_output(*step)
        self.follow(steps("docs/builtin-commands.md", "kv"))
        pid = int(re.search(r"n3 .* pid (\d+)", started)[1])
        os.kill(pid, signal.SIGSTOP)
        self.wait_for_output(*steps("docs/operate.md", "Checking cluster status")[0])
        os.kill(pid, signal.SIGCONT)
        self.stop_local()

    def test_the_guide_shows_what_happens_at_the_quota(self):
        self.follow(steps("docs/limits.md"))
        self.stop_local()


class Managed(GuideCase):
    document, varying = "docs/managed-machine.md", VARYING_WITH_UPGRADES

    def test_the_code_of_the_guide_compiles(self):
        source = "#include <lockstep/state.h>\n" + "".join(code_blocks(self.document, "c"))
        code, _, errors = process.run(
            [
                "cc",
                "-fsyntax-only",
                "-Wall",
                "-Wextra",
                "-Werror",
                "-Wno-unused-function",
                "-I",
                settings.SOURCE / "sdk/include",
                "-x",
                "c",
                "-",
            ],
            stdin=source.encode(),
        )
        self.assertEqual(code, 0, errors)

    def test_the_guide_shows_what_timers_and_jobs_do(self):
        self.follow(steps("docs/timers-and-jobs.md"))
        self.stop_local()


class Data(GuideCase):
    document = "docs/data.md"

    def test_the_table_in_c_extends_the_template(self):
        self.follow([("lockstep machine new seats", "...")])
        file = pathlib.Path(self.directory, "seats.c")
        export = 'LOCKSTEP_MANAGED("seats", "1",'
        (tables,) = code_blocks(self.document, "c")
        file.write_text(file.read_text().replace(export, f"{tables}{export} .tables = seats_tables,"))

        conversation = '> hold 7 for "ada\n...\n> ? .rows seats\n7  {"id":"7","buyer":"\\"ada"}\n'
        self.follow([("lockstep machine build seats.c", "..."), ("lockstep machine run seats.so", conversation)])


class FindingABug(GuideCase):
    varying = re.compile(VARYING.pattern + r"|\d{4}-[\d-]+T[\d:.]+Z|\b\d{4,}\b")

    def exit_code(self, shown, out):
        return 1 if "the invariant is broken" in shown else 0

    def test_three_commands_lead_from_a_wrong_balance_to_its_line(self):
        copy, build, local, (follow, _), load, query, key, (until_command, at_prompt), (gdb, in_gdb) = steps(
            "docs/finding-a-bug.md"
        )
        self.environment["LOCKSTEP_STORAGE_SNAPSHOT_AFTER"] = (
            "1GiB"  # a backup that lags on a slow host must get no gap
        )
        self.follow([copy, build, local])
        output = pathlib.Path(self.directory, "follow.out")
        backup = process.start(follow.split(), output, self.environment, self.directory)
        self.addCleanup(process.end, backup)
        until(
            lambda: list(pathlib.Path(self.directory).glob("past/*/base-*[0-9]")),
            settings.timeout(60),
            output.read_text,
        )
        self.follow([(f"({load[0]})", load[1]), query])
        backup.terminate()
        self.assertEqual(backup.wait(settings.timeout(60)), 0)
        self.stop_local()
        guilty = re.search(r"(\d+) .* ann to ann", self.follow([key]))[1]
        typed = "\n".join(re.findall(r"(?m)^\(gdb\) (.*)", in_gdb))
        self.follow(
            [
                (until_command.replace("200001", guilty), at_prompt),
                (f"{gdb} <<<'{typed}'", re.sub(r"(?m)^\(gdb\) .*\n", "(gdb) ", in_gdb).replace("(gdb) ...\n", "...")),
            ]
        )


class Backups(GuideCase):
    def try_command(self, command):
        return process.run(command.split(), settings.timeout(90), self.environment, self.directory)

    def run_command(self, command):
        code, out, errors = self.try_command(command)
        self.assertEqual(code, 0, f"{command}: {errors}")
        return out

    def start_command(self, command):
        output = pathlib.Path(self.directory, f"{command.split()[-1]}.out")
        started = process.start(command.split(), output, self.environment, self.directory)
        self.addCleanup(process.end, started)
        return started

    def test_the_guide_undoes_a_deletion_and_the_printed_steps_complete_the_cluster(self):
        (listing, _), (tail, _), (restore, shown) = steps("docs/backups.md", "Restoring")
        self.start_local("lockstep local")
        backup = self.start_command("lockstep backup follow backup")
        self.run_command("lockstep propose put a 1")
        deletion = json.loads(self.run_command("lockstep propose del a -o json"))["position"]

        def has_deletion():
            listed = self.try_command(listing)[1]
            last = re.search(r"to +position (\d+)", listed)
            return last is not None and int(last[1]) >= deletion and listed

        listed = until(has_deletion, settings.timeout(60), "the backup has the deletion", pause=0.2)
        cluster_id = re.search(r"backup/(\w+)", listed)[1]
        tail = re.sub(r"[0-9a-f]{16}", cluster_id, tail).replace("--from 8", f"--from {deletion}")
        self.assertIn("del a", self.run_command(tail))

        process.end(backup)
        self.stop_local()
        for name in ("n1", "n2", "n3"):
            pathlib.Path(self.directory, "lockstep-data", name).rename(pathlib.Path(self.directory, f"{name}-old"))

        printed = self.run_command(restore.replace("--before 8", f"--before {deletion}"))
        self.assertEqual(blurred(printed), blurred(shown))

        for line in printed.partition("next, in this order:\n")[2].splitlines():
            command = line.partition("#")[0]
            if "lockstep serve" in command:
                self.start_command(command)
                until(lambda: self.try_command("lockstep status")[0] == 0, settings.timeout(60), "n1 leads")
            else:
                self.run_command(command)

        self.assertEqual(self.run_command("lockstep query get a"), "1\n")


class Plain(GuideCase):
    document, varying = "docs/plain-machine.md", VARYING_WITH_UPGRADES

    def test_the_guide_shows_what_a_plain_machine_does(self):
        self.follow(steps(self.document))

        # The template can be upgraded, and a snapshot that lacks a field is found.
        lossy = "sed 's/machine, sizeof(struct state))/machine, 8)/' total.c > lossy.c"
        self.follow(
            [
                ("lockstep local --machine total.so", "..."),
                ("lockstep propose add 5", "5"),
                ("""sed -i 's/version = "1"/version = "2"/' total.c && lockstep machine build total.c""", "..."),
                ("lockstep machine upgrade total.so", "total 2 ... starts on ..."),
                (f"{lossy} && lockstep machine build lossy.c", "..."),
                ("lockstep machine test lossy.so total.txt", "...\nFAILED  snapshots: ...loses a part of the state..."),
            ]
        )
        self.stop_local()
        for quoted in code_blocks(self.document, "c"):
            self.assertIn(quoted, pathlib.Path(self.directory, "total.c").read_text())

    def test_a_lease_ends_unless_it_is_renewed_or_the_cluster_was_down(self):
        pathlib.Path(self.directory, "leases.cpp").write_text(LEASES_TEST)
        includes = '-I"$TREE/sdk/include" -I"$TREE/examples/leases"'
        self.follow([(f"c++ -std=c++20 -Wall -Werror {includes} leases.cpp -o leases && ./leases", "")])


class Service(GuideCase):
    document, varying = "docs/service.md", re.compile(r"\([0-9a-f]{12}\)|index=\d+")
    left_out = ("grpcurl",)

    def test_the_guide_shows_what_a_service_does(self):
        guide = self.with_own_ports(step for step in steps(self.document) if not step[0].startswith(self.left_out))
        stream = next(i for i, (command, _) in enumerate(guide) if "/Follow" in command)
        (command, shown), output = guide[stream], pathlib.Path(self.directory, "stream.out")
        self.follow(guide[:stream])
        curl = process.start(["bash", "-c", command], output)
        self.addCleanup(process.end, curl)
        until(output.read_text, settings.timeout(30), "the stream's first line")
        self.follow(guide[stream + 1 : stream + 2])
        until(lambda: output.read_text() == shown, settings.timeout(30), output.read_text)
        self.follow(steps("docs/service-reference.md"))

        # An upgrade ends the stream.
        self.follow(
            [
                ("sed -i '/Bank.Balance/d' bank.c", ""),
                ("make", "..."),
                ("lockstep machine upgrade bank.so", "...lacks methods of its .proto file (Balance)..."),
            ]
        )
        curl.wait(settings.timeout(30))
        self.assertIn('"grpc_code":14', output.read_text())
        self.stop_local()


class ServiceWithGrpcurl(Service):
    """For `./dev test long tools`."""

    left_out = ()

    def setUp(self):
        super().setUp()
        self.environment["PATH"] += f":{conda.program('grpcurl').parent}"


if __name__ == "__main__":
    main()
