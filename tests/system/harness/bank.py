# SPDX-License-Identifier: Apache-2.0
"""Builds and runs the clients of examples/service, as its README says."""

import pathlib
import re
import shutil
import subprocess

from harness import node, process, settings

EXAMPLE = settings.SOURCE / "examples/service"

# The sections of the example's README. Only the full length has the languages that need a compiler.
STUBS = ["Python", "Node.js", *(["Go", "C++", "Java"] if settings.FULL else [])]


class Program:
    """A client that answers each line of its input with one line. It ends with its `with` block."""

    def __init__(self, *command, directory=None, variables=None):
        environment = process.clean_environment(variables)
        del environment["GRPC_CLIENT_CHANNEL_BACKUP_POLL_INTERVAL_MS"]  # users do not have the harness's tuning

        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        self.popen = subprocess.Popen(process.dies_with_us(command), env=environment, cwd=directory, **pipes)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        with self.popen:
            process.end(self.popen)

    def __call__(self, line):
        print(line, file=self.popen.stdin, flush=True)
        return self.popen.stdout.readline()

    def is_connected_to(self, host):
        _, connections, _ = process.run(["ss", "-Htnp", "state", "established"])
        return re.search(rf"{re.escape(host)}\]?:\d+ .*pid={self.popen.pid},", connections) is not None


def copy(directory):
    folder = pathlib.Path(shutil.copytree(EXAMPLE, f"{directory}/service"))
    (folder / "node_modules").symlink_to(node.package() / "node_modules")
    return folder


def shell(folder, script):
    environment = {"GOCACHE": str(settings.BUILD / "tests/system/go-cache"), "PATH": "/usr/bin:/bin"}
    code, out, errors = process.run(["bash", "-ec", script], settings.timeout(300), environment, folder)
    assert code == 0, f"{script}\n{out}{errors}"


def start_stub(folder, language, endpoints):
    """Follow the README, whose last line in each section runs the client."""
    readme = (EXAMPLE / "README.md").read_text()
    script = re.search(rf"(?s)\n## {re.escape(language)}\n.*?```sh\n(.*?)\n```", readme)[1]
    *build, run = script.splitlines()

    shell(folder, "\n".join([*build, "declare -p jars >variables 2>/dev/null || true"]))
    variables = (folder / "variables").read_text()
    return Program("bash", "-c", f"{variables}exec {run} -", directory=folder, variables={"ENDPOINTS": endpoints})
