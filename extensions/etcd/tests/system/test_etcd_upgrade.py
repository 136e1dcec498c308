# SPDX-License-Identifier: Apache-2.0
"""The extended suite `upgrade`, for etcd-api: from the real last release, and from storage format 4."""

import concurrent.futures
import contextlib
import itertools
import threading

import grpc

from harness import etcd, programs, settings
from harness.api import again
from harness.case import main, say
from harness.cluster import until
from harness.etcd_history import judge
from test_etcd_faults import Clients
from test_formats import Stored
from test_upgrade import LONG_SECONDS, ROWS, FromRelease, Procedure, value_of


class EtcdHistory(FromRelease):
    def goes_on(self):
        self.clients.wait_for_writes()

    def while_mixed(self):
        """A lease that outlasts a restart, and whose end is a timer."""
        self.leases += 1
        self.probe.call("Lease/LeaseGrant", settings.timeout(30), ID=self.leases, TTL=2)

    def test_the_history_is_linearizable_and_every_watch_is_complete(self):
        cluster = self.cluster(machine="etcd-api").start()
        cluster.ready()
        self.clients, self.probe, self.leases = Clients(cluster, self.seed), etcd.Client(cluster.endpoints()[1]), 0
        self.addCleanup(self.clients.close)
        self.addCleanup(self.probe.close)
        self.forward_back_forward_and_finalize()
        self.to_new_plugin_and_back("etcd-api")
        self.clients.wait_for_every_node()
        until(lambda: not self.probe.call("Lease/LeaseLeases").leases, settings.timeout(30), "all leases end")
        last_revision = self.clients.finish()
        say(judge(self.clients.calls, self.clients.watches, last_revision))
        self.check_equal()


class Etcd(Procedure):
    listing = ("state", "list", "--limit", "3"), "key/"
    TXN_KEYS = 100

    def goes_on(self):
        goal = len(self.revisions) + 10
        until(lambda: len(self.revisions) >= goal or self.writer.done(), LONG_SECONDS, "more writes are acknowledged")
        self.assertFalse(self.writer.done(), self.writer)

    def write(self, stopping):
        """Send each value once. As with etcd, a call that fails may or may not have been applied."""
        for number, client in enumerate(itertools.cycle(self.clients)):
            if stopping.wait(0.02):
                return
            with contextlib.suppress(grpc.RpcError):
                self.revisions[number] = client.call("KV/Put", 2, key=b"log", value=b"%d" % number).header.revision

    def call(self, method, **fields):
        return again(lambda: self.clients[0].call(method, LONG_SECONDS, **fields))

    def check_history(self):
        history, last = {}, self.call("KV/Range", key=b"log").kvs[0]
        with contextlib.closing(self.clients[0].stream("Watch/Watch")) as watch:
            watch.send(create_request={"key": b"log", "start_revision": last.create_revision})
            while int(last.value) not in history:
                response = watch.receive(LONG_SECONDS)
                self.assertFalse(response.canceled, response)
                for event in response.events:
                    self.assertNotIn(int(event.kv.value), history)
                    history[int(event.kv.value)] = event.kv.mod_revision

        self.assertEqual(self.revisions.items() - history.items(), set())

    def test_every_write_keeps_its_revision_and_a_lease_keeps_its_key(self):
        cluster = self.cluster(machine="etcd-api").start()
        cluster.ready()
        self.clients = [self.enterContext(contextlib.closing(etcd.Client(to))) for to in cluster.endpoints()]

        pairs = [{"key": b"key/%09d" % n, "value": value_of(n).encode()} for n in range(ROWS)]
        batches = [pairs[first : first + self.TXN_KEYS] for first in range(0, ROWS, self.TXN_KEYS)]
        for batch in batches:
            self.call("KV/Txn", success=[{"request_put": pair} for pair in batch])
        lease = self.call("Lease/LeaseGrant", TTL=24 * 3600).ID
        self.call("KV/Put", key=b"leased", lease=lease)

        self.revisions, stopping = {}, threading.Event()  # the revisions of acknowledged writes, by value
        self.writer = self.enterContext(concurrent.futures.ThreadPoolExecutor(1)).submit(self.write, stopping)
        self.addCleanup(stopping.set)
        self.forward_back_and_forward()
        self.finalize()
        self.upgrade_machine("--configured")
        stopping.set()
        self.writer.result()

        self.check_history()
        for batch in batches:
            found = self.call("KV/Range", key=batch[0]["key"], range_end=batch[-1]["key"] + b"\0").kvs
            self.assertEqual([{"key": kv.key, "value": kv.value} for kv in found], batch)

        self.assertEqual(self.call("KV/Range", key=b"leased").count, 1)
        self.call("Lease/LeaseRevoke", ID=lease)
        self.assertEqual(self.call("KV/Range", key=b"leased").count, 0)
        self.check_replicas()
        self.step(f"{ROWS} keys and {len(self.revisions)} writes are intact")


class StorageFormat4(Stored):
    ALL = {"key": b"\0", "range_end": b"\0"}

    def plugin(self, program, folder):
        programs.run("ninja", "-C", program.build, "etcd-api.so")
        return "etcd-api"

    def client_of(self, cluster):
        return self.enterContext(contextlib.closing(etcd.Client(cluster.endpoints()[0])))

    def test_the_tool_names_the_import_which_copies_keys_and_leases(self):
        self.new_cluster(4)
        self.configure(self.old_plugin)
        self.start(self.old, bootstrap=True)

        old = self.client_of(self.nodes)
        lease = old.call("Lease/LeaseGrant", TTL=24 * 3600).ID
        for number in range(300):
            old.call("KV/Put", key=b"key/%d" % (number % 200), value=value_of(number).encode())
        old.call("KV/Put", key=b"leased", lease=lease)
        stored = list(old.call("KV/Range", **self.ALL).kvs)

        self.stop()
        self.assertIn("`lockstep import etcd`", self.migrate(self.nodes.nodes[0].data, code=1))

        self.start(self.old)
        cluster = self.cluster(nodes=1, machine="etcd-api")
        cluster.start_steady()
        self.program = programs.TODAY
        self.lockstep("import", "etcd", "--from", self.nodes.endpoints()[0], "--to", cluster.endpoints()[0])

        new = self.client_of(cluster)
        self.assertEqual(list(new.call("KV/Range", **self.ALL).kvs), stored)
        new.call("Lease/LeaseRevoke", ID=lease)
        self.assertEqual(new.call("KV/Range", **self.ALL).count, 200)


if __name__ == "__main__":
    main()
