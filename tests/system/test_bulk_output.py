# SPDX-License-Identifier: Apache-2.0
"""Lines that are ready together share their system calls, and none is held back while a command waits."""

import itertools
import json
import pathlib
import re
import subprocess
import urllib.request

from harness import process, programs, settings
from harness.case import Case, main
from harness.clients import SECONDS

LINES = 1000
WRITES_MAX = LINES // 5


def count_writes(pid):
    return int(re.search(r"syscw: (\d+)", pathlib.Path(f"/proc/{pid}/io").read_text())[1])


def count_exchanges(parent):
    """A transcoder answers each order with one write."""
    files = pathlib.Path(f"/proc/{parent}/task").glob("*/children")
    children = [pid for file in files for pid in file.read_text().split()]
    transcoders = [pid for pid in children if pathlib.Path(f"/proc/{pid}/comm").read_text() == "ls-json\n"]
    assert transcoders
    return sum(map(count_writes, transcoders))


class BulkOutput(Case):
    def start(self, *words):
        command = process.dies_with_us([settings.PROGRAM, *words, "--to", self.node.client_endpoint])
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "bufsize": 1}
        popen = self.enterContext(subprocess.Popen(command, env=process.clean_environment(), **pipes))
        self.addCleanup(process.end, popen)
        return popen

    def read(self, popen, count=LINES):
        return [json.loads(popen.stdout.readline()) for _ in range(count)]

    def check_finite(self, *words):
        """The shell's counter includes the command and its transcoder, once they have exited."""
        command = ["sh", "-c", '"$@" && cat /proc/$$/io >&2', "sh", settings.PROGRAM, *words, "-o", "json"]
        code, out, errors = process.run([*command, "--to", self.node.client_endpoint])
        self.assertEqual(code, 0, errors)
        self.assertLess(int(re.search(r"syscw: (\d+)", errors)[1]), WRITES_MAX, words)
        return [json.loads(line) for line in out.splitlines()]

    def test_lists_and_streams_share_writes_and_exchanges_with_the_transcoder(self):
        plugin, sources = f"{self.directory}/catalog.so", settings.SOURCE / "tests/bench"
        programs.run(
            settings.PROGRAM, "machine", "build", sources / "catalog.c", sources / "catalog.proto", "--out", plugin
        )
        self.node = self.cluster(nodes=1, machine=plugin).start().ready()
        self.node.write(b"fill 0 %d" % LINES)

        self.check_rows()
        self.check_commands()
        self.check_calls()

    def check_rows(self):
        ids, limit = [f"{number:09}" for number in range(LINES)], json.dumps({"rows": LINES})
        self.assertEqual([line["id"] for line in self.check_finite("list", "row")], ids)
        self.assertEqual([line["key"][4:] for line in self.check_finite("state", "list")], ids)
        self.assertEqual([line["response"]["id"] for line in self.check_finite("call", "Scan", limit)], ids)

        url = f"http://{self.node.client_endpoint}/catalog.v1.Catalog/Scan"
        request = urllib.request.Request(url, limit.encode(), {"content-type": "application/json"})
        with urllib.request.urlopen(request, timeout=SECONDS) as response:
            self.assertEqual([json.loads(line)["result"]["id"] for line in response], ids)
        self.assertLess(count_exchanges(self.node.pid), WRITES_MAX)

    def check_commands(self):
        proposer = self.start("propose", "-", "-o", "json")
        proposer.stdin.write("put key first\n")
        self.assertEqual(self.read(proposer, 1)[0]["outcome"], "applied")

        first_watcher = self.start("watch", "key", "--from", "1", "-o", "json")
        self.assertEqual(self.read(first_watcher, 1)[0]["data"], "first")

        proposer.stdin.write("put key value\n" * LINES)
        self.assertEqual(self.read(proposer)[-1]["line"], 1 + LINES)
        self.assertLess(count_writes(proposer.pid), WRITES_MAX)

        watcher = self.start("watch", "key", "--from", "1", "-o", "json")
        self.assertEqual(self.read(watcher, 1 + LINES)[-1]["data"], "value")
        self.assertLess(count_writes(watcher.pid), WRITES_MAX)

    def check_calls(self):
        """A text command and a large call lie between the small calls, and must keep their places."""
        texts = ["x" * 100_000 if number == 300 else str(number) for number in range(LINES)]
        put = self.node.client.channel.unary_unary("/catalog.v1.Catalog/Put")
        status = self.node.status_now()
        start = "--from", str(status.applied_position + 1), "--cluster-id", f"{status.cluster_id:016x}"

        for text in texts:
            if text == "500":
                self.node.write(b"put key 500")
            else:
                put(b"\x12" + (b"\xa0\x8d\x06" if len(text) > 127 else bytes([len(text)])) + text.encode(), SECONDS)

        expected = ["put key 500" if text == "500" else f'{{"text":"{text}"}}' for text in texts]
        for flags in ([], ["--results"]):
            tail = self.start("tail", *start, "-o", "json", *flags)
            commands = (line for line in map(json.loads, tail.stdout) if line["kind"] == "machine")
            lines = list(itertools.islice(commands, LINES))
            self.assertEqual([line["payload"] for line in lines], expected)
            self.assertLess(count_writes(tail.pid), WRITES_MAX)
            self.assertLess(count_exchanges(tail.pid), WRITES_MAX)
        self.assertEqual([line["reply"] for line in lines[:500]], expected[:500])


if __name__ == "__main__":
    main()
