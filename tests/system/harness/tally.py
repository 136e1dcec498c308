# SPDX-License-Identifier: Apache-2.0
"""Clusters that run the service in tally/, and light loads for them.

A load is a function that takes a name, makes its calls, and returns their answers. No call is retried, so every
rejection shows. Unless the load says otherwise, each call has a total of its own, and the order does not matter.
"""

import functools
import importlib
import itertools
import pathlib
import re
import runpy
import shutil
import sys
import time
import zlib
from concurrent import futures

import grpc

from harness import comparison, privileges, process, programs, settings
from harness.api import trailers
from harness.cluster import STEADY
from harness.comparison import Comparison, Unserved
from harness.waiting import until

SOURCES = settings.SOURCE / "tests/system/tally"
BUILD = settings.BUILD / "tests/system/tally"
DELAY = settings.BUILD / "tests/bench/bench_delay"
DISTANT_HOST = "127.0.0.2"  # where DELAY listens

DEADLINE_SECONDS = 5
IDLE_SECONDS = 2.5  # a node forgets the pace of a connection after two seconds


@functools.cache
def plugin(builder):
    directory = BUILD / builder.facts["version"]
    shutil.copytree(SOURCES, directory, dirs_exist_ok=True)
    programs.run(builder.path, "machine", "build", "tally.cpp", "tally.proto", directory=directory)
    return directory / "tally.so"


@functools.cache
def generated(module):
    BUILD.mkdir(parents=True, exist_ok=True)
    generator = f"--plugin=protoc-gen-grpc={shutil.which('grpc_python_plugin')}"
    programs.run("protoc", f"--python_out={BUILD}", f"--grpc_out={BUILD}", generator, "tally.proto", directory=SOURCES)

    sys.path.append(str(BUILD))
    return importlib.import_module(module)


def request(**fields):
    return generated("tally_pb2").Request(**{"amount": 1, **fields})


def answer_of(call, deadline):
    """Wait for a call. A rejection by the state machine itself is an answer."""
    if call.exception() is None:
        total = call.result()
        return f"{total.name} has {total.amount}, and {len(total.padding)} bytes with CRC {zlib.crc32(total.padding)}"

    text = f"{call.code().name}: {call.details()}"
    if trailers(call).get("lockstep-outcome") == "refused":
        return text
    return Unserved(re.sub(r"\d[\d.,]*", "N", text), deadline)  # so that equal causes are counted together


# ---- loads ----


def steady(method, per_second, seconds, deadline=DEADLINE_SECONDS, **fields):
    """Calls that begin on schedule, like those of independent users."""

    def load(name):
        began = time.monotonic()
        calls = []
        for number in range(round(per_second * seconds)):
            time.sleep(max(0, began + number / per_second - time.monotonic()))
            calls.append(method.future(request(**{"name": f"{name}/{number}", **fields}), deadline))
        return [answer_of(call, deadline) for call in calls]

    return load


def burst(method, count, **options):
    """Calls that begin together."""
    return steady(method, per_second=count * 1e6, seconds=1e-6, **options)


def one_by_one(method, count, **options):
    """Calls that each begin when the previous one has ended."""
    single = burst(method, 1, **options)
    return lambda name: [single(f"{name}/{number}")[0] for number in range(count)]


def doomed(load):
    """For calls that no release can serve. How they fail does not matter."""
    return lambda name: ["fails" if isinstance(answer, Unserved) else answer for answer in load(name)]


class TallyComparison(Comparison):
    """Needs network.enter()."""

    def setUp(self):
        super().setUp()
        self.plugin = plugin(self.builder)
        self.rounds = itertools.count()

    def cluster(self, sections=None, **options):
        """The data is in memory, because other programs can stall the host's disk."""
        directory = pathlib.Path(self.directory, "nodes")
        privileges.mount_tmpfs(self, directory, "size=8g")

        sections = {**STEADY, "transport": {"shared_memory": "off"}, **(sections or {})}
        return super().cluster(directory=directory, machine=str(self.plugin), sections=sections, **options)

    def delayed(self, port, round_trip_ms):
        """Return an endpoint that leads to this port through a long link."""
        log = pathlib.Path(self.directory, f"delay-{port}.log")
        self.addCleanup(process.end, process.start([DELAY, 1000 * round_trip_ms // 2, port], log))
        until(lambda: "listening" in log.read_text(), settings.timeout(30), log.read_text)
        return f"{DISTANT_HOST}:{port}"

    def start(self, round_trip_ms=0, flush_ms=0, **options):
        """Start a cluster, and return its nodes, the leader first. round_trip_ms: between the nodes."""
        cluster = self.cluster(**options)
        for node in cluster.nodes:
            if round_trip_ms:
                node.environment["LOCKSTEP_LISTEN_PEER"] = node.peer_endpoint
                node.peer_endpoint = self.delayed(node.peer_port, round_trip_ms)
            if flush_ms:
                node.environment.update(LD_PRELOAD=str(settings.BAD_DISK), BAD_DISK_FLUSH_US=str(1000 * flush_ms))

        cluster.write_config()
        leader = cluster.start().ready()
        return [leader, *cluster.followers(leader)]

    def connect(self, *nodes):
        return self.connect_to(",".join(node.client_endpoint for node in nodes))

    def connect_to(self, endpoints, *tls):
        """Return a stub on connections of its own, with the old release's channel.py. tls: as for its connect()."""
        channel_file = runpy.run_path(comparison.old().source / "examples/service/channel.py")
        channel_file["OPTIONS"].update({"grpc.use_local_subchannel_pool": 1, "grpc.enable_http_proxy": 0})

        channel = self.enterContext(channel_file["connect"](endpoints, *tls))
        grpc.channel_ready_future(channel).result(settings.timeout(30))
        return generated("tally_pb2_grpc").TallyStub(channel)

    def send(self, **loads):
        """Run the loads side by side, and record their answers."""
        number = next(self.rounds)
        with futures.ThreadPoolExecutor(len(loads)) as pool:
            running = {name: pool.submit(load, f"{name}{number}") for name, load in loads.items()}

        for name, answers in running.items():
            self.record(name, *answers.result())

    def idle(self):
        time.sleep(IDLE_SECONDS)

    def wait_for_total(self, client, name, amount):
        def has_arrived():
            return client.Get(request(name=name), settings.timeout(30)).amount >= amount

        until(has_arrived, settings.timeout(30), f"{name} has {amount}")
        self.send(total=burst(client.Get, 1, name=name))
