# SPDX-License-Identifier: Apache-2.0
"""Debian's packages of servers, unpacked into the build folder, because installing them would start a service."""

import fcntl
import pathlib
import shutil
import sys
import tempfile
import unittest

from harness import process, settings


def unpacked(name, packages, release=None):
    """Return the folder usr/ of the packages that this pattern of apt matches. They are fetched once for each build
    folder, into the subfolder `name`. release: such as "trixie"; None = this host's."""
    root = settings.BUILD / "tests" / "system" / name
    root.mkdir(parents=True, exist_ok=True)
    with open(root / "lock", "w", encoding="utf-8") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # tests run beside each other
        if not (root / "usr").exists():
            with tempfile.TemporaryDirectory(dir=root) as folder:
                for package in download(pathlib.Path(folder), packages, release):
                    code, _, errors = process.run(["dpkg-deb", "--extract", package, folder], seconds=300)
                    assert code == 0, errors
                pathlib.Path(folder, "usr").rename(root / "usr")
    return root / "usr"


def download(folder, packages, release):
    """Return the files of the packages, in the empty folder."""
    if not shutil.which("apt-get"):
        raise unittest.SkipTest(f"this test fetches {packages} with apt-get, which this host does not have")

    def run(*command):
        code, out, errors = process.run(command, seconds=300, directory=folder)
        assert code == 0, f"Debian's package {packages} cannot be fetched: {errors}"
        return out

    def download_by_private_lists(*options):  # private lists need no root
        (folder / "lists" / "partial").mkdir(parents=True)
        options = [f"-o{option}" for option in (f"Dir::State::Lists={folder}/lists", f"Dir::Cache={folder}", *options)]
        run("apt-get", *options, "update")
        run("apt-get", *options, "download", packages)

    if release:
        hosts = run("apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian").split()
        (folder / "sources.list").write_text(
            "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] "
            f"{hosts[0] if hosts else 'http://deb.debian.org/debian'} {release} main\n"
        )
        download_by_private_lists(
            f"Dir::Etc::SourceList={folder}/sources.list",
            "Dir::Etc::SourceParts=/dev/null",
            "Dir::State::Status=/dev/null",
        )
    else:
        try:
            run("apt-get", "download", packages)
        except AssertionError:  # the host's lists of packages are missing or old
            download_by_private_lists()
    return list(folder.glob("*.deb"))


if __name__ == "__main__":  # PACKAGE RELEASE FOLDER, for tools/dist/tarball.py
    target = pathlib.Path(sys.argv[3])
    shutil.rmtree(target, ignore_errors=True)
    target.mkdir(parents=True)
    print(*download(target, *sys.argv[1:3]))
