# SPDX-License-Identifier: Apache-2.0
"""Makes the Python stubs in the build folder: make_stubs.py PROTOC PLUGIN STAMP FILE..., with the files in the order of
NAMES

gRPC's own services become the packages `health` and `reflection`, because a package `grpc` would hide grpcio.
"""

import compileall
import pathlib
import shutil
import subprocess
import sys

NAMES = (
    "reflection/v1alpha/reflection.proto",
    *(f"lockstep/v1/{name}.proto" for name in ("admin", "lockstep", "entities", "jobs", "shards")),
    "health/v1/health.proto",
    "reflection/v1/reflection.proto",
)
protoc, plugin, stamp, *files = sys.argv[1:]
out = pathlib.Path(stamp).with_name("stubs")

shutil.rmtree(out, ignore_errors=True)
out.mkdir()
subprocess.run(
    [
        protoc,
        *(f"-I{name}={file}" for name, file in zip(NAMES, files)),
        f"--python_out={out}",
        f"--grpc_python_out={out}",
        f"--plugin=protoc-gen-grpc_python={plugin}",
        *NAMES,
    ],
    check=True,
)
compileall.compile_dir(out, quiet=1)  # the tests themselves write no bytecode
pathlib.Path(stamp).write_text("made\n", encoding="utf-8")
