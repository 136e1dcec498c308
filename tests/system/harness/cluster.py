# SPDX-License-Identifier: Apache-2.0
"""A cluster of real processes in one directory: start, kill, pause and query nodes, and read their logs offline."""

import contextlib
import json
import pathlib
import re
import signal
import urllib.error
import urllib.request
import uuid

import grpc

from harness import privileges, process, settings
from harness.api import CALL_SECONDS, Client, admin_pb2, again, entities_pb2, pb
from harness.history import parse_dump
from harness.ports import free_port
from harness.tls import ALL_PERMISSIONS, Authority
from harness.waiting import Stillness, until

# With these timeouts the leader stays even if the host stalls for seconds. A new cluster still elects n1 at once.
STEADY_SECONDS = 8 if settings.SLOW else 3
STEADY = {"raft": {"election_timeout": f"{STEADY_SECONDS}s"}, "testing": {"heartbeat": "60ms"}}
# A node survives a fault of its machine, and only logs this line.
MACHINE_FAULT = re.compile(rb"^.* (?:node|fault): machine .* failed(?: at command \d+)?: .*$", re.MULTILINE)


class Node:
    def __init__(self, cluster, name, host="127.0.0.1", prefix=(), ports=None):
        self.cluster, self.name, self.host, self.prefix = cluster, name, host, tuple(prefix)
        self._listen(ports or (free_port(), free_port()))
        self.data = cluster.directory / name
        self.output = cluster.directory / f"{name}.log"
        self.program, self.environment = settings.PROGRAM, {}
        self.wrapper = ()  # a command that runs the program, such as valgrind
        self.config = cluster.config  # a node that joins later has a separate file
        self.popen = self.init = None
        self._client = None

    def _listen(self, ports):
        self.client_port, self.peer_port = ports
        self.client_endpoint, self.peer_endpoint = (f"{self.host}:{port}" for port in ports)

    def move(self):
        """Give the node new ports from the next start on. Only this node's configuration file names them."""
        before = self.client_endpoint, self.peer_endpoint
        self._listen((free_port(), free_port()))
        text = self.config.read_text()
        for old, new in zip(before, (self.client_endpoint, self.peer_endpoint)):
            assert old in text
            text = text.replace(old, new)
        self.config = self.cluster.directory / f"{self.name}.toml"
        self.config.write_text(text)
        if self._client is not None:
            self._client.close()
            self._client = None

    # ---- starting and stopping ----

    def start(self, arguments=(), bootstrap=None):
        """bootstrap: whether `lockstep cluster init` runs meanwhile; None = only at the first node, if no node has a
        log."""
        assert self.popen is None, f"{self.name} runs already"
        if bootstrap is None:
            bootstrap = self is self.cluster.nodes[0] and not self.cluster.has_log()
        command = [*self.wrapper, self.program, "serve", "--config", self.config, "--node", self.name, *arguments]
        self.popen = process.start(command, self.output, self.environment, prefix=self.prefix)
        self.end_init()
        if bootstrap:
            self.begin_init()

    def begin_init(self):
        command = [settings.PROGRAM, "cluster", "init", "--at-once", "--to", self.client_endpoint, "--timeout", "1h"]
        self.init = process.start(command, "/dev/null", prefix=self.prefix)

    def end_init(self):
        if self.init is not None:
            process.end(self.init)
        self.init = None

    @property
    def pid(self):
        return self.popen.pid

    def running(self):
        return self.popen is not None and self.popen.poll() is None

    def kill(self):
        """kill -9. Checks that the node was still running, because an unexpected exit is a bug."""
        assert self.running(), f"{self.name} ended by itself with {self.popen and self.popen.poll()}\n{self.tail()}"
        self.popen.send_signal(signal.SIGKILL)
        self.popen.wait(settings.timeout(15))
        self.popen = None

    def terminate(self, seconds=15):
        """Stop the node gracefully, and return the exit code. After SIGTERM, the node would take the harness's
        readiness checks for those of a load balancer, and wait."""
        assert self.running(), f"{self.name} ended by itself with {self.popen and self.popen.poll()}\n{self.tail()}"
        self.popen.send_signal(signal.SIGTERM if "--keep-quorum" in self.popen.args else signal.SIGINT)
        return self.wait_exit(seconds)

    def wait_exit(self, seconds=15):
        code = self.popen.wait(settings.timeout(seconds))
        self.popen = None
        return code

    def restart_host(self):
        """Simulate a reboot of the host: the node's next process sees a different boot id."""
        assert self.popen is None, f"{self.name} runs still"
        boot_id = self.cluster.directory / f"{self.name}.boot_id"
        if not boot_id.exists():
            self.prefix += privileges.with_mounts(f'mount --bind "{boot_id}" /proc/sys/kernel/random/boot_id')
        boot_id.write_text(f"{uuid.uuid4()}\n")

    def pause(self):
        """Send SIGSTOP and wait until every thread has stopped."""
        self.popen.send_signal(signal.SIGSTOP)
        until(lambda: process.is_stopped(self.pid), settings.timeout(15), f"{self.name} is paused")

    def resume(self):
        self.popen.send_signal(signal.SIGCONT)

    # ---- asking ----

    @property
    def client(self):
        """A lasting connection. A node that starts again is dialled again by gRPC."""
        if self._client is None:
            self._client = Client(self.client_endpoint, identity=self.cluster.identity)
        return self._client

    def status(self, timeout=1.0):
        """Return the node's status, or None if there is no answer now."""
        if not self.running():
            return None
        try:
            return self.client.status(timeout)
        except grpc.RpcError:
            return None

    def status_now(self, seconds=20):
        """Return the node's status; retry until the node answers."""
        return until(self.status, settings.timeout(seconds), lambda: f"{self.name} says its status\n{self.tail()}")

    def overview(self):
        """Return the node's overview; retry until the node answers."""

        def ask():
            with contextlib.suppress(grpc.RpcError):
                return self.client.admin.Overview(admin_pb2.OverviewRequest(), timeout=1.0, wait_for_ready=True)

        return until(ask, settings.timeout(20), lambda: f"{self.name} gives its overview\n{self.tail()}")

    def view(self, name=None):
        """Return the row of a member in this node's overview; by default the node's own row."""
        return next(row for row in self.overview().nodes if row.name == (name or self.name))

    def has_problem(self, code, **fields):
        """Return whether the node's overview lists a problem with this code and these fields, such as level or node."""
        return any(
            problem.code == code and all(getattr(problem, name) == value for name, value in fields.items())
            for problem in self.overview().problems
        )

    def warnings(self):
        """Return the text, advice and command of each problem. Use has_problem() unless the wording matters."""
        return [" ".join(filter(None, (p.text, p.advice, p.command))) for p in self.overview().problems]

    def metrics(self):
        """Return the values by name, without the prefix lockstep_."""
        text = until(lambda: (answer := self.get("/metrics"))[0] == 200 and answer[1], settings.timeout(20), "/metrics")
        return {name: float(value) for name, value in re.findall(r"^lockstep_(\S+) (\S+)$", text, re.MULTILINE)}

    def metric(self, name):
        return self.metrics()[name]

    def paths(self):
        """Return the replication path to each peer by name: "shared memory", "tcp", or "" without a connection."""
        values = self.metrics()
        peers = [found[1] for name in values if (found := re.fullmatch(r'peer_connected{peer="(.*)"}', name))]
        return {
            peer: "shared memory"
            if values[f'peer_shared_memory{{peer="{peer}"}}']
            else "tcp"
            if values[f'peer_connected{{peer="{peer}"}}']
            else ""
            for peer in peers
        }

    def readyz(self):
        return self.get("/readyz")

    def get(self, path, identity=None):
        """HTTP status and text. identity: None = the cluster's."""
        identity = identity or self.cluster.identity
        url = f"{'https' if identity else 'http'}://{self.client_endpoint}{path}"
        try:
            with urllib.request.urlopen(
                url, timeout=settings.timeout(10), context=identity and identity.ssl()
            ) as answer:
                return answer.status, answer.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()
        except OSError as error:
            return 0, str(error)

    def write(self, command, **fields):
        """Propose a command, retrying while there is no leader. The command must be safe to apply twice."""
        return again(lambda: self.client.propose(command, **fields))

    def read(self, query, **fields):
        """Run a query, retrying while there is no leader."""
        return again(lambda: self.client.query(query, **fields))

    def ask(self, address, message, **fields):
        """As write(), for a message to an entity. The entity must not refuse, and no deferred reply is awaited."""
        request = entities_pb2.AskRequest(address=address, message=message, fields=json.dumps(fields))
        response = self.write(request.SerializeToString(), kind=pb.KIND_ASK)
        assert response.code == 0, entities_pb2.Error.FromString(response.reply)
        return response

    def show(self, address):
        """Return the Entity, or None if it does not exist."""
        request = entities_pb2.ShowRequest(address=address, allow_absent=True)
        response = again(lambda: self.client.entities.Show(request, timeout=CALL_SECONDS))
        return response.entity if response.HasField("entity") else None

    def resident_bytes(self):
        """The memory of the node and its machine."""
        return sum(map(process.resident_bytes, [self.pid, *process.machines(self.data)]))

    def last_message(self):
        """The last log line, or both lines of the error with which the start failed."""
        both = self.output.read_text(errors="replace").splitlines()[-2:]
        return "\n".join(both if both[-1].startswith("  ") else both[-1:])

    def tail(self, lines=40):
        try:
            text = self.output.read_bytes().decode("utf-8", "replace").splitlines()[-lines:]
        except FileNotFoundError:
            text = []
        return f"---- {self.name}: the last of {self.output.name}\n" + "\n".join(text)

    def dump(self):
        """Read the log of the stopped node."""
        assert not self.running()
        output = self.cluster.directory / f"{self.name}.dump"
        code, _, errors = process.run(
            [settings.DUMP_LOG, self.data, self.name, output, self.cluster.ring, 4 * self.cluster.ring],
            seconds=settings.timeout(60),
        )
        assert code == 0, f"dump_log of {self.name}: exit {code}: {errors}"
        return parse_dump(output.read_bytes())

    def close(self):
        self.end_init()
        if self._client is not None:
            self._client.close()
            self._client = None
        if self.popen is not None:
            self.popen.send_signal(signal.SIGKILL) if self.popen.poll() is None else None
            self.popen.wait(settings.timeout(15))
            self.popen = None
        until(
            lambda: not process.machines(self.data),
            settings.timeout(15),
            f"the machine of {self.name} ends with its node",
        )


class Office:
    """Checks that the leader of a STEADY cluster keeps leading from now on. A host stall of STEADY_SECONDS also deposes
    the leader, so a failure reports the longest stall."""

    def __init__(self, leader):
        self.leader, self.term = leader, leader.status_now().term
        self._stillness = Stillness()

    def check_kept(self):
        still, status = self._stillness.end(), self.leader.status_now()
        assert (status.role, status.term) == ("leader", self.term), (
            f"{self.leader.name} led in term {self.term}, now it is {status.role} in term {status.term}; "
            "this host was paused "
            f"for {still:.1f} s at a time\n{self.leader.cluster.tails()}"
        )


class Cluster:
    """nodes: how many. sections: {"limits": {"ring": "8MiB"}, ...} over the defaults below.
    network: a harness.network.Network that gives every node a separate address.
    tls: require TLS on both ports; the harness connects as self.identity."""

    def __init__(
        self, directory, nodes=3, machine="kv", name="system", sections=None, network=None, ring=16 << 20, tls=False
    ):
        self.ring = ring
        self.directory = pathlib.Path(directory)
        self.directory.mkdir(parents=True, exist_ok=True)
        self.name, self.machine = name, machine
        self.machine_may_fail = "/" in str(machine)  # tests plant faults only in machines that they build themselves
        self.config = self.directory / "lockstep.toml"
        names = [f"n{i + 1}" for i in range(nodes)]
        if network is None:
            self.nodes = [Node(self, n) for n in names]
        else:
            self.nodes = [Node(self, n, network.address(n), network.prefix(n), (7401, 7501)) for n in names]
        self.sections = {
            "raft": {"election_timeout": "1000ms"} if settings.SLOW else {},
            "limits": {"ring": f"{self.ring}B"},
            "testing": {"map": "16GiB"},
            # judge() needs whole logs; test_snapshot.py turns compaction on.
            "storage": {"snapshot_after": "1TiB", "snapshot_work": "24h"},
        }
        if settings.SHARED_MEMORY:
            self.sections["transport"] = {"shared_memory": settings.SHARED_MEMORY}
        self.insecure = network is not None and not tls
        self.authority = None
        self.identity = self.secure() if tls else None
        for section, values in (sections or {}).items():
            self.sections.setdefault(section, {}).update(values)
        self.write_config()

    def secure(self, **modes):
        """Make a CA and the nodes' certificates, and write [tls].

        Returns the client "admin", which has all permissions.
        """
        self.authority = Authority(self.directory / "tls", self.name)
        for node in self.nodes:
            self.authority.node(node.name, host=node.host)
        self.sections["tls"] = {"peers": "require", "clients": "require", **modes}
        return self.grant("admin", ALL_PERMISSIONS)

    def grant(self, name, permissions, *flags):
        """Return a new client with these permissions. Running nodes need about a second to read them."""
        self.sections.setdefault("access", {})[name] = permissions
        self.write_config()
        return self.authority.client(name, *flags)

    def write_config(self):
        text = f'cluster = "{self.name}"\nmachine = "{self.machine}"\nallow_shards = true\n' + (
            "insecure = true\n" if self.insecure else ""
        )
        for node in self.nodes:
            text += (
                f'[node.{node.name}]\nclient = "{node.client_endpoint}"\npeer = "{node.peer_endpoint}"\n'
                f'data = "{node.name}"\n'
            )
        for section, values in self.sections.items():
            if values:
                text += f"[{section}]\n" + "".join(
                    f"{k} = {json.dumps(v, ensure_ascii=False)}\n" for k, v in values.items()
                )
        self.config.write_text(text)

    def advertise_closed_ports(self):
        """Before the start: clients then reach a node only at its client_endpoint, as through a forwarded port."""
        text = self.config.read_text()
        for number, node in enumerate(self.nodes, 1):
            text = text.replace(f'client = "{node.client_endpoint}"', f'client = "127.0.0.1:{number}"')
            node.environment["LOCKSTEP_LISTEN_CLIENT"] = node.client_endpoint
        self.config.write_text(text)

    def __getitem__(self, name):
        return next(n for n in self.nodes if n.name == name)

    def newcomer(self, name):
        """Return a node that is not a member yet. The node's configuration file is the cluster's plus one section.
        After admitting the node, the caller adds it to self.nodes."""
        node = Node(self, name)
        if self.authority:
            self.authority.node(name)
        node.config = self.directory / f"{name}.toml"
        section = f'[node.{name}]\nclient = "{node.client_endpoint}"\npeer = "{node.peer_endpoint}"\ndata = "{name}"\n'
        text = self.config.read_text()
        at = text.index("[limits]")
        node.config.write_text(text[:at] + section + text[at:])
        return node

    def has_log(self):
        """Return whether any node has a log. If so, the cluster exists, and emptied nodes get no `cluster init`."""
        return any((n.data / "data.mdb").exists() for n in self.nodes)

    def endpoints(self):
        return [n.client_endpoint for n in self.nodes]

    def members(self):
        """Return the processes of each node, by its client endpoint."""
        return {n.client_endpoint: [n.pid, *process.machines(n.data)] for n in self.nodes}

    def running(self):
        return [n for n in self.nodes if n.running()]

    def start(self):
        for node in self.nodes:
            if not node.running():
                node.start()
        return self

    def start_steady(self):
        """Start with a leader that outlasts a stall of several seconds, and return that leader. The long timeout costs
        no time: the first node of a new cluster campaigns at once."""
        self.sections["raft"].update(election_timeout=f"{settings.timeout(5)}s")
        self.sections["testing"]["heartbeat"] = "200ms"
        self.write_config()
        return self.start().settled()

    def tails(self):
        return "\n".join(n.tail() for n in self.nodes)

    # ---- waiting, always bounded ----

    def check_alive(self):
        for node in self.nodes:
            if node.popen is not None and node.popen.poll() is not None:
                raise AssertionError(f"{node.name} ended by itself with {node.popen.poll()}\n{node.tail()}")

    def leader(self, seconds=20, among=None):
        """Return the leader of the highest term, once a majority of the nodes know that leader."""

        def find():
            self.check_alive()
            seen = [(n, s) for n in (among or self.running()) if (s := n.status(0.5)) is not None]
            leaders = [(s.term, n) for n, s in seen if s.role == "leader"]
            if not leaders:
                return None
            term, leader = max(leaders, key=lambda pair: pair[0])
            agree = sum(1 for _, s in seen if s.term == term and s.leader == leader.name)
            return leader if agree * 2 > len(self.nodes) else None

        return until(find, settings.timeout(seconds), lambda: f"a leader\n{self.tails()}")

    def settled(self, seconds=20):
        """Return the leader, once every running node knows the leader and so can forward and redirect."""

        def find():
            self.check_alive()
            seen = [(n, n.status()) for n in self.running()]
            if any(s is None for _, s in seen) or len({(s.term, s.leader) for _, s in seen}) != 1:
                return None
            return next((n for n, s in seen if s.role == "leader"), None)

        return until(find, settings.timeout(seconds), lambda: f"a leader that every node names\n{self.tails()}")

    def ready(self):
        """Return the leader, once every running node is ready, and so has a machine that has caught up."""
        until(
            lambda: self.check_alive() or all(node.readyz()[0] == 200 for node in self.running()),
            settings.timeout(30),
            self.tails,
        )
        return self.settled()

    def followers(self, leader):
        return [n for n in self.running() if n is not leader]

    def hand_over(self, node, seconds=30):
        """Request leadership transfers until `node` leads."""

        def leads():
            leader = self.leader()
            if leader is not node:
                try:
                    leader.client.transfer(node.name)
                except grpc.RpcError:  # the next attempt checks which node leads
                    pass
            return leader is node

        until(leads, settings.timeout(seconds), lambda: f"{node.name} leads\n{self.tails()}")

    def member(self, *words, timeout=60):
        """lockstep member ...: exit code, standard output, standard error."""
        endpoints = ",".join(n.client_endpoint for n in self.running())
        seconds = settings.timeout(timeout)
        flags = self.identity.flags() if self.identity else []
        return process.run(
            [settings.PROGRAM, "member", *words, *flags, "--to", endpoints, "--timeout", f"{seconds}s"],
            seconds=seconds + 20,
        )

    def change(self, *words, leader=None):
        """Run a `lockstep member` command that must succeed, and return its output. A leader refuses a change while a
        stalled member is not heard, so wait until that refusal ends.
        leader: the only node that may make this change; it gets leadership back after a stall."""

        def decided():
            if leader:
                self.hand_over(leader)
            code, out, errors = self.member(*words)
            is_deposed = leader and "`lockstep leader transfer`" in errors and self.leader() is not leader
            return None if code == 5 and ("is unreachable" in errors or is_deposed) else (code, out, errors)

        code, out, errors = until(
            decided, settings.timeout(60), lambda: f"every member is heard for {words}\n{self.tails()}"
        )
        assert code == 0, f"{words}: exit {code}: {out}{errors}\n{self.tails()}"
        return out

    def wait_equal(self, seconds=30):
        """Wait until every node has applied the leader's whole log. Returns the statuses by name. No client may propose
        meanwhile."""

        def equal():
            self.check_alive()
            seen = {n.name: n.status() for n in self.nodes}
            if any(s is None for s in seen.values()) or sum(s.role == "leader" for s in seen.values()) != 1:
                return None
            applied = {(s.last_index, s.commit_index, s.applied_index, s.applied_position) for s in seen.values()}
            if len(applied) != 1:
                return None
            last, commit, index, _ = applied.pop()
            return seen if last == commit == index else None

        def shown():
            lines = [
                f"{n.name}: {s and (s.role, s.term, s.last_index, s.commit_index, s.applied_index)}"
                for n in self.nodes
                for s in [n.status()]
            ]
            return "all nodes equal\n" + "\n".join(lines) + "\n" + self.tails()

        return until(equal, settings.timeout(seconds), shown)

    def wait_paths(self, expected):
        """Wait until the leader replicates to each peer by the path expected(leader's name, peer's name)."""

        def so():
            leader = self.leader()
            paths = leader.paths()
            return paths is not None and all(path == expected(leader.name, name) for name, path in paths.items())

        until(
            so,
            settings.timeout(30),
            lambda: f"other paths than {[(n.name, n.paths()) for n in self.nodes]}\n{self.tails()}",
        )

    def wait_hashes(self, seconds=15):
        """Check that state and reply hashes are equal at an equal index. No client may propose meanwhile."""

        def equal():
            seen = [n.view() for n in self.nodes]
            if len({s.hash_index for s in seen}) != 1:
                return None
            return seen if seen[0].hash_index >= max(1, *(n.status_now().applied_index for n in self.nodes)) else None

        seen = until(equal, settings.timeout(seconds), "hashes at an equal index")
        for what in ("state_hash", "reply_hash"):
            values = {s.name: getattr(s, what) for s in seen}
            assert len(set(values.values())) == 1, f"{what} differs at index {seen[0].hash_index}: {values}"
        is_shown = seen[0].state_hash or seen[0].reply_hash  # a hash of zero is shown as empty
        assert is_shown or self.nodes[0].status_now().applied_position == 0, "both hashes are empty"
        return seen

    # ---- ending ----

    def stop(self):
        """Stop each node in turn. Every exit code must be 0."""
        for node in self.nodes:
            if node.running():
                code = node.terminate()
                assert code == 0, f"{node.name} stopped with exit {code}\n{node.tail()}"

    def close(self):
        """Kill all nodes. Raises if a node or a machine failed unexpectedly, or printed a sanitizer or assertion
        report."""
        trouble = [
            f"{n.name} ended by itself with {n.popen.poll()}\n{n.tail()}"
            for n in self.nodes
            if n.popen is not None and n.popen.poll() is not None
        ]
        for node in self.nodes:
            node.close()
        for node in self.nodes:
            if node.output.exists():
                data = node.output.read_bytes()
                if not self.machine_may_fail:
                    trouble += [line.decode("utf-8", "replace") for line in MACHINE_FAULT.findall(data)[:3]]
                for report in process.REPORTS:
                    if report in data:
                        at = data.index(report)
                        trouble.append(f"{node.name} reports:\n" + data[at : at + 6000].decode("utf-8", "replace"))
        if trouble:
            raise AssertionError("\n".join(trouble))
