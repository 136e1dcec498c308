# SPDX-License-Identifier: Apache-2.0
"""The client packages, each behind its driver. clients/README.md has the protocol."""

import functools
import itertools
import json
import re
import subprocess
import threading
from concurrent import futures

from harness import node, process, python_client, settings

PYTHON_DRIVER = settings.SOURCE / "tests/system/clients/driver.py"
DRIVERS = {
    "python": lambda: [*python_client.command(), PYTHON_DRIVER, "blocking"],
    "asyncio": lambda: [*python_client.command(), PYTHON_DRIVER, "asyncio"],
    "node": node.driver,
}
SECONDS = settings.timeout(60)


class Failure(Exception):
    """An error of the package. Its text begins with the name of its class."""

    def __init__(self, error, text, code=None, status=None, idempotency_key=None, retryable=None, **_):
        super().__init__(f"{error}: {text}")
        self.kind, self.code = error, code
        self.status, self.idempotency_key = status, idempotency_key
        self.retryable = retryable


class Driver:
    def __init__(self, language, environment=None, prefix=()):
        self.language = language
        self.popen = subprocess.Popen(
            process.dies_with_us([*prefix, *DRIVERS[language]()]),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env=process.clean_environment(environment),
        )
        self._ids, self._pending, self._writing = itertools.count(1), {}, threading.Lock()
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self):
        with self.popen.stdout:
            for response in map(json.loads, self.popen.stdout):
                future = self._pending.pop(response.pop("id"))
                future.set_exception(Failure(**response)) if "error" in response else future.set_result(
                    response["result"]
                )
        for future in list(self._pending.values()):
            future.set_exception(EOFError(f"the driver {self.language} has ended"))

    def start(self, op, **arguments):
        with self._writing:
            future = self._pending[number := next(self._ids)] = futures.Future()
            self.popen.stdin.write(json.dumps({"id": number, "op": op, **arguments}).encode() + b"\n")
            self.popen.stdin.flush()
        return future

    def new(self, kind):
        return Handle(self, kind, f"{kind}{next(self._ids)}")

    def open(self, endpoints, timeout=SECONDS, **options):
        client = self.new("client")
        self.start("open", name=client.name, endpoints=list(endpoints), timeout=timeout, **options).result(SECONDS)
        return client

    def grpc_calls(self):
        return self.start("grpc_calls").result(SECONDS)

    def end(self):
        process.end(self.popen)
        self.popen.stdin.close()


class Handle:
    """A client, a watch or a worker in a driver. handle.OP(...) waits for the result, and handle.start(OP, ...) returns
    a future."""

    def __init__(self, driver, kind, name):
        self.driver, self.kind, self.name = driver, kind, name

    def start(self, op, **arguments):
        return self.driver.start(op, **{self.kind: self.name}, **arguments)

    def __getattr__(self, op):
        return lambda **arguments: self.start(op, **arguments).result(SECONDS + 10)

    def open_watch(self, op, **arguments):
        watch = self.driver.new("watch")
        getattr(self, op)(name=watch.name, **arguments)
        return watch

    def open_worker(self, queue, concurrency=1, lease=SECONDS):
        """The worker's `ended` is the future of its run."""
        worker = self.driver.new("worker")
        worker.ended = self.start("work", name=worker.name, queue=queue, concurrency=concurrency, lease=lease)
        return worker


def start_drivers(add_cleanup, environment=None, languages=tuple(DRIVERS), prefix=()):
    drivers = [Driver(language, environment, prefix) for language in languages]
    for driver in drivers:
        add_cleanup(driver.end)
    return drivers


def open_clients(case, endpoints, environment=None, timeout=SECONDS):
    """A client of each package, until the test ends.

    Python's two clients differ only in how they wait, so one is enough.
    """
    return [
        driver.open(endpoints, timeout) for driver in start_drivers(case.addCleanup, environment, ("python", "node"))
    ]


def readme_parts(package):
    """Return a package's README without its section on entities, and that section. Their examples need different state
    machines."""
    readme = (settings.SOURCE / "clients" / package / "README.md").read_text()
    entities = re.search(r"(?ms)^## Entities\n.*?(?=^## )", readme)[0]
    return readme.replace(entities, ""), entities


def behaviour(test):
    """Run test(self, client) with each of self.clients, at the same time.

    Where the test yields a function, such as a fault, that function is called once, when all clients have come so far.
    """

    def steps(self, client):
        try:
            yield from test(self, client) or ()
        except Exception as error:
            error.add_note(f"with the client {client.driver.language}")
            raise

    @functools.wraps(test)
    def run(self):
        runs = [steps(self, client) for client in self.clients]
        with futures.ThreadPoolExecutor(len(runs)) as pool:
            while fault := list(pool.map(lambda run: next(run, None), runs))[0]:
                fault()

    return run
