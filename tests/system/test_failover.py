# SPDX-License-Identifier: Apache-2.0
"""Takes every shipped client library and stub through the failures of a node: killed, isolated, and silent.

All clients share one cluster and each fault. Each client deposits into its own account, one deposit at a time, so a
lost or repeated deposit shows in the next balance. The stubs are the programs of examples/service. Only the full length
has those that need a compiler, and the faults of a follower.
"""

import itertools
import threading
import time
from concurrent import futures

from harness import bank, network, node, process, settings
from harness.case import Case, main, say
from harness.clients import SECONDS, start_drivers
from harness.waiting import until

CENTS = 5  # of each deposit
DEPOSITS = 12  # enough for a round-robin channel to try every node several times
PAUSE_SECONDS = 0.05

# gRPC for Node.js, and Debian's for Java, cannot check health.
STUBS_WITH_HEALTH_CHECKS = ("Python stub", "Go stub", "C++ stub")

# The libraries send plain commands. This handler lets the bank take an account's name as a deposit.
APPLY = f"""
static int account_apply(struct lockstep_state *state, struct lockstep_bytes command)
{{
    const ProtobufCBinaryData name = {{command.count, (uint8_t *)command.at}};
    const int64_t cents = account_read(state, name).cents + {CENTS};

    lockstep_put(state, account_key(state, name), lockstep_format(state, "%" PRId64, cents));
    return lockstep_printf(state, "%" PRId64, cents);
}}

LOCKSTEP_MANAGED("bank", "1", .service = &service, .apply = account_apply);
"""


class Depositor:
    """One client. `send` takes the name of an account, and returns a text with the new balance."""

    def __init__(self, name, account, send):
        self.name, self.account, self.send = name, account, send
        self.count = 0
        self.longest_seconds = 0

    def deposit(self):
        began = time.monotonic()
        reply = self.send(self.account)
        self.longest_seconds = max(self.longest_seconds, time.monotonic() - began)

        expected = (self.count + 1) * CENTS
        assert reply.strip() in (str(expected), f"{self.account} has {expected} cents"), (
            f"{self.name}: the balance must be {expected}, but the reply is {reply!r}"
        )
        self.count += 1

    def deposit_until(self, is_stopped):
        while not is_stopped.wait(PAUSE_SECONDS):
            self.deposit()


class Failover(Case):
    def setUp(self):
        super().setUp()
        self.folder = bank.copy(self.directory)

        source = self.folder / "bank.c"
        source.write_text(source.read_text().partition("LOCKSTEP_MANAGED(")[0] + APPLY)
        bank.shell(self.folder, f"make LOCKSTEP={settings.PROGRAM}")

        self.network = network.Network(["n1", "n2", "n3"])
        self.addCleanup(self.network.close)
        sections = {"transport": {"shared_memory": "off"}}
        self.nodes = self.cluster(machine=str(self.folder / "bank.so"), network=self.network, sections=sections)
        self.nodes.machine_may_fail = False
        self.nodes.start().ready()
        self.endpoints = self.nodes.endpoints()

    # ---- the clients ----

    def start_library(self, driver):
        client = driver.open(self.endpoints)
        return lambda account: client.propose(command=account)["reply"]

    def propose_once(self, account):
        command = [settings.PROGRAM, "propose", account, "--to", ",".join(self.endpoints), "--timeout", f"{SECONDS}s"]
        _, out, errors = process.run(command, 2 * SECONDS)
        return out or errors

    def start_clients(self):
        endpoints = ",".join(self.endpoints)
        languages = ("python", "node", *(["asyncio"] if settings.FULL else []))
        senders = {
            "C library": self.enterContext(bank.Program(settings.PROPOSE_LINES, endpoints)),
            "lockstep propose": self.propose_once,
            "lockstep propose -": self.enterContext(
                bank.Program(settings.PROGRAM, "propose", "-", "--to", endpoints, "--timeout", f"{SECONDS}s")
            ),
        }
        for driver in start_drivers(self.addCleanup, languages=languages):
            senders[f"{driver.language} library"] = self.start_library(driver)
        for language in bank.STUBS:
            senders[f"{language} stub"] = self.enterContext(bank.start_stub(self.folder, language, endpoints))

        return [Depositor(name, f"account{i}", send) for i, (name, send) in enumerate(senders.items())]

    # ---- the faults ----

    def silence(self, victim):
        """Lose the replies first, so that the clients must retry calls that were applied."""
        self.network.drop_replies(victim.name)
        time.sleep(5 * PAUSE_SECONDS)
        self.network.silence(victim.name)

    def faults(self):
        """Return the functions that begin and end each fault."""
        faults = {
            "killed": (lambda victim: victim.kill(), lambda victim: victim.start()),
            "isolated": (lambda victim: self.network.isolate(victim.name), lambda _: self.network.heal()),
            "silent": (self.silence, lambda _: self.network.heal()),
        }
        if settings.FULL:  # the kernel of a frozen node still acknowledges every packet
            faults["frozen"] = (lambda victim: victim.pause(), lambda victim: victim.resume())
        return faults

    def deposit_through(self, clients, begin_fault):
        """Begin the fault while all clients make calls, and return once each has completed further calls."""

        def wait_for_deposits(count):
            goals = [client.count + count for client in clients]

            def late_clients():
                for worker in workers:
                    if worker.done():
                        worker.result()
                return [client.name for client, goal in zip(clients, goals) if client.count < goal]

            until(lambda: not late_clients(), SECONDS, lambda: f"deposits of {late_clients()}")

        is_stopped = threading.Event()
        pool = futures.ThreadPoolExecutor(len(clients))
        workers = [pool.submit(client.deposit_until, is_stopped) for client in clients]
        try:
            wait_for_deposits(DEPOSITS // 2)
            for client in clients:
                client.longest_seconds = 0

            begin_fault()
            wait_for_deposits(DEPOSITS)
        finally:
            is_stopped.set()

        for worker in workers:
            worker.result(SECONDS)

    def wait_until_stubs_use(self, victim, stubs, is_used):
        """Deposit with each stub until a whole round over the nodes includes this one, or leaves it out."""

        def calls_at_victim():
            return sum(value for name, value in victim.metrics().items() if name.startswith("method_calls_total"))

        def reaches_victim(stub):
            before = calls_at_victim()
            for _ in self.nodes.nodes:
                stub.deposit()
            return calls_at_victim() > before

        for stub in stubs:
            what = f"the {stub.name} {'uses' if is_used else 'avoids'} {victim.name}"
            until(lambda: reaches_victim(stub) == is_used, SECONDS, what, pause=0.25)

    def wait_until_stubs_disconnect(self, victim, stubs):
        for stub in stubs:
            until(lambda: not stub.send.is_connected_to(victim.host), SECONDS, f"the {stub.name} leaves {victim.name}")

    def test_calls_continue_and_each_is_applied_once_when_a_node_fails(self):
        clients = self.start_clients()
        stubs = [client for client in clients if client.name.endswith(" stub")]
        checking_stubs = [stub for stub in stubs if stub.name in STUBS_WITH_HEALTH_CHECKS]
        roles = ["leader", "follower"] if settings.FULL else ["leader"]

        for role, (fault, (begin, end)) in itertools.product(roles, self.faults().items()):
            # The libraries use the leader, and the stubs use all nodes. A new process dials the first endpoint first.
            leader = self.nodes.ready()
            victim = leader if role == "leader" else self.nodes.followers(leader)[0]
            self.endpoints.sort(key=lambda endpoint: endpoint != victim.client_endpoint)
            self.wait_until_stubs_use(victim, stubs, True)

            self.deposit_through(clients, lambda: begin(victim))
            times = ", ".join(f"{client.name} {client.longest_seconds:.1f} s" for client in clients)
            say(f"{role} {fault}; the longest call: {times}")

            # Retries alone would also complete the calls, but only after a delay at the isolated node.
            if fault == "isolated":
                self.wait_until_stubs_use(victim, checking_stubs, False)

            # Without keepalive, calls would keep going to the dead connection, and wait for their timeout.
            if fault == "silent":
                self.wait_until_stubs_disconnect(victim, stubs)
            end(victim)

        # A copy of a command that the failed node still held must not be applied after its return.
        self.nodes.ready()
        for client in clients:
            client.deposit()


if __name__ == "__main__":
    node.driver()  # before the network is gone, because this may download packages
    network.enter()
    main()
