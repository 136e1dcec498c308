# SPDX-License-Identifier: Apache-2.0
"""`lockstep export etcd`, judged by a real etcd that is restored from the snapshot.

At full length, that is etcd 3.5.
"""

import json
import pathlib

import grpc

from harness import etcd, process, settings
from harness.case import Case, main
from harness.ports import free_port
from harness.waiting import until
from test_etcd_import import ALL, FAST, Relay

VERSION = "3.5" if settings.FULL else None


class Base(Case):
    def setUp(self):
        super().setUp()
        self.nodes = self.cluster(machine="etcd-api", nodes=1).start()
        self.nodes.ready()
        self.source = self.closing(etcd.Client(self.nodes.endpoints()[0]))
        self.file, self.unfinished, self.hang, self.output = (
            pathlib.Path(self.directory, name) for name in ("snapshot.db", "snapshot.db.new", "hang", "export.out")
        )
        self.command = [settings.PROGRAM, "export", "etcd", "--from", self.nodes.endpoints()[0], "--to", self.file]

    def closing(self, thing):
        self.addCleanup(thing.close)
        return thing

    def succeed(self):
        code, out, errors = process.run([*self.command, "-o", "json"])
        self.assertEqual(code, 0, errors)
        return json.loads(out)

    def refuse(self, exit_code, pattern, command, environment=None):
        code, _, errors = process.run(command, environment=environment)
        self.assertRegex(errors, pattern)
        self.assertEqual(code, exit_code, errors)

    def restore(self):
        self.etcd = self.closing(etcd.Etcd(f"{self.directory}/etcd", VERSION, flags=FAST, snapshot=self.file))
        return self.closing(etcd.Client(self.etcd.endpoint))

    def check_equal(self, target):
        self.assertTrue(
            list(target.call("KV/Range", **ALL).kvs) == list(self.source.call("KV/Range", **ALL).kvs), "the keys differ"
        )


class Export(Base):
    def test_etcd_goes_on_with_the_keys_their_revisions_and_the_leases(self):
        numbers = self.random.sample(range(1000), 1000)  # the order of the revisions is not that of the keys
        for first in range(0, len(numbers), 100):  # enough leaves for two levels of branches
            self.source.call(
                "KV/Txn",
                success=[
                    {"request_put": {"key": b"many/%d" % number, "value": self.random.randbytes(number * 2)}}
                    for number in numbers[first : first + 100]
                ],
            )
        for lease, seconds in ((-7, 600), (2**62, 900)):
            self.source.call("Lease/LeaseGrant", ID=lease, TTL=seconds)
        for key in (b"\0", b"\0\0", b"\xff", b"many/1", b"many/1", b"deleted"):
            self.source.call("KV/Put", key=key)
        self.source.call("KV/Put", key=b"leased", value=b"v", lease=-7)
        for number in range(3):  # too much for one page
            self.source.call("KV/Put", key=b"large/%d" % number, value=bytes(1_500_000))
        revision = self.source.call("KV/DeleteRange", key=b"deleted").header.revision

        report, start = self.succeed(), revision + 10**6
        self.assertEqual(
            report,
            {
                "file": str(self.file),
                "file_bytes": self.file.stat().st_size,
                "keys": 1007,
                "leases": 2,
                "revision": revision,
                "etcd_revision": start,
                "lacks_writes": False,
            },
        )
        code, out, errors = process.run(
            [*etcd.restore_command(VERSION)[:2], "status", self.file, "-w", "json"]
        )  # checks the trees
        self.assertEqual((code, json.loads(out or "{}").get("revision")), (0, start), errors)
        target = self.restore()
        self.check_equal(target)
        lease = target.call("Lease/LeaseTimeToLive", ID=-7, keys=True)
        self.assertEqual((lease.grantedTTL, lease.keys), (600, [b"leased"]))
        self.assertEqual(target.call("Lease/LeaseTimeToLive", ID=2**62).grantedTTL, 900)

        with self.assertRaisesRegex(grpc.RpcError, "has been compacted"):
            target.call("KV/Range", revision=start - 1, **ALL)
        watch = self.closing(target.stream("Watch/Watch"))
        watch.send(create_request={"start_revision": revision + 1, **ALL})
        self.assertEqual([watch.receive().compact_revision for _ in range(2)], [0, start])
        known = self.source.call("KV/Range", key=b"many/1").kvs[0]
        changed = target.call(
            "KV/Txn",
            compare=[{"key": known.key, "target": "MOD", "mod_revision": known.mod_revision}],
            success=[{"request_put": {"key": known.key}}],
        )
        self.assertEqual((changed.succeeded, changed.header.revision), (True, start + 1))

        for client in (target, self.source):  # etcd takes the trees apart, and opens them again
            client.call(
                "KV/Compact",
                physical=True,
                revision=client.call("KV/DeleteRange", key=b"many/", range_end=b"many/9").header.revision,
            )
        self.etcd.close()
        self.etcd.start()
        self.check_equal(target)

    def test_etcd_can_empty_a_last_leaf_that_would_be_alone_below_its_branch(self):
        for first in (0, 124):  # a leaf has two of these keys, and a branch 123 leaves
            self.source.call(
                "KV/Txn",
                success=[
                    {"request_put": {"key": b"%03d" % number, "value": bytes(1900)}}
                    for number in range(first, first + 124)
                ],
            )
        self.succeed()
        target = self.restore()
        target.call(
            "KV/Compact",
            physical=True,
            revision=target.call("KV/DeleteRange", key=b"246", range_end=b"3").header.revision,
        )
        self.assertEqual(target.call("KV/Range", **ALL).count, 246)

    def test_an_empty_store_is_exported_and_no_file_is_overwritten(self):
        self.refuse(2, "looks like an address", [*self.command[:-1], "127.0.0.1:2379"])
        self.refuse(
            4, "cluster: .*refused.*\n.*--from", [*self.command[:4], f"127.0.0.1:{free_port()}", *self.command[5:]]
        )
        self.refuse(2, "--from: ", [*self.command[:4], "https://127.0.0.1:1", *self.command[5:]])
        self.refuse(1, "temporary file.*\n.*TMPDIR", self.command, {"TMPDIR": f"{self.directory}/missing"})
        self.assertEqual(self.succeed()["keys"], 0)
        self.refuse(5, "already exists", self.command)
        self.assertEqual(self.restore().call("KV/Put", key=b"k").header.revision, 10**6 + 2)

    def test_etcd_deletes_the_keys_of_a_lease_that_ended_while_the_keys_were_read(self):
        self.source.call("KV/Put", key=b"stays")
        self.source.call("KV/Put", key=b"leased", lease=self.source.call("Lease/LeaseGrant", ID=5, TTL=600).ID)
        relay = Relay(self.source)
        self.addCleanup(relay.server.stop, None)
        relay.meanwhile = lambda: self.source.call("Lease/LeaseRevoke", ID=5)
        self.command[4] = relay.endpoint
        self.assertEqual(self.succeed()["leases"], 0)
        target = self.restore()
        until(
            lambda: target.call("KV/Range", **ALL).count == 1, settings.timeout(30), "the ended lease deletes its key"
        )
        self.check_equal(target)


class Disturbed(Base):
    def export_around(self, act, *flags):
        """Call act(the export's process) while the export flushes the file, before the export reads the file back.
        Returns the exit code and the output."""
        self.hang.touch()
        self.output.write_text("")
        popen = process.start(
            [*self.command, *flags],
            self.output,
            {"LD_PRELOAD": str(settings.BAD_DISK), "BAD_DISK_HANG": str(self.hang)},
        )
        self.addCleanup(process.end, popen)
        until(
            lambda: self.unfinished.exists() and any(self.unfinished.read_bytes()[4096:8192]),
            settings.timeout(30),
            self.output.read_text,
        )
        act(popen)
        self.hang.unlink()
        return popen.wait(settings.timeout(30)), self.output.read_text()

    def test_only_a_whole_and_verified_file_gets_the_name(self):
        self.source.call("KV/Put", key=b"k", value=b"the value")

        def corrupt(_):
            with open(self.unfinished, "r+b") as file:
                file.seek(file.read().index(b"the value"))
                file.write(b"T")

        code, out = self.export_around(corrupt)
        self.assertEqual(
            (code, "ok:" in out, self.file.exists(), self.unfinished.exists()), (7, False, False, False), out
        )
        self.export_around(lambda popen: (self.refuse(5, "another process", self.command), popen.kill()))
        self.assertEqual((self.file.exists(), self.unfinished.exists()), (False, True))
        self.assertEqual(self.succeed()["keys"], 1)
        self.assertFalse(self.unfinished.exists())

    def test_a_write_is_noticed_but_a_lease_may_end(self):
        self.source.call("Lease/LeaseGrant", ID=5, TTL=600)
        for key, lease in ((b"a", 0), (b"b", 0), (b"c", 5), (b"d", 5)):
            self.source.call("KV/Put", key=key, lease=lease)
        for method in ("KV/Put", "KV/DeleteRange"):
            code, out = self.export_around(lambda _: self.source.call(method, key=b"a"))
            self.assertEqual((code, "a client has written" in out, self.file.exists()), (5, True, False), out)
        code, out = self.export_around(lambda _: self.source.call("KV/Put", key=b"b"), "--allow-writes", "-o", "json")
        self.assertEqual((code, json.loads(out.splitlines()[-1])["lacks_writes"]), (0, True), out)
        self.file.unlink()
        code, out = self.export_around(lambda _: self.source.call("Lease/LeaseRevoke", ID=5))
        self.assertEqual(code, 0, out)


if __name__ == "__main__":
    main()
