# SPDX-License-Identifier: Apache-2.0
"""The user's own build systems, libraries and sanitizers, as docs/toolchain.md describes them."""

import hashlib
import json
import os
import pathlib
import re

from harness import process, settings
from harness.case import Case, main
from harness.guides import code_blocks
from harness.waiting import until

GUIDE = "docs/toolchain.md"
LINK_BY_HAND = f"-shared -fPIC -I{settings.SOURCE}/sdk/include -L{settings.BUILD}/sdk -llockstep-machine"
LINK_BY_PKG_CONFIG = "-shared -fPIC $(pkg-config --cflags --libs lockstep-machine)"

# The server's zstd has a function of this name.
OWN_ZSTD = 'const char *ZSTD_versionString(void) { return "mine"; }\n'
CLIENT = "#include <lockstep/client.h>\nint main(void) { lockstep_client_close(0); return 0; }\n"


def managed(body, declarations=""):
    return f"""#include <lockstep/state.h>
        {declarations}
        static int apply(struct lockstep_state *state, struct lockstep_bytes command) {{ {body} }}
        LOCKSTEP_MANAGED("hall", "1", .apply = apply);\n"""


USES_ZSTD = managed(
    'return lockstep_printf(state, "%s", ZSTD_versionString());', "const char *ZSTD_versionString(void);"
)


class ToolchainCase(Case):
    def setUp(self):
        super().setUp()
        self.root = pathlib.Path(self.directory)
        self.environment = {
            "PATH": f"{settings.BUILD}:/usr/local/bin:/usr/bin:{os.environ['PATH']}",
            "PKG_CONFIG_PATH": f"{settings.BUILD}/meson-uninstalled",
        }

    def write(self, name, text):
        (self.root / name).write_text(text)

    def shell(self, script, code=0):
        """Returns standard output, followed by standard error."""
        found, out, errors = process.run(["sh", "-ec", script], settings.timeout(180), self.environment, self.root)
        self.assertEqual(found, code, f"{script}\n{out}{errors}")
        return out + errors

    def archive(self, name, source, compiler="cc -xc -fPIC"):
        self.write("library.txt", source)
        self.shell(f"{compiler} -O2 -c library.txt -o library.o; ar rcs '{name}' library.o")

    def reply(self, plugin):
        return self.shell(f"echo which | lockstep machine run {plugin}").splitlines()[-1]

    def diagnostics(self, arguments, code=0):
        report = json.loads(self.shell(f"lockstep machine check {arguments} -o json", code))
        return {found["name"]: found["symbols"] for found in report["diagnostics"]}


class BuildSystems(ToolchainCase):
    def build_guide_projects(self, cmake_package):
        """Each project also gets a client, and a function that the server's zstd would replace."""
        self.write("hall.c", USES_ZSTD + '__attribute__((visibility("default")))' + OWN_ZSTD)
        self.write("client.c", CLIENT)
        self.write(
            "CMakeLists.txt",
            re.sub(r"find_package\(.*", cmake_package, code_blocks(GUIDE, "cmake")[0])
            + """
            add_executable(client client.c)
            target_link_libraries(client PRIVATE lockstep::client)\n""",
        )
        self.write(
            "meson.build",
            code_blocks(GUIDE, "meson")[0]
            + "executable('client', 'client.c', dependencies: dependency('lockstep-client'))\n",
        )

        self.shell(code_blocks(GUIDE, "sh")[0])
        self.shell("cmake -G Ninja -B by-cmake; ninja -C by-cmake; by-cmake/client")
        self.shell("meson setup by-meson; ninja -C by-meson; by-meson/client")

        for plugin in ("hall.so", "by-cmake/hall.so", "by-meson/hall.so"):
            self.assertEqual(self.reply(plugin), "mine")
            self.assertEqual(self.diagnostics(plugin), {})

    def test_projects_build_against_the_source_tree(self):
        self.build_guide_projects("""
            find_package(PkgConfig REQUIRED)
            foreach(name client machine)
              pkg_check_modules(${name} REQUIRED IMPORTED_TARGET GLOBAL lockstep-${name})
              add_library(lockstep::${name} ALIAS PkgConfig::${name})
            endforeach()""")

    def test_projects_build_against_an_installation(self):
        staged = self.root / "staged"
        self.shell(f"meson install -C {settings.BUILD} --no-rebuild --destdir {staged} --tags devel,runtime")
        self.environment["PKG_CONFIG_PATH"] = str(next(staged.rglob("lockstep-machine.pc")).parent)
        self.environment["PKG_CONFIG_SYSROOT_DIR"] = str(staged)

        self.build_guide_projects(f"find_package(lockstep 0.6 REQUIRED PATHS {staged}/usr/local NO_DEFAULT_PATH)")

    def test_cargo_binds_static_libraries_and_exported_functions_locally(self):
        self.archive("libown.a", OWN_ZSTD)
        self.shell(f"cp {settings.SOURCE}/examples/bank/rust/*.rs .")
        manifest = (settings.SOURCE / "examples/bank/rust/Cargo.toml").read_text()
        self.write("Cargo.toml", manifest.replace("../../..", str(settings.SOURCE)))
        bank = (self.root / "bank.rs").read_text().replace("#![forbid(unsafe_code)]", "")
        self.write(
            "bank.rs",
            bank
            + """
            #[link(name = "own", kind = "static")]
            extern "C" { fn ZSTD_versionString() -> usize; }
            #[no_mangle]
            pub unsafe extern "C" fn ZSTD_versionNumber() -> usize { ZSTD_versionString() }
            #[no_mangle]
            pub static REFERENCE: unsafe extern "C" fn() -> usize = ZSTD_versionNumber;\n""",
        )

        self.shell(f"HOME=$PWD LOCKSTEP_LIBDIR={settings.BUILD}/sdk cargo rustc --offline -- -L .")

        self.assertEqual(self.diagnostics("target/debug/libbank.so"), {"rust": ""})


class Libraries(ToolchainCase):
    def setUp(self):
        super().setUp()
        self.write("hall.c", USES_ZSTD)
        self.archive("libown.a", OWN_ZSTD)

    def test_machine_build_runs_the_linked_copy_of_a_library(self):
        self.write("own.c", '__attribute__((visibility("default")))' + OWN_ZSTD)

        for library in ("libown.a", "--flags '-L. -lown'", "own.c"):
            with self.subTest(library):
                self.shell(f"lockstep machine build hall.c {library}")
                self.assertEqual(self.reply("hall.so"), "mine")

    def test_archives_may_be_in_any_order_in_cxx_and_compiled_for_executables(self):
        self.archive("lib one.a", 'char text[] = "nested"; char *inner(void) { return text; }', "cc -xc -fPIE")
        self.archive(
            "libtwo.a",
            """extern "C" char *inner();
            extern "C" char *ZSTD_versionString() { try { throw inner(); } catch (char *text) { return text; } }""",
            "c++ -xc++ -fPIC",
        )

        self.shell("lockstep machine build hall.c 'lib one.a' libtwo.a")

        self.assertEqual(self.reply("hall.so"), "nested")

    def test_a_misused_archive_is_explained(self):
        self.write("text.a", "text")

        self.assertIn("not a static library", self.shell("lockstep machine build hall.c text.a", 2))
        self.assertIn("name the source", self.shell("lockstep machine build libown.a", 2))

    def test_a_forgotten_library_fails_the_build(self):
        self.assertIn("ZSTD_versionString", self.shell("lockstep machine build hall.c", 2))
        self.assertIn("ZSTD_versionString", self.shell(f"cc hall.c {LINK_BY_PKG_CONFIG} -o hall.so", 1))
        self.assertFalse((self.root / "hall.so").exists())

    def test_the_check_names_exposed_symbols_even_in_a_stripped_plugin(self):
        self.write("own.c", OWN_ZSTD)

        for inputs, code, expected in [
            ("libown.a", 1, {"replaced": "ZSTD_versionString"}),
            ("libown.a -fno-plt", 1, {"replaced": "ZSTD_versionString"}),
            ("", 1, {"borrowed": "ZSTD_versionString"}),
            ("own.c -DZSTD_versionString=helper", 0, {"unbound": "helper"}),
            ("-lzstd", 0, {"library": "libzstd.so.1"}),
        ]:
            with self.subTest(inputs):
                self.shell(f"cc -s hall.c {inputs} {LINK_BY_HAND} -o hall.so")
                self.assertEqual(self.diagnostics("hall.so", code), expected)

    def test_an_ordinary_cxx_plugin_raises_no_alarm(self):
        self.write(
            "hall.cpp",
            managed(
                'return lockstep_printf(state, "%s", name(1).c_str());',
                """#include <map>
            #include <string>
            std::string name(int key) { return std::map<int, std::string>{{1, std::to_string(key)}}.at(key); }""",
            ),
        )

        self.shell(f"c++ -std=c++20 hall.cpp {LINK_BY_HAND} -o hall.so")

        self.assertEqual(self.diagnostics("hall.so"), {})

    def test_a_missing_shared_library_gets_advice_of_its_own(self):
        self.shell(f"cc -shared library.o -o libabsent.so; cc hall.c -L. -labsent {LINK_BY_HAND} -o hall.so")

        self.assertRegex(self.shell("lockstep machine check hall.so", 2), r"libabsent\.so.*\n *install that library")

    def test_a_node_warns_of_an_exposed_plugin_and_runs_it_as_before(self):
        self.shell(f"cc hall.c libown.a {LINK_BY_HAND} -o exposed.so; lockstep machine build hall.c libown.a")
        exposed = self.root / "exposed.so"
        warning = "the state machine has symbols that the server's libraries replace (ZSTD_versionString)"
        node = self.cluster(nodes=1, machine=str(exposed)).start().ready()
        self.environment["LOCKSTEP_ENDPOINTS"] = node.client_endpoint

        self.assertIn(warning, node.output.read_text())
        self.assertRegex(self.shell("lockstep propose which"), r"^\d+\.\d+")
        self.assertIn(warning, self.shell("lockstep machine store exposed.so"))

        self.assertNotIn("warning", self.shell("lockstep machine upgrade hall.so"))
        self.assertRegex(self.shell("lockstep propose which"), "^mine")

        # The client has no file here, so the warning can only come from the node's dry run.
        sha256 = hashlib.sha256(exposed.read_bytes()).hexdigest()
        self.assertIn(f"warning: on n1, {warning}", self.shell(f"lockstep machine upgrade {sha256}"))

    def test_a_compiler_that_fortifies_calls_hides_no_use_of_files(self):
        body = 'char byte; return read(open("file", command.count), &byte, command.count);'
        self.write("hall.c", managed(body, "#include <fcntl.h>\n#include <unistd.h>"))
        self.shell("lockstep machine build hall.c --flags '-U_FORTIFY_SOURCE -D_FORTIFY_SOURCE=2'")

        self.assertCountEqual(self.diagnostics("hall.so", 1)["files"].split(", "), ["__open_2", "__read_chk"])

    def test_repeated_lists_of_flags_and_symbols_add_up(self):
        self.write("hall.c", managed("return A * time(NULL) + B * clock();", "#include <time.h>"))

        self.shell("lockstep machine build hall.c --flags -DA=1 --flags -DB=1 --flags -O1")
        self.assertEqual(self.diagnostics("hall.so --allow time --allow clock"), {})

    def test_every_shared_library_besides_the_runtimes_is_named(self):
        self.write("hall.c", managed("return 0;"))
        self.shell(
            "cc -shared -fPIC hall.c $(pkg-config --cflags --libs lockstep-machine) -o hall.so "
            "-Wl,--no-as-needed -lm -lprotobuf-c -lresolv -lzstd"
        )

        self.assertEqual(self.diagnostics("hall.so"), {"library": "libresolv.so.2, libzstd.so.1"})

    def test_allowing_a_symbol_hides_no_other(self):
        self.write(
            "hall.c",
            managed(
                "return 0;",
                """#include <time.h>
            long a_counter_with_a_name_of_more_than_32_characters;
            long unused(void) { return time(NULL) + clock(); }""",
            ),
        )
        self.shell("lockstep machine build hall.c")
        test = "echo a | lockstep machine test hall.so - --rounds 1"

        found = self.diagnostics("hall.so --allow time,a_counter_with_a_name_of_more_than_32_characters", 1)
        self.assertEqual(found, {"clock": "clock"})
        self.assertIn("FAILED  symbols", self.shell(f"{test} --allow time", 1))
        self.shell(f"{test} --allow 'time,clo*'")


class Sanitizers(ToolchainCase):
    def test_a_correct_state_machine_passes_the_commands_of_the_guide(self):
        self.shell("lockstep machine new hall")
        self.shell(code_blocks(GUIDE, "sh")[1])

    def test_a_correct_cpp_plugin_passes_with_either_kind_of_build(self):
        body = 'std::ostringstream text; text << 42; return lockstep_printf(state, "%s", text.str().c_str());'
        self.write("hall.cpp", managed(body, "#include <sstream>"))
        flags = "-fsanitize=address,undefined"
        self.shell(f"lockstep machine build hall.cpp --flags '-O0 {flags}'")
        self.shell(f"c++ {flags} -fno-sanitize=vptr hall.cpp {LINK_BY_PKG_CONFIG} -o by-pkg-config.so")

        for plugin in ("hall.so", "by-pkg-config.so"):
            self.assertEqual(self.reply(plugin), "42")
            self.shell(f"lockstep machine check {plugin}")

    def test_a_finding_fails_the_test_and_run_shows_the_report(self):
        for sanitizer, mistake, report in [
            ("address", "volatile char *volatile bytes = malloc(1); bytes[1] = 0;", "heap-buffer-overflow"),
            ("undefined", "volatile int number = 2147483647; number++;", "signed integer overflow"),
        ]:
            with self.subTest(sanitizer):
                self.write("hall.c", managed(f"{mistake} return 0;", "#include <stdlib.h>"))
                self.shell(f"lockstep machine build hall.c --flags -fsanitize={sanitizer}")

                self.assertIn("FAILED  crashes", self.shell("echo a | lockstep machine test hall.so -", 1))
                self.assertIn(report, self.shell("echo a | lockstep machine run hall.so", 1))

    def run_node_until(self, flags, condition):
        """Send commands to a node with ThreadSanitizer until its log meets the condition."""
        source = settings.SOURCE / "tests/system/racing.c"
        self.shell(f"lockstep machine build {source} --flags '-fsanitize=thread {flags}'")
        self.assertIn("LD_PRELOAD=$(gcc -print-file-name=libtsan.so", self.shell("lockstep machine store racing.so", 2))

        cluster = self.cluster(
            nodes=1, machine=str(self.root / "racing.so"), sections={"storage": {"snapshot_after": "4KiB"}}
        )
        cluster["n1"].wrapper = ["env", "LD_PRELOAD=" + self.shell("gcc -print-file-name=libtsan.so").strip()]
        node = cluster.start().ready()

        def is_done():
            node.write(bytes(1000))
            return condition(node.output.read_text())

        until(is_done, settings.timeout(120), node.tail)
        return node

    def test_thread_sanitizer_reports_nothing_for_a_correct_plugin_in_a_node(self):
        node = self.run_node_until("", lambda log: log.count("snapshot: index") >= 3)

        self.assertNotIn("ThreadSanitizer", node.output.read_text())

    def test_thread_sanitizer_finds_a_race_with_the_snapshot_thread(self):
        node = self.run_node_until("-DRACES", lambda log: "SUMMARY: ThreadSanitizer: data race" in log)
        node.kill()

        self.assertIn("racing_snapshot_write", node.output.read_text())
        node.output.unlink()  # the harness treats any sanitizer report as a failure


if __name__ == "__main__":
    main()
