# SPDX-License-Identifier: Apache-2.0
"""Network partitions: a network namespace for each node, veth pairs into a bridge, DROP rules.

The test process moves into a new namespace (enter, before any thread exists), which holds the bridge and the clients'
address. A child process holds each node's namespace, so the kernel removes all namespaces however the test ends.
Nothing outside is touched.

  [clients 10.77.0.254 - bridge] -- veth -- [n1 10.77.0.1]
                                 -- veth -- [n2 10.77.0.2] ...
A partition n1 -> n2 is a rule in n2 that drops all packets from n1, including TCP's acknowledgements.
"""

import subprocess

from harness import privileges, process

PREFIX = "10.77.0."
CLIENT = PREFIX + "254"


def _command(*words):
    privileges.run(*words, network=True)


def enter():
    """Move this process into a new namespace. Call once, before starting any thread."""
    privileges.enter(network=True)


class Network:
    """Create only after enter(). names: the names of the nodes."""

    made = 0

    def __init__(self, names):
        Network.made += 1  # keeps link names unique: an old namespace's link disappears only after a delay
        self.names = list(names)
        self._holders = {}
        _command("ip", "link", "add", "bridge", "type", "bridge")
        try:
            self._make()
        except BaseException:
            self.close()
            raise

    def _make(self):
        _command("ip", "address", "add", CLIENT + "/24", "dev", "bridge")
        _command("ip", "link", "set", "bridge", "up")
        for name in self.names:
            holder = subprocess.Popen(
                ["unshare", "--net", "--", *process.dies_with_us(["cat"])],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
            )
            self._holders[name] = holder
            holder.stdin.write(b"ready\n")
            holder.stdin.flush()
            holder.stdout.readline()  # once cat answers, the namespace exists
            link = f"to-{name}-{Network.made}"
            _command("ip", "link", "add", link, "type", "veth", "peer", "name", "eth0", "netns", str(holder.pid))
            _command("ip", "link", "set", link, "master", "bridge", "up")
            self._inside(name, "ip", "address", "add", self.address(name) + "/24", "dev", "eth0")
            self._inside(name, "ip", "link", "set", "eth0", "up")
            self._inside(name, "ip", "link", "set", "lo", "up")

    def address(self, name):
        return PREFIX + str(self.names.index(name) + 1)

    def prefix(self, name):
        """Return the prefix that execs a command in the node's namespace."""
        return ["nsenter", f"--net=/proc/{self._holders[name].pid}/ns/net", "--"]

    def _inside(self, name, *words):
        _command(*self.prefix(name), *words)

    def partition(self, source, target):
        """Nothing from source reaches target any more."""
        self._inside(target, "iptables", "-w", "-A", "INPUT", "-s", self.address(source), "-j", "DROP")

    def partition_both(self, one, other):
        self.partition(one, other)
        self.partition(other, one)

    def isolate(self, name):
        """Isolate the node from every other node, but not from clients."""
        for other in self.names:
            if other != name:
                self.partition_both(name, other)

    def drop_replies(self, name):
        """The node still receives the clients' requests, but nothing from it reaches them."""
        self._inside(name, "iptables", "-w", "-A", "OUTPUT", "-d", CLIENT, "-j", "DROP")

    def silence(self, name):
        """Drop all packets to and from the node, as if its host had lost power."""
        for chain in ("INPUT", "OUTPUT"):
            self._inside(name, "iptables", "-w", "-A", chain, "-j", "DROP")

    def heal(self):
        for name in self.names:
            self._inside(name, "iptables", "-w", "-F")

    def close(self):
        for holder in self._holders.values():
            process.end(holder)
            holder.stdin.close()
            holder.stdout.close()
        self._holders.clear()
        _command("ip", "link", "delete", "bridge")
