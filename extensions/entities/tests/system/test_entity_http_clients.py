# SPDX-License-Identifier: Apache-2.0
"""The usual HTTP clients of four languages, directly and through nginx and HAProxy with their default settings.

Each program of http_clients/ makes the same visit to each entity among its arguments: it opens the stream of events,
sends a message of 100 KB in chunks, repeats the message with its key, tries PUT, and reads the entity. It prints a line
for each answer."""

import os
import sys

from harness import process, programs, settings
from harness.case import main
from test_http_clients import SECONDS, ProxiesCase
from test_machine import build

SOURCE = settings.SOURCE / "extensions/entities/tests/system"
GO_CLIENT = settings.BUILD / "tests/system/http_client_in_go"
CLIENTS = {
    "node": ["node", "client.mjs"],
    "python": [sys.executable, "client.py"],
    "go": [GO_CLIENT],
    "java": ["java", "-XX:TieredStopAtLevel=1", "Client.java"],
}


def build_go_client():
    """Since version 1.20, Go compiles its standard library first. That must not count against the client's deadline."""
    environment = {**os.environ, "GOCACHE": str(settings.BUILD / "go-cache")}
    programs.run("go", "build", "-o", GO_CLIENT, "client.go", directory=SOURCE / "http_clients", env=environment)


class Visits(ProxiesCase):
    def test_the_usual_clients_send_chunks_and_get_events_at_once(self):
        build_go_client()
        board = SOURCE / "openapi/board.c"
        addresses = self.begin(build(board, f"{self.directory}/board.so"))
        for client, command in CLIENTS.items():
            entities = [f"http://{address}/v1/entities/note/{client}-{name}%2F1" for name, address in addresses.items()]
            code, output, errors = process.run([*command, *entities], SECONDS, directory=SOURCE / "http_clients")
            self.assertEqual(code, 0, output + errors)
            lines = iter(output.splitlines())
            for name in addresses:
                with self.subTest(client=client, by=name):
                    absent, first, changed, again, put, entity = (next(lines) for _ in range(6))
                    self.assertEqual(absent, f'data: {{"type":"note","key":"{client}-{name}/1"}}')
                    self.assertEqual((first, again), ('200 no {"phase":"open"}', '200 yes {"phase":"open"}'))
                    self.assertIn('"text":"nö"', changed)
                    self.assertRegex(put, "^405 no ")
                    self.assertEqual(entity, changed.replace("data:", "200 no"))


if __name__ == "__main__":
    main()
