#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Writes a software bill of materials (SBOM) in the CycloneDX format.

    sbom.py FILE    lists the libraries that a build on this host compiles into the Debian packages

tarball.py uses the functions of this file for the archive. Tools such as syft cannot make these two lists, because
neither a statically linked library nor a copied one leaves a record of its package.
"""

import configparser
import email
import json
import pathlib
import platform
import re
import subprocess
import sys
from urllib.parse import quote

TREE = pathlib.Path(__file__).resolve().parents[2]

# A scanner looks up Debian's packages in Debian's security tracker. It looks up the others in the National
# Vulnerability Database, by this vendor and product. None means that the library has no known name there.
CPE_NAMES = {
    "isa-l": None,
    "libabseil": "abseil:common_libraries",
    "libnghttp2": "nghttp2:nghttp2",
    "libprotobuf": "google:protobuf",
    "libseccomp": "libseccomp_project:libseccomp",
    "libstdcxx": "gnu:gcc",
    "libuv": "libuv:libuv",
    "libzlib": "zlib:zlib",
    "lmdb": None,
    "musl": "musl-libc:musl",
    "openssl": "openssl:openssl",
    "quickjs-ng": "quickjs-ng:quickjs",
    "xxhash": None,
    "zstd": "facebook:zstandard",
}


def output(*command):
    return subprocess.check_output(command, text=True)


def library(name, version, purl, files):
    """files: the paths of its copies within the artifact; empty for a library that is compiled in."""
    component = {"type": "library", "name": name, "version": version, "purl": purl}
    if files:
        component["evidence"] = {"occurrences": [{"location": file} for file in sorted(files)]}
    return component


def upstream_library(name, version, purl, files=()):
    if name not in CPE_NAMES:
        sys.exit(f"sbom: {name} is bundled, but could not be scanned; add it to CPE_NAMES in tools/dist/sbom.py")

    component = library(name, version, purl, files)
    if CPE_NAMES[name]:
        component["cpe"] = f"cpe:2.3:a:{CPE_NAMES[name]}:{version}:*:*:*:*:*:*:*"
    return component


def conda_library(record, files):
    """record: the package's file in conda-meta, parsed."""
    name, version = record["name"], record["version"]
    purl = f"pkg:conda/{name}@{version}?build={record['build']}&channel=conda-forge&subdir={record['subdir']}"
    return upstream_library(name, version, purl, files)


def debian_library(control, release, files=()):
    """control: the text of the package's control file. release: a number, such as 13."""
    fields = email.message_from_string(control)
    name, version = fields["Package"], fields["Version"]

    # Debian tracks vulnerabilities by source package. That field has the form NAME, or NAME (VERSION).
    source = re.sub(r" \((.*)\)", r"@\1", fields.get("Source", name))
    purl = f"pkg:deb/debian/{name}@{quote(version)}?distro=debian-{release}&upstream={quote(source)}"
    return library(name, version, purl, files)


def subproject_libraries():
    for file in sorted(TREE.glob("subprojects/*.wrap")):
        wrap = configparser.ConfigParser()
        wrap.read(file)
        source = wrap["wrap-file"]

        name, version = re.fullmatch(r"(.+)_(.+)\.orig\.tar\.\w+", source["source_filename"]).groups()
        yield upstream_library(name, version, f"pkg:generic/{name}@{version}?checksum=sha256:{source['source_hash']}")


def write(file, libraries):
    """Write the SBOM of an artifact with these libraries and the subprojects. It has no date, so it is reproducible."""
    version = output(TREE / "tools/dist/version.py").strip()
    document = {
        "bomFormat": "CycloneDX",
        "specVersion": "1.6",
        "version": 1,
        "metadata": {"component": {"type": "application", "name": "lockstep", "version": version}},
        "components": sorted([*libraries, *subproject_libraries()], key=lambda component: component["name"]),
    }
    pathlib.Path(file).write_text(json.dumps(document, indent=2) + "\n")


def main():
    if len(sys.argv) != 2:
        sys.exit(__doc__)

    # SQLite is linked statically, and xxHash is compiled from its header. meson.build also compiles llhttp from source
    # if it finds no shared library.
    packages = ["libsqlite3-dev", "libxxhash-dev"]
    if subprocess.run(["pkg-config", "--exists", "libllhttp >= 9.1"], check=False).returncode != 0:
        packages.append("node-llhttp")

    release = platform.freedesktop_os_release().get("VERSION_ID", "unstable")
    write(sys.argv[1], [debian_library(output("dpkg-query", "--status", package), release) for package in packages])


if __name__ == "__main__":
    main()
