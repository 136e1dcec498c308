# SPDX-License-Identifier: Apache-2.0
"""The extended suite `upgrade`, for Go: the tables that a plugin of level 600 has stored."""

import os
import re

from harness import accounts, go, programs, settings
from harness.case import main
from test_formats import Stored
from test_table_formats import StoredTables

SOURCE = settings.SOURCE / "extensions/go/tests/system/accounts/accounts.go"


class Go(StoredTables, Stored):
    def build(self, program, folder, has_owner_index):
        """The proxy has only today's versions of the libraries, so the project chooses those."""
        accounts.copy_source(SOURCE, folder, HAS_OWNER_INDEX=has_owner_index)
        libraries = re.findall(r"(\S+) (v\d\S*)", (go.MODULE / "go.mod").read_text())
        replacements = "".join(f"replace {module} => {module} {version}\n" for module, version in libraries)
        (folder / "go.mod").write_text(go.GO_MOD.format(name="accounts") + replacements)

        command = (program.path, "machine", "build", SOURCE.name, accounts.PROTO.name)
        programs.run(*command, directory=folder, env={**os.environ, **go.environment()})
        return folder / "accounts.so"


if __name__ == "__main__":
    main()
