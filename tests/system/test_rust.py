# SPDX-License-Identifier: Apache-2.0
"""Cargo projects: the template of `machine new --rust`, and the crate's tables, typed handlers and test support."""

import json
import os
import pathlib
import shutil

from harness import programs, rust, settings
from harness.case import Case, full_length_only, main
from test_calls import SUPPORT

KEY_IN_C = r"""#include <lockstep/table.h>
#include <stdio.h>
int main(void)
{
    struct lockstep_key key = {0};
    lockstep_key_text(&key, (struct lockstep_bytes){"a\0\1\2", 4});
    lockstep_key_int(&key, -2);
    lockstep_key_uint(&key, UINT64_MAX);
    lockstep_key_uint(&key, 1);
    lockstep_key_int(&key, INT64_MIN);
    lockstep_key_text(&key, lockstep_text(""));
    fwrite(key.bytes, 1, key.count, stdout);
}"""
MANIFEST = """package = { name = "notes", version = "1.0.0", edition = "2021" }
lib = { path = "notes.rs", crate-type = ["cdylib"] }
dependencies = { lockstep-state = { path = "lockstep-state" } }
profile.dev.debug = 0
"""
ROWS_MANIFEST = """package = { name = "rows", version = "1.0.0", edition = "2021" }
lib = { path = "rows.rs", crate-type = ["cdylib"] }
dependencies = { lockstep-state = { path = "lockstep-state", features = ["prost"] }, prost = "*" }
profile.dev.debug = 0
"""


class CargoCase(Case):
    def setUp(self):
        super().setUp()
        self.project = pathlib.Path(self.directory)
        self.environment = {"PATH": rust.PATH, "HOME": self.directory}

    def shell(self, line, **options):
        return programs.run("bash", "-ec", line, directory=self.project, env=self.environment, **options)


class WithoutProst(CargoCase):
    """These tests have no registry, and only the crate that `machine new` writes."""

    def setUp(self):
        super().setUp()
        self.shell("lockstep machine new notes --rust && rm build.rs")
        shutil.copy(settings.SOURCE / "tests/system/languages/notes.rs", self.project)
        (self.project / "Cargo.toml").write_text(MANIFEST)
        self.environment.update(DESCRIPTORS=f"{SUPPORT}/service_machine.pb", CARGO_NET_OFFLINE="true")

    def test_the_unit_tests_of_tables_and_of_the_test_support_pass(self):
        self.shell(f"cc -I{settings.SOURCE}/sdk/include -xc - -o key && ./key >key.bin", input=KEY_IN_C)

        self.assertRegex(self.shell("cargo test"), r"ok\. 1\d passed")

        rows = self.shell("lockstep machine run target/debug/libnotes.so", input='Add {"text":"a 1"}\n? .rows note\n')
        self.assertIn('a  {"text":"a 1"}', rows)

        fault = self.shell("! lockstep machine test target/debug/libnotes.so - 2>&1", input='Add {"text":"a x"}\n')
        self.assertRegex(fault, r"(?s)the function of the index note.rank fails.*notes::Note::rank at")

        log = self.shell("lockstep machine run target/debug/libnotes.so 2>&1 || true", input='Add {"text":"a x"}\n')
        self.assertRegex(log, r"the index rank fails: panic: .*InvalidDigit.* \(notes.rs:\d+\)")

    @full_length_only
    def test_only_linking_needs_the_runtime(self):
        # Hide any installed lockstep, and the libraries that pkg-config knows.
        tools = self.project / "bin"
        tools.mkdir()
        for name in ("bash", "cargo", "rustc", "cc", "ld"):
            (tools / name).symlink_to(f"/usr/bin/{name}")
        self.environment["PATH"] = str(tools)

        self.shell("cargo check --all-targets")
        self.assertIn("linking needs liblockstep-machine.a; install", self.shell("! cargo build 2>&1"))


class Rows(CargoCase):
    """prost without its code generator, which takes much longer to compile."""

    def test_updates_keep_unknown_fields_and_only_readable_messages_are_stored(self):
        self.environment.update(self.enterContext(rust.with_prost()))
        self.shell("lockstep machine new rows --rust && rm build.rs")
        shutil.copy(settings.SOURCE / "tests/system/rust/rows.rs", self.project)
        (self.project / "Cargo.toml").write_text(ROWS_MANIFEST)

        self.assertRegex(self.shell("cargo test"), r"ok\. 1\d passed")

        script = "store replace list 101\nstore timer list 101\nforeign false\nshift\n"
        log = self.shell("lockstep machine run $CARGO_TARGET_DIR/debug/librows.so 2>&1 || true", input=script)
        cause = r"could not be read again as rows::new::Node: it has more than 100 levels .* \(rows.rs:\d+\)"
        self.assertRegex(log, f"the row indexed/deep {cause}")
        self.assertRegex(log, f"the message {cause}")
        self.assertIn("the row node/a could not be read again as rows::Foreign: the flag is required", log)
        self.assertRegex(log, r"the row node/a has unknown fields in the list in field 4\.5 of rows::old::Node, ")
        self.assertRegex(log, r"separate update\(\) calls, or .* replace\(\) \(rows.rs:\d+\)")


class Template(CargoCase):
    def setUp(self):
        super().setUp()
        self.environment.update(self.enterContext(rust.with_prost()))
        self.shell("lockstep machine new my_shop --rust")

    def test_the_project_passes_its_tests_and_behaves_like_the_one_in_cpp(self):
        output = self.shell("make test 2>&1")
        self.assertIn("ok. 2 passed", output)
        self.assertNotIn("warning", output)
        self.shell(rust.CLIPPY)

        self.shell("mkdir c && cd c && lockstep machine new my_shop --service --cpp && make")
        self.shell("lockstep machine test my_shop.so c/my_shop.txt --from c/my_shop.so --rounds 3")

    def test_a_new_map_has_the_same_bytes_in_every_process_and_survives_a_rollback(self):
        self.shell("make && cp my_shop.so old.so")
        self.shell(r"sed -i 's/^message \(Deposit\|AccountB\).* {/&\n  map<string, int32> labels = 9;/' my_shop.proto")
        source = (self.project / "my_shop.rs").read_text()
        source = source.replace("cents: 0 }", "..Default::default() }")
        source = source.replace("Request { name, cents }).", "Request { name, cents, ..Default::default() }).")
        source = source.replace("    let sum =", "    account.labels = request.labels;\n    let sum =")
        (self.project / "my_shop.rs").write_text(source)

        labels = dict.fromkeys("abcdefgh", 1)
        deposit = json.dumps({"name": "ann", "cents": 300, "labels": labels})
        self.shell("make && lockstep machine test my_shop.so - --rounds 1", input=f"Deposit {deposit}\n")

        node = self.cluster(nodes=1, machine=str(self.project / "my_shop.so")).start().ready()
        self.environment["LOCKSTEP_ENDPOINTS"] = node.client_endpoint
        self.shell("lockstep call Deposit -", input=deposit)
        self.shell("lockstep machine upgrade old.so")
        self.shell("lockstep call Withdraw -", input='{"name":"ann","cents":300}')
        self.shell("lockstep machine upgrade my_shop.so")

        account = json.loads(self.shell("lockstep call Balance -", input='{"name":"ann"}'))
        self.assertEqual((int(account.get("cents", 0)), account["labels"]), (0, labels))

    @full_length_only
    def test_a_change_of_an_imported_file_reaches_the_plugin(self):
        imported = self.project / "event.proto"
        imported.write_text(
            'syntax = "proto3"; package events;\nimport "google/protobuf/empty.proto";\nmessage Event {}'
        )
        self.shell("""sed -i '/^package/a import "event.proto";' my_shop.proto && make""")

        imported.write_text(imported.read_text().replace("Event", "RenamedEvent"))
        self.shell("make && grep -q RenamedEvent my_shop.so")


class Files(CargoCase):
    def test_a_conflict_leaves_no_file_behind(self):
        (self.project / "channel").mkdir()

        self.assertIn("File exists", self.shell("! lockstep machine new shop --rust 2>&1"))
        self.assertIn("--rust alone", self.shell("! lockstep machine new shop --rust --cpp 2>&1"))
        self.assertEqual(os.listdir(self.project), ["channel"])


if __name__ == "__main__":
    main()
