# SPDX-License-Identifier: Apache-2.0
"""Builds copies of the examples with their own build files, and follows their READMEs on real nodes."""

import pathlib
import re
import shutil
import socket
from concurrent import futures

import grpc

from harness import process, settings
from harness.api import CALL_SECONDS, Client, again
from harness.case import main
from harness.guides import GuideCase, steps
from harness.waiting import until

# The kit checks the invariant after every order, which would be too slow for a full book.
FULL_BOOK = """
#include <cassert>
#include "book.hpp"
using namespace orderbook;

int main()
{
    Book book;
    for (size_t i = 0; i < Book::kMaxOrders; i++)
        assert(book.Place(Side::kSell, 10, 2));
    const uint64_t full_hash = book.orders_hash();

    assert(!book.Place(Side::kBuy, 9, 1));
    assert(book.orders_hash() == full_hash);

    assert(book.Place(Side::kBuy, 10, 1));
    assert(book.orders_hash() != full_hash);
}
"""


class ExampleCase(GuideCase):
    example = None

    def setUp(self):
        super().setUp()
        self.directory = shutil.copytree(
            settings.SOURCE / "examples" / self.example,
            pathlib.Path(self.directory, self.example),
            ignore=shutil.ignore_patterns("build"),
        )
        self.steps = self.with_own_ports(steps(f"examples/{self.example}/README.md"))
        self.endpoints = [f"127.0.0.1:{self.port + i}" for i in range(3)]

        warnings = "-Wall -Wextra -Wconversion -Wshadow -Werror"
        self.environment.update(
            PKG_CONFIG_PATH=str(settings.BUILD / "meson-uninstalled"), no_proxy="*", CFLAGS=warnings, CXXFLAGS=warnings
        )

    def exit_code(self, shown, out):
        return 1 if ": rejected: " in shown else 0

    def shell(self, command):
        code, out, errors = process.run(
            ["bash", "-ec", command], settings.timeout(400), self.environment, self.directory
        )
        self.assertEqual(code, 0, f"{command}\n{out}{errors}")
        return out

    def follow_backup(self, command):
        output = pathlib.Path(self.directory, "follow.out")
        self.addCleanup(process.end, process.start(command.split(), output, self.environment, self.directory))
        until(lambda: "has the state" in output.read_text(), settings.timeout(60), output.read_text)

    def follow_readme(self):
        for command, shown in self.steps:
            if command.startswith("lockstep local"):
                started = self.follow([(command, shown)])
                self.environment["LOCKSTEP_ENDPOINTS"] = ",".join(self.endpoints)
            elif command.startswith("lockstep backup follow"):
                self.follow_backup(command)
            elif command.startswith("kill"):
                leader = re.search(r"(n\d) leads", started)[1]
                pid = re.search(rf"{leader} .* pid (\d+)", started)[1]
                self.shell(f"kill -9 {pid}")
            elif command.startswith("trade"):
                self.follow([(f"build/{command}", shown)])  # steps() drops this prefix
            elif shown:
                self.follow([(command, shown)])
            else:
                self.shell(command)


class CClient(ExampleCase):
    example = "c-client"

    def test_the_readme_counts_each_visit_once(self):
        self.follow_readme()
        self.stop_local()


class OrderBook(ExampleCase):
    example = "orderbook"
    varying = re.compile(r" +\d+(?=\.\d  trade)")  # the position of an event

    def test_the_readme_builds_tests_and_trades(self):
        """The further checks are part of this test because the build is expensive."""
        self.follow_readme()
        self.check_an_order_trades_once_if_its_reply_is_lost()
        self.check_an_upgrade_keeps_the_book()
        self.stop_local()
        self.check_a_full_book_accepts_only_crossing_orders()

    def check_an_order_trades_once_if_its_reply_is_lost(self):
        client = Client(self.endpoints[1])
        self.addCleanup(client.close)
        place = client.channel.unary_unary("/orderbook.v1.OrderBook/PlaceOrder")
        lost_replies = []

        def lose_first_reply(request, context):
            key = [pair for pair in context.invocation_metadata() if pair.key == "idempotency-key"]
            reply = again(lambda: place(request, CALL_SECONDS, key, wait_for_ready=True))
            if lost_replies:
                return reply

            lost_replies.append(reply)
            context.abort(grpc.StatusCode.UNAVAILABLE, "the reply was lost")

        methods = {"PlaceOrder": grpc.unary_unary_rpc_method_handler(lose_first_reply)}
        proxy = grpc.server(
            futures.ThreadPoolExecutor(1), [grpc.method_handlers_generic_handler("orderbook.v1.OrderBook", methods)]
        )
        proxy_endpoint = f"127.0.0.1:{proxy.add_insecure_port('127.0.0.1:0')}"
        proxy.start()
        self.addCleanup(proxy.stop, None)

        # The first endpoint hangs, so all attempts go to the proxy.
        with socket.create_server(("127.0.0.1", 0)) as hung:
            endpoints = [f"127.0.0.1:{hung.getsockname()[1]}", proxy_endpoint]
            out = self.shell(f"LOCKSTEP_ENDPOINTS={','.join(endpoints)} build/trade buy 2 102")

        self.assertTrue(lost_replies)
        self.assertEqual(out, "order 5: 0 resting\n  filled 2 at 102 against order 1\n")
        self.assertEqual(self.shell("build/trade depth"), "ask 5 at 102\n")

    def check_an_upgrade_keeps_the_book(self):
        self.shell("(cat build/orderbook.so; echo) > next.so; lockstep machine upgrade next.so")

        self.assertEqual(self.shell("build/trade buy 6 102"), "order 6: 1 resting\n  filled 5 at 102 against order 1\n")

    def check_a_full_book_accepts_only_crossing_orders(self):
        (self.directory / "full.cpp").write_text(FULL_BOOK)

        self.shell("c++ -std=c++23 full.cpp build/CMakeFiles/orderbook.dir/book.cpp.o -o full; ./full")


if __name__ == "__main__":
    main()
