# SPDX-License-Identifier: Apache-2.0
"""Bad input to `lockstep serve`: checks the message, the exit code, and that no file changes. tests/unit has the
other mistakes: server/test_options.c, server/test_server.c, statemachine/test_plugin.c and storage/test_identity.c."""

import pathlib
import shutil
import socket
import struct
import zlib

from harness import peer, process, settings
from harness.case import Case, main
from harness.ports import free_port

GOOD = """cluster = "system"
machine = "kv"
[node.n1]
client = "127.0.0.1:{client}"
peer = "127.0.0.1:{peer}"
data = "n1"
[limits]
ring = "16MiB"
[testing]
map = "16GiB"
"""


def picture(directory):
    """Map every path under the directory to a hash of the content."""
    return {
        str(p.relative_to(directory)): zlib.crc32(p.read_bytes()) if p.is_file() else None
        for p in sorted(pathlib.Path(directory).rglob("*"))
    }


class BadConfiguration(Case):
    def setUp(self):
        super().setUp()
        self.file = pathlib.Path(self.directory) / "lockstep.toml"

    def refuses(self, text, pattern, *arguments, environment=None, place=None, file=None, exit_code=2):
        """Expect the exit code, `lockstep: file:line:column: problem`, the remedy on a second line, and no new
        files."""
        if text is not None:
            self.file.write_bytes(text if isinstance(text, bytes) else text.encode())
        before = picture(self.directory)
        code, out, err = process.run(
            [settings.PROGRAM, "serve", "--config", file or self.file, *arguments],
            seconds=settings.timeout(30),
            environment=environment,
        )
        self.assertEqual(code, exit_code, err)
        self.assertEqual(out, "")
        self.assertRegex(err, "(?s)" + pattern)
        self.assertRegex(err, r"\Alockstep: .+\n  \S.+\n\Z")
        if place:  # line, or line:column
            self.assertRegex(err, rf"lockstep\.toml:{place}:{'' if ':' in place else r'[0-9]+:'} ")
        self.assertEqual(picture(self.directory), before, "something was created")
        return err

    def good(self, old="", new=""):
        text = GOOD.format(client=free_port(), peer=free_port())
        self.assertIn(old, text)
        return text.replace(old, new, 1)

    def test_errors_in_the_file_name_file_line_and_column(self):
        for old, new, place, pattern in (
            ("cluster = ", "cluster ", "1", "="),
            ('"system"', '"system', "1", "string|quote|newline"),
            ("[limits]", "[limits", "7", "]"),
            ('cluster = "system"', 'cluster = "a"\ncluster = "b"', "2:1", "cluster"),
            ('machine = "kv"', "machine = 5", "2:11", "machine.*string"),
            ("ring = ", "rang = ", "8:1", 'rang.*"ring"'),
            ('machine = "kv"', 'machine = "kv"\ncolour = "red"', "3:1", "colour"),
            ("[limits]", '[raft]\nelection_timeout = "60"\n[limits]', "8:20", "election_timeout.*60"),
            ('data = "n1"\n', "data = 1\n", "6:8", "data.*string"),
        ):
            with self.subTest(new=new):
                self.refuses(self.good(old, new), pattern, place=place)
        self.refuses(b'cluster = "\xff"\n', "UTF-8", place="1")

    def test_what_is_missing_is_named(self):
        self.refuses(None, "No such file", file=pathlib.Path(self.directory) / "absent.toml", exit_code=1)
        self.refuses(None, "directory", file=self.directory, exit_code=1)

    def test_environment_and_flags_beat_the_file_and_are_named_in_errors(self):
        self.refuses(self.good(), "LOCKSTEP_LIMITS_RING.*5", environment={"LOCKSTEP_LIMITS_RING": "5"})
        self.refuses(
            self.good(), "--limits.ring.*7", "--limits.ring", "7", environment={"LOCKSTEP_LIMITS_RING": "32MiB"}
        )
        self.refuses(self.good(), "--limits.rang", "--limits.rang", "7")
        self.refuses(self.good(), "n9.*n1", "--node", "n9")


class BadPlugins(Case):
    """The error names the plugin and the problem, and the exit code is 2. A file that is missing may still come: 1."""

    def refuses(self, machine, pattern, exit_code=2):
        file = pathlib.Path(self.directory) / "lockstep.toml"
        file.write_text(GOOD.format(client=free_port(), peer=free_port()).replace('"kv"', f'"{machine}"'))
        code, out, err = process.run([settings.PROGRAM, "serve", "--config", file], seconds=settings.timeout(30))
        self.assertEqual(code, exit_code, err)
        self.assertRegex(err.replace("\n  ", "; ").splitlines()[-1], "^lockstep: .*" + pattern)
        self.assertFalse((pathlib.Path(self.directory) / "n1" / "identity").exists(), "the node was bootstrapped")

    def test_what_is_no_plugin(self):
        (pathlib.Path(self.directory) / "text.so").write_text("this is text")
        self.refuses("./text.so", "text.so")
        self.refuses("./", "no file", 1)
        self.refuses("./absent.so", "absent.so", 1)
        self.refuses("absent", "absent.so.*LOCKSTEP_MACHINES", 1)


class BadDirectories(Case):
    """A node refuses a directory that is not its own, names the directory, and changes nothing there."""

    def make(self):
        """Return a stopped node with a log."""
        cluster = self.cluster(nodes=1, ring=8 << 20).start()
        cluster.leader().write(b"put k v")
        cluster.stop()
        return cluster.nodes[0]

    def refuses(self, node, code, pattern, *arguments):
        shutil.rmtree(node.data / "plugins", ignore_errors=True)
        before = picture(node.data)
        node.output.unlink(missing_ok=True)
        node.start(arguments)
        self.assertEqual(node.wait_exit(), code, node.tail())
        self.assertRegex(node.tail(5), pattern)
        self.assertIn(str(node.data), node.tail(5))
        self.assertEqual(picture(node.data), before, "it was touched, or has got a copy of the plugin")

    def test_a_directory_of_another_cluster_node_or_format(self):
        node = self.make()
        self.refuses(node, 1, "system.*other|other.*system", "--cluster", "other")
        text = node.config.read_text()
        node.config.write_text(text.replace("node.n1", "node.n2"))
        node.name = "n2"
        self.refuses(node, 1, "n1.*n2")
        node.config.write_text(text)
        node.name = "n1"
        self.rewrite_identity(node, 10200)
        self.refuses(node, 2, r"(?s)newer release.*use lockstep 1\.2")

    def test_an_address_that_is_in_use(self):
        cluster = self.cluster(nodes=1)
        [node] = cluster.nodes
        for port in (node.client_port, node.peer_port):
            with socket.socket() as taken:
                taken.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                taken.bind(("127.0.0.1", port))
                taken.listen()
                node.output.unlink(missing_ok=True)
                node.start()
                self.assertEqual(node.wait_exit(), 1, node.tail())
                self.assertRegex(node.tail(3), f"{port}.*in use")

    @staticmethod
    def rewrite_identity(node, number):
        """Set the format number (bytes 8 to 11) in both copies, and correct the checksum (bytes 4 to 7). The checksum
        covers the rest of the record; bytes 12 to 15 hold the record's size."""
        data = (node.data / "identity").read_bytes()
        copy = bytearray(data[: len(data) // 2])
        copy[8:12] = struct.pack("<I", number)
        copy[4:8] = struct.pack("<I", peer.crc32c(copy[8 : struct.unpack("<I", copy[12:16])[0]]))
        (node.data / "identity").write_bytes(copy + copy)

    def test_corrupt_files(self):
        """Corrupts data.mdb, and random bytes in both copies of the identity. The node reports this and exits 7."""
        node = self.make()
        identity = node.data / "identity"
        data = identity.read_bytes()
        copy = data[: len(data) // 2]
        for at in sorted(self.random.sample(range(struct.unpack("<I", copy[12:16])[0]), 2)):
            identity.write_bytes(2 * (copy[:at] + bytes([copy[at] ^ 0x55]) + copy[at + 1 :]))
            self.refuses(node, 7, "identity.*corrupt")
        identity.write_bytes(data[:100])
        self.refuses(node, 7, "identity.*corrupt")
        identity.write_bytes(data)
        with open(node.data / "data.mdb", "r+b") as file:
            file.truncate(100)
        self.refuses(node, 7, "data.mdb")


if __name__ == "__main__":
    main()
