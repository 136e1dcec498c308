# SPDX-License-Identifier: Apache-2.0
"""Follows the guides that use TypeScript."""

import pathlib
import re
import sys

from harness import process, python_client, settings, typescript
from harness.case import main
from harness.guides import VARYING_WITH_UPGRADES, GuideCase, code_blocks, steps


class TypeScript(GuideCase):
    document, varying = "extensions/typescript/docs/typescript.md", VARYING_WITH_UPGRADES

    def run_code(self, folder):
        """Each block of TypeScript is the application, is a quotation from the template, or can be compiled after the
        machine."""
        blocks, machine = code_blocks(self.document, "ts"), (folder / "seats.ts").read_text()
        (app,) = (block for block in blocks if "new Client" in block)
        (folder / "app.ts").write_text(app)
        (folder / "more.ts").write_text(
            machine
            + "".join(block for block in blocks if block not in app + machine + (folder / "seats.test.ts").read_text())
        )
        code, out, errors = process.run(
            ["node", "--import", "tsx", "app.ts"], settings.timeout(60), self.environment, folder
        )
        self.assertEqual((code, out.splitlines()), (0, re.findall(r"console\.log.*; // (.*)", app)), errors)
        (call,) = re.findall(r"In\s+Python,\s+that\s+is\s+`(.*?)`", (settings.SOURCE / self.document).read_text())
        code, out, errors = process.run(
            [sys.executable, "-c", f"import json, lockstep\nwith lockstep.Client() as client: print({call}['id'])"],
            settings.timeout(60),
            {**self.environment, "PYTHONPATH": str(python_client.path())},
        )
        self.assertEqual((code, out), (0, "9\n"), errors)

    def test_the_guide_shows_what_a_machine_in_typescript_does(self):
        (new, _, *guide), folder = self.with_own_ports(steps(self.document)), pathlib.Path(self.directory)
        tested, edited = (
            next(i for i, (command, _) in enumerate(guide) if word in command) for word in ("npm test", "seats-2.so")
        )
        self.follow([new])
        typescript.npm_install(folder)
        self.follow(guide[:tested])
        self.run_code(folder)
        self.follow(guide[tested:edited])
        self.edit(folder / "seats.ts")
        self.follow(guide[edited:])
        self.stop_local()


class Data(GuideCase):
    document = "extensions/typescript/docs/typescript-data.md"

    def exit_code(self, shown, out):
        return 5 if "rejected by the state machine" in shown else 0

    def test_the_guide_lists_exports_and_loads_a_table(self):
        self.follow([("lockstep machine new shop --typescript", "...")])
        typescript.npm_install(self.directory)
        pathlib.Path(self.directory, "shop.ts").write_text(code_blocks(self.document, "ts")[0])

        # The subshell keeps standard error out of the file.
        self.follow((f"( {command} )" if ">" in command else command, shown) for command, shown in steps(self.document))
        self.stop_local()


if __name__ == "__main__":
    main()
