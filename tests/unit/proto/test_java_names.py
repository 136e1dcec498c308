# SPDX-License-Identifier: Apache-2.0
"""test_java_names.py PROTOC PROTO_FOLDER: protoc makes Java from the API without a warning.

If the accessors of two fields clash, as those of a list `x` and a number `x_count` do, protoc warns and appends the
fields' numbers to their names.
"""

import subprocess
import sys
import tempfile

protoc, folder = sys.argv[1:]
with tempfile.TemporaryDirectory() as out:
    done = subprocess.run(
        [protoc, f"-I{folder}", f"--java_out={out}", "lockstep/v1/lockstep.proto", "lockstep/v1/admin.proto"],
        stderr=subprocess.PIPE,
        text=True,
        check=False,
    )
sys.exit(done.stderr or done.returncode)
