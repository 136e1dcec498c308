# SPDX-License-Identifier: Apache-2.0
"""Managed machines in other languages: the banks of examples/bank, the crate in sdk/rust/, and what the kit makes of a
runtime."""

import json
import os
import pathlib
import re
import subprocess
import tempfile

import grpc

from harness import process, settings
from harness.case import full_length_only, main
from test_calls import SUPPORT, Counter, Note
from test_machine import BANK, MachineCase, build, is_bad, metric_lines
from test_readers import reader_page_faults

CRATE, INCLUDE, LANGUAGES = (settings.SOURCE / name for name in ("sdk/rust", "sdk/include", "tests/system/languages"))
# Debian's compilers come before those of rustup.
COMPILERS = {
    "PATH": f"/usr/bin:{settings.BUILD}:{os.environ['PATH']}",
    "PKG_CONFIG_PATH": f"{settings.BUILD}/meson-uninstalled",
    "LOCKSTEP_LIBDIR": f"{settings.BUILD}/sdk",
}
SERVICE_IN_CPP = """#include <lockstep/entity.h>
#include <lockstep/service.h>
#include <lockstep/wire.h>
static int get(lockstep_state *state, lockstep_bytes request) { return lockstep_wait(state, request, request); }
static const lockstep_method methods[] = {{.path = "/a.A/Get", .kind = LOCKSTEP_METHOD_QUERY, .handler = get}};
static const unsigned char descriptors[] = {200};
static const lockstep_service service = LOCKSTEP_SERVICE(methods, descriptors);
static int done(lockstep_state *state, const struct lockstep_job *job, lockstep_bytes answer)
{ return !*lockstep_job(state, job->queue, answer); }
LOCKSTEP_MANAGED("a", "1", .on_answer = done, .service = &service);
"""


class LanguageCase(MachineCase):
    """The tests of a class share a folder with their machines."""

    maxDiff = None

    @classmethod
    def setUpClass(cls):
        settings.TEMPORARY.mkdir(parents=True, exist_ok=True)
        cls.folder = pathlib.Path(
            cls.enterClassContext(tempfile.TemporaryDirectory(prefix="languages-", dir=settings.TEMPORARY))
        )

    @classmethod
    def shell(cls, line, code=0, source=""):
        """Run a compiler, which must not warn. Returns its output."""
        done = subprocess.run(
            line,
            shell=True,
            cwd=cls.folder,
            input=source,
            text=True,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env={**COMPILERS, "HOME": str(cls.folder)},
            check=False,
        )
        assert done.returncode == code and (code != 0 or "warning" not in done.stdout), f"{line}\n{done.stdout}"
        return done.stdout

    def machine(self, words, lines="", code=0):
        found, out, errors = process.run(
            [settings.PROGRAM, "machine", *words.split()],
            settings.timeout(60),
            directory=self.folder,
            stdin=lines.encode(),
        )
        self.assertEqual(found, code, f"{words}\n{out}{errors}")
        return out

    def diagnostics(self, file, code=0):
        return {
            found["name"]: found["level"]
            for found in json.loads(self.machine(f"check {file} -o json", code=code))["diagnostics"]
        }

    def converse(self, file, script):
        out = self.machine(f"run {file}", "".join(f"{line}\n" for line, _ in script))
        self.assertEqual(" ".join(out.split()), " ".join(f"> {line} {answer}" for line, answer in script))

    def failure(self, file, lines):
        return json.loads(self.machine(f"test {file} - --skip symbols --rounds 1 --seed 1 -o json", lines, 1))[
            "failure"
        ]

    def start(self, file, **options):
        self.directory = tempfile.mkdtemp(dir=self.directory)
        self.nodes = self.cluster(nodes=1, machine=str(self.folder / file), **options)
        return self.nodes.start().settled()


class Banks(LanguageCase):
    FILES = ("bank.so", "bank-rust.so", "bank-cpp.so")
    CONVERSATION = [
        b"open alice",
        b"open alice",
        b"deposit alice 100",
        b"transfer alice bob 30",
        b"open bob",
        b"transfer alice bob 30",
        b"transfer bob alice 31",
        b"transfer bob bob 30",
        b"transfer bob bob 31",
        b"transfer carol bob 1",
        b"transfer alice carol 71",
        b"balance alice",
        b"balance carol",
        b" \tdeposit\nbob\v\f007\r",
        b"open \xff\xc2\xa0%s",
        b"deposit \xff\xc2\xa0%s 1000000000000",
        b"open " + b"x" * 31,
        b"open " + b"x" * 32,
        b"balance " + b"x" * 119,
        b"balance " + b"x" * 120,
        b"open " + b"x" * 5000,
        b"open a\0b",
        b"balance alice\0",
        b"",
        b" ",
        b"open",
        b"open a b",
        b"OPEN a",
        b"overdrafts",
        b"transfer alice bob 1 2",
        *(
            verb + amount
            for verb in (b"deposit alice ", b"transfer carol bob ")
            for amount in (
                b"0",
                b"-5",
                b"+5",
                b"-",
                b"5x",
                b"0x5",
                b"1e3",
                b"\xff",
                b"1000000000001",
                b"0" * 90 + b"1",
                b"%d" % -(2**63),
                b"%d" % (2**64 + 1),
            )
        ),
    ]

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        readme = (BANK.parent / "README.md").read_text()
        cls.shell(f"cd {settings.SOURCE} && " + re.search(r"^cp -r examples/.*", readme, re.MULTILINE)[0])
        cls.folder /= "bank"
        for line in re.findall(r"^(?:cc|lockstep machine build|cargo) .*", readme, re.MULTILINE):
            cls.shell(line)

    def test_the_header_and_the_bank_are_strict_cpp(self):
        for compiler in ("g++", "clang++"):
            self.shell(
                f"{compiler} -std=c++20 -Wall -Wextra -Wpedantic -Wconversion -I{INCLUDE} -fsyntax-only bank.cpp"
            )
            self.shell(
                f"{compiler} -std=c++20 -Wall -Wextra -Wpedantic -Wconversion "
                f"-Wshadow -I{INCLUDE} -fsyntax-only -xc++ -",
                source=SERVICE_IN_CPP,
            )

    def test_all_give_the_same_replies_and_pass_the_kit(self):
        lines = (
            "".join(f"% {line.hex(' ')}\n" for line in self.CONVERSATION) + "? balance bob\n? balance carol\n? hello\n"
        )
        expected = self.machine("run bank.so", lines)
        self.assertIn("\n1000000000000\n", expected)
        for file in self.FILES:
            with self.subTest(file):
                self.assertEqual(self.machine(f"run {file}", lines), expected)
                self.assertEqual(self.diagnostics(file), {"rust": "note"} if "rust" in file else {})
                self.machine(f"test {file} - --from bank.so --rounds 1", lines)

    def test_a_node_goes_from_c_to_rust_to_cpp_unless_an_account_is_overdrawn(self):
        build(BANK, self.folder / "second.so", "-DBANK_VERSION=2")
        node = self.start("bank.so")
        node.write(b"open alice")
        node.write(b"open bob")
        for file, balance in (("bank-rust.so", b"1"), ("bank-cpp.so", b"2"), ("second.so", b"3")):
            self.assertEqual(node.write(b"deposit bob 1").reply, balance)
            self.lockstep("machine", "upgrade", self.folder / file)
        self.assertEqual(node.write(b"transfer bob alice 4").reply, b"-1")
        for file in self.FILES[1:]:
            self.assertIn("an account is overdrawn", self.lockstep("machine", "upgrade", self.folder / file, code=5))

    def test_the_conversation_leaves_the_same_hash(self):
        hashes = set()
        for file in self.FILES:
            node = self.start(file)
            for line in filter(None, self.CONVERSATION):
                node.write(line)
            hashes.add(self.nodes.wait_hashes()[0].state_hash)
            self.nodes.close()
        self.assertEqual(len(hashes), 1)


class Crate(LanguageCase):
    RUSTC = "rustc --edition 2021 --crate-type cdylib --extern lockstep_state=liblockstep_state.rlib"

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.shell(
            f"rustc --edition 2021 --crate-type rlib --crate-name lockstep_state -L {settings.BUILD}/sdk {CRATE}/lib.rs"
        )
        cls.shell(f"VERSION=1 {cls.RUSTC} -C strip=symbols {LANGUAGES}/exercise.rs -o exercise.so")
        cls.shell(f"VERSION=2 {cls.RUSTC} -C strip=debuginfo --cfg careless {LANGUAGES}/exercise.rs -o careless.so")
        cls.shell(
            f"DESCRIPTORS={SUPPORT}/service_machine.pb {cls.RUSTC} -C "
            f"strip=debuginfo {LANGUAGES}/counter.rs -o counter.so"
        )

    def test_the_structs_and_numbers_are_those_of_the_header(self):
        ffi = (CRATE / "ffi.rs").read_text()
        facts = [(name, name) for name in re.findall(r"pub const (\w+)", ffi)]  # in C, in Rust
        statuses = re.findall(r"pub const (\w+): u16 = (\d+)", (CRATE / "service.rs").read_text())
        declared = re.findall(r"LOCKSTEP_GRPC_\w+ =", (INCLUDE / "lockstep/service.h").read_text())
        self.assertEqual(len(statuses), len(declared))
        facts += [(f"LOCKSTEP_GRPC_{name}", number) for name, number in statuses]
        for name, body in re.findall(r"pub struct (\w+) \{(.*?)\n\}", ffi, re.DOTALL):
            facts.append((f"sizeof(struct {name})", f"std::mem::size_of::<{name}>()"))
            for member in re.findall(r"pub ([\w#]+):", body):
                in_c = member.removeprefix("r#")
                place = f"place(|s: *const {name}| unsafe {{ std::ptr::addr_of!((*s).{member}) }})"
                facts += [
                    (f"offsetof(struct {name}, {in_c})", f"{place}.0"),
                    (f"sizeof(((struct {name} *)0)->{in_c})", f"{place}.1"),
                ]
        self.assertGreater(len(facts), 100)
        program = (
            ffi
            + """fn place<S, M>(member: fn(*const S) -> *const M) -> (usize, usize) {
            let whole = std::mem::MaybeUninit::<S>::uninit();
            (member(whole.as_ptr()) as usize - whole.as_ptr() as usize, std::mem::size_of::<M>())
        }
        fn main() {"""
            + "".join(f'println!("_Static_assert({c} == {{}}, \\"\\");", {rust} as i64);' for c, rust in facts)
            + "}"
        )
        self.shell(
            f"rustc --edition 2021 - -o facts && ./facts | cc -I{INCLUDE} "
            "-include lockstep/table.h -fsyntax-only -xc -",
            source=program,
        )

    def test_the_example_compiles_but_no_query_that_writes_and_no_bytes_that_outlive_their_call(self):
        example = re.sub(r"(?m)^//! ?", "", (CRATE / "lib.rs").read_text().split("```")[1])
        check = f"{self.RUSTC} --emit metadata -"
        self.shell(check, source=example)
        for right, wrong, error in (
            ("view.reply(", 'view.put(name, ""); view.reply(', "no method named `put`"),
            ("query: owner", "query: claim", "mismatched types"),
            (
                "query: owner",
                'service: lockstep_state::Service { descriptors: b"", methods: '
                '&[lockstep_state::Method::query("", claim)] }',
                "mismatched types",
            ),
            ("state: &State", "state: &'static State", "mismatched types"),
            (
                "Ok(())",
                "let _kept: Option<&'static [u8]> = state.get(name); Ok(())",
                "lifetime may not live long enough",
            ),
            (
                "Ok(())",
                "let mut pairs = state.pairs().prefix(&name.to_vec()); pairs.next(); Ok(())",
                "dropped while borrowed",
            ),
            ("Ok(())", "std::thread::scope(|s| { s.spawn(|| state.delete(name)); }); Ok(())", "between threads"),
        ):
            self.assertIn(error, self.shell(check, 1, example.replace(right, wrong)))

    def test_the_map_ranges_events_and_refusals(self):
        script = [
            ("put a/1 x", "ok"),
            ("put a/2", "ok"),
            ("put b y", "ok"),
            ("put c z", "ok"),
            ("put d w", "ok"),
            ("delete d", "true"),
            ("delete d", "false"),
            ("? range a/2 c", "a/2=;b=y;"),
            ("? back a/2", "c=z;b=y;"),
            ("? ends", "a/1=x;c=z;2 between;b=y;a/2=;"),
            ("move a/ z", "ok * a/1 x * a/2"),
            ("refuse 999", "refused (code 999): with 999"),
            ("? all", "b=y;c=z;za/1=x;za/2=;"),
            ("@ada stamp", "ada 1735689600000000000 true"),
        ]
        self.converse("exercise.so", script)

    def test_init_timers_jobs_and_the_usage(self):
        self.converse(
            "exercise.so",
            [
                ("? usage", "Usage { bytes: 157, quota_bytes: 2147483648 }"),
                ("cancel never", "true"),
                ("cancel never", "false"),
                ("alarm a x", "ok"),
                ("? left a", "Some(1000000000)"),
                ("? left b", "None"),
                ("+ 1h", "tick at 1s * a x"),
            ],
        )
        out = self.machine(
            "run exercise.so",
            "job mail hi\n.work mail sent\n! .configure mail attempts=1\njob mail ho\n.fail mail full\n",
        )
        self.assertRegex(
            out,
            r"(?s)> job mail hi\n(\S+)\n.*\* mail/\1  hi sent\n.*> job mail ho\n(\S+)\n.*\* mail/\2  ho failed: full\n",
        )

    def test_the_plugin_and_a_call_raise_the_budget(self):
        out = self.machine("run exercise.so", "exceed 0\nexceed 130000\n")
        self.assertEqual(re.findall(r"its budget of (\d+)", out), ["120000", "130000"])

    def test_the_kit_checks_the_invariant(self):
        self.assertIn("a key is broken", self.failure("exercise.so", "put broken")["text"])

    def test_the_kit_calls_the_prefetch_hint(self):
        self.assertIn("prefetch() ended with signal 6", self.failure("exercise.so", "put crash-in-prefetch")["text"])

    def test_the_kit_runs_and_tests_a_service(self):
        script = [
            ("Get {}", "refused (NOT_FOUND): there is no text"),
            ('Add {"text":"a"}', '{"text":"a"} * text'),
            ("Add {}", "refused (INVALID_ARGUMENT): a note needs a text"),
            ("Follow {}", '{} {"text":"a"} the stream would wait for an event with the prefix "text"'),
        ]
        self.converse("counter.so", script)
        self.assertNotIn("wait", self.machine("run counter.so", 'Talk {"text":"xy"}\n'))
        self.assertEqual(self.diagnostics("counter.so"), {"rust": "note", "stream": "warning"})
        self.machine("test counter.so - --rounds 1", "".join(f"{line}\n" for line, _ in script))

    def test_each_method_has_its_kind(self):
        source = """int main(void) {
            struct lockstep_machine table = {.size = sizeof table};
            lockstep_machine.load(lockstep_machine.definition, &table, NULL, 0);
            for (uint32_t i = 0; i < table.service->method_count; i++)
                printf("%u", table.service->methods[i].kind); }"""
        self.assertEqual(
            self.shell(
                f"cc -I{INCLUDE} -include stdio.h -include lockstep/service.h -xc - -xnone counter.so "
                "-o kinds && LD_LIBRARY_PATH=. ./kinds",
                source=source,
            ),
            "1542322112",
        )

    def test_a_node_serves_each_kind_of_method_by_grpc_and_as_json(self):
        node = self.start("counter.so")
        counter = Counter(self, node)
        texts = counter.follow(0)
        self.assertEqual(next(texts), Note())
        self.assertEqual([counter.call("Add", "a").text, next(texts).text], ["a", "a"])
        self.assertEqual(
            self.shell(f"""curl -sS {node.client_endpoint}/v1/add -d '{{"text":"b"}}'""").strip(), '{"text":"ab"}'
        )
        self.assertEqual(next(texts).text, "ab")
        self.assertEqual([note.text for note in counter.talk("AddEach", [Note(text="c")] * 2)], ["abc", "abcc"])
        self.assertEqual([note.text for note in counter.talk("Talk", [Note(text="xyz")])], ["x", "y", "z"])
        with self.assertRaisesRegex(grpc.RpcError, "the handler has failed"):
            counter.call("Get", "panic")
        self.assertEqual([counter.call(name).text for name in ("Get", "Node")], ["abcc", "1"])
        self.assertEqual(
            [counter.upload(name, [Note(text="d"), Note(text="e")]).text for name in ("AddAll", "Count")],
            ["abccde", "de"],
        )

    def test_a_panic_is_a_fault_with_its_message(self):
        for line, message in (
            ("panic", "panic: on purpose"),
            ("panic long", "panic: long long"),
            ("panic twice", "a handler fails: panic ("),
            ("refuse 0", "must be 1 to 999, but is 0"),
            ("alarm panic x\n+ 1s", "panic: in a timer"),
        ):
            failure = self.failure("exercise.so", line)
            self.assertEqual(failure["probe"], "faults")
            self.assertIn(message, failure["text"])

    def test_a_crash_has_a_backtrace_without_the_frames_of_std_and_of_the_crate(self):
        (self.folder / "aborts.rs").write_text("""
            fn apply(_: &lockstep_state::State, _: &[u8]) -> lockstep_state::Result { std::process::abort() }
            lockstep_state::machine! { name: "aborts", version: "1", apply: apply }""")
        self.shell(f"{self.RUSTC} -g aborts.rs -o aborts.so")
        frames = self.failure("aborts.so", "now")["backtrace"]
        self.assertEqual([(frame["function"], frame["line"]) for frame in frames], [("aborts::apply", 2)])

    def test_a_node_shows_logs_metrics_and_panics_and_converts(self):
        node = self.start("exercise.so")
        position = node.write(b"report").position
        self.wait(lambda: f'lockstep_app_position{{type="rust"}} {position}' in metric_lines(node))
        self.wait(lambda: "machine: a zero?in a line" in node.output.read_text())
        self.assertNotIn("on purpose", str(self.json("propose", "panic", code=5)))
        self.wait(lambda: re.search(r"panic: on purpose \(.*exercise\.rs:\d+\)", node.output.read_text()))
        self.lockstep("machine", "upgrade", self.folder / "careless.so", "--confirm", self.nodes.name)
        self.assertEqual(node.read(b"all").reply, b"from=1;")

    def test_a_long_loop_over_pairs_runs_in_a_reader(self):  # H9
        node = self.start("exercise.so")
        self.lockstep("propose", "-", stdin="".join(f"put {number} x\n" for number in range(100)).encode())
        self.assertEqual(node.read(b"slow").reply, b"100")
        self.assertGreater(reader_page_faults(node), 0)

    def test_a_prefix_is_described_as_a_table(self):
        node = self.start("exercise.so")
        for key in ("s/", "s/a", "s/b", "s/c", "t"):
            node.write(f"put {key} xy".encode())

        for query, ids in {
            "": "abc",
            "after=a": "bc",
            "reverse=1": "cba",
            "after=c&reverse=1": "ba",
            "id=b": "b",
        }.items():
            page = json.loads(node.get(f"/v1/state/rows?table=sizes&{query}")[1])
            self.assertEqual(page["rows"], [{"id": letter, "row": {"size": 2}} for letter in ids])

    def test_an_upgrade_asks_the_new_version_about_pending_work(self):
        for command, work in (
            (b"someday retired", "the pending timer retired"),
            (b"job faxes one", "the open jobs of the queue faxes"),
            (b"job mails one", "the answers of the queue mails"),
        ):
            self.start("exercise.so").write(command)
            upgrade = ("machine", "upgrade", self.folder / "careless.so", "--confirm", self.nodes.name)
            self.assertIn(work, self.lockstep(*upgrade, code=5))
            self.nodes.close()

    def test_a_lack_of_memory_neither_refuses_nor_skips_the_command(self):  # X11
        node = self.start("exercise.so", sections={"runner": {"memory": "64MiB"}, "storage": {"memtable": "1GiB"}})
        self.lockstep("state", "quota", "60MiB")
        for key in range(52):  # with a small state, the command would count as one that allocates without end
            node.write(b"put %d %s" % (key, b"x" * 1000000))
        self.background(self.command("propose", "hold 100", "--no-session"), stderr=subprocess.DEVNULL)
        self.wait(lambda: is_bad(node, "memory"))
        self.assertIn("Raise runner.memory, which is 64", self.lockstep("status"))
        self.nodes.stop()
        node.environment.update(LOCKSTEP_RUNNER_MEMORY="256MiB")
        self.assertEqual(self.nodes.start().settled().read(b"range held i").reply, b"held=true;")

    def test_the_standard_library_passes_the_check_but_a_hash_map_and_static_variables_do_not(self):
        self.assertEqual(self.diagnostics("exercise.so"), {"rust": "note"})
        self.assertEqual(self.diagnostics("careless.so", 1), {"rust": "note", "random": "error", "statics": "warning"})

    def test_the_probes_find_a_coarse_clock_and_the_order_of_a_hash_map(self):
        for file, line in (("exercise.so", "year"), ("careless.so", "shuffle")):
            self.assertEqual(self.failure(file, line)["condition"], "in a second process")


class Go(LanguageCase):
    def test_the_mark_of_the_runtime_excuses_only_the_symbols_of_the_runtime(self):
        # This file in C stands in for Go, which only the full length has.
        source = """#include <pthread.h>
            #include <stdlib.h>
            #include <time.h>
            const char mark[] = MARK;
            int language_work(void) { return (long)pthread_create + (long)nanosleep + (long)rand; }"""
        for mark, found in (("\\xff Go buildinf:", {"go", "random"}), ("Go", {"clock", "random", "threads"})):
            self.shell(
                f"""cc -shared -Wl,-Bsymbolic -fPIC -I{settings.SOURCE} -I{INCLUDE} """
                f"""-DMARK='"{mark}"' {LANGUAGES}/shell.c -xc - -o shell.so""",
                source=source,
            )
            self.assertEqual(set(self.diagnostics("shell.so", 1)), found)

    @full_length_only
    def test_a_real_machine_passes_unless_it_depends_on_the_order_of_a_map(self):
        (self.folder / "order.go").write_text(
            """package main
            import "C"
            //export language_work
            func language_work() C.int {
                for key := range map[C.int]int{1: 1, 2: 2, 3: 3, 4: 4} { return key }; return 0 }
            func main() {}""".replace("    ", "")
        )
        self.shell(f"cc -c -fPIC -I{settings.SOURCE} -I{INCLUDE} {LANGUAGES}/shell.c")
        for source in (LANGUAGES / "work.go", self.folder / "order.go"):
            self.shell(
                f"go build -buildmode=c-shared -ldflags -extldflags={self.folder}/shell.o -o {source.stem}.so {source}"
            )
        self.assertEqual(self.diagnostics("work.so"), {"go": "note"})
        self.machine("test work.so - --rounds 2 --length 20", "work\n")
        self.assertEqual(self.failure("order.so", "work\n" * 50)["probe"], "processes")


if __name__ == "__main__":
    main()
