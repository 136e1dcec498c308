# SPDX-License-Identifier: Apache-2.0
"""The previous release's templates and tutorial in C, C++ and Rust, with that release and with this build. See
harness/comparison.py."""

from harness import network, projects, rust
from harness.case import main
from harness.comparison import use
from harness.projects import BANK, SEATS
from test_tutorial import Translation


class TemplatesInC(projects.Template):
    flag, source = "", "demo.c"

    @use()
    def test_a_managed_state_machine(self):
        self.try_template(self.flag, self.source, SEATS)

    @use()
    def test_a_plain_state_machine(self):
        self.try_template(f"--plain {self.flag}", self.source, ["propose add 5", "query get"])

    @use()
    def test_a_managed_service(self):
        self.try_template(f"--service {self.flag}", f"{self.source} demo.proto", BANK)

    @use()
    def test_a_plain_service(self):
        calls = ["""call Add '{"amount":5}'""", "call Get '{}'"]
        self.try_template(f"--plain --service {self.flag}", f"{self.source} demo.proto", calls)


class TemplatesInCpp(TemplatesInC):
    flag, source = "--cpp", "demo.cpp"


class TutorialInCpp(projects.Tutorial):
    @use()
    def test_every_page(self):
        self.follow_pages()


class WithCargo:
    def toolchain(self):
        self.old_file("examples/templates/rust")
        return self.enterContext(rust.with_prost())


class TemplateInRust(WithCargo, projects.Template):
    def build(self, command):
        self.record_success(command)  # with the project's own copy of the library
        self.replace_library("lockstep-state", self.release.source / "sdk/rust")
        self.succeed(command)
        self.record_success("cargo test")

    @use()
    def test_a_managed_service(self):
        self.try_template("--rust", "Cargo.toml", [*BANK, "list account"])


class TutorialInRust(WithCargo, Translation, projects.Tutorial):
    guide = "docs/rust.md"

    @use()
    def test_the_pages_with_code(self):
        self.follow_pages("[1-5]-*.md")


if __name__ == "__main__":
    network.enter()
    main()
