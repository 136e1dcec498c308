# SPDX-License-Identifier: Apache-2.0
"""The tutorial's shop in C++ and in Rust. An extension adds its language by overriding build()."""

import importlib
import itertools
import os
import pathlib
import shutil
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor

from harness import programs, rust, settings
from harness.case import main, say
from harness.guides import code_blocks
from test_machine import MachineCase

SHOP = settings.SOURCE / "examples/shop"
CUSTOMERS = ("ada", "bob")
STOCK = 1_000_000
ORDERS_PER_VERSION = 150  # for each customer; more than a page


class Shops(MachineCase):
    @classmethod
    def setUpClass(cls):
        settings.TEMPORARY.mkdir(parents=True, exist_ok=True)
        cls.root = pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory(dir=settings.TEMPORARY)))
        shutil.copytree(SHOP, cls.root / "cpp")
        cls.plugins = cls.build()

        shutil.copy(settings.SOURCE / "examples/service/channel.py", cls.root / "cpp")
        plugin = "--plugin=protoc-gen-grpc=$(command -v grpc_python_plugin)"
        cls.shell("cpp", f"protoc shop.proto --python_out=. --grpc_out=. {plugin}")
        sys.path.append(str(cls.root / "cpp"))
        cls.channel, cls.pb, cls.stubs = map(importlib.import_module, ("channel", "shop_pb2", "shop_pb2_grpc"))

    @classmethod
    def shell(cls, directory, script, **environment):
        (cls.root / directory).mkdir(exist_ok=True)
        environment = {**os.environ, "PATH": rust.PATH, "TREE": str(settings.SOURCE), **environment}
        return programs.run("bash", "-ec", script, directory=cls.root / directory, env=environment)

    @classmethod
    def build(cls):
        """Return the plugins, in the order of the upgrades."""
        cls.shell("cpp", "lockstep machine build shop.cpp shop.proto")
        with rust.with_prost() as environment:
            cls.shell("rust", code_blocks("examples/shop/README.md", "sh")[1], **environment)
        return [cls.root / "cpp/shop.so", cls.root / "rust/shop.so"]

    def test_each_passes_the_script_and_the_simulation_and_answers_like_the_previous_one(self):
        for previous, plugin in zip([self.plugins[-1], *self.plugins], self.plugins):
            with self.subTest(plugin.parent.name):
                self.assertIn("3 of 3 expectations held", self.shell("cpp", f"lockstep machine run {plugin} rules.txt"))

                output = self.shell("cpp", f"lockstep machine test {plugin} shop.txt --rounds 5 --simulate 2")
                self.assertRegex(output, r"(?m)^ok  simulator ")
                output = self.shell("cpp", f"lockstep machine test {plugin} shop.txt --rounds 5 --from {previous}")
                self.assertRegex(output, r"(?ms)^ok  upgrade .*^ok  answers ")

    def call(self, method, request):
        return self.channel.call(getattr(self.shop, method), request)

    def list_orders(self, customer, token=""):
        return self.call("ListOrders", self.pb.ListOrdersRequest(customer=customer, page_token=token))

    def all_orders(self, customer, page):
        """The ids of this page and of all following ones."""
        rest = self.list_orders(customer, page.next_page_token) if page.next_page_token else None
        return [*page.ids, *(self.all_orders(customer, rest) if rest else [])]

    def keep_ordering(self, customer, stop):
        """Every call must succeed, so the index must stay readable."""
        for number in itertools.takewhile(lambda _: not stop.is_set(), itertools.count()):
            order = self.pb.PlaceOrderRequest(id=f"{customer}-{number:07}", customer=customer, sku="lamp", quantity=1)
            self.call("PlaceOrder", order)
            self.placed[customer].append(order.id)
            self.assertEqual(self.list_orders(customer).ids[0], self.placed[customer][0])

    def wait_for_orders(self, loads):
        goal = max(map(len, self.placed.values())) + ORDERS_PER_VERSION
        self.wait(lambda: min(map(len, self.placed.values())) >= goal or any(load.done() for load in loads), 60)
        for load in loads:
            if load.done():
                load.result()

    def upgrade_and_check(self, plugin):
        """A job and a page token of the old version are completed by the new one."""
        name = plugin.parent.name
        endpoints = ",".join(self.nodes.endpoints())
        client = self.shell("cpp", f"{sys.executable} client.py {name} cy lamp", LOCKSTEP_ENDPOINTS=endpoints)
        self.assertEqual(client, f"placed {name} for cy\n")
        self.call("Pay", self.pb.OrderRequest(id=name))
        placed = list(self.placed["ada"])
        first_page = self.list_orders("ada")

        say(self.lockstep("machine", "upgrade", plugin))

        self.assertEqual(self.all_orders("ada", first_page)[: len(placed)], placed)
        self.lockstep("work", "shipping", "--count", "1", "--exec", "cat")
        self.assertIn(f'"status":"SHIPPED","tracking":"{name}"', self.lockstep("show", f"order/{name}"))

    def test_a_cluster_goes_through_all_languages_under_load_and_keeps_its_tables_and_indexes(self):
        self.nodes = self.cluster(machine=str(self.plugins[0]))
        self.nodes.start().settled()
        self.shop = self.stubs.ShopStub(self.enterContext(self.channel.connect(",".join(self.nodes.endpoints()))))
        self.call("Restock", self.pb.RestockRequest(sku="lamp", quantity=STOCK))

        self.placed = {customer: [] for customer in CUSTOMERS}
        stop = threading.Event()
        with ThreadPoolExecutor() as pool:
            loads = [pool.submit(self.keep_ordering, customer, stop) for customer in CUSTOMERS]
            try:
                for plugin in [*self.plugins[1:], self.plugins[0]]:
                    self.wait_for_orders(loads)
                    self.upgrade_and_check(plugin)
                self.wait_for_orders(loads)
            finally:
                stop.set()

        for customer, load in zip(CUSTOMERS, loads):
            load.result()
            self.assertEqual(self.all_orders(customer, self.list_orders(customer)), self.placed[customer])

        sold = sum(map(len, self.placed.values())) + len(self.plugins)
        self.assertEqual(self.call("Restock", self.pb.RestockRequest(sku="lamp")).available, STOCK - sold)
        self.wait_level()


if __name__ == "__main__":
    main()
