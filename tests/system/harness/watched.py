# SPDX-License-Identifier: Apache-2.0
"""Runs `lockstep local --watch` in a project's directory."""

import json
import pathlib

from harness import process, settings
from harness.cluster import STEADY_SECONDS, until


class Watched:
    def __init__(self, directory, port, *words, form="json", **environment):
        self.endpoint = f"127.0.0.1:{port}"
        self.output = pathlib.Path(directory, "local.out")
        self.output.write_text("")
        self.taken = 0
        command = [settings.PROGRAM, "local", "--dir", "data", "--port", port, "-o", form, "--watch", *words]

        # If the leader changed during a crash, the command could not be skipped automatically (X5).
        steady = {"LOCKSTEP_RAFT_ELECTION_TIMEOUT": f"{STEADY_SECONDS}s", "LOCKSTEP_TESTING_HEARTBEAT": "60ms"}
        self.process = process.start(command, self.output, steady | environment, directory)

    def stop(self):
        self.process.terminate()
        self.process.wait(settings.timeout(30))

    def events(self, *kinds):
        lines = self.output.read_text().split("\n")[:-1]
        events = [json.loads(line) for line in lines if line.startswith('{"event"')]
        return [event for event in events if event["event"] in kinds]

    def texts(self, kind):
        return [event["text"] for event in self.events(kind)]

    def wait(self, condition):
        return until(condition, settings.timeout(120), self.output.read_text)

    def expect(self, outcome):
        """Wait for the next outcome of a start or a save."""
        event = self.wait(lambda: self.events("writable", "failed", "rejected", "active")[self.taken :])[0]
        self.taken += 1
        assert event["event"] == outcome, self.output.read_text()

    def call(self, *words):
        _, out, errors = process.run([settings.PROGRAM, *words, "--to", self.endpoint, "--timeout", "30s"])
        return (out + process.without_retries(errors)).strip()
