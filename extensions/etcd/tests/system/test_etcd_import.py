# SPDX-License-Identifier: Apache-2.0
"""`lockstep import etcd` from a real etcd.

At full length, the source is etcd 3.5, limited to TLS 1.2 like its early releases.
"""

import concurrent.futures
import json
import pathlib

import grpc

from harness import etcd, process, settings
from harness.case import Case, main
from harness.cluster import STEADY
from harness.guides import GuideCase, steps
from harness.ports import free_port
from harness.waiting import until

ALL = {"key": b"\0", "range_end": b"\0"}
# A single etcd waits for an election timeout at its start, and fails a request that a busy disk delays.
FAST = ["--heartbeat-interval=10", "--election-timeout=100", "--unsafe-no-fsync"]


class Relay(grpc.GenericRpcHandler):
    """Passes unary calls on to etcd. Before the first read of a page, it runs the function `meanwhile` once."""

    def __init__(self, source):
        self.source, self.meanwhile = source, None
        self.server = grpc.server(concurrent.futures.ThreadPoolExecutor(1), [self])
        self.endpoint = f"127.0.0.1:{self.server.add_insecure_port(f'127.0.0.1:{free_port()}')}"
        self.server.start()

    def service(self, handler_call_details):
        def relay(request, context):
            path = handler_call_details.method
            if path.endswith("/Range") and etcd.types("KV/Range")[0].FromString(request).revision and self.meanwhile:
                act, self.meanwhile = self.meanwhile, None
                act()
            try:
                return self.source.channel.unary_unary(path)(request)
            except grpc.RpcError as error:
                return context.abort(error.code(), error.details())

        return grpc.unary_unary_rpc_method_handler(relay)


class Base(Case):
    def closing(self, thing):
        self.addCleanup(thing.close)
        return thing

    def start(self, flags=(), **options):
        self.nodes = self.cluster(machine="etcd-api", **{"nodes": 1, **options}).start()
        flags = [*FAST, *flags, *(["--tls-max-version=TLS1.2"] if settings.FULL else [])]
        self.etcd = self.closing(etcd.Etcd(f"{self.directory}/etcd", "3.5" if settings.FULL else None, flags=flags))
        self.nodes.ready()
        self.source = self.closing(etcd.Client(self.etcd.endpoint))
        self.target = self.closing(etcd.Client(self.nodes.endpoints()[-1], self.nodes.identity))

    def run_import(self, source, *flags):
        return process.run(
            [settings.PROGRAM, "import", "etcd", "--from", source, "--to", ",".join(self.nodes.endpoints()), *flags]
        )

    def succeed(self, source, *flags):
        code, out, errors = self.run_import(source, "-o", "json", *flags)
        self.assertEqual(code, 0, errors)
        return {**json.loads(out), "errors": errors}

    def refuse(self, exit_code, pattern, source, *flags):
        code, _, errors = self.run_import(source, *flags)
        self.assertRegex(errors, pattern)
        self.assertEqual(code, exit_code, errors)

    def fill(self, count):
        for first in range(0, count, 100):
            self.source.call(
                "KV/Txn",
                success=[
                    {"request_put": {"key": b"many/%d" % number, "value": self.random.randbytes(200)}}
                    for number in range(first, first + 100)
                ],
            )

    def check_equal(self, revision=0):
        self.assertEqual(
            list(self.target.call("KV/Range", **ALL).kvs),
            list(self.source.call("KV/Range", revision=revision, **ALL).kvs),
        )

    def check_fails(self, code, pattern, method, **fields):
        with self.assertRaises(grpc.RpcError) as caught:
            self.target.call(method, **fields)
        self.assertEqual(caught.exception.code(), code)
        self.assertRegex(caught.exception.details(), pattern)


class Import(Base):
    def test_keys_and_leases_arrive_and_clients_list_again(self):
        self.start()
        self.fill(1000)
        for lease, seconds in ((-7, 600), (2**62, 900)):
            self.source.call("Lease/LeaseGrant", ID=lease, TTL=seconds)
        for key in (b"\0", b"\0\0", b"\xff", b"many/1", b"many/1", b"deleted"):
            self.source.call("KV/Put", key=key)
        self.source.call("KV/Put", key=b"leased", value=b"v", lease=-7)
        for number in range(3):  # too much for one page
            self.source.call("KV/Put", key=b"large/%d" % number, value=bytes(1_500_000))
        revision = self.source.call("KV/DeleteRange", key=b"deleted").header.revision
        early = self.closing(self.target.stream("Watch/Watch"))
        early.send(create_request=ALL)
        self.assertTrue(early.receive().created)
        until(
            lambda: self.source.call("Lease/LeaseTimeToLive", ID=-7).TTL < 599,
            settings.timeout(10),
            "the lease is older",
        )

        report = self.succeed(f"http://127.0.0.1:{free_port()},http://{self.etcd.endpoint}/")
        self.assertEqual(
            [report[name] for name in ("keys", "leases", "etcd_revision", "lacks_writes")], [1007, 2, revision, False]
        )
        self.check_equal()
        lease = self.target.call("Lease/LeaseTimeToLive", ID=-7, keys=True)
        self.assertEqual((lease.grantedTTL, lease.keys), (600, [b"leased"]))
        self.assertIn(lease.TTL, range(300, 600))
        self.assertEqual(self.target.call("Lease/LeaseTimeToLive", ID=2**62).grantedTTL, 900)

        self.check_fails(grpc.StatusCode.OUT_OF_RANGE, "compacted", "KV/Range", revision=revision, **ALL)
        try:
            self.assertEqual(early.receive().compact_revision, report["revision"])
        except grpc.RpcError as error:  # the watch has had a step during the import
            self.assertEqual(error.code(), grpc.StatusCode.UNAVAILABLE)
        known = self.source.call("KV/Range", key=b"many/1").kvs[0]
        changed = self.target.call(
            "KV/Txn",
            compare=[{"key": known.key, "target": "MOD", "mod_revision": known.mod_revision}],
            success=[{"request_put": {"key": known.key}}],
        )
        self.assertEqual((changed.succeeded, changed.header.revision), (True, report["revision"] + 1))
        self.refuse(5, "is not empty", self.etcd.endpoint)

    def test_an_import_that_failed_is_run_again(self):
        self.start(nodes=3, sections=STEADY)
        self.fill(300)
        relay = Relay(self.source)
        self.addCleanup(relay.server.stop, None)
        self.refuse(4, "etcd: .*refused", f"127.0.0.1:{free_port()}")
        self.refuse(5, "--from names this cluster", self.nodes.endpoints()[0])
        self.assertEqual(self.target.call("KV/Range", **ALL).count, 0)

        self.source.call("KV/Put", key=b"z" * 5000)
        self.refuse(5, 'key "zzz.*": .*at most 4000 bytes.*\n *delete', self.etcd.endpoint)
        self.source.call("KV/DeleteRange", key=b"z" * 5000)
        self.check_fails(grpc.StatusCode.UNAVAILABLE, "import", "KV/Range", **ALL)
        self.check_fails(grpc.StatusCode.UNAVAILABLE, "import", "KV/Put", key=b"k")

        relay.meanwhile = lambda: self.source.call(
            "KV/Compact", revision=self.source.call("KV/Put", key=b"k").header.revision
        )
        self.refuse(5, "was compacted", relay.endpoint)
        relay.meanwhile = lambda: self.source.call("KV/DeleteRange", key=b"many/1", range_end=b"many/2")
        self.refuse(5, "a client has written", relay.endpoint)

        self.source.call("KV/Put", key=b"leased", lease=self.source.call("Lease/LeaseGrant", ID=5, TTL=600).ID)
        leader = self.nodes.leader()
        relay.meanwhile = lambda: (
            self.source.call("Lease/LeaseRevoke", ID=5),
            self.source.call("KV/Put", key=b"late"),
            leader.kill(),
        )
        report = self.succeed(relay.endpoint, "--allow-writes")
        self.assertIn("the cluster lacks these writes", report["errors"])
        self.assertEqual((report["lacks_writes"], report["leases"]), (True, 0))
        self.source.call("KV/DeleteRange", key=b"late")
        self.target = self.closing(etcd.Client(self.nodes.leader().client_endpoint))
        until(
            lambda: not self.target.call("KV/Range", key=b"leased").kvs,
            settings.timeout(10),
            "the ended lease deletes its key",
        )
        self.check_equal()

    def test_leases_may_end_during_the_copy_and_during_the_check_for_writes(self):
        self.start()
        for lease in 5, 6, 7:
            self.source.call(
                "KV/Put", key=b"%d" % lease, lease=self.source.call("Lease/LeaseGrant", ID=lease, TTL=600).ID
            )
        relay = Relay(self.source)
        self.addCleanup(relay.server.stop, None)

        def end_two_leases():
            self.source.call("Lease/LeaseRevoke", ID=5)
            relay.meanwhile = lambda: self.source.call("Lease/LeaseRevoke", ID=6)

        relay.meanwhile = end_two_leases
        report = self.succeed(relay.endpoint)
        self.assertEqual((report["lacks_writes"], report["leases"], relay.meanwhile), (False, 1, None))
        until(
            lambda: self.target.call("KV/Range", **ALL).count == 1,
            settings.timeout(10),
            "the ended leases delete their keys",
        )

    def test_both_sides_have_tls_and_permissions(self):
        folder = pathlib.Path(self.directory)

        def certify(name, *flags):
            code, _, errors = process.run(
                [
                    "openssl",
                    "req",
                    "-x509",
                    "-newkey",
                    "ec",
                    "-pkeyopt",
                    "ec_paramgen_curve:P-384",
                    "-nodes",
                    "-subj",
                    f"/CN={name}",
                    "-keyout",
                    f"{name}.key",
                    "-out",
                    f"{name}.crt",
                    *flags,
                ],
                directory=folder,
            )
            self.assertEqual(code, 0, errors)
            return [
                "--from-ca",
                folder / "ca.crt",
                "--from-certificate",
                folder / f"{name}.crt",
                "--from-key",
                folder / f"{name}.key",
            ]

        stranger = certify("ca")
        root, nobody = (
            certify(
                name,
                "-CA",
                "ca.crt",
                "-CAkey",
                "ca.key",
                "-addext",
                "basicConstraints=CA:false",
                "-addext",
                "subjectAltName=IP:127.0.0.1",
            )
            for name in ("root", "nobody")
        )
        plain, url = f"127.0.0.1:{free_port()}", f"https://127.0.0.1:{free_port()}"
        self.start(
            [
                f"--listen-client-urls=http://{plain},{url}",
                f"--cert-file={folder}/root.crt",
                f"--key-file={folder}/root.key",
                f"--trusted-ca-file={folder}/ca.crt",
                "--client-cert-auth",
            ],
            tls=True,
            sections={"access": {"writer": ["read", "write"]}},
        )
        source = self.closing(etcd.Client(plain))
        source.call("KV/Put", key=b"k", value=b"v")
        for method, request in (
            ("UserAdd", b"\n\4root\x1a\2\x08\1"),
            ("RoleAdd", b"\n\4root"),
            ("UserGrantRole", b"\n\4root\x12\4root"),
            ("AuthEnable", b""),
        ):
            source.channel.unary_unary(f"/etcdserverpb.Auth/{method}")(request)
        admin, writer = self.nodes.identity.flags(), self.nodes.authority.client("writer").flags()

        self.refuse(2, "needs --from-ca", url, *admin)
        self.refuse(4, "etcd: .*requires a certificate\n.*--from-certificate", url, *stranger[:2], *admin)
        self.refuse(5, "etcd: .*\n.*may read all keys", url, *nobody, *admin)
        self.refuse(5, "cluster: .*operate", url, *root, *writer)
        self.succeed(url, *root, *admin)
        self.assertEqual(self.target.call("KV/Range", key=b"k").kvs[0].value, b"v")
        audit = self.nodes.nodes[0].data / "audit.log"
        until(
            lambda: audit.exists() and "Import/Step" in audit.read_text(),
            settings.timeout(10),
            "the import is in the audit log",
        )


class Guide(GuideCase):
    def test_the_guide_shows_what_an_import_and_an_export_do(self):
        source = etcd.Etcd(f"{self.directory}/etcd", flags=FAST)
        self.addCleanup(source.close)
        self.start_local("lockstep local --machine etcd-api")
        target = self.environment["LOCKSTEP_ENDPOINTS"]
        restore = " ".join(map(str, etcd.restore_command()))
        self.follow(
            (
                command.replace("127.0.0.1:2379", source.endpoint)
                .replace("127.0.0.1:7401", target)
                .replace("etcdutl snapshot restore", restore),
                shown,
            )
            for heading in ("Moving from etcd", "Moving back to etcd")
            for command, shown in steps("extensions/etcd/docs/etcd.md", heading)
        )
        self.stop_local()


if __name__ == "__main__":
    main()
