# SPDX-License-Identifier: Apache-2.0
"""A Kubernetes API server with 1.5 GB of objects, which move from etcd-api to etcd and back.

Prints how both stores bear the same data. `./dev test long etcd` runs this test. LOCKSTEP_OBJECTS_MB sets another
size.
"""

import base64
import concurrent.futures
import contextlib
import hashlib
import http.client
import json
import os
import pathlib
import shutil
import subprocess
import time

from harness import etcd, process, settings
from harness.case import main, say
from harness.cluster import STEADY, STEADY_SECONDS
from harness.waiting import until
from test_etcd_kubernetes import EVENTS, MAPS, SECONDS, TOKEN, ApiServer, KubernetesCase, identify

BYTES = int(os.environ.get("LOCKSTEP_OBJECTS_MB", 1500)) * 10**6
# A collection, the field for an object's bytes, their number, and the collection's percentage of BYTES.
COLLECTIONS = [
    ("/api/v1/namespaces/large/secrets", "data", 1_000_000, 60),
    ("/api/v1/namespaces/large/configmaps", "binaryData", 50_000, 35),
    ("/api/v1/namespaces/small/configmaps", "binaryData", 5_000, 5),
]
CREATORS = 4
ETCD_FLAGS = [f"--election-timeout={STEADY_SECONDS * 1000}", f"--quota-backend-bytes={8 << 30}"]


def api_flags(endpoints):
    """The API server compacts at its default interval."""
    return [
        f"--etcd-servers={','.join(f'http://{endpoint}' for endpoint in endpoints)}",
        "--etcd-compaction-interval=5m",
        "--event-ttl=10h",
        f"--request-timeout={SECONDS}s",
    ]


@contextlib.contextmanager
def step(what):
    began = time.monotonic()
    yield
    say(f"{what}: {time.monotonic() - began:.1f} s")


class Large(KubernetesCase):
    def start_nodes(self):
        """Start a new cluster.

        Apart from the election timeout, the nodes have their defaults, and so take snapshots.
        """
        self.nodes = self.cluster(machine="etcd-api")
        self.nodes.sections = STEADY
        self.nodes.write_config()
        self.nodes.start().ready()

    def lockstep(self, *words):
        code, out, errors = process.run([settings.PROGRAM, *words, "-o", "json"], 4 * SECONDS, directory=self.directory)
        self.assertEqual(code, 0, errors)
        return json.loads(out)

    def create_some(self, path, field, value, numbers):
        connection = http.client.HTTPSConnection(
            self.api.url.removeprefix("https://"), timeout=SECONDS, context=self.api.context
        )
        for number in numbers:
            body = {
                "metadata": {"name": f"object-{number}"},
                field: {"value": base64.b64encode(value(number)).decode()},
            }
            connection.request(
                "POST", path, json.dumps(body), {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"}
            )
            answer = connection.getresponse()
            text = answer.read()
            self.assertEqual(answer.status, 201, text[:1000])
        connection.close()

    def fill(self):
        for name in ("large", "small"):
            self.api.create("/api/v1/namespaces", name)
        self.api.create(EVENTS, "leased", involvedObject={"namespace": "default"})
        for path, field, size, percent in COLLECTIONS:
            count, seed = BYTES * percent // 100 // size, self.seed()

            def value(number):  # cannot be compressed
                return hashlib.shake_128(f"{seed} {number}".encode()).digest(size)

            with concurrent.futures.ThreadPoolExecutor(CREATORS) as pool:
                list(
                    pool.map(
                        lambda first: self.create_some(path, field, value, range(first, count, CREATORS)),
                        range(CREATORS),
                    )
                )
            self.assertEqual(self.api.call("GET", f"{path}?limit=1")["metadata"]["remainingItemCount"], count - 1)

    def digest(self, path):
        """Return a hash of all objects of a list, with their resource versions, but without the list's own."""
        self.api.call(
            "GET", f"{path}?resourceVersion=0&fieldSelector=metadata.name=none"
        )  # waits until the cache is filled
        with self.api.open("GET", path) as answer:
            digest = hashlib.sha256(answer.read(4096).split(b'"items":', 1)[1])
            while chunk := answer.read(1 << 20):
                digest.update(chunk)
        return digest.hexdigest()

    def digests(self):
        return [self.digest(path) for path in (EVENTS, *(path for path, *_ in COLLECTIONS))]

    def start_api_and_measure(self, store):
        """Start the API server, which lists all objects at the store, and then list them at the API server.

        Returns the figures.
        """
        probe = etcd.Probe(store.members())
        pids = sum(probe.members.values(), [])
        before, used, began = probe.memory(), sum(map(process.cpu_seconds, pids)), time.monotonic()
        with probe:
            self.api.start(api_flags(probe.members))
            ready = time.monotonic()
            self.assertEqual(self.digests(), self.expected)
        return {
            "until the API server is ready, s": ready - began,
            "until all objects are listed, s": time.monotonic() - began,
            **{f"slowest small {name} meanwhile, ms": probe.most[name] * 1000 for name in ("read", "write")},
            "processor time of the API server, s": process.cpu_seconds(self.api.popen.pid),
            "processor time of all members, s": sum(map(process.cpu_seconds, pids)) - used,
            "small calls that failed": len(probe.failures),
            **{
                f"{name} {when}, MiB": sizes[name] / 2**20
                for name in before
                for when, sizes in (("before", before), ("at most", probe.most))
            },
        }

    def list_at_once_and_measure(self, store):
        """Ask for all Secrets in one response, as the API server does when a compaction has overtaken its pages.

        Returns the figures.
        """
        probe, key = etcd.Probe(store.members()), b"/registry/secrets/large/"
        _, response = etcd.types("KV/Range")
        before, began = probe.memory()["memory"], time.monotonic()
        with probe:  # etcdctl has the API server's library, and does not hold up the probe's threads
            listed = subprocess.run(
                [
                    "etcdctl",
                    f"--endpoints={next(iter(probe.members))}",
                    f"--command-timeout={SECONDS}s",
                    "get",
                    "--prefix",
                    key,
                    "-w",
                    "protobuf",
                ],
                stdout=subprocess.PIPE,
                check=True,
            ).stdout
        seconds, (_, _, size, percent) = time.monotonic() - began, COLLECTIONS[0]
        self.assertEqual(len(response.FromString(listed).kvs), BYTES * percent // 100 // size)
        return {
            "all Secrets at once, s": seconds,
            "memory that this adds, MiB": (probe.most["memory"] - before) / 2**20,
            **{f"slowest small {name} during this, ms": probe.most[name] * 1000 for name in ("read", "write")},
        }

    def stop_api(self):
        """Return the last resource version that a client has seen."""
        _, last = identify(self.api.create(MAPS, f"last-{self.seed()}"))
        process.end(self.api.popen)
        return last

    def check_moved(self, endpoint, last):
        """The Event has its lease; a watch from before the move must list again; writes and watches go on."""
        with contextlib.closing(etcd.Client(endpoint)) as client:
            event = client.call("KV/Range", key=b"/registry/events/default/leased").kvs[0]
            self.assertEqual(client.call("Lease/LeaseTimeToLive", ID=event.lease, keys=True).keys, [event.key])
            self.assertEqual(self.api.call("GET", f"{MAPS}?watch=1&resourceVersion={last}")["object"]["code"], 410)
            _, first = identify(self.api.create(MAPS, f"first-{self.seed()}"))
            self.assertGreater(first, last)
            self.check_watch_through()

    def wait_ready(self):
        until(lambda: all(node.readyz()[0] == 200 for node in self.nodes.nodes), SECONDS, self.nodes.tails)

    def test_the_objects_outlast_a_killed_leader_a_restart_and_a_move_to_etcd_and_back(self):
        self.start_nodes()
        self.api = ApiServer(self, api_flags(self.nodes.endpoints()))
        with step(f"{BYTES / 1e6:,.0f} MB of objects are created"):
            self.fill()
        self.expected = self.digests()
        self.check_watch_through(self.kill_the_leader)

        self.stop_api()
        with step("all nodes are killed, and start again"):
            for node in self.nodes.nodes:
                node.kill()
            self.nodes.start()
            self.wait_ready()
        ours = self.start_api_and_measure(self.nodes)
        self.assertEqual(ours["small calls that failed"], 0)

        last = self.stop_api()
        ours |= self.list_at_once_and_measure(self.nodes)
        with step("export etcd"):
            say(self.lockstep("export", "etcd", "--from", ",".join(self.nodes.endpoints()), "--to", "snapshot.db"))
        self.nodes.stop()
        for node in self.nodes.nodes:
            shutil.rmtree(node.data)
        with step("three members of etcd are restored, and start"):
            other = etcd.Etcd(
                f"{self.directory}/etcd", "3.5", 3, ETCD_FLAGS, pathlib.Path(self.directory, "snapshot.db")
            )
        self.addCleanup(other.close)
        with step("all members of etcd are killed, and start again"):
            other.close()
            other.start()
        theirs = self.start_api_and_measure(other)
        self.check_moved(other.endpoint, last)

        last = self.stop_api()
        other.close()  # frees the memory of the lists
        other.start()
        theirs |= self.list_at_once_and_measure(other)
        say(
            "| | lockstep | etcd |\n|---|---|---|\n"
            + "\n".join(f"| {name} | {ours[name]:,.1f} | {theirs[name]:,.1f} |" for name in ours)
        )
        self.start_nodes()
        with step("import etcd"):
            say(
                self.lockstep(
                    "import", "etcd", "--from", ",".join(other.endpoints), "--to", ",".join(self.nodes.endpoints())
                )
            )
        other.close()
        self.api.start(api_flags(self.nodes.endpoints()))
        self.assertEqual(self.digests(), self.expected)
        self.check_moved(self.nodes.endpoints()[0], last)


if __name__ == "__main__":
    main()
