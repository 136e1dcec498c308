# SPDX-License-Identifier: Apache-2.0
"""The extended suite `regressions`: the previous release's template and tutorial in Go."""

from harness import go, network, projects
from harness.case import main
from harness.comparison import Changed, Side, use
from test_tutorial import Translation

NEWER_GRPC = Changed(
    "0.6.0",
    answer="go mod tidy",
    changelog="Your next `machine build` updates the project's copy of that module, and fails. Then run `go mod tidy`",
    sides=(Side.REBUILT,),
)


class WithGo:
    def toolchain(self):
        go.publish_requirements(self.old_file("extensions/go/lockstep"))
        go.publish_requirements(self.release.source / "extensions/go/lockstep")
        return go.environment()


class Template(WithGo, projects.Template):
    def build(self, command):
        self.record_success(command)
        self.succeed(f"go mod tidy && {command}")
        self.record_success("go test")

    @use(NEWER_GRPC)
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
