# SPDX-License-Identifier: Apache-2.0
"""The extended suite `regressions`: the previous release's template for entities."""

from harness import projects
from harness.case import main
from harness.comparison import use


class Template(projects.Template):
    def prepare(self):
        """This template has no script."""
        (self.kept / "demo.txt").write_text("demo/{1..3} add amount={0..9}\ndemo/{1..3} reopen\n+ {1..15}s\n")

    @use()
    def test_an_entity_type(self):
        self.try_template("--entities", "demo.c", ["ask demo/1 add amount=5", "ask demo/1 add amount=2"])


if __name__ == "__main__":
    main()
