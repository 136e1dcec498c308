# SPDX-License-Identifier: Apache-2.0
"""A host that has only the distribution's libstdc++ and libgcc_s. A newer compiler's copies would hide that a plugin
depends on them."""

import functools
import pathlib
import re
import shlex
import shutil

from harness import privileges, programs

PACKAGES = {"libstdc++.so.6": "libstdc++6", "libgcc_s.so.1": "libgcc-s1"}


def _packaged_file(library: str) -> pathlib.Path:
    architecture = programs.run("dpkg", "--print-architecture").strip()
    files = map(pathlib.Path, programs.run("dpkg", "--listfiles", f"{PACKAGES[library]}:{architecture}").splitlines())
    return next(
        file.resolve()
        for file in files
        if re.fullmatch(rf"{re.escape(library)}[.\d]*", file.name) and not file.is_symlink()
    )


def _cpu(file: pathlib.Path) -> bytes:
    """The ELF header's class and machine."""
    with file.open("rb") as stream:
        header = stream.read(20)
    return header[4:5] + header[18:]


@functools.cache
def _mounts() -> str:
    commands = ["true"]
    for library in PACKAGES if shutil.which("dpkg") else ():
        packaged = _packaged_file(library)
        paths = re.findall(rf"\t{re.escape(library)} .* => (.*)", programs.run("ldconfig", "--print-cache"))
        paths.append(programs.run("c++", f"-print-file-name={library}").strip())

        for file in {pathlib.Path(path).resolve() for path in paths} - {packaged}:
            if file.exists() and _cpu(file) == _cpu(packaged):
                commands.append(shlex.join(["mount", "--bind", str(packaged), str(file)]))
    return " && ".join(commands)


def prefix(more_mounts: str = "true") -> list[str]:
    """Return a prefix that runs a command with the distribution's libraries in the place of all other copies."""
    return list(privileges.with_mounts(f"{_mounts()} && {more_mounts}"))
