# SPDX-License-Identifier: Apache-2.0
"""The extended suite `regressions`: the previous release's template in TypeScript."""

from harness import projects, settings
from harness.case import main
from harness.comparison import use


class Template(projects.Template):
    def toolchain(self):
        return {**super().toolchain(), **settings.DOWNLOAD_ENVIRONMENT}

    def prepare(self):
        """The project keeps the versions of TypeScript and Zod that the old template asks for."""
        self.succeed("npm install --no-audit --no-fund --ignore-scripts")

    def build(self, command):
        self.record_success(command)  # with the project's own copy of the library
        self.replace_library("lockstep-machine", self.release.typescript_package)
        self.succeed(command)

    @use()
    def test_a_managed_state_machine(self):
        calls = ["""propose hold '{"seat":7,"buyer":"ada"}'""", """query seatsOf '{"buyer":"ada"}'""", "list seats"]
        self.try_template("--typescript", "demo.ts", calls)
        self.record_success("npm test")


if __name__ == "__main__":
    main()
