# SPDX-License-Identifier: Apache-2.0
"""The extended suite `upgrade`: the last release is upgraded under an overload, while it builds an index.

The stubs with their channel files, and the libraries, are those of the last release. The plugin is of level 600, whose
build of an index can be held. After every restart, each client repeats keys from every earlier step, and must get their
first replies. The libraries have certificates, because the id of a key depends on its client's name."""

import json
import random
import re
import shlex
import shutil
import signal
import subprocess
import threading
from concurrent import futures

from harness import accounts, bank, process, programs
from harness.case import main, say
from harness.cluster import until
from test_upgrade import LONG_SECONDS, Procedure

ROWS = 8000
DUPLICATES = range(400, ROWS, 400)  # more than there are restarts
STEP_COST = 40  # 20 rows in each tick, so that the build is still running when a node stops
CENTS = 5  # of each deposit
PAUSE_SECONDS = 0.2


class Depositor:
    """A client that knows the balances of its own accounts. It deposits from a thread until finish()."""

    def __init__(self, name, program, rows, seed):
        self.name, self.program, self.rows, self.random = name, program, rows, random.Random(seed)
        self.replies = {}  # by line of input
        self.kept_lines = []  # a key of each kind, from each step
        self.lock, self.stopping = threading.Lock(), threading.Event()
        self.thread = futures.ThreadPoolExecutor(1).submit(self.keep_depositing)

    def send(self, line):
        """A client gives up after 30 s. The call is then repeated with its key, as the guides say."""

        def reply():
            answer = self.program(line).strip()
            if not re.match(r"(?i)Outcome_?Unknown|Not_?Applied|Unavailable", answer):
                return answer

            say(f"{self.name}: {line}: {answer}")

        return until(reply, LONG_SECONDS, f"{self.name} gets a reply to {line}")

    def deposit(self, key):
        row = self.random.choice(self.rows)
        row["cents"] += CENTS

        line = f"{row['name']} {key}"
        self.replies[line] = f"{row['name']} has {row['cents']} cents"
        self.check(line)
        return line

    def check(self, line):
        reply = self.send(line)
        assert reply == self.replies[line], f"{self.name}: {line} must get {self.replies[line]!r}, but got {reply!r}"

    def keep_depositing(self):
        while not self.stopping.wait(PAUSE_SECONDS):
            with self.lock:
                self.deposit(self.random.choice(accounts.new_keys()))
                self.check(self.random.choice(list(self.replies)))

    def pass_step(self):
        """Repeat one key of each earlier step, taking its kinds in turn, and keep new ones."""
        with self.lock:
            if self.thread.done():
                self.thread.result()

            for lines in self.kept_lines:
                self.check(lines[len(self.kept_lines) % len(lines)])
            self.kept_lines.append([self.deposit(key) for key in accounts.new_keys()])

    def finish(self):
        self.stopping.set()
        self.thread.result(LONG_SECONDS)
        for line in self.replies:
            self.check(line)


class Overload(Procedure):
    items = ROWS
    listing = ("list", "account", "--count", "1"), accounts.name_of(0)

    def call(self, method, request):
        return json.loads(self.ask("call", method, json.dumps(request)))

    def deploy(self, plugin, *flags, program=None):
        self.ask("machine", "upgrade", plugin, *flags, *self.admin.flags(), program=program)

    def backfills(self):
        return self.clusters[0].leader().overview().application.backfills

    # ---- the clients ----

    def prepare_clients(self):
        """Return the commands of the libraries."""
        self.project = shutil.copytree(self.old.source / "examples/service", self.folder / "clients")
        shutil.copytree(accounts.SOURCES, self.project, dirs_exist_ok=True)
        modules = self.project / "node_modules"
        modules.mkdir()
        (modules / "lockstep-client").symlink_to(self.old.node_package())
        (modules / "@grpc").symlink_to(self.old.node_package() / "node_modules/@grpc")
        for language in bank.STUBS:
            bank.build_stub(self.project, language)

        with programs.alone():
            programs.run("ninja", "-C", self.old.build, "clients/c/liblockstep-client.so.1")
        found = ("env", f"PKG_CONFIG_PATH={self.old.build}/meson-uninstalled", "pkg-config", "--cflags", "--libs")
        flags = shlex.split(programs.run(*found, "lockstep-client"))
        programs.run("cc", "deposit.c", *flags, "-o", "deposit", directory=self.project)
        return {"C": ["./deposit"], "Python": [*self.old.python, "deposit.py"], "Node.js": ["node", "deposit.mjs"]}

    def start_clients(self, libraries, identities):
        endpoints = self.reach()[1]
        clients = {f"{language} stub": bank.start_stub(self.project, language, endpoints) for language in bank.STUBS}
        for (language, command), identity in zip(libraries.items(), identities):
            variables = identity.environment()
            clients[f"{language} library"] = bank.Program(
                *command, endpoints, directory=self.project, variables=variables
            )

        # A deposit to one of two duplicates would repair them.
        rows = [row for number, row in enumerate(self.rows.values()) if not {number, number + 1} & {*DUPLICATES}]
        rows.remove(self.rows["slow"])
        self.depositors = []
        for number, (name, program) in enumerate(clients.items()):
            depositor = Depositor(name, self.enterContext(program), rows[number :: len(clients)], self.seed())
            self.addCleanup(depositor.stopping.set)
            self.depositors.append(depositor)

        command = process.dies_with_us([*self.old.python, "flood.py", endpoints])
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self.flood = subprocess.Popen(command, cwd=self.project, env=process.clean_environment(), **pipes)
        self.addCleanup(process.end, self.flood)

    def finish_clients(self):
        self.rows["calm"] = {"name": "calm", "cents": 0, "owner": "calm"}
        self.call("Put", {"accounts": [self.rows["calm"]]})

        applied, _ = self.flood.communicate(timeout=LONG_SECONDS)
        self.assertEqual(self.flood.returncode, 0)
        self.rows["slow"]["cents"] = int(applied)

        with futures.ThreadPoolExecutor() as pool:
            list(pool.map(Depositor.finish, self.depositors))

    def wait_for_overload(self):
        def rejected():
            self.assertIsNone(self.flood.poll(), "the flood has ended")
            return sum(node.metric("client_calls_rejected_total") for node in self.nodes())

        before = rejected()
        until(lambda: rejected() > before, LONG_SECONDS, "the cluster is overloaded")

    def goes_on(self):
        """Every client is served, while the flood is rejected."""
        with futures.ThreadPoolExecutor(len(self.depositors)) as pool:
            list(pool.map(Depositor.pass_step, self.depositors))
        self.wait_for_overload()

    def wait_until_healthy(self):
        """A restarted replica is no faster than the leader's, so it keeps its lag for as long as the overload lasts.
        The clients must be served meanwhile. Then the load is lowered until it is ready, as `status` advises."""
        self.goes_on()

        self.flood.send_signal(signal.SIGSTOP)
        for node in self.nodes():
            until(lambda node=node: node.cluster.check_alive() or node.readyz()[0] == 200, LONG_SECONDS, node.tail)
        self.wait_for_versions()

        self.flood.send_signal(signal.SIGCONT)
        self.wait_for_overload()

    # ---- the index ----

    def continue_build(self):
        """Repair the duplicate at which the build has stopped. It then runs up to the next one."""
        name = accounts.name_of(self.duplicates.pop(0))
        until(lambda: name in self.ask("dead-letters"), LONG_SECONDS, f"the build reaches {name}", pause=0.5)

        self.call("Put", {"accounts": [accounts.repair(self.rows[name])]})
        self.ask("dead-letters", "--again", "all")

    def install(self, node, program):
        self.continue_build()
        super().install(node, program)

    def finish_build(self):
        self.step("finish the index")
        later_rows = [self.rows[accounts.name_of(number)] for number in self.duplicates[1:]]
        self.call("Put", {"accounts": [accounts.repair(row) for row in later_rows]})

        self.continue_build()
        until(lambda: not self.backfills(), LONG_SECONDS, "the index is complete", pause=0.5)

    def listed(self, order):
        return accounts.parsed(self.call("List", {"order": order})["accounts"])

    def check_owner_index(self):
        """The balances are changing, but each row must be found once, at its place."""
        names = [row["name"] for row in self.listed("owner")]
        self.assertTrue(names == [row["name"] for row in accounts.in_order(self.rows, "owner")])

    # ---- the test ----

    def build(self, program, has_owner_index, step_cost=0):
        folder = self.folder / f"plugin-{program.facts['version']}-{has_owner_index}"
        return accounts.build(program, folder, "accounts.c", has_owner_index, step_cost)

    def start_with_unfinished_index(self):
        libraries = self.prepare_clients()
        builder = programs.of_commit(programs.FORMAT_COMMITS[600])
        cluster = self.cluster(machine=str(self.build(builder, has_owner_index=False)))
        cluster.machine_may_fail = False
        self.admin = cluster.secure(clients="accept")
        identities = [cluster.grant(f"library-{number}", ["read", "write"]) for number in range(len(libraries))]
        cluster.start().ready()

        self.rows, self.duplicates = accounts.rows_with_duplicates(ROWS, DUPLICATES), list(DUPLICATES)
        self.rows["slow"] = {"name": "slow", "cents": 0, "owner": "slow"}
        rows = list(self.rows.values())
        for first in range(0, len(rows), 500):
            self.call("Put", {"accounts": rows[first : first + 500]})

        indexed = self.build(builder, has_owner_index=True, step_cost=STEP_COST)
        self.deploy(indexed, "--detach", "--confirm", cluster.name)
        self.start_clients(libraries, identities)
        self.goes_on()

    def test_keys_count_once_and_the_index_is_right(self):
        rebuilt_plugins = [self.build(self.new, has_owner_index) for has_owner_index in (False, True)]
        self.start_with_unfinished_index()

        self.forward_back_and_forward()
        self.continue_build()
        self.finalize()
        self.finish_build()
        self.check_owner_index()

        # While the new runtime builds the unique index again, the old clients are told to wait and retry.
        for plugin in rebuilt_plugins:
            self.step("deploy a rebuilt plugin")
            self.deploy(plugin, "--confirm", self.clusters[0].name, program=self.new)
            self.goes_on()
        self.crash(*self.nodes())
        self.wait_until_healthy()

        self.finish_clients()
        for order in ("name", "cents", "owner"):
            self.assertTrue(self.listed(order) == accounts.in_order(self.rows, order), f"the rows by {order}")
        self.check_replicas()
        self.step(f"{sum(len(client.replies) for client in self.depositors)} keys were applied once")


if __name__ == "__main__":
    main()
