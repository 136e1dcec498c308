# SPDX-License-Identifier: Apache-2.0
"""The versions of SQLite that the build accepts."""

import pathlib

from harness import process, settings
from harness.case import Case, main


class Versions(Case):
    def test_a_later_sqlite_is_rejected_with_the_reason(self) -> None:
        directory = pathlib.Path(self.directory)
        (directory / "sqlite3.pc").write_text("Name: SQLite\nDescription: a later release\nVersion: 3.47.0\n")

        options = ["-Dsql=enabled", "-Dtypescript=disabled", "-Dtests=disabled", f"-Dpkg_config_path={directory}"]
        command = ["meson", "setup", *options, directory / "build", settings.SOURCE]
        code, out, errors = process.run(command, settings.timeout(120))

        self.assertNotEqual(code, 0)
        self.assertRegex(
            out + errors, r"SQL needs SQLite 3\.40 to 3\.46.* this is 3\.47\.0\. .*signatures.*-Dsql=disabled"
        )


if __name__ == "__main__":
    main()
