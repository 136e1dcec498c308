# SPDX-License-Identifier: Apache-2.0
"""The extended suite `regressions`: the previous release's template and tutorial in Go."""

from harness import go, network, projects
from harness.case import main
from harness.comparison import use
from test_tutorial import Translation


class WithGo:
    def toolchain(self):
        go.publish_requirements(self.old_file("extensions/go/lockstep"))
        go.publish_requirements(self.release.source / "extensions/go/lockstep")
        return go.environment()


class Template(WithGo, projects.Template):
    def build(self, command):
        super().build(command)
        self.record_success("go test")

    @use()
    def test_a_managed_service(self):
        self.try_template("--go", "demo.go demo.proto", [*projects.BANK, "list account"])


class Tutorial(WithGo, Translation, projects.Tutorial):
    guide = "extensions/go/docs/tutorial.md"

    @use()
    def test_the_pages_with_code(self):
        self.follow_pages("[1-5]-*.md")


if __name__ == "__main__":
    network.enter()
    main()
