# SPDX-License-Identifier: Apache-2.0
"""extensions/entities/examples/tickets, started by its demo.js, with two visitors in Chromium.

At full length, leaves screenshots in build/screenshots.
"""

import contextlib
import json
import os
import pathlib
import re
import signal
import subprocess
import urllib.error
import urllib.request
from concurrent import futures

from harness import node, ports, process, settings
from harness.browser import Browser
from harness.browser_network import BrowserNetwork
from harness.case import Case, main
from harness.cluster import STEADY_SECONDS
from harness.waiting import until

SCREENSHOTS = settings.BUILD / "screenshots"
SEATS = [f"{row}{number}" for row in "ABCDE" for number in range(1, 13)]
LAST = "C7"


class Tickets(Case):
    def setUp(self):
        super().setUp()
        self.base, self.output, self.temporary = (
            ports.free_base(),
            pathlib.Path(self.directory, "out"),
            pathlib.Path(self.directory, "tmp"),
        )
        self.temporary.mkdir()
        environment = {
            "PATH": f"{settings.PROGRAM.parent}:{os.environ['PATH']}",
            "PORT": "0",
            "TMPDIR": str(self.temporary),
            # Every election restarts the lease of a job that never reached its worker, so stalls must cause none.
            "LOCKSTEP_RAFT_ELECTION_TIMEOUT": f"{STEADY_SECONDS}s",
            "LOCKSTEP_TESTING_HEARTBEAT": "60ms",
        }
        command = [
            "setpriv",
            "--pdeathsig",
            "TERM",
            "node",
            node.program("extensions/entities/examples/tickets") / "demo.js",
            "--port",
            str(self.base),
        ]
        with open(self.output, "wb") as output:
            self.demo = self.enterContext(
                subprocess.Popen(
                    command,
                    stdin=subprocess.PIPE,
                    stdout=output,
                    stderr=subprocess.STDOUT,
                    bufsize=0,
                    env=process.clean_environment(environment),
                )
            )
        self.addCleanup(self.demo.terminate)
        self.browser, self.visitor = Browser(), None
        self.addCleanup(self.browser.close)
        self.url = self.printed(r"The shop is open: (\S+)\n")

    def printed(self, pattern):
        return until(lambda: re.search(pattern, self.output.read_text()), settings.timeout(120), self.output.read_text)[
            1
        ]

    def run_lockstep(self, *words, stdin=b""):
        to = ",".join(f"127.0.0.1:{self.base + number}" for number in range(3))
        return process.run(
            [settings.PROGRAM, *words, "--to", to, "--timeout", "60s"], settings.timeout(90), stdin=stdin
        )

    def lockstep(self, *words, stdin=b""):
        code, out, err = self.run_lockstep(*words, stdin=stdin)
        self.assertEqual(code, 0, err)
        return out

    def post(self, path, body):
        """Return the status and the body. Like the page, repeats the request with its key."""
        request = urllib.request.Request(
            f"{self.url}carts/{path}", body.encode(), {"idempotency-key": os.urandom(8).hex()}
        )
        while True:
            try:
                with urllib.request.urlopen(request, timeout=settings.timeout(60)) as response:
                    return response.status, json.load(response)
            except urllib.error.HTTPError as error:
                if error.code < 503:
                    return error.code, json.load(error)

    def buy(self, seats):
        for seat in (*seats, seats[0]):  # asking again for one's own seat is no error
            self.assertEqual(self.post(f"{seats[0]}/reserve", json.dumps({"seat": seat}))[0], 200)
        self.assertEqual(self.post(f"{seats[0]}/pay", '{"card":"4242424242424242"}')[0], 200)

    def be(self, visitor):
        self.browser.do("switchTab", self.visitor, visitor)
        self.visitor = visitor

    def see(self, selector, pattern, screenshot=None):
        def text():
            return " | ".join(self.browser.do("texts", selector))

        found = until(
            lambda: re.search(pattern, text()),
            settings.timeout(60),
            lambda: f"{text()}\n{self.output.read_text()}",
            pause=0.2,
        )
        if screenshot:
            SCREENSHOTS.mkdir(exist_ok=True)
            self.browser.do("layOut", settings.FULL and str(SCREENSHOTS / f"tickets-{screenshot}"))
        return found[0]

    def sell_all_seats_but_the_last(self):
        others = [seat for seat in SEATS if seat != LAST]
        stock = "".join(
            f'ticket/{seat} stock {{"cents":6400,"hold_seconds":3600}}\n' for seat in SEATS
        )  # a slow host loses no reservation
        self.lockstep("propose", "-", stdin=stock.encode())
        with futures.ThreadPoolExecutor(15) as pool:
            list(pool.map(self.buy, (others[at : at + 4] for at in range(0, len(others), 4))))
        for visitor in ("ada", "bob"):
            self.be(visitor)
            self.browser.do("open", self.url)
            self.see("#left", "^1 of 60 ")

    def race_while_the_leader_dies(self):
        """Returns the winner. The leader hangs until both visitors have asked, so it dies with their requests."""
        leader, pid = self.printed(r"and (n\d) is the leader"), int(self.printed(r"kill -9 (\d+)"))
        until(
            lambda: "already the leader" in self.run_lockstep("leader", "transfer", leader)[2],
            settings.timeout(60),
            f"{leader} still leads",
        )
        self.see("#nodes .leader", leader)
        os.kill(pid, signal.SIGSTOP)
        for visitor in ("ada", "bob"):
            self.be(visitor)
            self.browser.do("doubleClick", f"#{LAST}")
        os.kill(pid, signal.SIGKILL)
        self.printed(f"({leader}) is dead")
        told = {}
        for visitor in ("ada", "bob"):
            self.be(visitor)
            told[self.see("#note.good, #note.bad", ".+", f"race-{visitor}")] = visitor
        won = f"Seat {LAST} is reserved for you."
        self.assertCountEqual(told, [won, f"You did not get {LAST}: somebody else has this seat."])
        return told[won]

    def pay_with_the_second_card(self):
        self.see("#clock", r"^\d+ s$")
        for card, note in (
            ("4000 0000 0000 0002", "You have not paid: the bank has declined this card"),
            ("4242 4242 4242 4242", "Thank you"),
        ):
            self.see("#cart:enabled #pay", "Pay €64.00")
            self.browser.do("fill", "#card", card)
            self.browser.do("doubleClick", "#pay")
            self.see("#note", note)
        self.see("#tickets", rf"^{LAST} printed with token \d+$", "paid")

    def let_a_reservation_expire(self):
        self.lockstep("ask", "ticket/F6", "stock", "cents=100", "hold_seconds=1")
        self.see("#seats .free", "^F6$")
        self.browser.do("click", "#F6")
        self.see("#note", "Your reservation has expired")
        self.see("#seats .free", "^F6$", "expired")

    def check_the_books(self):
        def sold():
            tickets = [
                json.loads(line)
                for line in self.lockstep("list", "ticket", "--phase", "sold", "-o", "json").splitlines()
            ]
            return all(ticket["fields"]["token"] for ticket in tickets) and tickets

        tickets = until(sold, settings.timeout(120), "all tickets are printed")
        self.assertEqual(
            len({ticket["fields"]["token"] for ticket in tickets}),
            len(SEATS),
            "each holder of the lock has its own token",
        )
        self.assertEqual(self.lockstep("dead-letters", "-o", "json"), "")

    def check_the_fence(self):
        def acquire():
            return int(re.search(r"token=(\d+)", self.lockstep("ask", "lock/other", "acquire"))[1])

        first = acquire()
        self.run_lockstep("ask", "lock/other", "release", f"token={first}")
        second = acquire()
        self.assertEqual(self.run_lockstep("ask", "lock/other", "release", f"token={first}")[0], 5)
        late = f"import {{ printer }} from './outside.js'; await printer.print({second}); await printer.print({first});"
        errors = process.run(
            ["node", "--input-type=module", "-e", late], directory=node.program("extensions/entities/examples/tickets")
        )[2]
        self.assertIn(f"has seen the token {second}, and refuses {first}", errors)

    def charges(self):
        return re.findall(r"The bank has charged (\S+) as payment (\d+)", self.output.read_text())

    def reserve(self, seat):
        self.browser.do("click", f"#{seat}")
        self.see("#note.good", f"Seat {seat} is reserved")

    def pay_while_all_responses_are_lost(self, network):
        self.reserve("C1")
        self.see("#pay", "Pay €64.00")
        network.drop(b"HTTP/")
        self.browser.do("activate", "#pay")
        payment = self.printed(r"as payment (\d+)")
        until(lambda: "C1" in self.lockstep("list", "ticket", "--phase", "sold"), settings.timeout(60), "C1 is sold")
        network.restore()

        for _ in ("after the outage", "after a reload"):
            self.see("#tickets", "^C1 ")
            self.see("#cart[hidden] #pay", "Pay €0.00")
            self.see("#note.good", f"^Thank you. Your payment has the number {payment}.$", "receipt")
            self.browser.do("reload")

    def pay_for_an_outdated_cart(self, network):
        self.see("#left", "^59 of 60 ")
        self.reserve("C2")
        self.see("#pay", "Pay €64.00")
        network.drop(b"GET /events")
        self.see("#offline:not([hidden])", "Reconnecting")
        self.reserve("A1")
        self.browser.do("activate", "#pay")
        self.see("#note.bad", "You have not paid: your cart has changed", "outdated")
        network.restore()
        self.see("#pay", "Pay €153.00")

    def pay_without_a_stream(self, network):
        network.drop(b"GET /events")
        self.see("#offline:not([hidden])", "Reconnecting")
        self.browser.do("activate", "#pay")
        self.see("#note.good", "Thank you")
        self.see("#cart[hidden] #pay", "Pay €0.00")
        network.restore()
        self.see("#tickets", "^A1 ")
        self.see("#note.good", "Thank you")

    def reserve_while_the_stream_is_silent(self, network):
        network.silence_streams()
        self.reserve("C3")
        self.see("#cart:not([hidden]) #pay", "Pay €64.00")

    def test_the_bank_charges_what_the_page_has_shown_while_connections_drop(self):
        stock = "".join(
            f'ticket/{seat} stock {{"cents":{cents},"hold_seconds":3600}}\n'
            for seat, cents in (("C1", 6400), ("C2", 6400), ("C3", 6400), ("A1", 8900))
        )  # a slow host loses no reservation
        self.lockstep("propose", "-", stdin=stock.encode())
        network = self.enterContext(contextlib.closing(BrowserNetwork(self.url)))

        for tab in range(7):  # more tabs than a browser has connections to one host
            self.be(tab)
            self.browser.do("open", f"{network.url}?utm={tab}")
            self.see("#left", "^60 of 60 ")

        self.pay_while_all_responses_are_lost(network)
        self.pay_for_an_outdated_cart(network)
        self.pay_without_a_stream(network)
        self.reserve_while_the_stream_is_silent(network)

        amounts, payments = zip(*self.charges())
        self.assertEqual(amounts, ("€64.00", "€153.00"))
        self.see("#receipt", payments[-1])

        self.be(0)
        self.see("#left", "^56 of 60 ")
        self.assertEqual(self.browser.do("texts", "#seats .mine"), [])

    def test_one_of_two_visitors_gets_the_last_ticket_while_the_leader_is_killed(self):
        self.sell_all_seats_but_the_last()
        self.be(self.race_while_the_leader_dies())
        self.pay_with_the_second_card()
        self.let_a_reservation_expire()
        self.check_the_books()
        self.check_the_fence()
        for body, status in (
            ("{", 400),
            ("null", 400),
            (" " * 2000, 400),
            ('{"seat":7}', 409),
            ('{"seat":"Z9"}', 409),
            ('{"seat":"\\udc80"}', 409),
            ('{"__proto__":{"seat":"F6"}}', 409),
            ('{"seat":1e999}', 400),
            ("[" * 500 + "]" * 500, 400),
        ):
            self.assertEqual(self.post("eve/reserve", body)[0], status, body)
        self.assertEqual(self.post("eve/charged", "{}")[0], 404)

        until(
            lambda: self.output.read_text().count("is dead") > 1 or not self.demo.stdin.write(b"\n"),
            settings.timeout(60),
            "Enter kills the leader",
            pause=0.5,
        )
        self.demo.send_signal(signal.SIGINT)
        self.assertEqual(self.demo.wait(settings.timeout(90)), 0, self.output.read_text())
        self.assertEqual(list(self.temporary.iterdir()), [])


if __name__ == "__main__":
    main()
