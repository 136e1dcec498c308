# SPDX-License-Identifier: Apache-2.0
"""The previous release's templates and tutorial in C and C++, with that release and with this build. See
harness/comparison.py."""

from harness import network, projects
from harness.case import main
from harness.comparison import use
from harness.projects import BANK, SEATS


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


if __name__ == "__main__":
    network.enter()
    main()
