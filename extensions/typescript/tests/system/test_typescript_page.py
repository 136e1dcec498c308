# SPDX-License-Identifier: Apache-2.0
"""The exceptions of a state machine in TypeScript on the dashboard, in Chromium."""

import json
import re

from harness import settings
from harness.case import main
from test_page import HOSTILE, PageCase
from test_typescript import Project


class Exceptions(PageCase, Project):
    def test_an_exception_leads_to_its_source_line_and_can_be_replayed(self):
        node = self.cluster(nodes=1, machine=self.build("throwing")).start().leader()
        for command in ("good", "declined", "invented", *[json.dumps({"bad": HOSTILE})] * 5):
            node.write(command.encode())
        self.run_here(settings.PROGRAM, "query", "look", "--to", node.client_endpoint)

        self.open(node)
        view = self.see(lambda view: len(view.faults) == 3 and re.search("to [1-9]", view.ranges[2]), "exceptions")
        expected = {
            "good command": "1 0 0",
            "declined command": "0 1 0",
            "apply command": "0 1 0",
            "bad command": "0 0 5",
            "look query": "0 0 1",
            "later timer": "0 0 1",
        }
        self.assertEqual({name: view.methods.get(name) for name in expected}, expected)
        self.assertIn("has faulted in 6 calls", view.problems[0])
        self.assertIn(
            'lockstep_calls_total{kind="command",method="bad",outcome="faulted"} 5\n', node.get("/metrics")[1]
        )

        (fault,) = (fault for fault in view.faults if "5 times" in fault)
        self.assertIn(f"Error: {HOSTILE} at fail (throwing.ts:8)", fault)
        self.assertEqual(view.images, 0)
        self.assertIn("at fail (throwing.ts:8)", self.machine("calls", "--to", node.client_endpoint))

        replay = re.search(r"replay \S+ --before \d+", fault)[0]
        self.assertIn("at fail (throwing.ts:8)", self.machine(*replay.split(), stdin=".step\n"))


if __name__ == "__main__":
    main()
