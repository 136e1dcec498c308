# SPDX-License-Identifier: Apache-2.0
"""Generates the protobuf descriptors before a build. The package's metadata is in pyproject.toml."""

import pathlib
import runpy

import setuptools

# A source distribution contains the generated module instead of the generator, so it installs without protoc.
generator = pathlib.Path(__file__).with_name("generate.py")
if generator.exists():
    runpy.run_path(str(generator), run_name="__main__")

# pyproject.toml has no form of this field that both old and new releases of setuptools accept.
setuptools.setup(license="Apache-2.0")
