# SPDX-License-Identifier: Apache-2.0
"""`lockstep machine build`, and its result on real nodes. tests/unit/sandbox has the behaviour of single turns."""

import json
import os
import pathlib
import shutil

from harness import process, settings
from harness.case import full_length_only, main
from test_machine import BANK, MachineCase, machines_of, sha256

SOURCE = """#include <lockstep/entity.h>
#include <stdio.h>
#include <time.h>
struct one { FIELD; };
LOCKSTEP_LAYOUT(one, n);
static int handle(struct lockstep_turn *turn, void *record, const void *message) { return RESULT; }
static const char *const phases[] = {"new", NULL};
static const struct lockstep_rule rules[] = {LOCKSTEP_ON(0, one, handle, NEXT), {0}};
static const struct lockstep_behaviour one = {sizeof one, "one", &one_layout, phases, rules};
LOCKSTEP_ENTITIES("ones", "1", &one);
"""
LOGGING_RUST = """#![no_std]
use lockstep::*;
records! { One = "one" { n: u32 } }
fn handle(turn: &Turn, _: &mut One, one: &One) -> Outcome { Ok(turn.log(format_args!("n is\\n{}", one.n))) }
const ONE: Behaviour = behaviour!(One, ["new"], [on(0, &handle, 0)]);
entities!("ones", "1", ONE);
"""


def source(field="uint32_t n", result="0", next_phase="0"):
    return SOURCE.replace("FIELD", field).replace("RESULT", result).replace("NEXT", next_phase)


class Build(MachineCase):
    def setUp(self):
        super().setUp()
        self.directory = pathlib.Path(self.directory)

    def build(self, files, *words, code=0, folder="project", **environment):
        """Build these files in a folder of their own, and return the output. No temporary file may stay."""
        folder = self.directory / folder
        (folder / "tmp").mkdir(parents=True, exist_ok=True)
        for name, text in files.items():
            (folder / name).write_text(text)
        command = [
            "env",
            "TMPDIR=tmp",
            *map("=".join, environment.items()),
            settings.PROGRAM,
            "machine",
            "build",
            *files,
            *words,
        ]
        ended, out, errors = process.run(command, seconds=120, directory=folder)
        if "build are missing" in errors and "PATH" not in environment:
            self.skipTest(errors.strip())
        self.assertEqual(ended, code, out + errors)
        self.assertEqual(list((folder / "tmp").iterdir()), [])
        return out + errors

    @full_length_only
    def test_the_names_of_wasm2c_are_not_guessed_from_the_macros_of_its_runtime(self):
        # wabt 1.0.34 has the new names, but not yet this macro. The wrapper gives the installed wabt such a mismatch.
        wrapper = self.directory / "wasm2c"
        wrapper.write_text(f"""#!/bin/sh -e
            {shutil.which("wasm2c")} "$@"
            [ "$1" = --version ] || echo '
            #ifdef wasm_rt_funcref_null_value
            #undef wasm_rt_funcref_null_value
            static const wasm_rt_funcref_t wasm_rt_funcref_null_value;
            #else
            #define wasm_rt_funcref_null_value wasm_rt_funcref_null_value
            #endif' >>sandbox/module.h
            """)
        wrapper.chmod(0o755)

        self.build({"one.c": source()}, PATH=f"{self.directory}:{os.environ['PATH']}")

    @full_length_only
    def test_a_handler_logs_a_line_except_in_a_run_that_is_undone(self):
        """Above the quota, each command first has a run that is undone. The last command is then refused."""
        logging = source(result='lockstep_log(turn, "n is\\n%u", ((const struct one *)message)->n), 0')
        lines = b"one/1 one n=5\n! .limits quota=1\none/1 one n=6\none/2 one n=7\n"
        for name, text, *flags in (("one.c", logging), ("one.cpp", logging, "--native"), ("one.rs", LOGGING_RUST)):
            with self.subTest(name):
                self.build({name: text}, *flags)
                errors = process.run(
                    [settings.PROGRAM, "machine", "run", self.directory / "project/one.so"], stdin=lines
                )[2]
                self.assertEqual(errors, "  log: one/1: n is 5\n  log: one/1: n is 6\n")

    @full_length_only
    def test_same_sources_give_the_same_bytes_in_any_folder(self):
        two_files = {
            "one.c": "int other(void);\n" + source(result="other()"),
            "an other.c": "int other(void) { return N; }\n",
        }
        rust = {"one.rs": (settings.SOURCE / "extensions/entities/examples/languages/seat.rs").read_text()}
        builds = [(two_files, "--flags=-DN=1"), (two_files, "--flags=-DN=1", "--native"), (rust,)]
        for files, *words in builds:
            first, second = (
                json.loads(self.build(files, *words, "-o", "json", folder=folder)) for folder in ("a", "b c")
            )
            self.assertEqual(first, second)
            self.assertEqual(first["sha256"], sha256(self.directory / "a/one.so"))

    @full_length_only
    def test_mistakes_are_named_and_leave_the_old_file(self):
        self.assertRegex(self.build({"one.c": BANK.read_text()}), "built one.so: bank .*, native")
        before = sha256(self.directory / "project/one.so")
        for name, text, code, expected in [
            ("one.c", source(result="time(NULL)"), 2, "needs the operating system (clock_time_get)"),
            ("one.c", source(result='!fopen("x", "r")'), 2, "path_open"),
            ("one.c", source(result='puts("x")'), 2, "fd_write"),
            ("one.c", source(result="__TIME__[0]"), 1, "not reproducible"),
            ("one.c", source(next_phase="1"), 2, "one.so: type one: rule 1: it names an unknown phase"),
            (
                "one.c",
                source() + "__attribute__((constructor)) void early(void) { for (;;); }",
                2,
                "cannot start: more than",
            ),
            ("one.c", "/* no LOCKSTEP_ENTITIES */", 2, "add --native"),
            ("one.c", "int one;", 2, "one.so: it exports no table"),
            (
                "one.c",
                f'#include "{settings.SOURCE}/extensions/entities/examples/shop/order.c"',
                2,
                "LOCKSTEP_ENTITIES is in an included file",
            ),
            ("one.rs", "", 2, "name its Cargo.toml"),
            ("one.zig", "", 2, "one.zig is not a source file"),
        ]:
            self.assertIn(expected, self.build({name: text}, code=code))
        vector = source(result="(*(volatile __attribute__((vector_size(16))) int *)record)[turn->phase]")
        self.assertIn(
            "an instruction that the sandbox cannot check", self.build({"one.c": vector}, "--flags=-msimd128", code=2)
        )
        self.assertIn("there is no file two.c", self.build({}, "two.c", code=2))
        self.assertIn("ends in .so", self.build({}, "one.c", "--out", "one.c", code=2))
        self.assertEqual(sha256(self.directory / "project/one.so"), before)

    def test_missing_tools_are_named_with_the_command_that_installs_them(self):
        (self.directory / "grep").symlink_to(shutil.which("grep"))
        for tool, packages in [("cc", "clang lld wabt wasi-libc libclang-rt-dev-wasm32"), ("clang", "lld wabt")]:
            (self.directory / tool).symlink_to(shutil.which(tool))
            self.assertIn(
                f"sudo apt install {packages}\n", self.build({"one.c": source()}, code=2, PATH=str(self.directory))
            )

    def test_faults_end_no_process_and_leave_the_replicas_equal(self):  # Y15
        self.nodes = self.cluster(machine="./vandal.so")
        self.build(
            {},
            settings.SOURCE / "extensions/entities/tests/unit/sandbox/vandal.c",
            "--out",
            self.nodes.directory / "vandal.so",
        )
        self.nodes.start()
        self.wait_level()
        before = [machines_of(node) for node in self.nodes.nodes]
        for act in ("write", "loop", "recurse", "abort", "static", "allocate"):
            self.assertIn("1002", self.lockstep("propose", f'vandal/1 act {{"as":"{act}","n":99999999}}', code=5))
            self.lockstep("propose", 'vandal/1 act {"as":"spy"}')
        self.assertIn('{"turns":6}', self.lockstep("query", "vandal/1"))
        self.wait_level()
        self.assertEqual([machines_of(node) for node in self.nodes.nodes], before)


if __name__ == "__main__":
    main()
