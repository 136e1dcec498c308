# SPDX-License-Identifier: Apache-2.0
"""The TLS rules of clients/c/README.md, for the C library, the command line, and the packages of clients/."""

import copy
import json
import pathlib
import re
import signal
import subprocess
import threading
import time
import urllib.request
from concurrent import futures

from harness import ports, process, settings
from harness.api import entities_pb2
from harness.case import Case, full_length_only, main, say
from harness.clients import Failure, open_clients
from harness.tls import Authority
from harness.waiting import until
from test_clients import COUNTERS
from test_machine import build

DEAD = "127.0.0.1:1"
FOR_EVER_S = 3600  # a client that retried until this deadline would hang its test
LONG_TIMEOUT = "--timeout", f"{FOR_EVER_S}s"
DATE = r"20\d\d-\d\d-\d\d \d\d:\d\d:\d\d UTC"


def lockstep(identity, to, *words, stdin=b""):
    return process.run(
        [settings.PROGRAM, *words, "--to", to, *LONG_TIMEOUT, *(identity.flags() if identity else [])],
        settings.timeout(60),
        stdin=stdin,
    )


def files(identity):
    return [identity.ca, identity.certificate, identity.key] if identity else ["", "", ""]


def trusting(ca, identity):
    changed = copy.copy(identity)
    changed.ca = ca
    return changed


class ClientCase(Case):
    def spawn(self, command, identity=None):
        child = self.enterContext(
            subprocess.Popen(
                process.dies_with_us(command),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                bufsize=1,
                env=process.clean_environment(identity and identity.environment()),
            )
        )
        self.addCleanup(process.end, child)
        return child

    def finish(self, child, code=0):
        out = child.communicate(timeout=settings.timeout(60))[0]
        self.assertEqual(child.returncode, code, out)
        return out

    def succeed(self, *arguments, **options):
        code, out, err = lockstep(*arguments, **options)
        self.assertEqual(code, 0, err)
        return out


class Library(ClientCase):
    def test_large_messages_pass_and_a_failed_handshake_is_reported(self):
        cluster = self.cluster(nodes=1, tls=True)
        to, value = cluster.start().settled().client_endpoint, "x" * 60000
        self.succeed(cluster.identity, to, "propose", "-", stdin=f"put a {value}\n".encode() * 100)
        self.assertEqual(self.succeed(cluster.identity, to, "query", "get a").strip(), value)
        self.succeed(cluster.identity, to, "tail", "--from", "1", "--count", "1")
        code, _, err = lockstep(Authority(cluster.directory / "other", "other").nobody, to, "status")
        self.assertEqual(code, 4, err)


class Refusals(ClientCase):
    def check_c(self, identity, to, sentence, denied):
        for words in (["propose", "get a"], ["propose", "-"], ["status"], ["watch", "a"], ["tail"]):
            code, _, err = lockstep(identity, to.split(",")[-1] if words == ["tail"] else to, *words, stdin=b"get a\n")
            self.assertRegex(err, sentence, words)
            self.assertEqual(code, 5 if denied else 4, err)
        say(err.strip())
        self.assertRegex(
            self.spawn([settings.IN_FLIGHT, to, *files(identity)]).stdout.readline(),
            f"^{'permission denied' if denied else 'the TLS handshake failed'}.*{sentence}",
        )

    def check_packages(self, identity, to, sentence, error):
        for client in open_clients(self, to.split(","), identity and identity.environment(), FOR_EVER_S):
            for call in (
                client.start("propose", command="get a"),
                client.start("query", query="get a"),
                client.start("watch_events", name="watch", prefix="a"),
            ):
                with self.assertRaisesRegex(Failure, f"^{error}: .*{sentence}", msg=client.driver.language) as caught:
                    call.result(settings.timeout(60))
            say(f"{client.driver.language}: {caught.exception}")
            client.driver.end()

    @full_length_only
    def test_every_client_names_each_cause_without_waiting_for_its_deadline(self):
        cluster = self.cluster(nodes=1, tls=True)
        ours, other = cluster.authority, Authority(cluster.directory / "other", cluster.name)
        expired = cluster.grant("late", ["read", "write"], "--valid", "1s")
        secure = cluster.start().settled().client_endpoint
        plain = self.cluster(nodes=1, directory=cluster.directory / "plain").start().settled().client_endpoint
        time.sleep(max(0, expired.expires_s() + 1 - time.time()))
        for cause, identity, to, sentence in [
            ("wrong CA file", trusting(other.nobody.ca, cluster.identity), secure, "node.n1.*CA file"),
            (
                "signed by another CA",
                trusting(ours.nobody.ca, other.client("eve")),
                secure,
                "does not trust.*client.eve",
            ),
            ("expired", expired, secure, f"client.late(?=.*expired).*{DATE}"),
            ("another cluster", ours.client("guest", "--cluster", "elsewhere"), secure, "cluster.*elsewhere"),
            ("no permissions", ours.client("idle"), secure, "client idle lacks the permission"),
            ("plain text to TLS", None, secure, "requires TLS"),
            ("TLS to plain text", cluster.identity, plain, "answered TLS with plain text"),
        ]:
            with self.subTest(cause):
                denied = cause == "no permissions"
                self.check_c(identity, f"{DEAD},{to}", sentence, denied)
                self.check_packages(identity, f"{DEAD},{to}", sentence, "Denied" if denied else "HandshakeFailed")
        with self.subTest("a host that the node's certificate does not name"):
            self.check_packages(
                cluster.identity, secure.replace("127.0.0.1", "0.0.0.0"), "(mismatch|ALTNAME)", "HandshakeFailed"
            )
        with self.subTest("another endpoint works"):
            self.succeed(cluster.identity, f"{plain},{secure}", "propose", "put a 1")
            for client in open_clients(self, [plain, secure], cluster.identity.environment()):
                client.propose(command="put a 1")
        with self.subTest("another endpoint is only slow"):
            clients = open_clients(self, [plain, secure], cluster.identity.environment())
            cluster.nodes[0].pause()
            calls = [client.start("propose", command="put a 2") for client in clients]
            time.sleep(2.5)  # longer than a client waits for one dial
            cluster.nodes[0].resume()
            for call in calls:
                call.result(settings.timeout(60))


class Renewal(ClientCase):
    def count(self, client, stopped):
        count = 0
        while not stopped.wait(0.05):
            count += 1
            self.assertEqual(int(client.propose(command=f"incr {client.driver.language} 1")["reply"]), count)
        return f"{client.driver.language}: {count} commands"

    @full_length_only
    def test_no_call_fails_while_the_ca_and_all_certificates_are_replaced(self):
        cluster = self.cluster(nodes=1, tls=True)
        app, stopped = cluster.grant("app", ["read", "write"]), threading.Event()
        server = cluster.start().settled()
        to = server.client_endpoint
        in_c = self.spawn([settings.IN_FLIGHT, to, *files(app)])
        unnumbered = self.spawn([settings.PROGRAM, "propose", "-", "--no-session", *LONG_TIMEOUT, "--to", to], app)
        watch = self.spawn(
            [settings.PROGRAM, "watch", "last", "--count", "2", "--from", "1", *LONG_TIMEOUT, "--to", to], app
        )
        pool = self.enterContext(futures.ThreadPoolExecutor())
        in_packages = [
            pool.submit(self.count, client, stopped) for client in open_clients(self, [to], app.environment())
        ]
        self.addCleanup(stopped.set)

        def count_a_line():
            print("incr lines 1", file=unnumbered.stdin)
            self.assertRegex(unnumbered.stdout.readline(), r"^\d+$")
            return True

        count_a_line()
        self.assertEqual(in_c.stdout.readline(), "ready\n")
        self.succeed(app, to, "propose", "put last.but.one 1")
        self.assertIn("last.but.one", watch.stdout.readline())
        until(
            lambda: all(server.read(b"get " + key).code == 0 for key in (b"python", b"node")),
            settings.timeout(60),
            "all clients count",
        )

        def reload(count):
            server.popen.send_signal(signal.SIGHUP)
            until(
                lambda: server.output.read_text().count("certificates reloaded") >= count,
                settings.timeout(30),
                server.tail,
            )

        old = ports.accepted(server.client_port).keys()
        cluster.authority.cert("ca", "--rotate")
        reload(1)
        cluster.authority.client("app", "--new-key")
        cluster.authority.node(server.name, "--new-key")
        reload(2)
        cluster.authority.cert("ca", "--retire")
        until(
            lambda: count_a_line() and not old & ports.accepted(server.client_port).keys(),
            settings.timeout(30),
            "all connections are replaced",
        )
        count_a_line()

        stopped.set()
        self.succeed(app, to, "propose", "put last 1")
        self.assertRegex(self.finish(watch), r"\A[^\n]*\blast(?!\.)[^\n]*\n\Z")
        self.finish(unnumbered)
        say("C: {} commands, the longest wait {} ms".format(*self.finish(in_c).split()))
        for counting in in_packages:
            say(counting.result())


class Commands(ClientCase):
    def test_read_and_write_suffice_for_all_work_and_a_denial_ends_a_worker(self):
        cluster = self.cluster(tls=True, machine=build(COUNTERS, f"{self.directory}/counters.so"))
        app, reader = cluster.grant("app", ["read", "write"]), cluster.grant("reader", ["read"])
        leader, to = cluster.start().settled(), ",".join(cluster.endpoints())
        for command in ("add order/1", "order payments order/1"):
            self.succeed(app, to, "propose", command)
        watch = self.spawn(
            [settings.PROGRAM, "watch", "order/", "--from", "1", *LONG_TIMEOUT, "--to", leader.client_endpoint], reader
        )
        self.assertIn("order/1", watch.stdout.readline())
        reader.key.write_bytes(app.key.read_bytes())  # half replaced: the watch must keep its previous files
        leader.kill()
        self.succeed(app, to, "propose", "-", stdin=b"add order/2\norder payments order/2\n")
        self.assertTrue(
            any("order/2" in line for line in watch.stdout), "the watch goes on at a member that it has learnt"
        )
        cluster.authority.client("reader", "--new-key")
        work = ["work", "payments", "--drain", "--exec", "printf charged"]
        for words in (work, ["propose", "-"], ["status"]):
            code, _, err = lockstep(reader, to, *words, stdin=b"x\n")
            self.assertEqual((code, err.count("lacks the permission")), (5, 1), err)
        for client in open_clients(self, cluster.endpoints(), reader.environment()):
            with self.assertRaisesRegex(Failure, '^Denied: .*reader lacks the permission "write"'):
                client.open_worker("payments").ended.result(settings.timeout(60))
        self.assertEqual(self.succeed(app, to, *work).count("-> charged"), 2)

    def test_the_permission_for_a_queue_suffices_for_the_workers_of_the_packages(self):
        cluster = self.cluster(
            nodes=1,
            tls=True,
            machine=build(settings.SOURCE / "tests/system/careless.c", pathlib.Path(self.directory, "careless.so")),
        )
        helper = cluster.grant("helper", ["work:chores"])
        server = cluster.start().settled()
        for client in open_clients(self, cluster.endpoints(), helper.environment()):
            key, worker = f"job for {client.driver.language}", client.open_worker("chores")
            server.write(key.encode())
            job = worker.next_job()
            self.assertEqual((job["data"], job["address"]), (key, ""))
            worker.finish(job=job["id"], answer="done ü")
            worker.stop()
            worker.ended.result(settings.timeout(60))
            self.assertEqual(
                server.client.state.ListKeys(entities_pb2.ListKeysRequest(prefix=key.encode())).pairs[0].value.decode(),
                "done ü",
            )

    def test_local_prints_the_page_and_the_variables_that_a_shell_needs(self):
        for flags in (["--tls", "--nodes", 1, "--port", ports.free_base()], []):  # the directory remembers TLS
            local = self.spawn([settings.PROGRAM, "local", "--dir", f"{self.directory}/it's here", *flags])
            with urllib.request.urlopen(next(line for line in local.stdout if "http://" in line).strip()) as page:
                self.assertIn(b"<title>lockstep</title>", page.read())
            exports = filter(re.compile(" +export").match, local.stdout)
            endpoints, identity, propose = (
                next(exports),
                next(exports),
                f"{settings.PROGRAM} propose put a 1 --timeout 1h",
            )
            self.finish(self.spawn(["sh", "-c", endpoints + identity + propose]))
            self.finish(
                self.spawn(
                    [
                        "sh",
                        "-c",
                        f"{endpoints}{identity}{settings.PROGRAM} tail --results --from 1 --count 1 --timeout 1h",
                    ]
                )
            )
            self.assertIn("requires TLS", self.finish(self.spawn(["sh", "-c", endpoints + propose]), 4))
            local.terminate()
            self.finish(local)

    @full_length_only
    def test_bench_ignores_the_certificates_of_another_cluster(self):
        stranger = Authority(f"{self.directory}/tls", "other").client("eve")
        for flags in (["--tls"], []):
            bench = self.spawn(
                [
                    settings.PROGRAM,
                    "bench",
                    "--local",
                    1,
                    "--durability",
                    "os",
                    "--inflight",
                    1,
                    "--warmup",
                    "0s",
                    "--duration",
                    "100ms",
                    *LONG_TIMEOUT,
                    "--dir",
                    self.directory,
                    "-o",
                    "json",
                    *flags,
                ],
                stranger,
            )
            self.assertEqual(json.loads(self.finish(bench))["tls"], bool(flags))

    def test_unusable_files_are_an_error_of_usage(self):
        for flags, sentence in ((["--ca", "absent.pem"], "absent.pem"), (["--key", "a.key"], "needs a CA file")):
            for command in ("status", "tail", "bench"):
                code, _, err = lockstep(None, DEAD, command, *flags)
                self.assertRegex(err, f"^lockstep: TLS: .*{sentence}")
                self.assertEqual(code, 2)


if __name__ == "__main__":
    main()
