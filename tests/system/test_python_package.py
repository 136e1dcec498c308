# SPDX-License-Identifier: Apache-2.0
"""clients/python as a user gets it: installed by pip without a network, checked by mypy, and used as its README
says."""

import pathlib
import re
import subprocess
import sys
import tempfile
import urllib.error
import urllib.request

from harness import ports, process, python_client, settings
from harness.case import Case, main
from harness.clients import readme_parts
from harness.waiting import until
from test_machine import build

PACKAGE = settings.SOURCE / "clients/python"
ORDERS = settings.SOURCE / "examples/orders/orders.c"

MISTAKEN = """
import lockstep
lockstep.Client().ask("order/1", "place", timeout="1")
lockstep.Client().show("order/1").phase
next(lockstep.Client().watch("order")).data
"""
# The clients are made before a fork, share a package with the program's own stubs, serve several loops, and are never
# closed.
LIFE = """
import asyncio, contextlib, os, lockstep
from lockstep.v1 import jobs_pb2
client, shared = lockstep.Client(), lockstep.AsyncClient()
if os.fork() != 0:
    os._exit(os.waitstatus_to_exitcode(os.wait()[1]))
watch, earlier = asyncio.run(shared.watch_events("order/late", exact=True)), client.watch_events("order/")
earlier.close()
for waiting in (lambda: watch.next(timeout=0.01), lambda: asyncio.wait_for(anext(watch), 0.01)):
    with contextlib.suppress(TimeoutError):
        asyncio.run(waiting())
client.propose("place late 1")
print(asyncio.run(watch.next()).data.decode())
client.propose("cancel late")
print(next(client.watch_events("order/late", exact=True, start=watch.bookmark)).data.decode())
commands = client.watch_events(commands=True)
client.propose("place later 1")
print(next(event.command.effect for event in commands if b"place later" in event.data))
print(next(client.watch_events("order/later", start=earlier.bookmark)).name.decode())
async def cancel_worker():
    async def handle(job):
        running.cancel()
        await job.lost.wait()
    running = asyncio.create_task(lockstep.AsyncWorker(shared, "payments", handle, concurrency=1).run())
    await asyncio.wait([running])
asyncio.run(cancel_worker())
listed = asyncio.run(shared._call("Jobs/ListJobs", jobs_pb2.ListJobsRequest(queue="payments").SerializeToString()))
print([job.why for job in listed.jobs].count("the worker was stopped"))
"""
# A job comes again before its worker knows that the failure was taken. Then one signal stops both workers.
WORKERS = """
import asyncio, logging, signal, lockstep
logging.disable()
failed, has_come_again = [], asyncio.Event()
class Slow(lockstep.AsyncClient):
    async def _call(self, method, request):
        result = await super()._call(method, request)
        if method == "Jobs/Fail":
            await has_come_again.wait()
        return result
async def handle(job):
    if not failed:
        failed.append(job.id)
        raise OSError("no power")
    if job.id in failed:
        has_come_again.set()
        signal.raise_signal(signal.SIGTERM)
async def main():
    await asyncio.gather(*(lockstep.AsyncWorker(Slow(), queue, handle).run() for queue in ("payments", "refunds")))
asyncio.run(main())
print(signal.getsignal(signal.SIGTERM).name)
"""
# As a server with workers: the client is used before a fork, and then in both processes. With gevent, all threads are
# greenlets.
FORKED = """
import sys
if sys.argv[1] == "gevent":
    import gevent.monkey
    gevent.monkey.patch_all()
import asyncio, os, warnings, lockstep
from concurrent import futures
# Python 3.12 and later
warnings.filterwarnings("ignore", "This process .* is multi-threaded, use of fork", DeprecationWarning)
client, prefix = lockstep.Client(timeout=60), f"{sys.argv[1]}/"
def place(key):
    assert asyncio._get_running_loop() is None
    return client.propose(f"place {prefix}{key} 1")
def place_many():
    with futures.ThreadPoolExecutor(10) as pool:
        list(pool.map(place, (f"{os.getpid()}-{number}" for number in range(50))))
place("first")
watch = client.watch_events(f"order/{prefix}last")
if os.fork() == 0:
    place_many()
    try:
        next(watch)
    except lockstep.Invalid as error:
        sys.exit("before the fork" not in str(error))
place_many()
assert os.wait()[1] == 0
place("last")
print(next(watch).data.decode(), client.query(f"count {prefix}").reply.decode())
"""


class InstalledCase(Case):
    """The tests of a class share one installation."""

    @classmethod
    def setUpClass(cls):
        settings.TEMPORARY.mkdir(parents=True, exist_ok=True)
        root = pathlib.Path(
            cls.enterClassContext(tempfile.TemporaryDirectory(prefix="python-", dir=settings.TEMPORARY))
        )
        cls.python = root / "venv/bin/python"
        cls.copy = python_client.copy_sources(root / "copy")  # pip builds in the source folder

        venv = "/usr/bin/python3", "-m", "venv", "--system-site-packages", "--without-pip", root / "venv"
        install = cls.python, "-m", "pip", "install", "--no-index", "--no-build-isolation", "--no-deps", cls.copy
        for command in venv, install:
            code, out, errors = process.run(command, settings.timeout(60))
            assert code == 0, out + errors

    def succeed(self, *command, **options):
        code, out, errors = process.run(command, settings.timeout(60), **options)
        self.assertEqual((code, errors), (0, ""), out)
        return out


class Package(InstalledCase):
    def setUp(self):
        super().setUp()
        self.folder = pathlib.Path(self.directory)
        self.service = self.folder / "service.py"
        self.service.write_text(re.search(r"```python\n(.*?)```", (PACKAGE / "README.md").read_text(), re.S)[1])

    def test_the_dependencies_of_the_package_are_met(self):
        """Debian 13's h2 declares a newer hyperframe than Debian has, so pip cannot resolve the indirect dependencies
        without a network. `pip check` still reports on the package's own."""
        _, report, errors = process.run([self.python, "-m", "pip", "check"], settings.timeout(60))
        self.assertTrue(report, errors)
        self.assertNotRegex(report, r"(?m)^lockstep ")

    def test_the_installed_package_is_typed(self):
        mypy = "/usr/bin/python3", "-m", "mypy", "--cache-dir", self.folder / "cache"
        self.succeed(*mypy, "lockstep", self.service, directory=self.copy)
        _, out, _ = process.run(
            [*mypy, "--python-executable", self.python, "-c", MISTAKEN], settings.timeout(60), directory=self.folder
        )
        self.assertEqual(
            re.findall(r":(\d): error.*\[(.*)\]$", out, re.M),
            [("3", "arg-type"), ("4", "union-attr"), ("5", "attr-defined")],
            out,
        )

    def check_service(self, environment):
        def request(data=None):
            return urllib.request.urlopen(f"http://127.0.0.1:{port}/caf%C3%A9", data, settings.timeout(30))

        port, log = ports.free_port(), self.folder / "service.log"
        self.addCleanup(process.end, process.start([self.python, self.service, port], log, environment))
        until(
            lambda: process.run(["curl", "-sI", f"http://127.0.0.1:{port}"])[0] == 0,
            settings.timeout(30),
            log.read_text,
        )
        with request() as events, request(b'{"cents":5}') as placed:
            self.assertEqual((placed.read(), events.readline()), (b'{"status": "placed"}', b'data: "placed"\n'))
        with self.assertRaisesRegex(urllib.error.HTTPError, "409"):
            request(b'{"cents":5}')

    def test_the_package_can_be_imported_from_a_checkout(self):
        subprocess.run([sys.executable, "-B", "-c", "import lockstep; lockstep.Client"], cwd=PACKAGE, check=True)

    def test_the_installed_package_does_what_its_guide_shows(self):
        server = self.cluster(nodes=1, machine=build(ORDERS, self.folder / "orders.so")).start().settled()
        environment = {"LOCKSTEP_ENDPOINTS": server.client_endpoint}
        readme, _ = readme_parts("python")
        (self.folder / "README.md").write_text(readme)
        self.succeed(self.python, "-m", "doctest", "README.md", environment=environment, directory=self.folder)
        self.check_service(environment)
        own_stubs = {"PYTHONPATH": str(settings.BUILD / "tests/system/stubs")}
        out = self.succeed(self.python, "-c", LIFE, environment=environment | own_stubs, directory=self.folder)
        self.assertEqual(out.splitlines(), ["placed", "cancelled", "applied", "order/later", "1"])
        self.assertEqual(
            self.succeed(self.python, "-c", WORKERS, environment=environment, directory=self.folder), "SIG_DFL\n"
        )
        for threads in ("native", "gevent"):
            self.assertEqual(
                self.succeed(self.python, "-c", FORKED, threads, environment=environment, directory=self.folder),
                "placed 102\n",
            )

    def test_the_package_coexists_with_stubs_that_define_the_same_messages_in_another_file(self):
        protos = settings.SOURCE / "proto/lockstep/v1"
        self.succeed("protoc", f"-I{protos}", "--python_out=.", "lockstep.proto", directory=self.folder)

        for modules in ("lockstep, lockstep_pb2", "lockstep_pb2, lockstep"):
            self.succeed(self.python, "-c", f"import {modules}", directory=self.folder)


if __name__ == "__main__":
    main()
