# SPDX-License-Identifier: Apache-2.0
"""Upgrades of a cluster whose table has an unreadable row, or whose plugin has a substitute."""

import re
from pathlib import Path

from harness import settings
from harness.case import main
from test_machine import MachineCase, build, sha256


class Repairs(MachineCase):
    def version(self, name, invalid, *flags, text=1):
        source = settings.SOURCE / "tests/system/tables/names.c"
        flags += (f'-DINVALID="{invalid}"', f'-DVERSION_TEXT="{text}"')
        return build(source, f"{self.directory}/{name}.so", *flags)

    def start(self, plugin, nodes):
        self.nodes = self.cluster(nodes=nodes, machine=plugin)
        self.nodes.start_steady()
        self.lockstep("propose", "a ada")

    def owner(self, name):
        return self.lockstep("query", name).strip()

    def test_an_upgrade_passes_only_the_unreadable_rows_that_the_active_version_has_too(self):
        self.start(self.version("first", "!"), nodes=1)
        self.lockstep("propose", "b bob?")
        stricter = self.version("stricter", "!?", text=2)
        self.assertIn(
            "user/b is not a valid row", self.lockstep("machine", "upgrade", stricter, "--confirm", "system", code=5)
        )

        self.lockstep("propose", "c cy!")
        self.assertIn("2 rows cannot be read", self.lockstep("machine", "upgrade", stricter, code=5))
        self.assertIn("user/b is not", self.lockstep("machine", "upgrade", self.version("other", "?"), code=5))
        shown = self.lockstep("machine", "upgrade", self.version("second", "!#"))
        self.assertIn("warning: user/c is not a valid row", shown)
        self.wait(lambda: "index user.name: user/c is not a valid row" in self.lockstep("dead-letters"))

        self.lockstep("propose", "e eve#")
        shown = self.lockstep("machine", "upgrade", self.version("third", "!$"), "--confirm", "system")
        self.assertIn("the active version fails too: it cannot read 2 rows", shown)

        self.lockstep("propose", "c cy")
        self.assertEqual([self.owner(name) for name in ("ada", "cy", "cy!")], ["a", "c", "nobody"])
        self.assertIn("unique index", self.lockstep("propose", "d ada", code=5))
        self.lockstep("dead-letters", "--again", "all")

    def test_replicas_that_start_a_substitute_at_different_positions_agree(self):  # TB3
        broken, fixed = self.version("broken", "!"), self.version("fixed", "!#")
        self.start(broken, nodes=3)
        self.lockstep("propose", "-", stdin="".join(f"{letter} user-{letter}\n" for letter in "efghijklmnop").encode())
        for name, row in (("n1", "b bob"), ("n2", "c cy")):
            self.lockstep("member", "snapshot", name)
            self.lockstep("propose", row)

        self.nodes.stop()
        for node in self.nodes.nodes:
            node.start(["--machine", fixed, "--substitute-for", sha256(broken)])
        self.wait_level()

        self.lockstep("machine", "upgrade", "--configured")
        self.lockstep("propose", "d dee")
        self.wait_level()
        self.assertEqual(self.owner("cy"), "c")
        for node in self.nodes.nodes:
            self.assertNotRegex(node.output.read_text(), "replay_differs|state_diverged|states_disagree")

    def test_a_substitute_has_no_budget_if_the_plugin_that_it_replaces_had_none(self):
        old, fixed = Path(self.version("old", "!")), self.version("fixed", "!", "-DBUDGET=1")
        runtime = b"managed 0.6.0".ljust(24, b"\0")
        old.write_bytes(re.sub(rb"(?s)(?=managed \d+\.\d+\.\d+(-dev)?\0).{24}", runtime, old.read_bytes()))
        self.start(str(old), nodes=1)

        self.nodes.stop()
        self.nodes["n1"].start(["--machine", fixed, "--substitute-for", sha256(old)])
        self.nodes.settled()
        self.assertEqual(self.owner("ada"), "a")
        self.lockstep("propose", "b bob")

        # As a version of its own, it has the budget that it declares.
        self.lockstep("machine", "upgrade", "--configured")
        self.assertIn("more than its budget", self.lockstep("propose", "c cy", code=5))
        self.assertEqual(self.owner("bob"), "b")


if __name__ == "__main__":
    main()
