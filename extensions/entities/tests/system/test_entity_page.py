# SPDX-License-Identifier: Apache-2.0
"""Entities and shards on the dashboard, in Chromium."""

import re

from harness import settings
from harness.case import main
from harness.ports import free_port
from test_entities import pumps
from test_machine import build
from test_page import HOSTILE, PageCase, page_of
from test_shard_operation import PASS, SecureShards, two_shards


def shipments(directory):
    return build(settings.SOURCE / "extensions/entities/tests/system/shipments.c", f"{directory}/shipments.so")


class Views(PageCase):
    def test_entities_are_counted_by_phase_beside_the_queues(self):
        node = self.cluster(name="pumps", nodes=1, machine=pumps(self.directory, 1)).start().leader()
        self.open(node)
        self.see_health()

        for key in ("repairs", "repairs", "q" * 31):
            node.ask(f"pump/{key}", "service")
        node.ask("pump/a", "run", ms=3600000)
        view = self.see(lambda view: len(view.application) == 4 and "running" in view.text, "application")
        self.assertEqual(view.application["repairs"][:2], ["2", "2"])
        self.assertEqual(view.application["pump"], ["3", "0", "2 idle, 1 running"])

    def look_up(self, type_name, key):
        self.browser.do("fill", "#type", type_name)
        self.browser.do("fill", "#key", key)
        self.browser.do("press", "Enter")  # a click would miss the button if a new problem moved it

    def test_an_entity_is_looked_up_and_followed_through_its_phases(self):  # F17
        node = self.cluster(name="post", nodes=1, machine=shipments(self.directory)).start().leader()
        key = f"Zoë 50% ?#&+ {HOSTILE}"
        address = f"shipment/{key}"
        record = {
            "tracking": 2**64 - 1,
            "kg": 1.5,
            "to": {"name": HOSTILE, "zip": 0},
            "stops": [500, 0],
            "items": [{"name": "lamp", "cents": -(2**63)}, {"name": "42", "cents": 7}],
        }
        node.ask(address, "shipment", **record)
        node.ask("shipment/2", "shipment")
        self.assertRaisesRegex(AssertionError, "code: 1002", node.ask, "depot/north", "flood")
        self.open(node)
        view = self.see(lambda view: view.phases.get("announced") == ["2"])
        self.assertEqual(
            (len(view.phases), view.phases["on_the_road"], view.current, len(view.arrows)), (11, ["0", "scan"], [], 15)
        )
        for arrow in (
            "announced to new: after 3 d",
            "at_pickup_point to returning: miss, at a set time",
            "any phase to lost: lose",
            "in_customs to returning: returned inspect",
        ):
            self.assertIn(arrow, view.arrows)

        self.look_up("shipment", key)
        view = self.see(lambda view: view.current == ["announced"], "entity")
        self.assertRegex(view.entity, f"^shipment/{re.escape(key)} Phase announced Timer in [23] days, at .* tracking ")
        self.assertIn(
            f"tracking {2**64 - 1} kg 1.5 is_fragile false note empty to name {HOSTILE} zip 0 stops 500 0 "
            f"items name lamp cents {-(2**63)} name 42 cents 7",
            view.entity,
        )
        self.assertEqual(view.images, 0)
        node.ask(address, "collect")
        self.see(
            lambda view: (
                view.current == ["collected"] and view.phases["collected"] == ["1"] and "Timer none" in view.entity
            )
        )

        for absent, reason in (
            ("3", "shipment/3 does not exist"),
            ("x" * 201, "200 bytes"),
            ("..", "cannot ask for this key"),
        ):
            self.look_up("shipment", absent)
            self.assertEqual(self.see(lambda view: reason in view.entity).current, [])
        self.browser.do("back")
        self.see(lambda view: "200 bytes" in view.entity)

        self.look_up("depot", "north")
        view = self.see(
            lambda view: "depot/north Phase open, stopped after a fault" in view.entity and view.phases,
            "entity-with-one-phase",
        )
        self.assertEqual((view.phases, view.arrows), ({"open": ["1", "flood", "after 90 min"]}, []))

    def test_entities_are_only_for_those_who_may_read(self):
        cluster = self.cluster(name="post", nodes=1, machine=shipments(self.directory))
        cluster.identity = cluster.secure()
        watcher, port = cluster.grant("watcher", ["monitor"]), free_port()
        cluster["n1"].environment["LOCKSTEP_LISTEN_MONITOR"] = f"127.0.0.1:{port}"
        node = cluster.start().leader()
        node.ask("shipment/1", "shipment")
        link = f"http://127.0.0.1:{port}/#type=shipment&key=1"
        self.browser.do("open", link)
        self.assertEqual(
            self.see(lambda view: "This port shows only figures" in view.entity, "entities-at-the-monitor-port").phases,
            {},
        )

        status, denial = node.get("/v1/entities/shipment/1", watcher)  # the browser has no certificate
        self.assertEqual(status, 403)
        self.browser.do("open", link, None, denial)
        self.see(
            lambda view: 'only to those who may read them: client watcher lacks the permission "read' in view.entity
        )

    def test_entities_are_paged(self):
        node = self.cluster(name="post", nodes=1, machine=shipments(self.directory)).start().leader()
        keys = [HOSTILE, *map(str, range(29))]
        for key in keys:
            node.ask(f"shipment/{key}", "shipment")

        self.browser.do("open", page_of(node) + "#source=type/shipment")
        first = self.see(lambda view: view.listed and view.phases, "data-entities")
        self.browser.do("activate", "#next")
        second = self.see(lambda view: view.disabled == ["Next"])
        self.assertCountEqual(first.listed + second.listed, keys)

    def test_calls_are_counted_by_message_and_a_fault_names_its_entity(self):
        node = self.cluster(name="post", nodes=1, machine=shipments(self.directory)).start().leader()
        node.ask("shipment/1", "shipment")
        self.assertRaisesRegex(AssertionError, "code: 1002", node.ask, "depot/north", "flood")

        self.open(node)
        view = self.see(lambda view: view.faults)
        self.assertEqual(view.methods["shipment.shipment command"], "1 0 0")
        self.assertEqual(view.methods["depot.flood command"], "0 0 1")
        self.assertIn("depot/north", view.faults[0])


class OfShards(PageCase):
    def knows_all_shards(self):
        """Looks only at the shards' table, because a build without git also shows its commit as unknown."""
        return not any("unknown" in row for row in self.browser.do("texts", "#shards tbody tr"))

    def test_the_page_shows_all_shards_and_links_to_their_pages(self):
        shards, one, two = two_shards(self)
        shards.move("runner/2", 2)
        shards.lockstep("propose", "runner/1 " + PASS)
        self.open(one)
        view = self.see(
            lambda view: (
                "1,023" in view.text and view.application.get("runner", [0])[0] == "2" and self.knows_all_shards()
            ),
            "shards",
        )
        self.assertEqual((self.browser.do("texts", "h1"), view.links), (["s1, shard 1"], [page_of(two)]))
        self.assertEqual(
            self.browser.do("texts", "#shards tbody tr"),
            ["Shard 1 1,023 1 Working normally this shard", f"Shard 2 1 1 Working normally {two.client_endpoint}"],
        )

        self.browser.do("open", page_of(one) + "#type=runner&key=2")
        self.see(lambda view: "runner/2 Phase" in view.entity and "batons 1" in view.entity)  # SV18
        two.terminate()
        view = self.see(lambda view: view.level == "bad" and "Application, in 1 of 2 shards" in view.text, "shard-down")
        self.assertEqual(
            (view.headline, view.problems[-1][:32]), ("Another shard has a problem", "Shard 2: Its figures are missing")
        )
        shards.hold(1)
        self.see(
            lambda view: "Shard 1 is rejoining" in view.text and "lockstep shard rejoin" in view.problems[0],
            "shard-rejoining",
        )

    def test_with_tls_the_monitor_port_shows_all_shards_and_links_to_monitor_ports(self):
        shards, one, two = two_shards(self, SecureShards)
        self.browser.do("open", f"http://{one.monitor}/")
        self.see(lambda view: "relay.pem cannot be read" in view.text)
        shards[1].authority.client("relay")
        self.assertEqual(
            self.see(lambda view: view.links and self.knows_all_shards()).links, [f"http://{two.monitor}/"]
        )


if __name__ == "__main__":
    main()
