# SPDX-License-Identifier: Apache-2.0
"""Finds the stubs of lockstep.v1 beside this file, or generates them on demand in a temporary directory.

The package python3-lockstep has them beside this file. A project can do the same once, at build time:
    protoc -I proto --python_out=. --grpc_out=. --plugin=protoc-gen-grpc=/usr/bin/grpc_python_plugin \\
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


def import_stubs():
    return importlib.import_module("lockstep.v1.lockstep_pb2"), importlib.import_module("lockstep.v1.lockstep_pb2_grpc")


def load():
    """Return two modules: the messages and the services."""
    if (HERE / "lockstep" / "v1").is_dir():
        return import_stubs()
    with tempfile.TemporaryDirectory() as out:
        subprocess.run(["protoc", f"-I{proto()}", f"--python_out={out}", f"--grpc_out={out}",
                        "--plugin=protoc-gen-grpc=/usr/bin/grpc_python_plugin", "lockstep/v1/lockstep.proto"], check=True)
        sys.path.insert(0, out)
        try:
            return import_stubs()
        finally:
            sys.path.remove(out)
