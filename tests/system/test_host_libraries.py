# SPDX-License-Identifier: Apache-2.0
"""A plugin runs where it is deployed: with a host's older runtime, and with libraries outside /usr/lib. Commands and
nodes run as on a stock host, whatever the compiler has installed here."""

import json
import re
import shlex

from harness import settings, stock_host
from harness.case import main
from test_confinement import HAS_LANDLOCK
from test_toolchain import LINK_BY_HAND, LINK_BY_PKG_CONFIG, ToolchainCase, managed

# With GCC 16, <iostream>, replace() and the conversion of __bf16 each need a newer library than Debian 12 has.
NOTES = """#include <iostream>
#include <sstream>
#include <lockstep/state.h>
static int apply(lockstep_state *state, lockstep_bytes command)
{
    std::string note(static_cast<const char *>(command.at), command.count);
    if (note == "throw") note.erase(100);
    if (note == "crash") [&]() noexcept { throw 1; }();
    note.replace(0, 1, note);
#ifdef __BFLT16_MAX__
    volatile __bf16 narrow = static_cast<__bf16>(static_cast<float>(note.size()));
    (void)narrow;
#endif
    std::ostringstream reply;
    reply << note << ' ' << 1.5;
    return lockstep_printf(state, "%s", reply.str().c_str());
}
LOCKSTEP_MANAGED("notes", "1", .apply = apply);
"""

# libprotobuf throws with the shared libstdc++, and the plugin catches with its own.
GUARDED = """#include <exception>
#include <utility>
#include <sys/resource.h>
#include <google/protobuf/stubs/logging.h>
#include <google/protobuf/stubs/strutil.h>
#include <lockstep/state.h>
struct Guard {
    lockstep_state *state;
    ~Guard() { lockstep_printf(state, "unwinding %d, ", std::uncaught_exceptions()); }
};
static void fail() { GOOGLE_LOG(FATAL) << "failed"; }

// Without any free memory, the exception comes from the shared library's emergency pool.
static void exhaust_memory()
{
    const std::string text(100, 'x');
    rlimit limit;
    getrlimit(RLIMIT_DATA, &limit);
    const rlimit nothing = {1, limit.rlim_max};
    setrlimit(RLIMIT_DATA, &nothing);
    void *blocks = nullptr;
    for (size_t bytes = 1024; bytes >= sizeof blocks; bytes -= sizeof blocks)
        while (void *block = malloc(bytes)) blocks = new (block) void *(blocks);

    std::exception_ptr error;
    try { google::protobuf::CEscape(text); } catch (...) { error = std::current_exception(); }
    while (blocks != nullptr) free(std::exchange(blocks, *static_cast<void **>(blocks)));
    setrlimit(RLIMIT_DATA, &limit);
    std::rethrow_exception(error);
}

static int apply(lockstep_state *state, lockstep_bytes command)
{
    const std::string text(static_cast<const char *>(command.at), command.count);
    if (text == "throw") fail();
    if (text == "crash") []() noexcept { fail(); }();
    try {
        Guard guard{state};
        try { text == "memory" ? exhaust_memory() : fail(); } catch (...) {
            if (text == "pointer") std::rethrow_exception(std::current_exception());
            throw;
        }
    } catch (const std::exception &error) { lockstep_printf(state, "%s, ", error.what()); }
    return lockstep_printf(state, "then %d", std::uncaught_exceptions() + !!std::current_exception());
}
LOCKSTEP_MANAGED("guarded", "1", .apply = apply);
"""


class StockHostCase(ToolchainCase):
    def setUp(self):
        super().setUp()
        self.host = stock_host.prefix()

    def on_host(self, script, code=0):
        return self.shell(shlex.join([*self.host, "sh", "-ec", script]), code)

    def start_node(self, plugin, **environment):
        cluster = self.cluster(nodes=1, machine=str(self.root / plugin))
        cluster["n1"].wrapper = self.host
        cluster["n1"].environment.update(environment)

        node = cluster.start().ready()
        self.environment["LOCKSTEP_ENDPOINTS"] = node.client_endpoint
        return node


class CompilerRuntime(StockHostCase):
    def test_a_cpp_plugin_runs_throws_and_passes_the_check_however_it_is_built(self):
        self.write("notes.cpp", NOTES)
        self.shell("lockstep machine build notes.cpp --flags -O1")
        self.shell(f"c++ -g notes.cpp {LINK_BY_PKG_CONFIG} -o by-pkg-config.so")

        for plugin in ("notes.so", "by-pkg-config.so"):
            with self.subTest(plugin):
                self.assertIn("abb 1.5", self.on_host(f"echo ab | lockstep machine run {plugin}"))
                self.assertEqual(
                    json.loads(self.on_host(f"lockstep machine check {plugin} -o json"))["diagnostics"], []
                )

                # The backtraces begin with the author's line, although the library's functions are in the file, too.
                thrown = self.on_host(f"echo throw | lockstep machine run {plugin} || true")
                self.assertIn("std::out_of_range", thrown)
                self.assertEqual(re.search(r" at \S*?([\w.]+:\d+)", thrown)[1], "notes.cpp:7", thrown)

                crashed = self.on_host(f"echo crash | lockstep machine run {plugin}", 1)
                self.assertIn("terminate called after throwing an instance of 'int'", crashed)
                self.assertEqual(re.search(r" at \S*?([\w.]+:\d+)", crashed)[1], "notes.cpp:8", crashed)

        self.assertNotIn(b"libsupc++/", (self.root / "notes.so").read_bytes(), "the library's debug information")

    def test_a_plugin_and_libprotobuf_have_one_exception_state(self):
        self.write("guarded.cpp", GUARDED)
        self.shell(f"""c++ -c -fPIC -fvisibility=hidden -I{settings.SOURCE}/sdk/include guarded.cpp
            c++ guarded.o {LINK_BY_PKG_CONFIG} -lprotobuf -o by-pkg-config.so
            lockstep machine build guarded.cpp --flags '-O0 -lprotobuf'""")

        for plugin in ("guarded.so", "by-pkg-config.so"):
            with self.subTest(plugin):
                replies = self.on_host(f"printf '%s\\n' rethrow pointer memory | lockstep machine run {plugin}")
                self.assertEqual(
                    re.findall("unwinding 1, (.*), then 0", replies), ["failed", "failed", "std::bad_alloc"]
                )
                self.assertEqual(self.diagnostics(plugin), {})

        thrown = self.on_host("echo throw | lockstep machine run guarded.so || true")
        self.assertRegex(thrown, r"(?s)FatalException: failed.* at \S*guarded.cpp:11")

        crashed = self.on_host("echo crash | lockstep machine run guarded.so", 1)
        self.assertIn("after throwing an instance of 'google::protobuf::FatalException'", crashed)

    def test_the_check_still_finds_what_the_author_uses(self):
        body = """std::cout << std::random_device()() << std::ifstream("file").get() << ++calls;
            std::thread([] { fputs(secure_getenv("NAME"), stderr); }).join();
            return std::chrono::system_clock::now().time_since_epoch().count() == 0;"""
        headers = "".join(f"#include <{name}>\n" for name in ("chrono", "fstream", "iostream", "random", "thread"))
        self.write("hall.cpp", managed(body, headers + "namespace { int calls; }"))
        self.shell("lockstep machine build hall.cpp --flags '-O0 -g0'")

        found = self.diagnostics("hall.so", 1)

        self.assertCountEqual(found, ["clock", "random", "host", "threads", "files", "output", "statics"])
        self.assertIn("_ZSt4cout", found["output"])
        self.assertRegex(found["statics"], r"^\w+5callsE$")

    def test_a_shared_cpp_library_shares_its_runtime_with_the_plugin(self):
        declaration = "#include <system_error>\nstd::error_code fail()"
        self.write("library.cpp", declaration + " { return make_error_code(std::errc::io_error); }")
        body = 'return lockstep_printf(state, fail() == std::errc::io_error ? "equal" : "different");'
        self.write("hall.cpp", managed(body, declaration + ";"))
        self.environment["LD_LIBRARY_PATH"] = self.directory
        self.shell(f"""c++ -shared -fPIC library.cpp -o libown.so
            lockstep machine build hall.cpp --flags '-O0 -L. -lown'
            c++ -c -fPIC -fvisibility=hidden -I{settings.SOURCE}/sdk/include hall.cpp
            c++ hall.o {LINK_BY_PKG_CONFIG} -L. -lown -o two.so
            c++ hall.o {LINK_BY_PKG_CONFIG} -L. -lown -l:libstdc++.so.6 -o one.so""")

        self.assertEqual(self.diagnostics("two.so", 1)["libstdc++"], "_Z4failv")
        for plugin in ("hall.so", "one.so"):
            self.assertEqual(self.diagnostics(plugin), {"library": "libown.so"})
            self.assertEqual(self.reply(plugin), "equal")

    def test_a_plugin_that_needs_a_newer_runtime_is_rejected_with_both_versions_and_the_step(self):
        self.write("hall.cpp", managed('return lockstep_printf(state, "%s", std::string(command.count, 0).c_str());'))
        self.shell(f"c++ hall.cpp {LINK_BY_HAND} -o hall.so")
        plugin = (self.root / "hall.so").read_bytes()

        for needed, newer, expected in [
            (rb"GLIBCXX_3\.4(?=\0)", b"GLIBCXX_9.9", r"libstdc\+\+\.so\.6 has GLIBCXX_3\.4\.\d\d\b.*machine build"),
            (rb"GLIBC_2\.\d\d", b"GLIBC_2.99", r"libc\.so\.6 has GLIBC_2\.\d\d\b.*this host's distribution"),
        ]:
            with self.subTest(newer):
                (self.root / "newer.so").write_bytes(re.sub(needed, newer, plugin))
                # The build host's libraries leave the changed version as the only one that is missing.
                error = " ".join(self.shell("lockstep machine check newer.so", 2).split())
                self.assertRegex(error, rf"it needs {newer.decode()}, but this host's \S+/{expected}")


class LibrariesElsewhere(StockHostCase):
    """The plugin needs libouter.so, which needs libinner.so. Their directory also has a key, and another library."""

    def setUp(self):
        super().setUp()
        self.prefix = self.root / "prefix"
        self.prefix.mkdir()
        self.write("prefix/key", "secret")
        self.write("inner.c", 'const char *inner(void) { return "inner"; }\n')
        self.write("outer.c", "const char *inner(void);\nconst char *outer(void) { return inner(); }\n")
        self.write("inner.map", "INNER_1.10 { inner; }; INNER_1.9 { }; OTHER_2 { };")
        self.shell("""cc -shared -fPIC inner.c -Wl,-soname,libinner.so,--version-script,inner.map -o prefix/libinner.so
            cp prefix/libinner.so prefix/unneeded""")
        self.link_outer("")

        readable = " + ".join(f'(open("{self.prefix / name}", O_RDONLY) >= 0)' for name in ("key", "unneeded"))
        body = f'return lockstep_printf(state, "%s, %d other files", outer(), {readable});'
        self.write("hall.c", managed(body, "#include <fcntl.h>\nconst char *outer(void);"))
        self.expected = f"inner, {0 if HAS_LANDLOCK else 2} other files"

    def link_outer(self, flags):
        self.shell(f"cc -shared -fPIC outer.c -Lprefix -linner -Wl,-soname,libouter.so {flags} -o prefix/libouter.so")

    def link_plugin(self, flags="", name="hall.so"):
        self.shell(f"cc hall.c -Lprefix -louter {LINK_BY_HAND} {flags} -o {name}")

    def check_kit(self, variables=""):
        self.assertIn(self.expected, self.on_host(f"echo a | {variables} lockstep machine run hall.so"))

    def test_ld_so_conf_serves_the_build_the_kit_a_node_and_its_dry_run(self):
        self.write("ld.so.conf", f"{self.prefix}\n")
        self.shell("ldconfig -X -f ld.so.conf -C ld.so.cache")
        self.host = stock_host.prefix(f"mount --bind {self.root}/ld.so.cache /etc/ld.so.cache")

        self.on_host("lockstep machine build hall.c --flags '-Lprefix -louter'")
        self.check_kit()

        self.start_node("hall.so")
        self.link_plugin("-g", "second.so")
        self.on_host("lockstep machine upgrade second.so")
        self.assertIn(self.expected, self.shell("lockstep propose a"))

    def test_ld_library_path_opens_only_the_libraries(self):
        self.link_plugin()
        self.check_kit("LD_LIBRARY_PATH=/nonexistent:prefix")

        self.start_node("hall.so", LD_LIBRARY_PATH=str(self.prefix))
        self.assertIn(self.expected, self.shell("lockstep propose a"))

    def test_an_rpath_is_inherited_and_a_runpath_may_begin_at_its_library(self):
        self.link_plugin(f"-Wl,--disable-new-dtags,-rpath,/nonexistent:{self.prefix}")
        self.check_kit()

        self.shell("mkdir prefix/private; mv prefix/libinner.so prefix/private")
        self.link_outer("-Lprefix/private -Wl,--enable-new-dtags,-rpath,'$ORIGIN/private'")
        self.link_plugin(f"-Wl,--enable-new-dtags,-rpath,{self.prefix}")
        self.check_kit()

    def test_a_library_that_is_too_old_for_another_is_named(self):
        self.link_plugin()
        self.write("inner.map", "INNER_1.2 { inner; }; INNER_1.9 { }; OTHER_2 { };")
        self.shell("cc -shared -fPIC inner.c -Wl,--version-script,inner.map -o prefix/libinner.so")

        error = " ".join(self.on_host("LD_LIBRARY_PATH=prefix lockstep machine check hall.so", 2).split())

        self.assertRegex(
            error, "libouter.so needs INNER_1.10, but this host's prefix/libinner.so has INNER_1.9.*upgrade"
        )

    def test_a_needed_file_that_is_no_library_stays_unreadable(self):
        if not HAS_LANDLOCK:
            return

        self.shell("cc -shared -fPIC inner.c -Wl,-soname,key -o libkey.so")
        self.link_plugin(f"-Wl,--no-as-needed libkey.so -Wl,--disable-new-dtags,-rpath,{self.prefix}")

        self.assertIn("key: cannot open shared object file", self.on_host("lockstep machine check hall.so", 2))


if __name__ == "__main__":
    main()
