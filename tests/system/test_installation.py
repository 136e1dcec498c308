# SPDX-License-Identifier: Apache-2.0
"""lockstep from a git URL: in a private meson prefix, as a meson subproject, and through pip and Cargo.

Only committed files count. `./dev test long packages` runs this file.
"""

import pathlib
import shutil
import tempfile
import unittest

from harness import installation, privileges, process, programs, settings
from harness.guides import code_blocks
from harness.waiting import until

URL = f"file://{settings.SOURCE}"
COMMIT = programs.git(settings.SOURCE, "rev-parse", "HEAD").strip()
VERSION = programs.run(settings.SOURCE / "tools/dist/version.py").strip()
QUICK_BUILD = "-Doptimization=0 -Ddebug=false -Dunity=on -Dunity_size=16"
MACHINE = """#include <lockstep/state.h>
static int apply(struct lockstep_state *state, struct lockstep_bytes command) { return lockstep_printf(state, "hall"); }
LOCKSTEP_MANAGED("hall", "1", .apply = apply);
"""


class FromGit(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.root = pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.prefix = cls.root / "prefix"
        cls.environment = {"HOME": str(cls.root), "PATH": f"{cls.prefix}/bin:/usr/local/bin:/usr/bin:/bin"}
        (cls.root / ".gitconfig").write_text("[safe]\ndirectory = *\n")

        cls.shell(
            cls.root,
            f"git clone --quiet {URL} clone; git -C clone checkout --quiet {COMMIT};"
            f"meson setup clone/build clone --prefix {cls.prefix} --libdir lib -Dtests=disabled {QUICK_BUILD};"
            "meson install -C clone/build",
        )
        shutil.rmtree(cls.root / "clone")

    @classmethod
    def shell(cls, directory, script):
        return programs.run("bash", "-ec", script, directory=directory, env=cls.environment).strip()

    def setUp(self):
        self.project = pathlib.Path(tempfile.mkdtemp(dir=self.root))
        (self.project / "hall.c").write_text(MACHINE)
        (self.project / "client.c").write_text(installation.CLIENT)

    def start_cluster(self, machine):
        log = self.project / "local.log"
        command = [self.prefix / "bin/lockstep", "local", "--dir", "data", "--machine", machine]
        cluster = process.start(command, log, directory=self.project)
        self.addCleanup(until, lambda: not programs.run("ss", "-Hlt"), settings.timeout(60), "the ports are free")
        self.addCleanup(process.end, cluster)
        until(lambda: "writable after" in log.read_text(), settings.timeout(60), log.read_text)

    def check_plugin_and_client(self):
        self.start_cluster("build/hall.so")
        self.shell(self.project, "build/client")
        self.assertEqual(self.shell(self.project, "lockstep propose which --timeout 1m"), "hall")

    def test_the_prefix_is_whole(self):
        self.assertEqual(installation.missing_files(self.prefix), [])
        self.assertEqual(installation.broken_links(self.prefix), [])

        unit = (self.prefix / "lib/systemd/system/lockstep@.service").read_text()
        self.assertIn(f"ExecStart={self.prefix}/bin/lockstep serve", unit)

    def test_a_client_built_with_pkg_config_finds_its_library(self):
        self.start_cluster("kv")
        flags = f"$(PKG_CONFIG_PATH={self.prefix}/lib/pkgconfig pkg-config --cflags --libs lockstep-client)"
        self.shell(self.project, f"cc client.c -o client {flags}; ./client")

        self.assertEqual(self.shell(self.project, "lockstep query get from --timeout 1m"), "C")

    def test_cmake_finds_the_package(self):
        client = "add_executable(client client.c)\ntarget_link_libraries(client PRIVATE lockstep::client)\n"
        (self.project / "CMakeLists.txt").write_text(code_blocks("docs/toolchain.md", "cmake")[0] + client)
        self.shell(self.project, "cmake -G Ninja -B build; ninja -C build")

        self.check_plugin_and_client()

    def test_a_meson_subproject_provides_both_dependencies(self):
        client = "executable('client', 'client.c', dependencies: dependency('lockstep-client'))\n"
        (self.project / "meson.build").write_text(code_blocks("docs/toolchain.md", "meson")[0] + client)
        wrap = code_blocks("docs/toolchain.md", "ini")[0].replace("URL", URL).replace("COMMIT", COMMIT)
        (self.project / "subprojects").mkdir()
        (self.project / "subprojects/lockstep.wrap").write_text(wrap)
        self.shell(self.project, f"meson setup build --wrap-mode forcefallback {QUICK_BUILD}")
        self.shell(self.project, "ninja -C build hall.so client")

        self.check_plugin_and_client()

    def test_pip_installs_the_client(self):
        self.start_cluster("kv")
        self.shell(
            self.project,
            "python3 -m venv --system-site-packages --without-pip venv;"
            "venv/bin/python -m pip install --no-index --no-build-isolation --no-deps"
            f" 'git+{URL}@{COMMIT}#subdirectory=clients/python'",
        )

        script = "import lockstep; print(lockstep.__version__, lockstep.Client().propose('incr visits 7').reply)"
        self.assertEqual(self.shell(self.project, f'venv/bin/python -c "{script}"'), f"{VERSION} b'7'")

    def test_cargo_builds_a_plugin_with_the_crate(self):
        example = self.project / "bank"
        shutil.copytree(settings.SOURCE / "examples/bank/rust", example, ignore=shutil.ignore_patterns("target"))
        manifest = (example / "Cargo.toml").read_text()
        (example / "Cargo.toml").write_text(
            manifest.replace('path = "../../../sdk/rust"', f'git = "{URL}", rev = "{COMMIT}"')
        )
        self.shell(example, f"PATH=/usr/bin PKG_CONFIG_PATH={self.prefix}/lib/pkgconfig cargo build --quiet")

        self.assertIn("git+file:", (example / "Cargo.lock").read_text())
        self.shell(example, "echo open alice | lockstep machine run target/debug/*.so")

    def test_cargo_finds_the_runtime_beside_the_binary(self):
        shutil.copytree(settings.SOURCE / "examples/bank/rust", self.project, dirs_exist_ok=True)
        self.shell(self.project, f"sed -i 's|../../../sdk|{self.prefix}/share/lockstep|' Cargo.toml; cargo build")

        self.shell(self.project, "echo open alice | lockstep machine run target/debug/*.so")


if __name__ == "__main__":
    privileges.enter(network=True)
    unittest.main(verbosity=2)
