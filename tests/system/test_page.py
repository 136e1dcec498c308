# SPDX-License-Identifier: Apache-2.0
"""The page in Chromium, beside real clusters.

At full length, leaves screenshots of every state in build/screenshots.
"""

import collections
import json
import math
import os
import pathlib
import re
import signal
import subprocess
import types
import unittest
import urllib.error
import urllib.request
from concurrent import futures

from harness import privileges, process, settings
from harness.browser import Browser
from harness.case import Case, main
from harness.cluster import Node, until
from harness.ports import free_port
from test_calls import SUPPORT
from test_machine import build, start_faulty, switched_on

SCREENSHOTS = settings.BUILD / "screenshots"
SILENT = ["unreachable", "", "", "", "", ""]
HOSTILE = "javascript:alert(1)//\"'><img src=//evil.example/ onerror=alert(1)></script>"
CRASHING = """#include <lockstep/state.h>
static int apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    (void)command;
    lockstep_name_call(state, "refund");
    __builtin_trap();
}
LOCKSTEP_MANAGED("crash", "1", .apply = apply);
"""
QUEUES = """#include <lockstep/state.h>
static int apply(struct lockstep_state *state, struct lockstep_bytes queue)
{
    lockstep_job(state, lockstep_string(state, queue), queue);
    return 0;
}
static int on_answer(struct lockstep_state *state, const struct lockstep_job *job, struct lockstep_bytes answer)
{
    return 0;
}
LOCKSTEP_MANAGED("queues", "1", .apply = apply, .on_answer = on_answer);
"""
FAULTING = """#include <lockstep/state.h>
static int apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    const char *text = lockstep_string(state, command);
    const bool is_good = strcmp(text, "ship") == 0;

    lockstep_name_call(state, is_good ? "ship" : "flood");
    return is_good ? 0 : lockstep_reject(state, LOCKSTEP_FAULTED, text);
}
LOCKSTEP_MANAGED("post", "1", .apply = apply);
"""


def page_of(node):
    return f"http://{node.client_endpoint}/"


def with_hostile_texts(value):
    if isinstance(value, dict):
        return {key: with_hostile_texts(part) for key, part in value.items()}
    if isinstance(value, list):
        return [with_hostile_texts(part) for part in value]
    return HOSTILE + value if isinstance(value, str) else value


class PageCase(Case):
    browser = None  # all classes of a test program share it

    @classmethod
    def setUpClass(cls):
        if PageCase.browser is None:
            SCREENSHOTS.mkdir(exist_ok=True)
            PageCase.browser = Browser()
            unittest.addModuleCleanup(PageCase.browser.close)

    def build_source(self, name, text):
        source = pathlib.Path(self.directory, f"{name}.c")
        source.write_text(text)
        return build(source, source.with_suffix(".so"), "-g")

    def view(self):
        return types.SimpleNamespace(**self.browser.do("view"))

    def see(self, condition, screenshot=None):
        """Wait until the page's view meets the condition, and return that view.

        A view with a name must fit the screen.
        """
        seen = until(
            lambda: condition(view := self.view()) and view, settings.timeout(40), lambda: self.view().text, pause=0.3
        )
        if screenshot:
            self.browser.do("layOut", settings.FULL and str(SCREENSHOTS / screenshot))
        return seen

    def see_health(self, screenshot=None):
        return self.see(
            lambda view: (
                (view.level, view.headline) == ("ok", "Working normally")
                and all(cells[0] in ("leader", "follower") for cells in view.nodes.values())
            ),
            screenshot,
        )

    def see_problem(self, node, cell, screenshot):
        return self.see(
            lambda view: (
                (view.level, view.headline) == ("warn", "Working, with a problem")
                and view.nodes[node.name][0] == cell
                and node.name in view.problems[0]
            ),
            screenshot,
        )

    def open(self, node, answer=None):
        node.status_now()
        self.assertEqual(self.browser.do("open", page_of(node), answer and json.dumps(answer)), 200)


class Outages(PageCase):
    def test_a_cluster_is_bootstrapped_and_loses_one_node_after_another(self):
        cluster = self.cluster(name="orders")
        n1, n2, n3 = cluster.nodes
        n1.start()
        self.open(n1)
        self.see(
            lambda view: (view.level, view.headline) == ("bad", "No cluster yet; waiting for n2 and n3"),
            "not-bootstrapped",
        )
        self.browser.do("click", "#health li:last-child code")
        seconds = self.view().seconds
        self.assertEqual(self.see(lambda view: view.seconds > seconds).selection, "lockstep cluster init")

        cluster.start().hand_over(n3)
        self.see(lambda view: n3.write(b"put a 1") and re.search(r"median \d", view.captions[1]))
        healthy = self.see_health("healthy")
        self.assertEqual(healthy.links, [page_of(n2), page_of(n3)])

        cluster.hand_over(n3)
        n3.kill()
        self.assertEqual(self.see_problem(n3, SILENT[0], "killed").nodes["n3"], SILENT)
        self.see(
            lambda view: view.changes > healthy.changes and any("n3 does not answer" in event for event in view.events)
        )

        n3.start()
        self.see_health()
        n2.pause()
        self.assertIn("If one more node fails", self.see_problem(n2, SILENT[0], "stopped").text)

        n3.pause()
        self.see(lambda view: (view.level, view.headline, len(view.problems)) == ("bad", "No leader", 3), "no-leader")

        n1.pause()
        old = self.see(lambda view: view.stale and view.headline == "This node does not answer", "serving-node-silent")
        self.assertRegex(old.text, r"What you see is \d+ s old. The others may work: n2 n3")

        n1.kill()
        n1.start()
        n2.resume()
        n3.resume()
        fresh = self.see(lambda view: not view.stale)
        self.assertLessEqual(fresh.seconds, len(json.loads(n1.get("/status.json?since=0")[1])["history"]["commands"]))
        self.see_health("restarted")


class Views(PageCase):
    def test_a_full_disk_a_hanging_machine_and_a_differing_replica_are_red(self):
        keeps_log = {"storage": {"snapshot_after": "1TiB"}}  # or the node would get by with its ballast
        cluster = self.cluster(name="orders", machine="./faulty.so", ring=8 << 20, sections=keeps_log)
        n1, n2, n3 = cluster.nodes
        privileges.mount_tmpfs(self, n2.data, "size=1g")
        start_faulty(cluster).hand_over(n1)
        self.open(n1)

        with switched_on("wait", n3):
            n1.write(b"wait")
            self.assertIn("machine hangs", self.see_problem(n3, "machine hangs", "machine-hangs").red)

        with switched_on("differ", n3), switched_on("wait-1", n3):  # the second switch holds the repair up
            n1.write(b"differ")
            self.see(
                lambda view: view.level == "warn" and view.nodes["n3"][2] == "differs" and "differs" in view.red,
                "replicas-differ",
            )
        self.see_health()

        privileges.resize_tmpfs(n2.data, "64m")
        subprocess.run(["cp", "/dev/zero", n2.data / "ballast"], capture_output=True, check=False)
        self.see(lambda view: all(n1.write(b"add " + bytes(200000)) for _ in range(10)) and "disk full" in view.red)
        self.assertIn("full", self.see_problem(n2, "disk full", "disk-full").red)

    def test_five_nodes_with_tls_and_long_names_link_to_their_monitor_ports(self):
        cluster = self.cluster(name="payments_" * 7)
        cluster.nodes = [
            Node(cluster, f"lockstep_payments_production_europe_west_availability_zone_{i}") for i in range(5)
        ]
        cluster.identity = cluster.secure()
        ports = [free_port() for _ in cluster.nodes]
        for node, port in zip(cluster.nodes, ports):
            node.environment["LOCKSTEP_LISTEN_MONITOR"] = f"127.0.0.1:{port}"
        cluster.start().settled()
        pages = [f"http://127.0.0.1:{port}/" for port in ports]

        self.assertEqual(self.browser.do("open", f"https://{cluster.nodes[0].client_endpoint}/"), 403)  # not h2
        self.assertIn("listen_monitor", self.view().text)
        self.assertEqual(self.browser.do("open", f"http://rebound.example:{ports[0]}/status.json"), 403)  # F17

        self.browser.do("open", pages[0])
        self.see_health()
        cluster.nodes[4].kill()
        self.assertEqual(self.see_problem(cluster.nodes[4], SILENT[0], "five-long-names").links, pages[1:])

    def test_a_single_idle_node_works_normally(self):
        cluster = self.cluster(name="notes", nodes=1)
        cluster["n1"].environment.update(LOCKSTEP_RUNNER_CONFINEMENT="off")
        self.open(cluster.start().leader())
        self.see(lambda view: "runner.confinement is off on n1." in view.text)
        self.see(lambda view: view.seconds > 2 and view.captions[0] == "Commands per second 0")
        self.assertEqual(self.see_health("one-idle-node").nodes["n1"][:3], ["leader", "up to date", "only replica"])
        cluster.leader().write(b"put a b")
        view = self.see(lambda view: "Keys: 1" in view.text and "66 B of a quota" in view.text, "managed")
        self.assertNotRegex(view.text, "Dead letters|Waiting messages|Look up")

    def test_queues_are_shown_and_stuck_work_is_a_problem(self):
        plugin = self.build_source("queues", QUEUES)
        node = (
            self.cluster(name="pumps", nodes=1, machine=plugin, sections={"runner": {"stuck_after": "1s"}})
            .start()
            .leader()
        )
        self.open(node)
        self.see_health()

        for queue in (b"repairs", b"repairs", b"q" * 31):
            node.write(queue)
        view = self.see(lambda view: len(view.application) == 2 and "other queue" in view.text, "queues")
        self.assertEqual((view.level, view.application["repairs"][:2]), ("warn", ["2", "2"]))
        self.assertIn("lockstep jobs repairs", view.problems[0])

    def test_pointer_and_keys_choose_a_second_in_all_charts(self):
        node = self.cluster(name="invented-history", nodes=1).start().leader()
        answer = json.loads(node.get("/status.json?since=0")[1])
        wave = [2 + math.sin(second / 40) + self.random.random() / 2 for second in range(600)]
        for column, factor in {
            "commands": 3e5,
            "commit_p50_us": 400,
            "commit_p99_us": 9e3,
            "flush_p99_us": 300,
        }.items():
            answer["history"][column] = [round(factor * value) for value in wave]
        answer["history"].update(
            first=0, next=600, apply_lag_us=list(range(599_000, -1, -1000)), leader=[1] * 400 + [0] + [2] * 199
        )
        answer["events"] = [{"time_ms": answer["time_ms"], "level": "info", "text": "n1 has restarted."}] * 32
        self.open(node, answer)
        view = self.see(lambda view: view.seconds == 600, "ten-minutes")
        self.assertEqual((view.changes, len(view.events)), (1, 32))

        def pointed_age():
            return int(self.view().captions[3].split()[3])

        self.browser.do("click", ".plot")
        age = pointed_age()
        self.assertAlmostEqual(age, 300, delta=2)
        self.browser.do("press", "ArrowLeft")
        self.assertEqual(pointed_age(), age + 1)

    def test_hostile_text_stays_text(self):  # F17
        cluster = self.cluster(nodes=2).start()
        n1, n2 = cluster.nodes
        cluster.settled()
        n2.kill()

        def with_problem():
            answer = json.loads(n1.get("/status.json?since=0")[1])
            return answer["problems"] and answer["events"] and answer

        self.open(n1, with_hostile_texts(until(with_problem, settings.timeout(30), n1.tail, pause=0.2)))
        view = self.see(lambda view: view.problems)
        for text in (view.headline, *view.problems, *view.nodes, *view.events):
            self.assertIn(HOSTILE, text)
        self.assertEqual((view.images, view.links), (0, []))


class Data(PageCase):
    def documents(self):
        file = build(settings.SOURCE / "tests/system/documents.c", f"{self.directory}/documents.so")
        return self.cluster(name="archive", nodes=1, machine=file)

    def turn(self, button, first):
        self.browser.do("activate", button)
        return self.see(lambda view: view.listed[:1] == [first])

    def filter_by(self, text):
        self.browser.do("fill", "#filter", text)
        self.browser.do("press", "Enter")

    def test_rows_and_keys_are_paged_and_hostile_contents_stay_text(self):  # F17
        node = self.documents().start().leader()
        for number in range(24):
            row = {"customer": "Zoë", "cents": 250 * number, "placed": {"$date": "2030-01-07T09:00:00.000Z"}}
            node.write(f"a{number:02}|{json.dumps(row)}".encode())
        node.write(b"b\0\xff&+%|{}")  # the next page starts after this id
        hostile = {HOSTILE: [HOSTILE], "__proto__": None, "toString": 2**64 - 1, "id": {"$date": {}}, "x": "W" * 9000}
        node.write(f"c{HOSTILE}|{json.dumps(hostile)}".encode())
        node.write(f"d|{HOSTILE}".encode())

        self.open(node)
        self.assertEqual(self.see_health().listed, [])
        self.browser.do("activate", "#browse button")
        view = self.see(lambda view: len(view.listed) == 25, "data-table")
        self.assertEqual((view.listed[-1], view.disabled), (r"b\x00\xff&+%", ["Previous"]))
        self.assertIn("a01 Zoë 250 2030-01-07T09:00:00.000Z a02", view.listing)

        self.turn("#next", f"c{HOSTILE}")
        view = self.see(lambda view: view.disabled == ["Next"], "data-hostile")
        others = json.dumps(hostile | {"toString": str(2**64 - 1)}, separators=(",", ":"))
        error = f"cannot be shown as a JSON object: {HOSTILE}"
        self.assertEqual(view.listing, f"Id customer cents placed c{HOSTILE} {others} d {error}")
        self.assertEqual((view.images, view.links), (0, []))
        self.turn("#previous", "a00")

        self.filter_by("a2")
        self.see(lambda view: view.listed == ["a20", "a21", "a22", "a23"])

        self.browser.do("fill", "#source", "keys")
        self.see(lambda view: view.listing.startswith("Key Value Size a00"))
        self.turn("#next", f"c{HOSTILE}")
        self.filter_by(r"b\x00")
        self.see(lambda view: view.listed == [r"b\x00\xff&+%"])

    def test_an_index_is_paged_and_its_rows_show_their_defaults(self):
        sources = [settings.SOURCE / "tests/bench" / name for name in ("catalog.c", "catalog.proto")]
        plugin = f"{self.directory}/catalog.so"
        built = process.run([settings.PROGRAM, "machine", "build", *sources, "--flags=-DINDEXED -O0", "--out", plugin])
        self.assertEqual(built[0], 0, built)
        node = self.cluster(nodes=1, machine=plugin).start().leader()
        for number in range(30):
            node.write(b"put row/a%02d \x12\x01x" % number)
        node.write(b"put row/b \x12\x01y")

        self.browser.do("open", f"{page_of(node)}#source=index/row/text")
        self.see(lambda view: view.listing.startswith("Id id text number a00 x 0 a01"))
        self.turn("#next", "a25")
        self.filter_by("y")
        self.see(lambda view: view.listed == ["b"])

    def test_a_tuple_is_readable_and_stays_in_view_beside_many_fields(self):
        node = self.documents().start().leader()
        row = json.dumps({f"field{number}": "W" * 20 for number in range(12)}).encode()
        for key in (b"sada\0n" + (7).to_bytes(8), b"sbob\0"):
            node.write(key + b"|" + row)

        self.browser.do("open", f"{page_of(node)}#source=table/documents")
        self.see(lambda view: view.listed == [r'\("ada",7)', r'\("bob")'], "data-wide")
        self.assertEqual(self.browser.do("leftAfterScrolling", "#listing", "tbody th"), 0)
        self.filter_by(r'\("ada")')
        self.see(lambda view: view.listed == [r'\("ada",7)'])
        self.filter_by("sad")
        self.see(lambda view: "the ids of the table documents are tuples" in view.text)

    def test_paging_recovers_from_an_outage_and_a_clipped_value_says_so(self):
        node = self.documents().start().leader()
        for number in range(25):
            node.write(b'a%02d|{"short":"","long":""}' % number)
        node.write(b'b|{"short":"x","long":"%s"}' % (b"W" * 120))

        self.browser.do("open", f"{page_of(node)}?utm=1#source=table/documents")
        self.see(lambda view: len(view.listed) == 25)
        node.kill()
        self.browser.do("activate", "#next")
        self.see(lambda view: "Trying again" in view.listing)
        node.start()
        self.assertEqual(self.see(lambda view: view.listed == ["b"]).clipped, [])

        self.browser.do("narrow")
        self.see(lambda view: view.clipped == ["W" * 120])

    def test_values_are_shown_as_they_are_stored(self):
        node = self.documents().start().leader()
        node.write(b'a|{"n":25000000000000000001,"sum":12345678901234567.89,"rates":[1.10,-0,1e2]}')
        node.write(rb'b|{"n":"\u0001\u0002","sum":"\\x01\u202e\udcff\n","rates":["\u007f"]}')
        node.write(f"c|{'日本語' * 107}".encode())
        node.write(b"d|" + b"\xe6\x97" * 200)

        self.browser.do("open", f"{page_of(node)}#source=table/documents")
        listing = self.see(lambda view: view.listed, "data-values").listing
        self.assertIn("a 25000000000000000001 12345678901234567.89 [1.10,-0,1e2] b", listing)
        self.assertIn(r'b \x01\x02 \x5cx01\xe2\x80\xae\xff\x0a ["\x7f"] c', listing)

        self.browser.do("fill", "#source", "keys")
        listing = self.see(lambda view: view.listing.startswith("Key Value"), "data-keys").listing
        self.assertIn(f"c {'日本語' * 28}日… 963 B", listing)
        self.assertIn("d " + r"\xe6\x97" * 128 + "… 400 B", listing)

    def test_a_browser_with_a_certificate_gets_the_page_and_the_data_on_the_tls_port(self):
        cluster = self.documents()
        cluster.identity = cluster.secure()
        operator = cluster.grant("ada", ["monitor", "read", "operate"])
        node = cluster.start().leader()
        node.write(b'a|{"customer":"bob"}')

        self.browser = Browser(operator)
        self.addCleanup(self.browser.close)
        self.assertEqual(self.browser.do("open", f"https://{node.client_endpoint}/#source=table/documents"), 200)
        self.see_health()
        self.see(lambda view: view.listing == "Id customer a bob")

    def test_a_page_can_end_with_the_longest_key(self):
        node = self.documents().start().leader()
        longest = b"\xfb\xef\xbe" * 1365 + b"!"  # its base64 consists of plus signs
        for key in (*(b"a%02d" % number for number in range(24)), longest, b"\xff"):
            node.write(key + b"|{}")

        for source in ("keys", "table/documents"):
            self.browser.do("open", f"{page_of(node)}#source={source}")
            self.see(lambda view: len(view.listed) == 25)
            self.turn("#next", r"\xff")

        for malformed in ("Y", "Y===", "Y%00==", "YQ==&after=a"):
            self.assertEqual(node.get(f"/v1/state/keys?after_base64={malformed}")[0], 400)

    def test_rows_and_keys_are_only_for_operators(self):  # F13
        cluster = self.documents()
        cluster.identity = cluster.secure()
        reader, port = cluster.grant("reader", ["monitor", "read", "write"]), free_port()
        cluster["n1"].environment["LOCKSTEP_LISTEN_MONITOR"] = f"127.0.0.1:{port}"
        node = cluster.start().leader()

        for path in ("keys", "rows?table=documents", "tables"):
            self.assertEqual(node.get(f"/v1/state/{path}", cluster.identity)[0], 200)
            status, denial = node.get(f"/v1/state/{path}", reader)
            self.assertEqual(status, 403)

        link = f"http://127.0.0.1:{port}/#source=keys"
        self.browser.do("open", link)
        self.see(lambda view: "This port shows only figures" in view.listing)
        self.browser.do("open", link, None, denial)  # the browser has no certificate
        self.see(lambda view: 'client reader lacks the permission "operate"' in view.listing, "data-denied")


class Calls(PageCase):
    def test_a_crash_leads_to_its_source_line(self):
        cluster = self.cluster(nodes=1, machine=self.build_source("crash", CRASHING))
        node = cluster.start().ready()
        process.run([settings.PROGRAM, "propose", "x", "--to", node.client_endpoint], settings.timeout(60))

        self.open(node)
        view = self.see(lambda view: view.faults and "crash.c:6" in view.faults[0], "crash")
        self.assertEqual(view.methods["refund command"], "0 0 1")
        self.assertNotIn("lockstep machine replay", view.faults[0])  # a snapshot follows a crash

    def overload(self, node, path, body):
        """Make one call that succeeds, and 80 that fail. Return how many were rejected, and how many have expired."""

        def call(timeout):
            """Over HTTP, only the node applies the deadline, so its answer always reaches the client."""
            headers = {"content-type": "application/json", "grpc-timeout": timeout}
            request = urllib.request.Request(page_of(node) + path, body, headers)
            try:
                with urllib.request.urlopen(request, timeout=settings.timeout(60)) as response:
                    return response.status
            except urllib.error.HTTPError as error:
                return error.code

        # A state machine that makes no progress is the worst overload.
        self.assertEqual(call("60S"), 200)
        machines = process.machines(node.data)
        for pid in machines:
            os.kill(pid, signal.SIGSTOP)
        with futures.ThreadPoolExecutor(40) as pool:
            told = collections.Counter(pool.map(call, ["600m"] * 80))
        for pid in machines:
            os.kill(pid, signal.SIGCONT)

        rejected, expired = told[429] + told[503], told[504]
        self.assertEqual(rejected + expired, 80, told)
        return rejected, expired

    def test_a_named_row_claims_no_zero_for_calls_that_got_no_name(self):
        node = self.cluster(nodes=1, machine=self.build_source("post", FAULTING)).start().ready()
        counts = self.overload(node, "v1/propose", b"ship")
        unnamed, named = [str(count) for count in counts], ["?" if count else "0" for count in counts]

        self.open(node)
        view = self.see(lambda view: {"ship command", "apply command"} <= view.methods.keys(), "unnamed")
        self.assertIn("A call gets its name when it runs", view.text)
        listing = process.run([settings.PROGRAM, "machine", "calls", "--to", node.client_endpoint])[1]
        self.assertIn("A call gets its name when it runs", listing)

        for name, expected in (("apply", unnamed), ("ship", named)):
            row = f"{name} command"
            self.assertEqual([view.methods[row].split()[1], view.expired[row]], expected)
            self.assertRegex(listing, rf"{name} +command +\d+ +{' +'.join(map(re.escape, expected))} ")

    def test_the_counts_are_what_clients_were_told(self):
        cluster = self.cluster(nodes=1, machine=str(SUPPORT / "service_machine_1.so"))
        node = cluster.start().ready()
        rejected, expired = self.overload(node, "test.v1.Counter/Add", b'{"number":1}')

        def charted():
            history = json.loads(node.get("/status.json?since=0")[1])["history"]
            return sum(history["rejections"]), sum(history["expirations"])

        until(lambda: charted() == (rejected, expired), settings.timeout(30), lambda: f"{charted()} are charted")
        self.open(node)
        row = "/test.v1.Counter/Add command"
        view = self.see(lambda view: row in view.methods and re.search("to [1-9]", view.ranges[2]), "overload")
        self.assertEqual((view.methods[row].split()[1], view.expired[row]), (str(rejected), str(expired)))

    def test_new_faults_appear_while_a_replay_command_is_selected(self):
        node = self.cluster(nodes=1, machine=self.build_source("post", FAULTING)).start().leader()
        node.write(b"first")
        self.open(node)
        self.see(lambda view: view.faults)
        self.browser.do("click", "#faults code")
        selection = self.view().selection
        self.assertIn("lockstep machine replay", selection)

        for command in (b"second", b"first"):  # the repetition replaces the selected fault in the node's list
            node.write(command)
        view = self.see(lambda view: len(view.faults) == 3 and "2 times" in view.faults[0])
        self.assertEqual(self.see(lambda later: later.faults[2] != view.faults[2]).selection, selection)  # it ages

        self.browser.do("click", "h1")
        self.see(lambda view: len(view.faults) == 2)

    def test_the_text_of_a_fault_is_only_for_those_who_may_see_raw_state(self):  # F13
        cluster = self.cluster(name="post", nodes=1, machine=self.build_source("post", FAULTING))
        cluster.identity = cluster.secure()
        grants = {
            "reader": ["read"],
            "operator": ["operate"],
            "clerk": ["operate", "read:depot"],
            "both": ["operate", "read"],
        }
        clients = {name: cluster.grant(name, ["monitor", *more]) for name, more in grants.items()}
        port = free_port()
        cluster["n1"].environment["LOCKSTEP_LISTEN_MONITOR"] = f"127.0.0.1:{port}"
        node = cluster.start().leader()
        self.assertEqual([node.write(command).code for command in (b"ship", b"depot/secret")], [0, 1002])

        self.browser.do("open", f"http://127.0.0.1:{port}/")
        view = self.see(lambda view: view.faults, "faults-at-the-monitor-port")
        self.assertEqual(view.methods["ship command"], "1 0 0")
        self.assertEqual(view.methods["flood command"], "0 0 1")
        self.assertIn("Their texts need the permissions read and operate", view.text)
        self.assertNotIn("secret", view.text)
        for name, client in clients.items():
            (fault,) = json.loads(node.get("/status.json?since=0", client)[1])["calls"]["faults"]
            self.assertEqual("depot/secret" in fault["text"], name == "both", name)

        audit = node.data / "audit.log"
        until(lambda: audit.exists() and "fault texts" in audit.read_text(), settings.timeout(20), node.tail)
        lines = [json.loads(line) for line in audit.read_text().splitlines() if "fault texts" in line]
        self.assertEqual([line["name"] for line in lines], ["both"])

    def test_flushes_stalls_backfills_and_slow_calls_are_shown(self):
        node = self.cluster(nodes=1, sections={"storage": {"memtable": "1MiB"}}).start().leader()

        def with_flush():
            node.write(b"put %d %s" % (self.random.getrandbits(32), b"v" * 500_000))
            answer = json.loads(node.get("/status.json?since=0")[1])
            return any(answer["history"]["flushed_bytes"]) and answer

        answer = until(with_flush, settings.timeout(30), node.tail, pause=0.2)
        answer["history"]["stalled_us"][-1] = 250_000
        answer["application"]["backfills"] = [{"name": "orders", "done": 400, "total": 1000, "stopped": False}]
        call = {"method": "apply", "kind": "command", "time_ms": answer["time_ms"], "count": 1, "text": ""}
        answer["calls"]["slow"] = [{**call, "position": 7, "last_position": 9, "spent_us": 80_000, "replayable": True}]
        answer["machine_metrics"] = [{"name": "sent_total", "type": "bulk-mail", "value": 2**53 + 1}]

        self.open(node, answer)
        view = self.see(lambda view: "Write stalls 250 ms" in view.captions, "state-on-disk")
        self.assertRegex(view.text, r"Backfill of orders\s+400 of 1,000 rows")
        self.assertRegex(view.text, r"80 ms\s+for positions 7 to 9\s+lockstep machine replay \S+ --before 7")
        self.assertRegex(view.text, r"sent_total bulk-mail\s+9,007,199,254,740,993")


if __name__ == "__main__":
    privileges.enter()
    main()
