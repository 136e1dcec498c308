# SPDX-License-Identifier: Apache-2.0
"""The archive of `./dev package tarball`, as an ordinary user. `./dev test long packages` runs this file."""

import json
import os
import pathlib
import platform
import re
import shutil
import tempfile
import unittest

from harness import installation, privileges, process, programs, rust, settings, typescript
from harness.guides import guide_blocks
from harness.waiting import until

CPU = platform.machine()
VERSION = programs.run(settings.SOURCE / "tools/dist/version.py").strip()
ARCHIVE = settings.SOURCE / f"build/package/lockstep-{VERSION}-linux-{CPU}.tar.xz"
TOOLCHAIN = settings.SOURCE / "build/tarball/toolchain"
OLD_GLIBC = TOOLCHAIN / f"{CPU}-conda-linux-gnu/sysroot/lib64"

USER = 4242
AS_USER = ["setpriv", f"--reuid={USER}", f"--regid={USER}", "--clear-groups"] if os.geteuid() == 0 else []


class Archive(unittest.TestCase):
    """The user's home directory is in a bare root, which has only glibc 2.34 and its unwinder. The host and the bare
    root see the archive at different paths, so each test also shows that the archive can be moved."""

    def setUp(self):
        self.root = pathlib.Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.root)
        self.root.chmod(0o755)

        shutil.copytree(OLD_GLIBC, self.root / "lib64")
        shutil.copy(TOOLCHAIN / "lib/libgcc_s.so.1", self.root / "lib64")
        (self.root / "lib").symlink_to("lib64")
        for name in ("dev", "user", "proc", "tmp"):
            (self.root / name).mkdir()

        self.home = self.root / "user"
        if AS_USER:
            os.chown(self.home, USER, USER)
        shutil.copy(ARCHIVE, self.home)

        unpack, self.exports = guide_blocks("install.md", "The relocatable archive", "sh")[0].split("\n\n")
        self.on_host(unpack)

    def on_host(self, script):
        environment = {"HOME": str(self.home), "PATH": "/usr/local/bin:/usr/bin:/bin"}
        return programs.run(*AS_USER, "bash", "-ec", self.exports + script, directory=self.home, env=environment)

    def bare_command(self, line):
        return [
            *AS_USER,
            "bwrap",
            "--die-with-parent",
            "--unshare-user",
            "--unshare-pid",
            "--cap-drop",
            "ALL",
            "--ro-bind",
            self.root,
            "/",
            "--bind",
            self.home,
            "/user",
            "--proc",
            "/proc",
            "--dev",
            "/dev",
            "--tmpfs",
            "/tmp",
            "--chdir",
            "/user",
            "--clearenv",
            "--setenv",
            "PATH",
            "/user/opt/lockstep/bin",
            *line.split(),
        ]

    def in_bare_root(self, line, **options):
        return programs.run(*self.bare_command(line), **options).strip()

    def start_cluster(self, options):
        log = self.root / "local.log"
        cluster = process.start(self.bare_command(f"lockstep local --dir data {options}"), log)
        self.addCleanup(until, lambda: not programs.run("ss", "-Hlt"), settings.timeout(60), "the ports are free")
        self.addCleanup(process.end, cluster)

        until(lambda: "writable" in log.read_text() or cluster.poll() is not None, settings.timeout(60), log.read_text)
        self.assertIn("writable after", log.read_text())

    def test_five_nodes_run_on_the_oldest_glibc_and_serve_a_client_in_c(self):
        self.assertIn("version 2.34", self.in_bare_root("/lib64/libc.so.6"))
        self.start_cluster("--nodes 5")

        (self.home / "client.c").write_text(installation.CLIENT)
        self.on_host("cc client.c -o client $(pkg-config --cflags --libs lockstep-client); ./client")

        self.assertEqual(self.in_bare_root("lockstep query get from --timeout 1m"), "C")

    def test_the_unwinder_of_gcc_11_suffices(self):
        """Hosts with glibc 2.34 have that one, whereas the bare root has the toolchain's."""
        needs = self.on_host("find opt/lockstep -type f | xargs readelf --version-info 2>/dev/null || true")
        self.assertLessEqual(max(map(int, re.findall(r"Name: GCC_(\d+)", needs))), 11)

    def test_the_archive_is_whole(self):
        self.assertEqual(installation.missing_files(self.home / "opt/lockstep"), [])
        self.assertEqual(installation.broken_links(self.home / "opt/lockstep"), [])

    def test_a_service_takes_json(self):
        self.on_host("lockstep machine new bank --service; make")
        self.start_cluster("--machine ./bank.so")

        # The node is in a user namespace, where it can identify only its own user.
        def deposit(body):
            url = "http://127.0.0.1:7401/bank.v1.Bank/Deposit"
            return self.on_host(f"curl -s -w '\\n%{{http_code}}' -d '{body}' {url}").rpartition("\n")

        self.assertEqual(json.loads(deposit('{"name":"ann","cents":5}')[0]), {"name": "ann", "cents": "5"})
        for malformed in ('{"name":', '{"colour":1}', '{"name":"ann","cents":1,"cents":2}'):
            self.assertEqual(deposit(malformed)[2], "400")

    def test_a_plugin_built_with_pkg_config_runs_in_the_simulator(self):
        shutil.copy(settings.SOURCE / "examples/bank/bank.c", self.home)
        self.on_host("cc -shared -fPIC bank.c $(pkg-config --cflags --libs lockstep-machine) -o bank.so")

        self.in_bare_root("lockstep-sim --machine ./bank.so --seeds 1")

    def test_a_cpp_plugin_needs_no_standard_library_on_the_host(self):
        shutil.copy(settings.SOURCE / "examples/bank/bank.cpp", self.home)
        self.on_host("lockstep machine build bank.cpp")

        self.assertNotIn("libstdc++", self.on_host("readelf --dynamic bank.so"))
        self.on_host("echo open alice | lockstep machine run bank.so")

    def test_sql_needs_no_sqlite_on_the_host(self):
        self.on_host("lockstep machine new holds --sql; lockstep machine build holds.c")

        self.in_bare_root("lockstep machine test holds.so holds.txt --rounds 1")
        self.assertIn("42", self.in_bare_root("lockstep machine run sql", input="? SELECT 6 * 7\n"))

    def test_a_typescript_plugin_runs(self):
        self.on_host("lockstep machine new seats --typescript")
        typescript.npm_install(self.home)  # links into the source tree, which only our own user may be able to read
        programs.run(self.home / "opt/lockstep/bin/lockstep", "machine", "build", "seats.ts", directory=self.home)

        self.in_bare_root("lockstep machine test seats.so seats.txt")

    def test_a_rust_project_finds_the_runtime_of_the_archive_without_pkg_config(self):
        self.on_host("lockstep machine new bank --rust; mkdir .cargo")
        (self.home / ".cargo/config.toml").write_text(rust.DEBIAN_CRATES)
        self.on_host("diff -r lockstep-state opt/lockstep/share/lockstep/rust")

        self.assertIn("ok. 2 passed", self.on_host("unset PKG_CONFIG_PATH; cargo test"))
        self.in_bare_root("lockstep machine test target/debug/libbank.so bank.txt --rounds 1")

    def test_openssl_works_and_no_file_refers_to_the_build_host(self):
        self.in_bare_root("lockstep cert ca --cluster test")

        for file in (self.home / "opt/lockstep").rglob("*"):
            if file.is_file():
                self.assertFalse(bytes(TOOLCHAIN) in file.read_bytes(), file)

    def test_the_sbom_names_every_bundled_library_with_its_version(self):
        root = self.home / "opt/lockstep"
        components = json.loads((root / "share/lockstep/sbom.cdx.json").read_text())["components"]
        versions = {component["name"]: component["version"] for component in components}

        copies = [copy for component in components for copy in component.get("evidence", {}).get("occurrences", [])]
        libraries = [str(file.relative_to(root)) for file in root.glob("lib/lockstep/lib*.so*")]
        self.assertCountEqual([copy["location"] for copy in copies], libraries)
        self.assertLessEqual({"musl", "quickjs-ng", "xxhash"}, set(versions))

        # Compare with what the libraries say about themselves: one that is copied, and one that is compiled in.
        openssl = f"OpenSSL {versions['openssl']} ".encode()
        self.assertTrue(openssl in (root / "lib/lockstep/libcrypto.so.3").read_bytes(), openssl)
        sqlite = versions["libsqlite3-dev"].partition("-")[0]
        self.assertIn(sqlite, self.in_bare_root("lockstep machine run sql", input="? SELECT sqlite_version()\n"))

    def test_the_licences_are_included(self):
        licences = self.home / "opt/lockstep/share/licenses"
        for package in ("libabseil", "quickjs", "libseccomp", "libstdcxx", "lmdb", "musl", "openssl", "xxhash"):
            self.assertTrue(any((licences / package).iterdir()), package)


if __name__ == "__main__":
    privileges.require_namespaces()
    typescript.machines()  # needs the network
    privileges.enter(network=True)
    unittest.main(verbosity=2)
