# SPDX-License-Identifier: Apache-2.0
"""Machines in TypeScript: the engine, the build's refusals, the library, and the clients.

The machines are in typescript/.
"""

import json
import pathlib
import re
import shutil
import urllib.request
import uuid

from harness import process, settings, typescript
from harness.case import Case, full_length_only, main
from harness.cluster import until
from test_readers import reader_page_faults

HEAD = "import { command, table, timer } from 'lockstep-machine';\n"
COMMAND = "export const nothing = command(() => {});\n"


class Project(Case):
    """The test's folder is a project."""

    def setUp(self):
        super().setUp()
        shutil.copytree(
            settings.SOURCE / "extensions/typescript/tests/system/typescript", self.directory, dirs_exist_ok=True
        )
        typescript.npm_install(self.directory)

    def run_here(self, *command, stdin="", **environment):
        code, out, errors = process.run(
            command, settings.timeout(120), environment, self.directory, stdin=stdin.encode()
        )
        return code, out + errors

    def succeed(self, *command, **options):
        code, out = self.run_here(*command, **options)
        self.assertEqual(code, 0, out)
        return out

    def machine(self, *words, **options):
        return self.succeed(settings.PROGRAM, "machine", *words, **options)

    def build(self, name, text=None, out=None):
        if text is not None:
            pathlib.Path(self.directory, f"{name}.ts").write_text(text)
        self.machine("build", f"{name}.ts", "--out", out or f"{name}.so")
        return pathlib.Path(self.directory, out or f"{name}.so")


class Engine(Project):
    def replies(self, file, *lines):
        return re.findall(
            r"(?m)^> .*\n(.*)",
            self.machine("run", file, "--call-timeout", "60s", stdin="".join(f"{line}\n" for line in lines)),
        )

    def test_each_mistake_costs_one_command_and_nothing_comes_from_the_host(self):
        file = self.build("vandal")
        out = self.machine("run", file, "vandal.txt", "--call-timeout", "60s")
        self.assertIn("log:     at vandal.ts:43", out)
        self.assertIn("log: a scan of notes has skipped a row", out)
        self.assertRegex(self.machine("check", file), r"\Avandal \S+, managed machine: 0 errors\n\Z")
        self.assertNotRegex(self.succeed("nm", "--undefined-only", file), r"\b(sin|pow|exp|gettimeofday|localtime_r)\b")

    def test_random_numbers_throw_at_the_top_level_but_work_in_a_schema_and_in_a_required_package(self):
        pathlib.Path(self.directory, "eager.js").write_text("export const id = Math.random() && crypto.randomUUID();")
        source = """import * as z from 'zod';
            import BigNumber from 'bignumber.js';
            import uid from 'core-js-pure/internals/uid';
            const calls = [() => crypto.randomUUID(), () => crypto.getRandomValues(new Uint8Array(1)), Math.random];
            const errors = calls.map((call) => {
              try { return call(); } catch (error) { return String(error); }
            });
            export const top = command(() => errors);
            export const filled = command(z.object({ id: z.string().default(() => crypto.randomUUID()) }), (a) => a.id);
            export const imported = command(() => uid('a') && BigNumber.random(20).toFixed());
            export const required = command(() => require('./eager.js').id);"""

        lines = ["top", "imported", "imported", *["filled {}", "required"] * 2]
        top, first, second, *ids = self.replies(self.build("ids", HEAD + source), *lines)
        self.assertNotEqual(float(json.loads(first)), float(json.loads(second)))
        self.assertIn("TypeError: Math.random() works only in a handler", top)
        self.assertEqual(top.count("TypeError: crypto works only in a handler"), 2)
        self.assertEqual(len({uuid.UUID(json.loads(text)) for text in ids}), 4)

    def test_an_argument_arrives_as_it_was_written_or_is_rejected(self):
        intact = {
            "[9007199254740991,1000000000000000000,0.1]": "[9007199254740991,1000000000000000000,0.1]",
            "[6.02214076e23,-1.0000000000000001e+300]": "[6.02214076e+23,-1e+300]",
            '{"$date":"2024-02-29T00:00:00.000Z"}': '{"$date":"2024-02-29T00:00:00.000Z"}',
            '{"$date":"2030-01-31 23:30-05:00"}': '{"$date":"2030-02-01T04:30:00.000Z"}',
            '{"toString":1,"a":{"a":2}}': '{"toString":1,"a":{"a":2}}',
        }
        rounded = ["1234567890123456789", "-1234567890123456800", "9007199254740993", "9007199254740993.0", "1e999"]
        dates = ["order 7", "1/2/2030", "2030-02-29T00:00:00.000Z", "2030-04-31"]
        rejected = {
            **{f"echo [{number}]": f"{number} would be rounded" for number in rounded},
            **{f'echo {{"$date":"{date}"}}': "is not a valid $date" for date in dates},
            '{"echo":1,"echo":2}': "the field echo is given twice",
            "% " + b'echo "Zo\xeb"'.hex(" "): "the text is not UTF-8",
        }

        replies = self.replies(self.build("vandal"), *(f"echo {text}" for text in intact), *rejected)
        self.assertEqual(replies[: len(intact)], list(intact.values()))
        for reply, words in zip(replies[len(intact) :], rejected.values(), strict=True):
            self.assertIn(words, reply)

    def test_the_patches_correct_the_answers_of_quickjs(self):
        self.assertEqual(self.replies(self.build("patched"), "wrong"), ["[]"])

    def test_a_date_in_any_format_is_read_as_in_node(self):
        parts = [
            "|||Mon, |x|-|+",
            "2030-01-07|2030-01-07|2030-1-7|2030-02|1/7/30|13.1.2030|7 Jan 49|March 31, 1950|0001-02-30|275760-09-13|",
            " | |T|t|, |\u202f|-|",
            "09:00|09:00:59|9:5|12:30:00.1234|24:00|23:59:60|9::|9|09:00:00,5|",
            "||| | PM|am",
            "||Z|-05:00|+0530|-05|+5|+24:00| GMT+0100 (a (b))| EST|UTC-3:30| CET| 2031|)",
        ]
        texts = json.dumps(["".join(self.random.choice(part.split("|")) for part in parts) for _ in range(10_000)])
        script = "JSON.stringify(JSON.parse(fs.readFileSync(0)).map((text) => String(Date.parse(text))))"
        in_node = self.succeed("node", "--print", script, stdin=texts, TZ="UTC")

        (in_engine,) = self.replies(self.build("patched"), f"? dates {texts}")
        for text, found, expected in zip(*map(json.loads, (texts, in_engine, in_node)), strict=True):
            self.assertEqual(found, expected, text)

    def test_no_variable_outlives_a_call_in_any_round_of_protected_pages(self):
        self.assertEqual(
            set(self.replies(self.build("vandal"), *["? peek"] * 1030, *["variable"] * 1030)), {"1", "[1,1]"}
        )

    def test_every_range_of_every_index_is_that_of_a_sorted_array(self):
        seeds = [self.seed() >> 2 for _ in range(settings.by_length(3, 10, 300))]
        lines = [f'{name} {{"seed":{seed}}}\n' for seed in seeds for name in ("compare", "scanAndWrite")]
        out = self.machine("run", self.build("model"), "--call-timeout", "60s", stdin="".join(lines))
        self.assertEqual(out.count('"equal"\n'), len(lines), out)

    def test_a_rebuilt_plugin_writes_and_reads_the_same_bytes_as_release_0_3(self):
        self.machine("run", self.build("stored"), "stored.txt", "--call-timeout", "60s")

    def test_unit_tests_run_in_the_engine_which_agrees_with_v8(self):
        self.succeed(
            *("node", "--import", "tsx", "--import", "lockstep-machine/register", "engine.test.ts"),
            LOCKSTEP=str(settings.PROGRAM),
            LOCKSTEP_SEED=str(settings.SEED),
            ROUNDS=str(settings.by_length(50, 100, 3000)),
        )

    def test_machine_test_finds_an_exception_of_a_command_or_a_timer(self):
        file = self.build("vandal")
        for lines in ("variable\nexception\nrandom\n", 'roll ["bad"]\n+ 1s\n'):
            pathlib.Path(self.directory, "lines.txt").write_text(lines)
            code, out = self.run_here(settings.PROGRAM, "machine", "test", file, "lines.txt")
            self.assertEqual(code, 1, out)
            self.assertRegex(out, r"(?s)FAILED  faults.*a handler fails: TypeError.*vandal\.ts:14")


class Builds(Project):
    @full_length_only
    def test_what_cannot_run_in_a_node_is_refused_with_a_sentence(self):
        for text, sentence in [
            ("export const wait = command(async () => {});", r"a handler cannot be async.*\n.* at wrong\.ts:2"),
            (f"{COMMAND}export const ring = timer(async () => {{}});", "a handler cannot be async"),
            (f"{COMMAND}export const migrations = {{ async 2() {{}} }};", "a handler cannot be async"),
            (
                "import { readFileSync } from 'node:fs';\nexport const read = command(() => readFileSync('x'));",
                r"wrong\.ts:2 imports Node's module node:fs",
            ),
            (
                "import pg from 'pg';\nexport const connect = command(() => pg);",
                r"node_modules/pg\S+ imports Node's module",
            ),
            (f"{COMMAND}export const rows = table();\nrows.migrate((row) => row);", "a migration has no number"),
            (f"{COMMAND}await 1;", "Top-level await"),
            (
                f"{COMMAND}export const rows = table();\nrows.get(1);",
                r"only a handler can use a table\n.* at wrong\.ts:4",
            ),
            (f"{COMMAND}for (;;);", "too many steps"),
            ("const forgotten = command(() => {});", "the machine has no command"),
            ("export const = 1;", r"wrong\.ts:2"),
        ]:
            pathlib.Path(self.directory, "wrong.ts").write_text(HEAD + text)
            code, out = self.run_here(settings.PROGRAM, "machine", "build", "wrong.ts")
            self.assertRegex(out, sentence)
            self.assertNotEqual(code, 0)
        self.assertEqual(list(pathlib.Path(self.directory).glob("*.so")), [])

    def test_a_build_is_reproducible(self):
        self.assertEqual(self.build("limiter").read_bytes(), self.build("limiter", out="again.so").read_bytes())

    def test_a_build_without_the_engine_says_what_is_missing(self):
        pathlib.Path(self.directory, "typescript").mkdir()
        shutil.copy(settings.SOURCE / "extensions/typescript/build.sh", pathlib.Path(self.directory, "typescript"))
        code, _ = self.run_here("sh", settings.SOURCE / "sdk/build.sh", self.directory, "auto", "", "limiter.ts")
        self.assertEqual(code, 2)
        self.assertIn("./dev build", pathlib.Path(self.directory, "why").read_text())


class Library(Project):
    @full_length_only
    def test_the_types_fit(self):
        self.succeed("node", "node_modules/typescript/bin/tsc")

    def test_the_unit_tests_pass(self):
        self.succeed(
            "node", "--import", "tsx", "--test", "library.test.ts", LOCKSTEP_SEED=str(settings.SEED), TZ="Asia/Tokyo"
        )

    def test_backfills_agree_with_a_model(self):
        rounds = str(settings.by_length(5, 15, 500))
        self.succeed("node", "--import", "tsx", "migrations.test.ts", LOCKSTEP_SEED=str(settings.SEED), ROUNDS=rounds)

    def test_projects_ask_for_the_versions_that_are_tested(self):
        tested = json.loads(pathlib.Path(self.directory, "package.json").read_text())["dependencies"]
        for folder in ("extensions/typescript/examples/rooms", "extensions/typescript/templates"):
            project = json.loads((settings.SOURCE / folder / "package.json").read_text())
            for name, version in {**project["dependencies"], **project["devDependencies"]}.items():
                self.assertTrue(version.startswith("file:") or version == tested[name], f"{folder}: {name}")


class InACluster(Project):
    def start(self, file, nodes=3):
        cluster = self.cluster(directory=f"{self.directory}/{nodes}", nodes=nodes, machine=file)
        cluster.start_steady()
        self.to = ",".join(cluster.endpoints())
        return cluster

    def lockstep(self, *words, **options):
        return self.succeed(settings.PROGRAM, *words, "--to", self.to, "--timeout", "120s", **options)

    def test_clients_are_served_and_replicas_stay_equal_through_every_mistake(self):
        file = self.build("vandal")
        self.start(file, nodes=1)
        other_random = self.lockstep("query", 'get "init"')
        cluster = self.start(file)
        self.assertNotEqual(
            self.lockstep("query", 'get "init"'), other_random, "only the secret tells the two clusters apart"
        )
        self.succeed("node", "--import", "tsx", "client.ts", LOCKSTEP_ENDPOINTS=self.to)

        leader = cluster.ready()
        with urllib.request.urlopen(
            f"http://{leader.client_endpoint}/v1/propose", json.dumps({"echo": {"a": [1]}}).encode()
        ) as response:
            self.assertEqual(json.load(response), {"a": [1]})
        self.assertEqual(self.lockstep("propose", "echo", '{"a": "b"}'), '{"a":"b"}\n')
        self.assertEqual(self.lockstep("propose", "echo", '"a"'), '"a"\n')

        # This query has few calls and jumps, but many steps (H9).
        before = reader_page_faults(leader)
        self.assertEqual(leader.read(b"longSearch").reply, b"1")
        self.assertGreater(reader_page_faults(leader), before)

        tokens = [token for query in [b"token", b"slowToken"] * 3 for token in json.loads(leader.read(query).reply)]
        self.assertEqual(len(set(tokens)), 12)

        self.assertEqual(leader.write(b"workList").reply, b"1")
        self.assertNotIn(b"a scan of", leader.output.read_bytes())

        failure = leader.read(b"leak")
        self.assertEqual(failure.code, 1002)
        self.assertRegex(failure.reply, rb"\Athe handler has failed; [^:]*\Z")
        calls = ("calls", "--to", leader.client_endpoint)
        until(lambda: re.search(r"(?s)leak.*property 'field'.*vandal\.ts:14", self.machine(*calls)), 60, "it is listed")

        mistakes = re.findall(r"export const (\w+) = vandalise", pathlib.Path(self.directory, "vandal.ts").read_text())
        randoms = set()
        for mistake in mistakes:
            leader.read(b"peek")
            self.assertEqual(leader.write(mistake.encode()).code, 1002, mistake)
            randoms.update(json.loads(leader.write(b"random").reply))
            leader.write(b"math")
        self.assertEqual(len(randoms), 4 * len(mistakes))
        follower = cluster.followers(leader)[0]
        follower.kill()
        follower.start()
        cluster.wait_equal()
        cluster.wait_hashes()
        self.assertIn(b"at inner (vandal.ts:14)", leader.output.read_bytes())
        self.assertRegex(
            self.machine("replay", "--from", self.to, "--query", 'get "math"'), r" math\n.*\n  after +\[-0\.852"
        )

    @full_length_only
    def test_a_rollback_loses_no_work_and_only_watchable_tables_are_published(self):
        first = (
            HEAD
            + """import { queue } from 'lockstep-machine';
            export const secrets = table<{ id: string }>(), paid = table<{ id: string }>().watchable();"""
            + COMMAND
        )
        second = (
            first
            + """export const refund = timer(() => {});
            export const charges = queue<string>({ onAnswer: (id) => void paid.put({ id }) });
            export const order = command(() => { secrets.put({ id: 'hash' }); charges.add('ada'); });
            export const plan = command(() => refund.set(1, Date.now() + 1e9));"""
        )
        self.start(self.build("shop", first + "export const charges = queue();"))
        self.lockstep("machine", "upgrade", self.build("shop", second, "shop2.so"))

        for command, reason in (("order", "the answers of the queue charges"), ("plan", "the pending timer refund")):
            self.lockstep("propose", command)
            code, out = self.run_here(settings.PROGRAM, "machine", "upgrade", "shop.so", "--to", self.to)
            self.assertEqual(code, 5, out)
            self.assertRegex(out, f"no handler for {reason}.*--force to turn it into dead letters")

        self.lockstep("machine", "upgrade", "shop.so", "--force")
        self.assertIn("dead letter", self.lockstep("work", "charges", "--count", "1", "--exec", "true"))
        self.lockstep("machine", "upgrade", "shop2.so")
        self.lockstep("dead-letters", "--again", "all")

        events = self.lockstep("watch", "--from", "1", "--count", "3")
        self.assertIn("paid/ada", events)
        self.assertNotIn("hash", events)

    @full_length_only
    def test_tables_are_paged_by_every_kind_of_id_and_by_their_cost(self):
        source = r"""export const mixed = table<any>(), costly = table<any>();
            const ids = ['', "'7'", '7', '7n', '8', 'a b/\0', '\ud800', 7n, 9n, -1.5, 7, 1e21];
            export const fill = command(() => {
              for (const id of ids) mixed.put({ id, wholePage: 'x'.repeat(140_000) });
            });
            export const add = command(() => {
              costly.put({ id: costly.nextId(), parts: Array(4000).fill({}) });
            });"""
        leader = self.start(self.build("ids", HEAD + source), nodes=1).ready()
        self.lockstep("propose", "-", stdin="fill\n" + "add\n" * 20)

        strings = ["''", "''7''", "'7'", "'7n'", "'8'", r'"a b/\x00"', r'"\xed\xa0\x80"']
        ids = [*strings, "7n", "9n", "-1.5", "7", "1e+21"]
        self.assertEqual(re.findall(r"mixed/(.*)  ", self.lockstep("list", "mixed")), ids)
        self.assertEqual(re.findall(r"mixed/(.*)  ", self.lockstep("list", "mixed", "--reverse")), ids[::-1])
        for typed, found in (("7", 7), ("'7'", "7"), ("8", "8"), ("9", {"$bigint": "9"}), (r"a b/\x00", "a b/\0")):
            self.assertEqual(json.loads(self.lockstep("show", f"mixed/{typed}", "-o", "json"))["row"]["id"], found)

        # All 20 rows would fit into the bytes of a page, but not into its steps.
        self.assertTrue(json.loads(leader.get("/v1/state/rows?table=costly")[1])["more"])
        self.assertIn("20 rows exported", self.lockstep("list", "costly", "--export"))

        code, out = self.run_here(settings.PROGRAM, "list", "mixed/7", "--to", self.to)
        self.assertEqual(code, 5, out)
        self.assertIn("cannot select ids by a prefix", out)

        self.assertIn("32 rows exported", self.lockstep("list", "--export", "--out", f"{self.directory}/flat"))
        with open(f"{self.directory}/flat/mixed.jsonl") as lines:
            self.assertIn(("9n", 9), [(row.get("@id"), row["id"]) for row in map(json.loads, lines)])

    def test_a_query_sees_time_pass_without_commands_in_the_kit_and_on_a_follower(self):
        query = "import { query } from 'lockstep-machine'; export const now = query(() => Date.now());"
        file = self.build("clock", HEAD + COMMAND + query)
        self.assertIn("> ? now\n1735693200000\n", self.machine("run", file, stdin="nothing\n+ 1h\n? now\n"))

        cluster = self.start(file)
        self.to = cluster.followers(cluster.ready())[0].client_endpoint
        first = int(self.lockstep("query", "now"))
        until(lambda: int(self.lockstep("query", "now")) > first, 60, "the time of a query advances")

    @full_length_only
    def test_a_migration_may_take_more_steps_and_make_more_garbage_than_a_command(self):
        first = (
            HEAD
            + """import * as v from 'valibot';
            import { query } from 'lockstep-machine';
            export const rows = table<{ id: number; half?: number }>();
            export const fill = command(() => { for (let at = 0; at < 1000; at++) rows.put({ id: rows.nextId() }); });
            export const count = query(v.number(), (half) => rows.count({ where: { half } }));"""
        )
        second = (
            first.replace("}>();", "}>().index('half');")
            + """
            export const migrations = { 2() {
              for (const row of rows.scan()) {
                const cycle: unknown[] = [new ArrayBuffer(20_000)];
                cycle.push(cycle, rows.put({ ...row, half: row.id % 2 }));
              }
            } };"""
        )
        cluster = self.start(self.build("rows", first))
        self.lockstep("propose", "-", stdin="fill\n" * 5)
        self.lockstep("machine", "upgrade", self.build("rows", second, "rows2.so"), "--confirm", cluster.name)
        self.assertEqual(self.lockstep("query", "count 1"), "2500\n")
        code, out = self.run_here(
            settings.PROGRAM, "machine", "upgrade", "rows.so", "--to", self.to, "--timeout", "120s"
        )
        self.assertEqual(code, 5, out)
        self.assertIn("undo it in a new migration 3", out)
        cluster.wait_equal()
        cluster.wait_hashes()


if __name__ == "__main__":
    main()
