# SPDX-License-Identifier: Apache-2.0
"""Follows the guides that use entities."""

import pathlib
import re

from harness import process, settings
from harness.case import main
from harness.guides import VARYING, GuideCase, code_blocks, steps
from harness.waiting import until


class Guide(GuideCase):
    def test_the_guides_show_what_entities_do(self):
        self.follow(steps("extensions/entities/docs/entities.md"))
        self.stop_local()
        sources = "".join(source.read_text() for source in pathlib.Path(self.directory).glob("*.c"))
        for quoted in code_blocks("extensions/entities/docs/entities.md", "c"):
            self.assertIn(quoted, sources)

    def test_the_guide_shows_what_curl_gets_from_entities(self):
        self.environment["no_proxy"] = "*"
        self.varying = re.compile(VARYING.pattern + r"|\d{4}-[\d-]+T[\d:.]+Z|id: \S+")
        build, local, *requests = self.with_own_ports(steps("extensions/entities/docs/api.md", "HTTP"))
        readyz = ["curl", "-fs", "--fail-early", f"127.0.0.1:[{self.port}-{self.port + 2}]/readyz"]
        self.follow([build, local])
        until(
            lambda: process.run(readyz)[0] == 0, settings.timeout(30), "all nodes are ready"
        )  # curl does not repeat a request
        self.follow(requests)
        self.stop_local()

    def test_the_guide_shows_how_a_later_turn_replies(self):
        self.follow(steps("extensions/entities/docs/replies.md"))
        # Without its cluster, the worker in the background would keep trying for ever.
        log = pathlib.Path(self.directory, "worker.log")
        until(lambda: not process.writers_to(log), settings.timeout(30), log.read_text)
        self.stop_local()
        for quoted in code_blocks("extensions/entities/docs/replies.md", "c"):
            self.assertIn(quoted, (settings.SOURCE / "extensions/entities/examples/tickets/tickets.c").read_text())


if __name__ == "__main__":
    main()
