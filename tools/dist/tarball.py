#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Builds the relocatable archive, for glibc 2.34 and later. Needs micromamba and apt-get, but not root.

    tarball.py DIRECTORY    writes DIRECTORY/lockstep-VERSION-linux-CPU.tar.xz

The compiler and the libraries come from conda-forge, which builds them for an old glibc. They are cached in
build/tarball; delete that directory to pick up their updates.

The binaries are in lib/lockstep, and bin/ has only links. As in a build directory, they find the built-in state
machines and the transcoder next to themselves. They find the bundled libraries through a relative RUNPATH.
"""

import configparser
import json
import os
import pathlib
import platform
import re
import shutil
import subprocess
import sys
import tempfile

import sbom

TREE = pathlib.Path(__file__).resolve().parents[2]
WORK = TREE / "build/tarball"
TOOLCHAIN = WORK / "toolchain"
DEBIAN = WORK / "debian"
BUILD = WORK / "build"

CPU = platform.machine()
CONDA_PLATFORM = "linux-64" if CPU == "x86_64" else f"linux-{CPU}"
DEBIAN_LIBRARIES = DEBIAN / f"usr/lib/{CPU}-linux-gnu"
GLIBC_MINOR = 34

CONDA_PACKAGES = [
    f"gcc_{CONDA_PLATFORM}=16",
    f"gxx_{CONDA_PLATFORM}=16",
    f"sysroot_{CONDA_PLATFORM}=2.{GLIBC_MINOR}",
    "meson",
    "ninja",
    "pkgconf",
    "patchelf",
    "isa-l",
    "libnghttp2",
    "libprotobuf=6.33",
    "libseccomp",
    "libuv",
    "lmdb=0.9",
    "openssl=3",
    "protobuf",  # the Python module, for the code generators
    "protobuf-c",
    "xxhash",
    "zlib",
    "zstd",
]

# The libraries that conda-forge lacks, protobuf-c (see bundle_libraries), and a static SQLite for the SQL runtime.
DEBIAN_RELEASE = "trixie"
DEBIAN_NUMBER = 13
DEBIAN_PACKAGES = ["libllhttp9.2", "libllhttp-dev", "libprotobuf-c1", "libsqlite3-dev"]

# The licence file of each meson subproject.
SUBPROJECT_LICENCES = {"musl": "COPYRIGHT", "quickjs": "LICENSE"}

# glibc and its unwinder stay those of the host, because the user's plugins are built against them.
HOST_LIBRARIES = re.compile(r"(ld-linux.*|libc|libm|libdl|librt|libpthread|libgcc_s)\.so")


def run(*command, **options):
    subprocess.run(command, check=True, **options)


def output(*command):
    return subprocess.check_output(command, text=True)


def tool(name):
    return TOOLCHAIN / f"bin/{CPU}-conda-linux-gnu-{name}"


# ---- building ----


def install_toolchain():
    verb = "install" if (TOOLCHAIN / "conda-meta").exists() else "create"
    run(
        "micromamba",
        verb,
        "--yes",
        "--quiet",
        "--root-prefix",
        WORK / "cache",
        "--prefix",
        TOOLCHAIN,
        "--override-channels",
        "--channel",
        "conda-forge",
        *CONDA_PACKAGES,
    )


def unpack_debian_packages():
    if all((DEBIAN / f"{package}.control").exists() for package in DEBIAN_PACKAGES):
        return

    # A build directory remembers where it has found each library.
    shutil.rmtree(DEBIAN, ignore_errors=True)
    shutil.rmtree(BUILD, ignore_errors=True)

    with tempfile.TemporaryDirectory(dir=WORK) as name:
        downloads = pathlib.Path(name)
        pattern = "|".join(f"?exact-name({package})" for package in DEBIAN_PACKAGES)
        run(sys.executable, "-B", "-m", "harness.debian", pattern, DEBIAN_RELEASE, downloads, cwd=TREE / "tests/system")
        for package in downloads.glob("*.deb"):
            files = output("dpkg-deb", "--vextract", package, downloads / "root")
            record = downloads / "root" / package.name.partition("_")[0]
            pathlib.Path(f"{record}.files").write_text(files)
            pathlib.Path(f"{record}.control").write_text(output("dpkg-deb", "--field", package))

        for file in downloads.rglob("*.pc"):
            file.write_text(file.read_text().replace("=/usr", f"={DEBIAN}/usr"))
        (downloads / "root").rename(DEBIAN)


def build_environment():
    """The toolchain's own environment, so that none of the host's flags or libraries get into the archive."""
    return {
        "PATH": f"{TOOLCHAIN}/bin:/usr/bin:/bin",
        "HOME": str(WORK),
        "LC_ALL": "C.UTF-8",
        "CC": str(tool("gcc")),
        "CXX": str(tool("g++")),
        "AR": str(tool("gcc-ar")),
        "CPPFLAGS": f"-isystem {DEBIAN}/usr/include -isystem {TOOLCHAIN}/include -D_FORTIFY_SOURCE=2",
        "CFLAGS": "-fstack-protector-strong",
        "CXXFLAGS": "-fstack-protector-strong",
        "LDFLAGS": f"-L{TOOLCHAIN}/lib -Wl,-z,relro,-z,now",
        "LD_LIBRARY_PATH": str(DEBIAN_LIBRARIES),  # the build runs the new binaries to write their manuals
        "PKG_CONFIG": f"{TOOLCHAIN}/bin/pkgconf",
        "PKG_CONFIG_LIBDIR": f"{DEBIAN_LIBRARIES}/pkgconfig:{TOOLCHAIN}/lib/pkgconfig",  # both have an SQLite
    }


def build():
    # The download needs the user's own environment, which may name a proxy.
    run(TOOLCHAIN / "bin/python", TOOLCHAIN / "bin/meson", "subprojects", "download", "--sourcedir", TREE)

    if not (BUILD / "build.ninja").exists():
        run(
            "meson",
            "setup",
            "--prefix=/opt/lockstep",
            "--libdir=lib",
            "-Dpkgconfig.relocatable=true",
            "-Ddebug=false",
            "-Db_lto=true",
            "-Db_pie=true",
            "-Dtests=disabled",
            "-Dtypescript=enabled",
            "-Dsql=enabled",
            BUILD,
            TREE,
            env=build_environment(),
        )
    run("ninja", "-C", BUILD, f"-j{len(os.sched_getaffinity(0))}", env=build_environment())


# ---- assembling ----


def install(root):
    run("meson", "install", "-C", BUILD, "--no-rebuild", "--quiet", "--destdir", root.parent, env=build_environment())
    (root.parent / "opt/lockstep").rename(root)

    private = root / "lib/lockstep"
    for binary in sorted((root / "bin").iterdir()):
        binary.rename(private / binary.name)
        binary.symlink_to(f"../lib/lockstep/{binary.name}")
    for machine in (private / "machines").iterdir():
        (private / machine.name).symlink_to(f"machines/{machine.name}")

    shutil.copyfile(TREE / "LICENSE", root / "LICENSE")


def elf_files(root):
    files = (file for file in root.rglob("*") if file.is_file() and not file.is_symlink())
    return [file for file in files if file.read_bytes().startswith(b"\x7fELF")]


def erase_toolchain_path(file):
    """conda writes its prefix into some libraries. OpenSSL would load a configuration and modules from that path,
    which may belong to anybody on the user's host. So replace it with a path of equal length that only root can create.
    """
    prefix = bytes(TOOLCHAIN)
    file.write_bytes(file.read_bytes().replace(prefix, b"/nonexistent".ljust(len(prefix), b"/")))


def bundle_libraries(root):
    """Copy every library that the archive needs, directly or indirectly. Return their names."""
    patchelf = TOOLCHAIN / "bin/patchelf"
    private = root / "lib/lockstep"
    pending = elf_files(root)
    bundled = set()

    while pending:
        file = pending.pop()
        erase_toolchain_path(file)

        # Plugins with a service use the server's protobuf-c. They need upstream's soname and symbol versions, which
        # Debian's build has and conda-forge's lacks.
        run(patchelf, "--replace-needed", "libprotobuf-c.so", "libprotobuf-c.so.1", file)

        needed = {name for name in output(patchelf, "--print-needed", file).split() if not HOST_LIBRARIES.match(name)}
        for name in needed - bundled:
            directory = DEBIAN_LIBRARIES if (DEBIAN_LIBRARIES / name).exists() else TOOLCHAIN / "lib"
            shutil.copyfile(directory / name, private / name)
            run(tool("strip"), "--strip-unneeded", private / name)
            pending.append(private / name)
        bundled |= needed

        # Unlike RPATH, a RUNPATH does not apply to plugins. So a plugin gets the host's libraries.
        run(patchelf, "--remove-rpath", file)
        if needed:
            run(patchelf, "--set-rpath", "$ORIGIN" / private.relative_to(file.parent), file)

    return bundled


def check_glibc_versions(root):
    for file in elf_files(root):
        for minor in re.findall(r"Name: GLIBC_2\.(\d+)", output(tool("readelf"), "--version-info", file)):
            if int(minor) > GLIBC_MINOR:
                sys.exit(f"tarball: {file.name} needs glibc 2.{minor}; choose an older version of its package")


def bundled_conda_packages(bundled):
    """Yield the record of each conda package that has code in the archive, and the names of its bundled libraries."""
    for record in sorted((TOOLCHAIN / "conda-meta").glob("*.json")):
        package = json.loads(record.read_text())
        libraries = {library for library in bundled if f"lib/{library}" in package["files"]}
        if libraries or package["name"] == "xxhash":  # xxHash is compiled in from its header
            yield package, libraries


def write_sbom(root, bundled):
    components = []
    for package, libraries in bundled_conda_packages(bundled):
        components.append(sbom.conda_library(package, [f"lib/lockstep/{library}" for library in libraries]))

    for name in DEBIAN_PACKAGES:
        files = (DEBIAN / f"{name}.files").read_text().split()
        copies = [f"lib/lockstep/{library}" for library in bundled.intersection(map(os.path.basename, files))]
        if copies or name == "libsqlite3-dev":  # SQLite is linked statically
            components.append(sbom.debian_library((DEBIAN / f"{name}.control").read_text(), DEBIAN_NUMBER, copies))

    sbom.write(root / "share/lockstep/sbom.cdx.json", components)


def copy_licences(root, bundled):
    licences = root / "share/licenses"
    index = [
        "Third-party software in this archive. Each directory here has the licence of one package.",
        "The page of a package leads to its source code and build recipe.",
        "",
    ]

    for package, _ in bundled_conda_packages(bundled):
        name = package["name"]
        if name == "libstdcxx":  # this package has only the exception to its licence
            shutil.copytree(TOOLCHAIN / "share/licenses/libstdc++", licences / name)
            shutil.copy("/usr/share/common-licenses/GPL-3", licences / name)
        else:
            shutil.copytree(pathlib.Path(package["extracted_package_dir"], "info/licenses"), licences / name)
        index.append(f"{name} {package['version']} (conda-forge, build {package['build']}): {package['license']}")

    for file in sorted(DEBIAN.glob("usr/share/doc/*/copyright")):
        name = file.parent.name
        if name in DEBIAN_PACKAGES and not name.endswith("-dev"):  # an older cache may hold other packages
            (licences / name).mkdir()
            shutil.copy(file, licences / name)
            index.append(f"{name} (Debian {DEBIAN_RELEASE})")

    for name, licence in SUBPROJECT_LICENCES.items():
        wrap = configparser.ConfigParser()
        wrap.read(TREE / f"subprojects/{name}.wrap")
        source = wrap["wrap-file"]
        (licences / name).mkdir()
        shutil.copy(TREE / "subprojects" / source["directory"] / licence, licences / name)
        index.append(f"{name} (built from {source['source_filename']}): MIT")

    index.append(f"SQLite (Debian {DEBIAN_RELEASE}): public domain")
    (licences / "README").write_text("\n".join(index) + "\n")


def assemble(directory):
    version = output(TREE / "tools/dist/version.py").strip()
    archive = directory / f"lockstep-{version}-linux-{CPU}.tar.xz"
    directory.mkdir(parents=True, exist_ok=True)

    with tempfile.TemporaryDirectory(dir=WORK) as staging:
        root = pathlib.Path(staging, f"lockstep-{version}")
        install(root)
        bundled = bundle_libraries(root)
        check_glibc_versions(root)
        copy_licences(root, bundled)
        write_sbom(root, bundled)

        run(
            "tar", "--sort=name", "--owner=0", "--group=0", "--mode=go=rX", "-cJf", archive.name, root.name, cwd=staging
        )
        shutil.move(root.parent / archive.name, archive)

    print(f"{archive}: {archive.stat().st_size / 1e6:.1f} MB")


def main():
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    if not shutil.which("micromamba"):
        sys.exit("tarball: install micromamba, which fetches the toolchain: https://mamba.readthedocs.io")
    if not shutil.which("apt-get"):
        sys.exit("tarball: some libraries come from Debian; build the archive on Debian, or in the dev container")

    try:
        install_toolchain()
        unpack_debian_packages()
        build()
        assemble(pathlib.Path(sys.argv[1]))
    except subprocess.CalledProcessError as error:
        sys.exit(f"tarball: {error.cmd[0]} failed with exit code {error.returncode}; see its output above")


if __name__ == "__main__":
    main()
