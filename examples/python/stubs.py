# SPDX-License-Identifier: Apache-2.0
"""Generates the stubs of lockstep.v1 on demand, in a temporary directory.

A project would generate them once, at build time:
    protoc -I proto --python_out=OUT --grpc_out=OUT --plugin=protoc-gen-grpc=/usr/bin/grpc_python_plugin \\
        lockstep/v1/lockstep.proto
"""
import importlib
import pathlib
import subprocess
import sys
import tempfile

HERE = pathlib.Path(__file__).resolve().parent


def proto():
    """Return the folder of the proto files: beside this file if the example was copied, else in lockstep's tree."""
    for folder in (HERE / "proto", HERE / "../../proto"):
        if folder.is_dir():
            return folder
    sys.exit(f"lockstep's proto files are missing: copy the folder proto/ of its tree to {HERE}")


def load():
    """Return two modules: the messages and the services."""
    out = tempfile.TemporaryDirectory()
    subprocess.run(["protoc", f"-I{proto()}", f"--python_out={out.name}", f"--grpc_out={out.name}",
                    "--plugin=protoc-gen-grpc=/usr/bin/grpc_python_plugin", "lockstep/v1/lockstep.proto"], check=True)
    sys.path.insert(0, out.name)
    try:
        return (importlib.import_module("lockstep.v1.lockstep_pb2"),
                importlib.import_module("lockstep.v1.lockstep_pb2_grpc"))
    finally:
        sys.path.remove(out.name)
        out.cleanup()
