# SPDX-License-Identifier: Apache-2.0
"""extensions/typescript/examples/rooms, started by its demo.ts, with two visitors in Chromium and a crowd.

At full length, leaves screenshots in build/screenshots.
"""

import collections
import contextlib
import datetime
import itertools
import json
import os
import pathlib
import random
import re
import shutil
import signal
import subprocess
import threading
import urllib.error
import urllib.request
from concurrent import futures

from harness import ports, process, settings, typescript
from harness.browser import Browser
from harness.browser_network import BrowserNetwork
from harness.case import Case, main, say
from harness.waiting import until

SCREENSHOTS = settings.BUILD / "screenshots"
KILLS = settings.by_length(1, 2, 10)


class Rooms(Case):
    def setUp(self):
        super().setUp()
        self.project = shutil.copytree(
            settings.SOURCE / "extensions/typescript/examples/rooms", pathlib.Path(self.directory, "rooms")
        )
        typescript.npm_install(self.project)

    def start_demo(self):
        self.base, self.output = ports.free_base(), pathlib.Path(self.directory, "out")
        environment = {"PATH": f"{settings.PROGRAM.parent}:{os.environ['PATH']}", "PORT": "0", "TMPDIR": self.directory}
        command = ["setpriv", "--pdeathsig", "TERM", "node", "--import", "tsx", "demo.ts", "--port", str(self.base)]
        with open(self.output, "wb") as output:
            self.demo = self.enterContext(
                subprocess.Popen(
                    command,
                    stdin=subprocess.PIPE,
                    stdout=output,
                    stderr=subprocess.STDOUT,
                    bufsize=0,
                    cwd=self.project,
                    env=process.clean_environment(environment),
                )
            )
        self.addCleanup(self.demo.terminate)
        self.url = self.wait(lambda: re.search(r"Book a room: (\S+)\n", self.output.read_text()))[1]

    def wait(self, condition, pause=0.2):
        return until(condition, settings.timeout(120), lambda: self.output.read_text()[-3000:], pause=pause)

    def kill_the_leader(self):
        count = self.output.read_text().count("is dead")
        self.wait(lambda: self.output.read_text().count("is dead") > count or not self.demo.stdin.write(b"\n"), pause=1)
        self.wait(lambda: self.output.read_text().count("is back") > count)

    def post(self, argument):
        """Return the status and the body. Like the page, repeats the request with its key."""
        request = urllib.request.Request(
            f"{self.url}book", json.dumps(argument).encode(), {"idempotency-key": os.urandom(8).hex()}
        )
        while True:
            try:
                with urllib.request.urlopen(request, timeout=settings.timeout(60)) as response:
                    return response.status, json.load(response)
            except urllib.error.HTTPError as error:
                if error.code < 500:
                    return error.code, json.load(error)

    def stored_bookings(self):
        to = ",".join(f"127.0.0.1:{self.base + number}" for number in range(3))
        code, out, errors = process.run(
            [settings.PROGRAM, "state", "list", "bookings ", "--to", to, "--timeout", "60s"], settings.timeout(90)
        )
        self.assertEqual(code, 0, errors)
        return [json.loads(json.loads(line.partition('" ')[2])) for line in out.splitlines()]

    def test_the_types_and_unit_tests_of_the_service_pass(self):
        code, out, errors = process.run(
            ["npm", "test"], settings.timeout(120), {"LOCKSTEP": str(settings.PROGRAM)}, self.project
        )
        self.assertEqual(code, 0, out + errors)
        self.assertNotIn("runs in V8", out + errors)

    def visit(self):
        browser = Browser()
        self.addCleanup(browser.close)

        def see(selector, pattern):
            until(
                lambda: re.search(pattern, " | ".join(browser.do("texts", selector))),
                settings.timeout(60),
                lambda: f"{pattern} in {browser.do('texts', 'body')}",
                pause=0.2,
            )

        def book(start, weeks):
            browser.do("fill", "#from", start)
            browser.do("fill", "#weeks", weeks)
            browser.do("click", "#book")

        for tab in range(6):  # a browser has only so many connections to one host
            browser.do("open", f"{self.url}?utm={tab}")
            see("h2", "Oak")
            browser.do("switchTab", tab, None)

        browser.do("open", self.url)
        browser.do("doubleClick", "#book")
        see("#Oak li", "ada has been reminded$")
        see("#note.good", "^Booked.$")
        browser.do("activate", "#minutes")  # Enter sends the same form again
        see("#note.good", "^Booked.$")
        self.assertEqual(len(browser.do("texts", "#Oak li")), 1)
        book("2020-01-06T09:00", "1")
        see("#note.bad", "in the past")
        book("2099-01-19T09:30", "1")
        see("#Oak li", r"Jan 19.* ada$")
        browser.do("switchTab", "ada", "bob")
        browser.do("open", self.url)
        browser.do("fill", "#user", "bob")
        self.demo.stdin.write(b"\n")
        book("2099-01-05T09:00", "4")
        see("#note.bad", "^Nothing has changed: ada has Oak in week 3.$")
        book("2099-01-05T09:00", "53")
        see("#note.bad", "weeks: Too big")
        book("2099-01-05T09:00", "2")
        see("#note.good", "All 2 weeks are booked")
        SCREENSHOTS.mkdir(exist_ok=True)
        browser.do("layOut", settings.FULL and str(SCREENSHOTS / "rooms"))
        browser.do("doubleClick", "#Oak button")
        browser.do("switchTab", "bob", "ada")
        see("#Oak b", r"^ada \| bob \| ada$")

        # Bookings beyond the first page of `upcoming` survive a reload.
        for hour in range(10, 20):
            series = {"room": "Maple", "user": "eve", "from": f"2098-01-06T{hour}:00Z", "minutes": 60, "weeks": 52}
            self.assertEqual(self.post(series)[0], 200)
        network = self.enterContext(contextlib.closing(BrowserNetwork(self.url)))
        browser.do("open", network.url)
        see("#Oak b", r"^ada \| bob \| ada$")
        self.assertEqual(len(browser.do("texts", "#Maple li")), 520)

        network.silence_streams()
        self.assertEqual(self.post({**series, "room": "Willow", "weeks": 1})[0], 200)
        see("#Willow b", "^eve$")

    def book_in_a_crowd(self, now):
        """Returns the acknowledged bookings. Those of this week have begun, so their reminders are due at once."""
        stop, booked, statuses = threading.Event(), [], collections.Counter()

        def book(choose):
            while not stop.wait(0.05):
                start = now + datetime.timedelta(weeks=choose.randrange(3), minutes=-15 * choose.randrange(8))
                weeks = choose.randint(1, 4)
                status, body = self.post(
                    {
                        "room": f"room {choose.randrange(2 + len(booked) // 4)}",
                        "user": "crowd",
                        "from": start.isoformat(timespec="seconds"),
                        "minutes": 600,
                        "weeks": weeks,
                    }
                )
                self.assertTrue(status == 409 or len(body) == weeks, body)
                statuses[status] += 1
                booked.extend(body if status == 200 else [])

        with futures.ThreadPoolExecutor(8) as pool:
            threads = [pool.submit(book, random.Random(self.seed())) for _ in range(8)]
            try:
                for number in range(KILLS + 1):
                    goal = statuses[200] + 10
                    self.wait(
                        lambda: statuses[200] >= goal and statuses[409] > 0 or any(thread.done() for thread in threads)
                    )
                    if number < KILLS:
                        self.kill_the_leader()
            finally:
                stop.set()
        for thread in threads:
            thread.result()
        say(f"{len(booked)} bookings; {statuses[409]} series were refused")
        return booked

    def test_bookings_never_overlap_and_are_reminded_while_the_leader_is_killed(self):
        self.start_demo()
        self.visit()
        now = datetime.datetime.now(datetime.UTC)
        booked = self.book_in_a_crowd(now)
        due = {row["id"] for row in booked if datetime.datetime.fromisoformat(row["from"]) <= now}

        def all_reminded():
            crowd = [row for row in self.stored_bookings() if row["user"] == "crowd"]
            return {row["id"] for row in crowd if row.get("isReminded")} == due and crowd

        stored = self.wait(all_reminded, pause=1)
        self.assertCountEqual([row["id"] for row in stored], [row["id"] for row in booked])
        for first, second in itertools.pairwise(
            sorted((row["room"], row["from"]["$date"], row["to"]["$date"]) for row in stored)
        ):
            self.assertTrue(first[0] != second[0] or first[2] <= second[1], (first, second))
        self.assertEqual(len(set(re.findall(r"mail (\S+) to crowd", self.output.read_text()))), len(due))

        self.demo.send_signal(signal.SIGINT)
        self.assertEqual(self.demo.wait(settings.timeout(90)), 0, self.output.read_text()[-3000:])
        self.assertEqual(list(pathlib.Path(self.directory).glob("lockstep-rooms-*")), [])


if __name__ == "__main__":
    main()
