# SPDX-License-Identifier: Apache-2.0
"""The extended suite `regressions`: the previous release's template with SQLite."""

from harness import projects
from harness.case import main
from harness.comparison import use


class Template(projects.Template):
    @use()
    def test_a_managed_state_machine(self):
        self.try_template("--sql", "demo.c", projects.SEATS)


if __name__ == "__main__":
    main()
