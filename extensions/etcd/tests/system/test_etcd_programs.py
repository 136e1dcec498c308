# SPDX-License-Identifier: Apache-2.0
"""grpcurl, Traefik, CoreDNS and Patroni, unchanged, on a cluster of etcd-api.

`./dev test long etcd` runs these tests.
"""

import contextlib
import glob
import json
import os
import pathlib
import shutil
import socket
import tempfile
import urllib.error
import urllib.request

import yaml

from harness import conda, privileges, process, settings
from harness.case import Case, main, say
from harness.guides import code_blocks
from harness.ports import free_port
from harness.waiting import until

SECONDS = settings.timeout(90)


def get(url):
    """Return the HTTP status and the text. The status is 0 if nobody answers."""
    try:
        with urllib.request.urlopen(url, timeout=SECONDS) as answer:
            return answer.status, answer.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()
    except OSError as error:
        return 0, str(error)


class ProgramCase(Case):
    client = None  # the name in the program's certificate; None = no TLS

    def setUp(self):
        super().setUp()
        self.nodes = self.cluster(machine="etcd-api", tls=self.client is not None)
        self.identity = self.client and self.nodes.grant(self.client, ["read", "write"])
        self.nodes.start_steady()

    def succeed(self, *command):
        code, out, errors = process.run(command, SECONDS, directory=self.directory)
        self.assertEqual(code, 0, out + errors)
        return out

    def etcdctl(self, *words):
        endpoints = ",".join(node.client_endpoint for node in self.nodes.running())
        tls = (
            ["--cacert", self.identity.ca, "--cert", self.identity.certificate, "--key", self.identity.key]
            if self.identity
            else []
        )
        return self.succeed(
            "etcdctl",
            "--endpoints",
            endpoints,
            f"--dial-timeout={SECONDS}s",
            f"--command-timeout={SECONDS}s",
            *tls,
            *words,
        )

    def background(self, name, command, **options):
        output = self.nodes.directory / f"{name}.log"
        popen = process.start(command, output, **options)
        self.addCleanup(lambda: say(f"---- {name}\n{output.read_text()[-6000:]}") if self.failed() else None)
        self.addCleanup(process.end, popen)
        return popen


class Grpcurl(ProgramCase):
    def grpcurl(self, *words, data="{}"):
        call = ["-d", data] if "/" in words[0] else []
        return self.succeed(
            conda.program("grpcurl"), "-plaintext", *call, self.random.choice(self.nodes.endpoints()), *words
        )

    def test_reflection_lists_and_describes_the_services_and_suffices_for_a_call(self):
        self.etcdctl("put", "a", "b")
        self.nodes.wait_equal()
        self.assertLessEqual(
            {f"etcdserverpb.{name}" for name in ("KV", "Watch", "Lease", "Cluster", "Maintenance")},
            set(self.grpcurl("list").split()),
        )
        self.assertIn("etcdserverpb.KV.Txn\n", self.grpcurl("list", "etcdserverpb.KV"))
        self.assertIn(
            "rpc Watch ( stream .etcdserverpb.WatchRequest ) returns ( stream .etcdserverpb.WatchResponse )",
            self.grpcurl("describe", "etcdserverpb.Watch"),
        )
        self.assertIn("int64 mod_revision = 3;", self.grpcurl("describe", "mvccpb.KeyValue"))
        answer = json.loads(self.grpcurl("etcdserverpb.KV/Range", data='{"key":"YQ=="}'))
        self.assertEqual([pair["value"] for pair in answer["kvs"]], ["Yg=="])


class Traefik(ProgramCase):
    def test_a_changed_key_changes_a_route_also_after_the_leader_is_lost(self):
        address, rule = f"127.0.0.1:{free_port()}", "traefik/http/routers/site/rule"
        self.etcdctl("put", "traefik/http/routers/site/service", "ping@internal")
        self.etcdctl("put", rule, "Path(`/first`)")
        self.background(
            "traefik",
            [
                conda.program("traefik"),
                f"--entrypoints.web.address={address}",
                "--ping.manualrouting",
                "--global.checknewversion=false",
                f"--providers.etcd.endpoints={','.join(self.nodes.endpoints())}",
            ],
        )

        def wait_for_route(path):
            until(lambda: get(f"http://{address}/{path}") == (200, "OK"), SECONDS, f"Traefik serves /{path}")

        wait_for_route("first")
        self.etcdctl("put", rule, "Path(`/second`)")
        wait_for_route("second")
        self.assertEqual(get(f"http://{address}/first")[0], 404)
        self.nodes.settled().kill()
        self.nodes.settled()
        self.etcdctl("put", rule, "Path(`/third`)")
        wait_for_route("third")


class CoreDns(ProgramCase):
    """Version 1.8.4 has etcd's Go client 3.5.0, whose :authority is no host name."""

    client = "coredns"

    def test_a_key_becomes_an_address(self):
        port, config = free_port(), self.nodes.directory / "Corefile"
        config.write_text(f"""example:{port} {{
            bind 127.0.0.1
            etcd {{
                endpoint {" ".join(f"https://{endpoint}" for endpoint in self.nodes.endpoints())}
                tls {self.identity.certificate} {self.identity.key} {self.identity.ca}
            }}
        }}""")
        self.etcdctl("put", "/skydns/example/www", '{"host":"192.0.2.7"}')
        self.background("coredns", [conda.program("coredns"), "-conf", config])

        def answer():
            with socket.socket(type=socket.SOCK_DGRAM) as resolver, contextlib.suppress(TimeoutError):
                resolver.settimeout(1)
                resolver.sendto(b"id\0\0\0\1\0\0\0\0\0\0\3www\7example\0\0\1\0\1", ("127.0.0.1", port))
                return resolver.recv(512)

        until(lambda: (answer() or b"").endswith(socket.inet_aton("192.0.2.7")), SECONDS, "CoreDNS knows www.example")


class Database:
    """Patroni and its PostgreSQL. Their own namespaces stand for a host: killing `popen` ends all their processes."""

    def __init__(self, case, name, folder):
        self.name, self.port, self.api = name, free_port(), f"127.0.0.1:{free_port()}"
        self.programs = pathlib.Path(max(glob.glob("/usr/lib/postgresql/*/bin")))
        address = f"127.0.0.1:{self.port}"
        config = yaml.safe_load(code_blocks("extensions/etcd/docs/etcd.md", "yaml")[0])
        config["etcd3"]["hosts"] = ",".join(case.nodes.endpoints())
        config.update(
            scope="shop",
            name=name,
            watchdog={"mode": "off"},
            restapi={"listen": self.api, "connect_address": self.api},
            bootstrap={
                "dcs": {"ttl": 30, "loop_wait": 2, "retry_timeout": 10},
                "initdb": ["no-sync", {"auth": "trust"}],
            },
            postgresql={
                "listen": address,
                "connect_address": address,
                "data_dir": f"{folder}/{name}",
                "bin_dir": str(self.programs),
                "pgpass": f"{folder}/{name}.pgpass",
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
                "parameters": {"unix_socket_directories": "", "dynamic_shared_memory_type": "mmap", "fsync": "off"},
            },
        )
        self.config = folder / f"{name}.yml"
        self.config.write_text(yaml.safe_dump(config))
        host = ["unshare", "--pid", "--ipc", "--kill-child", "--mount-proc"]
        if os.geteuid() == 0:  # PostgreSQL refuses to run as root
            for path in (folder, folder / "tls", *(folder / "tls").iterdir()):
                shutil.chown(path, "nobody")
            host += ["setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups", "--pdeathsig=KILL"]
        else:
            host += ["--map-current-user"]
        self.popen = case.background(name, [*host, "patroni", self.config], directory=folder)

    def wait_until_it_is(self, role):
        until(lambda: get(f"http://{self.api}/{role}")[0] == 200, SECONDS, f"{self.name} is the {role}")
        if role == "primary":  # Patroni says so once it has the leader key, before PostgreSQL takes writes
            until(lambda: self.sql("select pg_is_in_recovery()") == "f\n", SECONDS, f"{self.name} is promoted")

    def sql(self, statement):
        return process.run(
            [self.programs / "psql", "-XAt", "-h", "127.0.0.1", "-p", self.port, "-U", "postgres", "-c", statement],
            SECONDS,
        )[1]

    def wait_for_orders(self, count):
        until(
            lambda: self.sql("select count(*) from orders") == f"{count}\n", SECONDS, f"{self.name} has {count} orders"
        )


class Patroni(ProgramCase):
    client = "patroni"

    def leader_key(self):
        """Return the holder of Patroni's leader key, the revision at which the holder got it, and the holder's
        lease."""
        (pair,) = json.loads(self.etcdctl("get", "/service/shop/leader", "-w", "json"))["kvs"]
        return pair["value"], pair["mod_revision"], pair["lease"]

    def wait_for_renewal(self, lease):
        """The lease runs down, and is then renewed."""
        seen = []

        def renewed():
            seen.append(json.loads(self.etcdctl("lease", "timetolive", f"{lease:x}", "-w", "json"))["ttl"])
            return seen[-1] > min(seen)

        until(renewed, SECONDS, lambda: f"a renewal; the lease had {seen} s left", pause=0.3)

    def test_two_databases_switch_over_and_fail_over_but_not_when_lockstep_loses_its_leader(self):
        privileges.require_namespaces()
        folder = pathlib.Path(
            tempfile.mkdtemp(prefix="lockstep-patroni-")
        )  # the build folder may be closed to other users
        self.addCleanup(shutil.rmtree, folder)
        shutil.copytree(self.nodes.authority.folder, folder / "tls")
        first = Database(self, "first", folder)
        first.wait_until_it_is("primary")
        second = Database(self, "second", folder)
        second.wait_until_it_is("replica")
        first.sql("create table orders as select 1")
        second.wait_for_orders(1)

        say("each node of lockstep is killed while it leads")
        key = self.leader_key()
        for node in self.nodes.nodes:
            self.nodes.hand_over(node)
            node.kill()
            self.nodes.settled()
            self.wait_for_renewal(key[2])
            node.start()
            self.nodes.settled()
        self.assertEqual(self.leader_key(), key)
        self.assertNotIn("demot", (self.nodes.directory / "first.log").read_text().lower())

        say("a switchover")
        self.assertIn(
            "Successfully switched over",
            self.succeed(
                "patronictl", "-c", first.config, "switchover", "--leader", "first", "--candidate", "second", "--force"
            ),
        )
        second.wait_until_it_is("primary")
        first.wait_until_it_is("replica")
        second.sql("insert into orders values (2)")
        first.wait_for_orders(2)

        say("a failover, when the primary's lease has expired")
        process.end(second.popen)
        first.wait_until_it_is("primary")
        first.sql("insert into orders values (3)")
        first.wait_for_orders(3)


if __name__ == "__main__":
    main()
