# SPDX-License-Identifier: Apache-2.0
"""A real etcd, and a client of the etcd API for both that etcd and a Cluster(machine="etcd-api")."""

import collections
import functools
import itertools
import pathlib
import queue
import subprocess
import sys
import threading
import time

import grpc
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

from harness import api, debian, process, settings
from harness.ports import free_port
from harness.waiting import until

PROTOS = settings.SOURCE / "extensions/etcd/machine"
RELEASES = {"3.4": "bookworm", "3.5": "trixie"}
_factory_lock = threading.Lock()


def program(version=None):
    """Return the path of etcd. version: a key of RELEASES; None = the version in this host's Debian."""
    return debian.unpacked(f"etcd-{version or 'host'}", "etcd-server", version and RELEASES[version]) / "bin" / "etcd"


def restore_command(version=None):
    """Return the command that makes a data directory from a snapshot. etcd 3.4 has no etcdutl."""
    tool = program(version).with_name("etcdutl")
    return [tool if tool.exists() else "etcdctl", "snapshot", "restore"]


class Etcd:
    """A running etcd cluster that has a leader, and the data of `snapshot` if that is given.

    The caller must call close().
    """

    def __init__(
        self, directory, version=None, members=1, flags=(), snapshot=None, relay=None, identity=None, wrapper=()
    ):
        """relay: a function that gets the peer ports, and returns the host through which the members reach them.
        identity: the certificate of all members, with which both ports require mutual TLS.
        wrapper: a command that runs each member."""
        scheme = "https" if identity else "http"
        if identity:
            tls = (
                f"cert-file={identity.certificate}",
                f"key-file={identity.key}",
                f"trusted-ca-file={identity.ca}",
                "client-cert-auth",
            )
            flags = [*flags, *(prefix + flag for prefix in ("--", "--peer-") for flag in tls)]

        directory = pathlib.Path(directory)
        directory.mkdir(parents=True, exist_ok=True)
        ports = [free_port() for _ in range(members)]
        host = relay(ports) if relay else "127.0.0.1"
        peers = {f"e{i + 1}": f"{scheme}://{host}:{port}" for i, port in enumerate(ports)}
        self.endpoints = [f"127.0.0.1:{free_port()}" for _ in peers]
        self.endpoint, self.output, self.commands = self.endpoints[0], directory / "etcd.log", []
        for (name, peer), endpoint in zip(peers.items(), self.endpoints):
            member = [
                f"--name={name}",
                f"--data-dir={directory / name}",
                f"--initial-advertise-peer-urls={peer}",
                "--initial-cluster=" + ",".join(map("=".join, peers.items())),
            ]
            if snapshot:
                code, _, errors = process.run([*restore_command(version), snapshot, *member], settings.timeout(300))
                assert code == 0, errors
            self.commands.append(
                [
                    *wrapper,
                    program(version),
                    *member,
                    f"--listen-client-urls={scheme}://{endpoint}",
                    f"--advertise-client-urls={scheme}://{endpoint}",
                    f"--listen-peer-urls={peer.replace(host, '127.0.0.1')}",
                    *flags,
                ]
            )
        self.start()

    def start(self):
        """Also starts the members again after close()."""
        self.output.write_text("")
        self.popens = [process.start(command, self.output) for command in self.commands]

        def ready():
            assert all(popen.poll() is None for popen in self.popens), self.output.read_text()
            return self.output.read_text().count("ready to serve client requests") >= len(self.popens)

        until(ready, settings.timeout(120), self.output.read_text)

    def members(self):
        """Return the processes of each member, by its endpoint."""
        return {endpoint: [popen.pid] for endpoint, popen in zip(self.endpoints, self.popens)}

    def close(self):
        for popen in self.popens:
            process.end(popen)


@functools.cache
def _factory():
    """The messages of the machine's .proto files.

    They have a pool of their own, because python3-etcd3 uses the same names.
    """
    files = subprocess.check_output(
        ["protoc", f"-I{PROTOS}", f"-I{settings.SOURCE}", "--include_imports", "-o/dev/stdout", *PROTOS.glob("*.proto")]
    )
    pool = descriptor_pool.DescriptorPool()
    for file in descriptor_pb2.FileDescriptorSet.FromString(files).file:
        pool.Add(file)
    return message_factory.MessageFactory(pool)


@functools.cache
def types(method):
    """Return the classes of the request and the response of a method, such as "KV/Range"."""
    with _factory_lock:  # else threads would make classes of their own, whose messages are never equal
        found = _factory().pool.FindMethodByName("etcdserverpb." + method.replace("/", "."))
        return _factory().GetPrototype(found.input_type), _factory().GetPrototype(found.output_type)


class Client:
    """A blocking client of one endpoint, without retries.

    A request is given by its fields, with dicts for inner messages.
    """

    def __init__(self, endpoint, identity=None):
        options = {**dict(api.OPTIONS), "grpc.max_receive_message_length": -1}
        self.channel = api.channel(grpc, endpoint, list(options.items()), identity)

    def call(self, method, timeout=api.CALL_SECONDS, **fields):
        """call("KV/Put", key=b"k", value=b"v") returns the response or raises grpc.RpcError."""
        request, response = types(method)
        stub = self.channel.unary_unary(f"/etcdserverpb.{method}", request.SerializeToString, response.FromString)
        return stub(request(**fields), timeout=timeout, wait_for_ready=True)

    def stream(self, method):
        return Stream(self.channel, method)

    def close(self):
        self.channel.close()


class Probe:
    """Within a `with`, reads and writes a small key at each member in turn, and looks at the members' memory. `most`
    then has the slowest "read" and "write" in seconds, and the bytes of the largest member, as "memory" and as "memory
    with files".
    members: the processes of each member, by its endpoint."""

    def __init__(self, members):
        self.members, self.most, self.failures = members, collections.Counter(), []
        self._clients, self._ending = [Client(endpoint) for endpoint in members], threading.Event()
        for client in self._clients:  # connects
            client.call("KV/Range", settings.timeout(60), key=b"probe")
        self._threads = [threading.Thread(target=target, daemon=True) for target in (self._look, self._call)]

    def memory(self):
        return {
            name: max(sum(process.resident_bytes(pid, with_files) for pid in pids) for pids in self.members.values())
            for name, with_files in (("memory", False), ("memory with files", True))
        }

    def _look(self):
        while not self._ending.wait(0.02):
            for name, size in self.memory().items():
                self.most[name] = max(self.most[name], size)

    def _call(self):
        for client in itertools.cycle(self._clients):
            for name, method in (("read", "KV/Range"), ("write", "KV/Put")):
                began = time.monotonic()
                try:
                    client.call(method, settings.timeout(60), key=b"probe")
                except grpc.RpcError as error:
                    self.failures.append(error.details())
                self.most[name] = max(self.most[name], time.monotonic() - began)
            if self._ending.wait(0.02):
                return

    def __enter__(self):
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self._ending.set()
        for thread in self._threads:
            thread.join()
        for client in self._clients:
            client.close()


class Stream:
    """A call of Watch/Watch or Lease/LeaseKeepAlive. The caller must call close()."""

    def __init__(self, channel, method):
        self._request, response = types(method)
        self._requests, self._responses = queue.SimpleQueue(), queue.SimpleQueue()
        stub = channel.stream_stream(f"/etcdserverpb.{method}", self._request.SerializeToString, response.FromString)
        self._call = stub(iter(self._requests.get, None), wait_for_ready=True)
        threading.Thread(target=self._read, name=method, daemon=True).start()

    def _read(self):
        try:
            for response in self._call:
                self._responses.put(response)
            self._responses.put(EOFError("the server has ended the stream with OK"))
        except grpc.RpcError as error:
            self._responses.put(error)

    def send(self, **fields):
        self._requests.put(self._request(**fields))

    def receive(self, timeout=api.CALL_SECONDS):
        """Return the next response, or None after the timeout. Raises grpc.RpcError or EOFError at the stream's end."""
        try:
            response = self._responses.get(timeout=timeout)
        except queue.Empty:
            return None
        if isinstance(response, Exception):
            raise response
        return response

    def close(self):
        self._requests.put(None)
        self._call.cancel()


if __name__ == "__main__":  # before the tests, so that none of them waits for the network
    for wanted in sys.argv[1:] or [None]:
        program(wanted)
