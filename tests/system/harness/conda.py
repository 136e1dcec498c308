# SPDX-License-Identifier: Apache-2.0
"""The programs that Debian lacks. micromamba installs them from conda-forge, once for each build folder."""

from harness import process, settings

PACKAGES = [
    "kubernetes-server=1.34",
    "kubernetes-client=1.34",
    "kubernetes-node=1.34",
    "kubernetes-helm=4",
    "buf=1",
    "duckdb-cli=1",
    "etcd",
    "coredns",
    "grpcurl=1",
    "traefik=3",
    "rclone=1",
]
FOLDER = settings.BUILD / "tests" / "system" / "conda"


def program(name):
    path = FOLDER / "bin" / name
    assert path.exists(), f"{name} is missing; ./dev test long endurance, tools or packages installs it"
    return path


def install(folder, packages):
    verb = "install" if (folder / "conda-meta").exists() else "create"
    code, out, errors = process.run(
        [
            "micromamba",
            verb,
            "--yes",
            "--root-prefix",
            f"{folder}-cache",
            "--prefix",
            folder,
            "--override-channels",
            "--channel",
            "conda-forge",
            *packages,
        ],
        seconds=1800,
    )
    assert code == 0, f"micromamba cannot install {packages}: {out}{errors}"


if __name__ == "__main__":  # before the tests, so that none of them waits for the network
    install(FOLDER, PACKAGES)
