# SPDX-License-Identifier: Apache-2.0
"""The usual HTTP clients of four languages, directly and through nginx and HAProxy with their default settings.

Each program of http_clients/ makes the same visit to each entity among its arguments: it opens the stream of events,
sends a message of 100 KB in chunks, repeats the message with its key, tries PUT, and reads the entity. It prints a line
for each answer."""

import http.client
import json
import os
import pathlib
import shutil
import socket
import sys

from harness import ports, process, programs, settings
from harness.case import Case, main
from harness.cluster import STEADY
from harness.waiting import until
from test_machine import build

SOURCE = settings.SOURCE / "tests/system"
SECONDS = settings.timeout(60)
GO_CLIENT = settings.BUILD / "tests/system/http_client_in_go"
CLIENTS = {
    "node": ["node", "client.mjs"],
    "python": [sys.executable, "client.py"],
    "go": [GO_CLIENT],
    "java": ["java", "-XX:TieredStopAtLevel=1", "Client.java"],
}
# name: the arguments, and the file of settings
PROXIES = {
    "nginx": (
        "-e stderr -p . -c",
        """daemon off; master_process off; pid nginx.pid; events {{}}
        http {{
            access_log off;
            client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
            server {{ listen 127.0.0.1:{port}; location / {{ proxy_pass http://{node}; }} }}
        }}""",
    ),
    "haproxy": (
        "-db -f",
        """listen lockstep
        mode http
        maxconn 100
        bind 127.0.0.1:{port}
        server node {node}\n""",
    ),
}


def build_go_client():
    """Since version 1.20, Go compiles its standard library first. That must not count against the client's deadline."""
    environment = {**os.environ, "GOCACHE": str(settings.BUILD / "go-cache")}
    programs.run("go", "build", "-o", GO_CLIENT, "client.go", directory=SOURCE / "http_clients", env=environment)


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class Proxies(Case):
    def begin(self, machine):
        """Return the addresses of a node and of the proxies before it, by name."""
        node = self.cluster(nodes=1, machine=str(machine), sections=STEADY).start().ready()
        addresses = {"direct": node.client_endpoint}
        for name, (arguments, text) in PROXIES.items():
            folder, port = pathlib.Path(self.directory, name), ports.free_port()
            folder.mkdir()
            (folder / "settings").write_text(text.format(port=port, node=node.client_endpoint))
            command = [shutil.which(name) or f"/usr/sbin/{name}", *arguments.split(), folder / "settings"]
            self.addCleanup(process.end, process.start(command, folder / "log", directory=folder))
            until(lambda: is_listening(port), SECONDS, (folder / "log").read_text)
            addresses[name] = f"127.0.0.1:{port}"
        return addresses

    def test_the_usual_clients_send_chunks_and_get_events_at_once(self):
        build_go_client()
        board = settings.SOURCE / "extensions/entities/tests/system/openapi/board.c"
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

    def test_each_response_of_a_stream_of_json_comes_at_once(self):
        def post(address, method, **request):
            connection = http.client.HTTPConnection(address, timeout=SECONDS)
            self.addCleanup(connection.close)
            connection.request("POST", f"/test.v1.Counter/{method}", json.dumps(request))
            return connection.getresponse()

        addresses = self.begin(settings.BUILD / "tests/support/service_machine_1.so").values()
        streams = [post(address, "Follow", number=1) for address in addresses]
        for total, address in enumerate(addresses, 1):
            self.assertEqual(post(address, "Add", number=1).status, 200)
            for stream in streams:
                self.assertEqual(json.loads(stream.readline()), {"result": {"number": str(total)}})


if __name__ == "__main__":
    main()
