# SPDX-License-Identifier: Apache-2.0
"""Streams over HTTP, directly and through nginx and HAProxy with their default settings."""

import http.client
import json
import pathlib
import shutil
import socket

from harness import ports, process, settings
from harness.case import Case, main
from harness.cluster import STEADY
from harness.waiting import until

SECONDS = settings.timeout(60)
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


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class ProxiesCase(Case):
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


class Proxies(ProxiesCase):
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
