#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A user's machine: examples/bank is built by the very line of its README, from the source tree and from what is
installed, and runs; and the headers are C11 and C++ to the strictest compilers at hand.

Arguments: the source folder, the build folder, the program run_machine, the command meson.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
import unittest

SOURCE, BUILD, RUN_MACHINE, MESON = [os.path.abspath(a) for a in sys.argv[1:4]] + [sys.argv[4]]
EXAMPLE = os.path.join(SOURCE, "examples", "bank")

USAGE = "REJECT 1 open ACCOUNT | deposit ACCOUNT N | transfer FROM TO N | balance ACCOUNT"
CONVERSATION = [
    ("open alice", "OK "),
    ("open alice", "REJECT 3 the account exists"),
    ("deposit alice 100", "OK 100"),
    ("transfer alice bob 30", "REJECT 2 no such account"),
    ("? balance alice", "OK 100"),
    ("open bob", "OK "),
    ("transfer alice bob 30", "OK 70"),
    ("transfer bob alice 31", "REJECT 4 lack of funds"),
    ("transfer bob bob 30", "OK 30"),
    ("transfer bob bob 31", "REJECT 4 lack of funds"),
    ("? balance bob", "OK 30"),
    ("balance alice", "OK 70"),
    ("? balance nobody", "REJECT 2 no such account"),
    ("? deposit alice 1", "REJECT 1008 only a command may call lockstep_put(); use `lockstep propose`"),
    ("open " + "x" * 31, "OK "),
    (f"deposit {'x' * 31} 1000000000000", "OK 1000000000000"),
    *(
        (line, USAGE)
        for line in (
            "deposit alice 0",
            "deposit alice -5",
            "deposit alice 5x",
            "deposit alice 1000000000001",
            f"deposit alice {2**64 + 1}",
            "transfer alice bob 1 2",
            "open " + "x" * 32,
            "balance " + "x" * 5000,
            "openbob",
            "give me all",
            "",
        )
    ),
]

UNINSTALLED = dict(os.environ, PKG_CONFIG_PATH=f"{BUILD}/meson-uninstalled")

A_MACHINE_IN_CPP = """
#include <lockstep/errors.h>
#include <lockstep/machine.h>
static int open_it(const struct lockstep_host *, void **ret) { static int it; *ret = &it; return 0; }
static void close_it(void *) {}
static int apply_it(void *, struct lockstep_batch *batch, struct lockstep_replies *replies)
{
    while (const struct lockstep_command *command = batch->next(batch))
        replies->answer(replies, LOCKSTEP_OK, 0, command->payload, command->payload_bytes);
    return 0;
}
static struct lockstep_hash hash_it(void *) { struct lockstep_hash hash = {1, 2}; return hash; }
static int write_it(void *, void *, struct lockstep_writer *) { return 0; }
static int restore_it(void *, struct lockstep_reader *) { return 0; }
const struct lockstep_machine lockstep_machine = {
    sizeof(struct lockstep_machine), LOCKSTEP_MACHINE_ABI, nullptr, nullptr, "echo", "1",
    open_it, close_it, apply_it, hash_it,
    write_it, restore_it, nullptr, nullptr, nullptr, nullptr, nullptr, nullptr, nullptr, nullptr, 0, 0,
};
"""


def build_line():
    """Returns the README's only compiler command."""
    with open(os.path.join(EXAMPLE, "README.md"), encoding="utf-8") as readme:
        lines = re.findall(r"^cc .*$", readme.read(), re.MULTILINE)
    assert len(lines) == 1, lines
    return lines[0]


def run(arguments, **options):
    done = subprocess.run(
        arguments, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False, timeout=120, **options
    )
    assert done.returncode == 0, f"{arguments}: exit {done.returncode}\n{done.stdout}"
    return done.stdout


def converse(file, name, lines):
    given = "".join(line + "\n" for line in lines)
    return run([RUN_MACHINE, file, name], input=given).splitlines()


class Bank(unittest.TestCase):
    def setUp(self):
        self.folder = tempfile.mkdtemp(prefix="lockstep-bank-")
        self.addCleanup(shutil.rmtree, self.folder)

    def build_example(self, where, environment):
        """Copies the project to `where`, runs the README's command there, and returns the machine's answers."""
        shutil.copytree(EXAMPLE, where, ignore=shutil.ignore_patterns("*.so"), dirs_exist_ok=True)
        said = run(["sh", "-c", build_line()], cwd=where, env=environment)
        self.assertEqual(said, "")  # no warnings
        return converse(os.path.join(where, "bank.so"), "bank", [command for command, _ in CONVERSATION])

    def check(self, answers):
        self.assertEqual(len(answers), len(CONVERSATION) + 1)
        for (command, expected), answer in zip(CONVERSATION, answers):
            self.assertEqual(answer, expected, command)
        self.assertRegex(answers[-1], "^hash [0-9a-f]{16} [0-9a-f]{16}$")

    def test_the_line_of_the_readme_builds_from_the_source_tree(self):
        self.check(self.build_example(os.path.join(self.folder, "bank"), UNINSTALLED))

    def test_the_authors_names_do_not_collide_with_the_runtimes_and_a_missing_runtime_fails_the_link(self):
        source = '#include "bank.c"\nint tree_open, buffer_append, text_append;'
        build = [
            "cc",
            "-shared",
            "-fPIC",
            f"-I{SOURCE}/sdk/include",
            f"-I{EXAMPLE}",
            "-o",
            f"{self.folder}/bank.so",
            "-xc",
            "-",
        ]
        run([*build, f"-L{BUILD}/sdk", "-llockstep-machine"], input=source)
        self.check(converse(f"{self.folder}/bank.so", "bank", [command for command, _ in CONVERSATION]))
        with self.assertRaisesRegex(AssertionError, "undefined reference to .lockstep_managed_load"):
            run(build, input=source)

    def test_the_line_of_the_readme_builds_from_what_is_installed(self):
        root = os.path.join(self.folder, "root")
        run([MESON, "install", "-C", BUILD, "--no-rebuild", "--destdir", root, "--tags", "devel"])
        found = [folder for folder, _, files in os.walk(root) if "lockstep-machine.pc" in files]
        self.assertEqual(len(found), 1)
        environment = dict(os.environ, PKG_CONFIG_LIBDIR=found[0], PKG_CONFIG_PATH="", PKG_CONFIG_SYSROOT_DIR=root)
        flags = run(["pkg-config", "--cflags", "lockstep-machine"], env=environment)
        self.assertIn("-fvisibility=hidden", build_line())  # not in the flags: lintian forbids that in a .pc file
        self.assertIn("-ffp-contract=off", flags)
        (crate,) = (files for folder, _, files in os.walk(root) if folder.endswith("/share/lockstep/rust"))
        self.assertCountEqual(
            crate,
            ["Cargo.toml", *(name for name in os.listdir(os.path.join(SOURCE, "sdk/rust")) if name.endswith(".rs"))],
        )
        where = os.path.join(self.folder, "elsewhere", "bank")
        self.check(self.build_example(where, environment))

    def test_two_replicas_that_end_alike_have_one_hash(self):
        where = os.path.join(self.folder, "examples", "bank")
        self.build_example(where, UNINSTALLED)
        file = os.path.join(where, "bank.so")
        one = converse(file, "bank", ["open a", "open b", "deposit a 5", "transfer a b 2"])[-1]
        other = converse(file, "bank", ["open b", "deposit b 2", "open a", "deposit a 3"])[-1]
        different = converse(file, "bank", ["open b", "deposit b 3", "open a", "deposit a 2"])[-1]
        self.assertEqual(one, other)
        self.assertNotEqual(one, different)

    def test_the_headers_are_strict_c11(self):
        strict = [
            "-std=c11",
            "-Wall",
            "-Wextra",
            "-Wpedantic",
            "-Wconversion",
            "-Wshadow",
            "-Werror",
            "-I",
            os.path.join(SOURCE, "sdk/include"),
            "-fsyntax-only",
            "-x",
            "c",
        ]
        compilers = [c for c in ("gcc", "clang", "cc") if shutil.which(c)]
        self.assertTrue(compilers)
        for compiler in compilers:
            for header in ("machine.h", "state.h", "service.h", "wire.h", "errors.h"):
                run([compiler, *strict, "-"], input=f"#include <lockstep/{header}>\n#include <lockstep/{header}>\n")
            run([compiler, *strict, os.path.join(EXAMPLE, "bank.c")])

    def test_a_machine_in_cpp_is_compiled_without_a_warning_and_runs(self):
        # clang needs no library of C++ for this, gcc needs its package g++.
        compilers = [c for c in (["g++"], ["clang", "-x", "c++"]) if shutil.which(c[0])]
        self.assertTrue(compilers, "neither g++ nor clang")
        source, file = os.path.join(self.folder, "echo.cpp"), os.path.join(self.folder, "echo.so")
        with open(source, "w", encoding="utf-8") as out:
            out.write(A_MACHINE_IN_CPP)
        for compiler in compilers:
            for standard in ("c++11", "c++20"):
                run(
                    [
                        *compiler,
                        f"-std={standard}",
                        "-Wall",
                        "-Wextra",
                        "-Wpedantic",
                        "-Werror",
                        "-shared",
                        "-fPIC",
                        "-fvisibility=hidden",
                        "-I",
                        os.path.join(SOURCE, "sdk/include"),
                        source,
                        "-o",
                        file,
                    ]
                )
                self.assertEqual(converse(file, "echo", ["hello"])[0], "OK hello")


unittest.main(argv=sys.argv[:1])
