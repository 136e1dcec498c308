# SPDX-License-Identifier: Apache-2.0
"""A node under a service manager. The test plays systemd's part; tests/package boots the real systemd."""
from harness import settings
from harness.case import Case, main
from harness.waiting import until


def wait_for_line(node, text):
    until(lambda: text in node.output.read_text(), settings.patience(30), node.tail)


class Service(Case):
    def test_only_lines_for_the_journal_have_a_priority_and_no_time(self):
        direct, redirected = self.cluster(nodes=2).nodes
        direct.output.touch()
        stream = direct.output.stat()
        for node in (direct, redirected):
            node.environment = {"JOURNAL_STREAM": f"{stream.st_dev}:{stream.st_ino}"}
            node.start()
        wait_for_line(redirected, "Z info n2 server: started: ")
        wait_for_line(direct, "<6>n1 server: started: ")
        self.assertRegex(direct.output.read_text(), r"\A(<[346]>n1 .*\n)+\Z")


if __name__ == "__main__":
    main()
