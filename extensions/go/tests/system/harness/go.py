# SPDX-License-Identifier: Apache-2.0
"""The current Go from conda-forge, with Debian's Go libraries. `python3 -m harness.go` installs both.

The libraries are served by a module proxy on disk, so a project gets them as a user's project would, without a network.
Whatever Debian's versions are, the proxy offers them as the versions that the module lockstep requires."""

import json
import os
import pathlib
import re
import shutil
import zipfile

from harness import conda, process, settings

MODULE = settings.SOURCE / "extensions/go/lockstep"
TOOLCHAIN = settings.BUILD / "tests/system/go"
LIBRARIES = settings.BUILD / "tests/system/go-libraries"
DEBIAN = pathlib.Path("/usr/share/gocode/src")

# Each module, and the directory of it that is needed.
MODULES = {
    "github.com/golang/protobuf": "",
    "golang.org/x/net": "",
    "golang.org/x/sys": "",
    "golang.org/x/text": "",
    "google.golang.org/genproto": "googleapis/rpc",
    "google.golang.org/grpc": "",
    "google.golang.org/protobuf": "",
}
GRPC = "google.golang.org/grpc"  # the only one that requires the others
OTHER_VERSION = "v1.0.0"  # of a module that lockstep does not require

BUILD_SECONDS = settings.timeout(300)  # the first build compiles the standard library

GO_MOD = """module {name}

go 1.26.0

require lockstep v0.0.0

replace lockstep => ./.lockstep

tool google.golang.org/protobuf/cmd/protoc-gen-go
"""


def environment():
    """For `go`, `make` and `lockstep`."""
    assert (LIBRARIES / "proxy").exists(), "Go is missing; ./dev test long go installs it"
    return {
        "PATH": f"{TOOLCHAIN}/bin:{settings.BUILD}:{os.environ['PATH']}",
        "CC": "cc",
        "CGO_ENABLED": "1",
        "GOCACHE": os.environ.get("GOCACHE", str(settings.BUILD / "go-cache")),
        "GOFLAGS": "-modcacherw",
        "GOMODCACHE": str(LIBRARIES / "cache"),
        "GOPROXY": f"file://{LIBRARIES}/proxy",
        "GOSUMDB": "off",
        "GOTOOLCHAIN": "local",
    }


def build(directory, *sources, flags=""):
    """Build in a directory of the test, and return the plugin's path. Without a go.mod, the module gets the name of the
    directory."""
    directory = pathlib.Path(directory)
    if not (directory / "go.mod").exists():
        (directory / "go.mod").write_text(GO_MOD.format(name=directory.name))

    command = [settings.PROGRAM, "machine", "build", *sources, f"--flags={flags}", "-o", "json"]
    code, out, errors = process.run(command, BUILD_SECONDS, environment(), directory)
    assert code == 0, errors
    return directory / json.loads(out)["file"]


def publish(module, version, go_mod, proxy):
    """Add a release to the proxy. Its tests are left out, because they need more modules."""
    go_mod = f"module {module}\n{go_mod}"

    directory = proxy / module / "@v"
    directory.mkdir(parents=True, exist_ok=True)
    with (directory / "list").open("a") as versions:
        versions.write(f"{version}\n")
    (directory / f"{version}.info").write_text(json.dumps({"Version": version}))
    (directory / f"{version}.mod").write_text(go_mod)

    with zipfile.ZipFile(directory / f"{version}.zip", "w", strict_timestamps=False) as archive:
        archive.writestr(f"{module}@{version}/go.mod", go_mod)
        for file in sorted((DEBIAN / module / MODULES[module]).rglob("*")):
            is_for_tests = file.name.endswith("_test.go") or {"testdata", "testprotos"} & set(file.parts)
            if file.is_file() and file.name != "go.mod" and not is_for_tests:
                archive.write(file, f"{module}@{version}/{file.relative_to(DEBIAN / module)}")


def publish_requirements(lockstep_module):
    """Add the versions that this release of the module lockstep requires, unless the proxy has them."""
    required = dict(re.findall(r"(\S+) (v\d\S*)", (lockstep_module / "go.mod").read_text()))
    versions = {module: required.get(module, OTHER_VERSION) for module in MODULES}

    requirements = "".join(f"require {module} {versions[module]}\n" for module in MODULES if module != GRPC)
    for module, version in versions.items():
        go_mod = "go 1.17\n" + (requirements if module == GRPC else "")
        if not (LIBRARIES / "proxy" / module / "@v" / f"{version}.zip").exists():
            publish(module, version, go_mod, LIBRARIES / "proxy")


def install_libraries():
    shutil.rmtree(LIBRARIES, ignore_errors=True)
    publish_requirements(MODULE)

    # As on a real proxy, the latest release of a dependency may need a newer Go, so no build may choose it.
    publish("google.golang.org/genproto", "v1.999.0", "go 1.999\n", LIBRARIES / "proxy")


if __name__ == "__main__":
    if not TOOLCHAIN.exists():
        conda.install(TOOLCHAIN, ["go-nocgo"])  # with the host's C compiler instead of conda's
    install_libraries()
