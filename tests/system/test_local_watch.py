# SPDX-License-Identifier: Apache-2.0
"""`lockstep local --watch`, as a developer uses it."""

import pathlib
import re

from harness import ports, process, settings
from harness.case import Case, full_length_only, main
from harness.cluster import until
from harness.watched import Watched

SOURCE = """#include <lockstep/state.h>
#include "my parts/word.h"
static int apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    const char *text = lockstep_string(state, command);
    state->host->log(state->host->context, text);
    if (text[0] == '!') *(volatile int *)8 = 1;
    lockstep_put(state, command, command);
    return 0;
}
static int query(struct lockstep_state *state, struct lockstep_bytes text)
{
    state->host->log(state->host->context, "query");
    return lockstep_printf(state, WORD " %d", (int)lockstep_count(state, &(struct lockstep_range){0}));
}
static int convert(struct lockstep_state *state, const char *from) { return lockstep_reject(state, 1, "no way"); }
LOCKSTEP_MANAGED("words", "1", .apply = apply, .query = query, .convert = convert);
"""


class WatchCase(Case):
    def setUp(self):
        super().setUp()
        self.root = pathlib.Path(self.directory)
        self.port = ports.free_base()

    def watch(self, *words, **options):
        local = Watched(self.root, self.port, *words, **options)
        self.addCleanup(local.stop)
        return local

    def save(self, name, text):
        """Replace the file by a rename, as many editors do."""
        (self.root / name).parent.mkdir(exist_ok=True)
        (self.root / ".saving").write_text(text)
        (self.root / ".saving").rename(self.root / name)


class Watch(WatchCase):
    def save_word(self, word):
        self.save("my parts/word.h", f'#define WORD "{word}"\n')

    def test_the_output_of_the_machine_is_shown_without_watch(self):
        self.save("words.c", SOURCE)
        self.save_word("one")
        process.run([settings.PROGRAM, "machine", "build", "words.c"], settings.timeout(120), directory=self.root)

        output = self.root / "local.out"
        command = [settings.PROGRAM, "local", "--nodes", 1, "--port", self.port, "--machine", "words.so"]
        local = process.start(command, output, {}, self.root)
        self.addCleanup(local.wait, settings.timeout(30))
        self.addCleanup(local.terminate)
        until(lambda: "writable" in output.read_text(), settings.timeout(60), output.read_text)

        process.run([settings.PROGRAM, "propose", "hello", "--to", f"127.0.0.1:{self.port}", "--timeout", "30s"])
        until(lambda: re.search(r"\nlog \d+: hello\n", output.read_text()), settings.timeout(60), output.read_text)

    def test_saves_upgrade_the_cluster_and_mistakes_leave_it_running(self):
        self.save("words.c", SOURCE)
        local = self.watch("words.c")
        local.expect("failed")
        self.save_word("one")
        local.expect("writable")

        # Three replicas apply these, and replay them after the crash.
        for command in ("a", "a", "!", "b"):
            local.call("propose", command)
        local.wait(lambda: "words.c:7" in "".join(local.texts("fault")))

        for word in ("two", "one"):  # an edit, and its undoing
            self.save_word(word)
            local.expect("active")
            self.assertEqual(local.call("query", "get"), f"{word} 2")

        self.save("words.c", SOURCE.replace('"1"', '"2"'))
        local.expect("rejected")
        self.assertIn("no way", local.output.read_text())
        self.save("words.c", "mistake")
        local.expect("failed")

        self.assertEqual(local.texts("log"), ["a", "a", "!", "b", "query", "query"])
        for part in ("failed at command", "words.c:7"):
            self.assertEqual("".join(local.texts("fault")).count(part), 1, local.texts("fault"))

        local.call("propose", "c")
        local.stop()
        local = self.watch("words.c")
        local.expect("writable")
        local.expect("failed")
        self.assertEqual(local.call("query", "get"), "one 3")
        self.assertEqual(local.wait(lambda: local.texts("log")), ["query"])

    @full_length_only
    def test_a_halted_cluster_takes_the_next_save_after_a_fix_that_crashes_too(self):
        self.save("words.c", SOURCE)
        self.save_word("one")
        local = self.watch("words.c", "--nodes", 1, LOCKSTEP_RUNNER_ON_FAULT="stop")
        local.expect("writable")
        propose = [settings.PROGRAM, "propose", "!", "--to", local.endpoint, "--timeout", "5m"]
        self.addCleanup(process.end, process.start(propose, "/dev/null"))
        local.wait(lambda: local.texts("fault"))

        self.save_word("two")
        local.expect("rejected")

        self.save("words.c", SOURCE.replace("'!'", "'?'"))
        local.expect("active")
        self.assertEqual(local.call("query", "get"), "two 1")

    def test_a_client_cannot_send_escape_sequences_to_the_terminal(self):
        self.save("words.c", "#include <stdio.h>\n" + SOURCE.replace("return 0;", "fputs(text, stderr); return 0;"))
        self.save_word("one")
        local = self.watch("words.c", "--nodes", 1, form="table")
        local.wait(lambda: "Ctrl-C" in local.output.read_text())

        local.call("propose", "\x9b2J\nnow info n1 machine: \x1b[2J\nend\n")
        local.wait(lambda: "output: end" in local.output.read_text())
        self.assertNotRegex(local.output.read_text(), "[\x1b\x9b]")
        local.wait(lambda: ":   2J now" in local.output.read_text())  # as the node has written it to its log

    @full_length_only
    def test_a_save_cancels_the_build_that_it_has_outdated(self):
        self.save("words.c", SOURCE)
        self.save_word("one")
        self.save("hang", "")
        self.save("slow.sh", 'if [ -e hang ]; then touch hangs; exec sleep 1000; fi; exec "$@"')
        local = self.watch("words.c", "--nodes", 1, "--flags", "-wrapper sh,slow.sh")
        local.wait((self.root / "hangs").exists)

        (self.root / "hang").unlink()
        self.save("words.c", SOURCE.replace("WORD", '"newer"'))
        local.expect("writable")
        self.assertEqual(local.call("query", "get"), "newer 0")

    @full_length_only
    def test_a_cargo_project_is_rebuilt_when_one_of_its_modules_is_saved(self):
        example = settings.SOURCE / "examples/bank/rust"
        manifest = (example / "Cargo.toml").read_text().replace("../../..", str(settings.SOURCE))
        source = (example / "bank.rs").read_text().replace('"no such account"', "texts::MISSING")
        self.save("Cargo.toml", manifest)
        self.save("build.rs", (example / "build.rs").read_text())
        self.save("bank.rs", source + '#[path = "src/my texts/en.rs"] mod texts;')
        (self.root / "src").mkdir()
        self.save("src/my texts/en.rs", "no Rust")

        local = self.watch("Cargo.toml", "--nodes", 1)
        local.expect("failed")
        for text, outcome in ("nobody", "writable"), ("no one", "active"):
            self.save("src/my texts/en.rs", f'pub const MISSING: &str = "{text}";')
            local.expect(outcome)
            self.assertIn(text, local.call("query", "balance ann"))
        self.assertEqual(len(local.events("building")), 3)

    def test_a_plugin_is_loaded_only_when_it_is_complete(self):
        self.save("words.c", SOURCE)
        self.save_word("first")
        self.assertEqual(process.run([settings.PROGRAM, "machine", "build", "words.c"], directory=self.root)[0], 0)
        plugin = self.root / "words.so"
        content = plugin.read_bytes().replace(b"first %d", b"later %d")
        local = self.watch("words.so", "--nodes", 1)
        local.expect("writable")

        plugin.write_bytes(content[:-100])
        local.expect("failed")

        with plugin.open("wb", buffering=0) as file:  # a linker that sets the size first
            file.truncate(len(content))
            for count in range(1, 5):  # each line shows that `local` has looked again
                self.assertEqual(local.call("query", "get"), "first 0")
                local.wait(lambda count=count: len(local.texts("log")) == count)
            file.write(content)
        local.expect("active")
        self.assertEqual(local.call("query", "get"), "later 0")


if __name__ == "__main__":
    main()
