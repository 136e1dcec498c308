# SPDX-License-Identifier: Apache-2.0
"""Selections, exports and imports of tables, with the commands and the recipe of docs/data.md.

The class DuckDb needs conda-forge, and belongs to `./dev test long tools`.
"""

import base64
import contextlib
import json
import os
import pathlib
import re
import shlex
import shutil
import signal
import sqlite3
import subprocess
import threading
import urllib.parse

from harness import conda, process, settings
from harness.case import main
from test_languages import LanguageCase
from test_machine import MachineCase, build
from test_readers import readers_of
from test_tutorial import STEP, matches

SOURCES = settings.SOURCE / "tests/system/tables"
GUIDE = (settings.SOURCE / "docs/data.md").read_text()
ORDERS = 2500  # three pages

# In the wire format: field 20; a line with its field 9; an Any of an unknown type; a Timestamp with -1 nanoseconds.
NEWER_FIELD = b"\xa2\x01\x07billing"
ODD_FIELDS = {
    "newer": NEWER_FIELD,
    "nested": b"\x2a\x02\x08\x01\x2a\x04\x08\x02\x48\x07",
    "foreign": b"\x32\x0c\x0a\x05x/y.Z\x12\x03abc",
    "early": b"\x3a\x0b\x10" + b"\xff" * 9 + b"\x01",
}


def encoded(data):
    return base64.b64encode(data).decode()


def guide_blocks(heading, language):
    section = GUIDE.partition(f"# {heading}\n")[2].partition("\n#")[0]
    return re.findall(rf"(?ms)^```{language}\n(.*?)^```", section)


class ExportCase(MachineCase):
    def shell_in_directory(self, command, programs=settings.BUILD):
        environment = {
            "PATH": f"{settings.BUILD}:{programs}:{os.environ['PATH']}",
            "LOCKSTEP_ENDPOINTS": self.node.client_endpoint,
        }
        code, out, errors = process.run(
            ["bash", "-eo", "pipefail", "-c", command], settings.timeout(120), environment, self.directory
        )
        self.assertEqual(code, 0, out + errors)
        return out + errors

    def follow(self, block, **options):
        for _, command, _, shown in STEP.findall(block.replace("\\\n", "")):
            output = self.shell_in_directory(command, **options)
            self.assertTrue(matches(shown, output), f"{command}\n{output}")

    def export(self, *words, name="tables"):
        """Returns the lines of each file."""
        directory = pathlib.Path(self.directory, name)
        self.lockstep("list", *words, "--export", "--out", directory)
        return {file.name: file.read_text().splitlines() for file in directory.iterdir()}

    def leftovers(self):
        return [path.name for path in pathlib.Path(self.directory).glob("tables*")]


class StoreCase(ExportCase, LanguageCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        for name in ("store.cpp", "store.proto"):
            shutil.copy(SOURCES / name, cls.folder)

        # Use the default compiler. The one in /usr/bin may be older.
        program = f"PATH={shlex.quote(os.environ['PATH'])} {settings.PROGRAM}"
        cls.shell(f"{program} machine build store.cpp store.proto --flags='-O0 -g0'")

    def setUp(self):
        super().setUp()
        self.nodes = self.cluster(nodes=1, machine=self.folder / "store.so")
        self.node = self.nodes.start().settled()
        self.fill(0, ORDERS)

    def call(self, method, **request):
        return json.loads(self.lockstep("call", method, json.dumps(request)))

    def fill(self, first, count):
        for start in range(first, first + count, 500):
            self.call("Fill", first=start, count=min(500, first + count - start))

    def put(self, row_id, unknown=b"", **order):
        self.call("ImportOrders", rows=[{"id": encoded(row_id), "order": order, "unknown": encoded(unknown)}])


class Store(StoreCase):
    def listed(self, *words):
        return [line.partition("  ")[0] for line in self.lockstep("list", *words).splitlines()]

    def listed_over_http(self, **parameters):
        ids, after = [], ""
        while True:
            status, body = self.node.get(f"/v1/state/rows?{urllib.parse.urlencode(parameters | {'after': after})}")
            self.assertEqual(status, 200, body)
            page = json.loads(body)
            ids += [row.get("tuple") or row["id"] for row in page["rows"]]
            if not page["more"]:
                return ids
            after = page.get("next") or page["rows"][-1]["id"]

    def test_rows_are_selected_by_a_prefix_or_an_index(self):
        self.follow(*guide_blocks("Selecting rows", "console"))

        ones = sorted(f"order/o{number}" for number in range(ORDERS) if str(number)[0] == "1")
        self.assertEqual((self.listed("order/o1"), self.listed("order/o1", "--reverse")), (ones, ones[::-1]))

        self.fill(ORDERS, 1000)
        bobs = [f"order/o{number}" for number in range(1, ORDERS + 1000, 3)]
        by_customer = ("order", "--by", "customer")
        self.assertEqual(self.listed(*by_customer, "--equal", "bob"), bobs)
        self.assertEqual(self.listed(*by_customer, "--equal", '["bob"]', "--reverse"), bobs[::-1])
        self.assertEqual(self.listed(*by_customer, "--from", '["bob",4]', "--below", '["bob", 10]'), bobs[1:3])
        self.assertEqual(self.listed(*by_customer, "--equal", '"7"', "--count", 1), ["order/o2"])
        self.assertIn("no row matches", self.lockstep("list", *by_customer, "--equal", '["zoe",7]'))
        for export in (["--export"], ["--export", "--out", f"{self.directory}/none"]):
            self.assertIn("no row matches", self.lockstep("list", *by_customer, "--equal", "zoe", *export))
        self.assertEqual(self.listed(*by_customer, "--equal", "bob", "--below", '["bob",7]'), bobs[:2])
        self.assertEqual(len(self.export(*by_customer, "--equal", "bob")["order.jsonl"]), len(bobs))

        from_http = self.listed_over_http(table="order", index="customer", equal="bob")
        self.assertEqual([f"order/{row_id}" for row_id in from_http], bobs)
        self.assertEqual([f"order/{row_id}" for row_id in self.listed_over_http(table="order", prefix="o1")], ones)
        self.assertEqual(self.listed_over_http(table="line", equal='["bob",4]'), [r'\("bob",4)'])

        for words, code, reason in (
            ("order --by colour", 5, "has no index `colour`"),
            ("order --by customer --equal ada --from 2000", 5, "must begin with the parts of `equal`"),
            ("order --by customer --equal ada --below 2000", 5, "must begin with the parts of `equal`"),
            ("order --equal ada", 2, "needs --by"),
            ("order/o --by customer", 2, "without a prefix"),
            ("order --by customer --equal [1,", 2, "is not a key"),
            ("order --out x", 2, "add --export"),
            ("--export --out x --count 1", 2, "needs a table"),
        ):
            self.assertIn(reason, self.lockstep("list", *words.split(), code=code))
        for query in ("index=customer&prefix=b", "from=1", "id=o1&prefix=o", "index=customer&equal=%5B"):
            self.assertEqual(self.node.get(f"/v1/state/rows?table=order&{query}")[0], 400, query)

    def test_a_prefix_or_a_bound_of_the_wrong_type_is_an_error(self):
        is_text = "part 1 of the keys of the index order.customer is a text, not a number"
        is_number = "part 2 of the keys of the index order.customer is a number, not a text"
        for words, reason in (
            ("order --by customer --from 7", is_text),
            ("order --by customer --below -7", is_text),
            ("order --by customer --equal 7 --export", is_text),
            ('order --by customer --from ["ada",0] --below ["ada","9"]', is_number),
            (r"order/\(7)", "the ids of the table order are not tuples"),
            (r"line/\(7)", "part 1 of the ids of the table line is a text, not a number"),
            (r'line/\("bob","4")', "part 2 of the ids of the table line is a number, not a text"),
            ("line/bob", "the ids of the table line are tuples"),
            ("line/sad", "the ids of the table line are tuples"),  # the encoding of ("ada") begins like this
        ):
            self.assertIn(reason, self.lockstep("list", *words.split(), code=5))

        status, body = self.node.get("/v1/state/rows?table=order&index=customer&from=7")
        self.assertEqual((status, is_text in body), (400, True), body)

        # A key of the right type need not exist, and an empty table has no type.
        for words in ("order/p", r'line/\("zoe",1)', r'line/\("bob",2)', "refund/r", r"refund/\(7)"):
            self.assertIn("no row matches", self.lockstep("list", words))

        # The bytes of a number can all be printable.
        printable = int.from_bytes(b"athaniel")
        self.assertIn("is a text, not a number", self.lockstep("list", rf"line/\({printable})", code=5))
        self.put(b"nathanieln" + (1).to_bytes(8))
        self.assertEqual(self.listed(rf"order/\({printable})"), [rf"order/\({printable},1)"])

        # A table with both kinds of ids accepts both.
        self.put(b"n" + (7).to_bytes(8))
        self.assertEqual(self.listed(r"order/\(7)") + self.listed("order/o2499"), [r"order/\(7)", "order/o2499"])

    def test_every_printed_id_finds_its_row(self):
        one = b"n" + (1).to_bytes(8)
        ids = [one, one + b"sa/ b\xff\0", b"(1)", rb"\(1)", b"nathaniel", b"m" + bytes(8), b"s\1\3\0", one + b"x"]
        for cents, row_id in enumerate(ids, 1):
            self.put(row_id, customer="eve", cents=cents)

        lines = self.lockstep("list", "order", "--by", "customer", "--equal", "eve").splitlines(keepends=True)
        addresses = [line.partition("  ")[0] for line in lines]
        self.assertEqual([self.lockstep("show", address) for address in addresses], lines)
        self.assertEqual(
            [address.removeprefix("order/") for address in addresses[:5]],
            [r"\(1)", r'\(1,"a/ b\udcff")', "(1)", r'"\\(1)"', "nathaniel"],
        )

        self.assertEqual(self.json("show", r"order/\(1)").keys(), {"table", "id", "row"})
        self.assertIn(r"order/\(2) does not exist", self.lockstep("show", r"order/\(2)", code=5))
        self.assertIn("a tuple begins with a backslash", self.lockstep("show", "order/(2)", code=5))

        replay = rf"lockstep machine replay --from {self.node.client_endpoint} --key 'order/\(1)'"
        self.assertIn('"cents":"1"', self.shell_in_directory(replay))
        script = 'Fill {"first":1,"count":1}\n? .rows line/\\("bob",1)\n'
        self.assertIn(r'\("bob",1)  {"cents":"1"}', self.machine("run store.so", script))

    def test_sqlite_reads_all_tables_at_one_position_beside_writes(self):
        is_over = threading.Event()

        def write():
            for number in range(ORDERS, 1_000_000):
                self.fill(number, 1)
                if is_over.is_set():
                    return

        writer = threading.Thread(target=write)
        writer.start()
        try:
            exports = [self.export(name=f"tables{number}") for number in range(3)]
        finally:
            is_over.set()
            writer.join()

        for files in exports:
            count = len(files["order.jsonl"])
            self.assertEqual((len(files["line.jsonl"]), files["refund.jsonl"]), (count, []))

        with contextlib.closing(sqlite3.connect(":memory:")) as database:
            database.execute("CREATE TABLE o(row)")
            database.executemany("INSERT INTO o VALUES(?)", zip(files["order.jsonl"]))
            answer = database.execute(
                """SELECT sum(row->>'status' = 'OPEN'), max(row->>'cents'), count(DISTINCT row->>'$."@id"'),
                          max(row->>'placed'), sum(row->>'placed' < '1970-01-01 00:00:01') FROM o"""
            ).fetchone()
        self.assertEqual(answer, ((count + 1) // 2, count - 1, count, "1970-01-01 00:00:00.999000000Z", count))
        self.assertIn('"@key1":"7","@key2":2,', files["line.jsonl"][0])
        self.wait(lambda: not readers_of(self.node))

    def test_the_feed_continues_an_export_from_its_position(self):
        directory = pathlib.Path(self.directory, "first")
        position = self.json("list", "line", "--export", "--out", directory)["position"]
        summary = self.lockstep("list", "refund", "--export", "--out", f"{self.directory}/second")
        self.assertGreaterEqual(int(re.search(r"0 rows exported at position (\d+)", summary)[1]), position)
        cluster_id = self.json("status")["cluster"]["id"]
        self.fill(ORDERS, 2)
        self.fill(ORDERS + 2, 1)

        # The export's own position has a change that it shows, and the next ones have all that it lacks.
        def watched(start, count):
            words = ("watch", ".row/line", "--from", start, "--cluster-id", cluster_id, "--count", count, "-o", "json")
            changes = [json.loads(line)["change"] for line in self.lockstep(*words).splitlines()]
            return [change.get("id_base64") or encoded(change["id"].encode()) for change in changes]

        def ids_of(lines):
            return [json.loads(line)["@id_base64"] for line in lines]

        first = ids_of((directory / "line.jsonl").read_text().splitlines())
        self.assertIn(*watched(position, 1), first)
        self.assertEqual(sorted(first + watched(position + 1, 3)), sorted(ids_of(self.export("line")["line.jsonl"])))

    def test_a_row_is_exported_and_shown_even_if_its_defaults_exceed_a_reply(self):
        row = {"id": encoded(b"wide"), "unknown": encoded(b"\x2a\x00" * 180_000)}
        pathlib.Path(self.directory, "wide.json").write_text(json.dumps({"rows": [row]}))
        self.shell_in_directory("lockstep call ImportOrders - <wide.json")

        summary = self.shell_in_directory("lockstep list order/wide --export --out tables")
        self.assertIn("1 of them too large to include all default values", summary)
        exported = json.loads(pathlib.Path(self.directory, "tables/order.jsonl").read_text())
        self.assertEqual((exported["status"], len(exported["lines"]), exported["@sparse"]), ("OPEN", 180_000, True))

        shown = json.loads(self.node.get("/v1/state/rows?table=order&id=wide&flat=true")[1])
        self.assertEqual(shown["rows"][0]["row"]["lines"], exported["lines"])

    def test_an_import_restores_every_byte_of_a_purged_customer(self):
        for name, fields in ODD_FIELDS.items():
            self.put(name.encode(), fields, customer="ada", cents=2**63 - 1)
        self.put(b"\xff\0", customer="ada")
        stored = [self.call("Stored", id=name) for name in ODD_FIELDS]

        def exported():
            return self.lockstep("list", "order", "--export")

        before = exported()
        self.assertIn(f'"@unknown":"{encoded(NEWER_FIELD)}"', before)
        self.assertIn('"extra":{"@type":"x/y.Z","@unknown":"YWJj"}', before)
        self.assertIn("4 of them with data that this version", before)

        (proto,), (handler,), (program,), (commands,) = (
            guide_blocks("Importing an export", language) for language in ("proto", "cpp", "jq", "console")
        )
        self.assertIn(proto, (SOURCES / "store.proto").read_text())
        self.assertIn(handler, (SOURCES / "store.cpp").read_text())
        pathlib.Path(self.directory, "import.jq").write_text(program)
        export, _, load = commands.partition("$ split")

        self.follow(export)
        self.call("Purge", customer="ada")
        self.assertNotIn("ada", exported())
        self.follow("$ split" + load)
        self.assertEqual(exported(), before)
        self.assertEqual([self.call("Stored", id=name) for name in ODD_FIELDS], stored)

        # Release 0.6.0 has exported only the messages.
        pathlib.Path(self.directory, "ada.jsonl").write_text('{"id":"old","cents":"5"}\n{"id":"o1","cents":"5"}\n')
        self.follow("$ split" + load)
        self.assertEqual(self.json("show", "order/old")["row"], {"id": "old", "cents": "5"})
        self.assertEqual(self.json("show", "order/o1")["row"]["cents"], "1")

        own_names = {"@id": "x", "@@id": ["a", "@b"], "@bytes": "AA==", "@flat": {"@id": 1}}
        self.call("Refund", **own_names)
        request = self.shell_in_directory("lockstep list refund --export 2>/dev/null | jq -s -f import.jq")
        self.assertEqual(json.loads(request)["rows"], [{"id": encoded(b"r"), "order": own_names, "unknown": None}])

        self.export("order/o1")
        self.assertIn("cannot be imported", self.shell_in_directory("! jq -s -f import.jq tables/order.jsonl"))


class DuckDb(StoreCase):
    def test_the_query_of_the_guide_and_columns_with_odd_values(self):
        programs = conda.program("duckdb").parent
        self.follow(*guide_blocks("Asking questions with SQL", "console"), programs=programs)

        # These rows come after those from which DuckDB would guess the types.
        self.fill(ORDERS, 30_000)
        for name, fields in ODD_FIELDS.items():
            self.put(b"z" + name.encode(), fields, cents=2**63 - 1, status=7)
        for name, weight in {b"z\xff": "NaN", b"z\0": "-Infinity", b"zz": 10, b"zzz": 9}.items():
            self.put(name, weight=weight, status=1)
        self.put(b"sacme\0s\x55\xff\1\1\0", labels={"env": "10-11-12", "Env": "b"})
        for hour in range(24):
            self.put(b"t%d" % hour, status=1, placed=f"2026-09-22T{hour:02}:00:00.123456789Z")
        self.export(name="odd")

        def ask(what, table, columns):
            query = f"SELECT {what} FROM read_json('odd/{table}.jsonl', columns={{{columns}}})"
            return process.run([programs / "duckdb", "-csv", "-noheader", "-c", query], directory=self.directory)[1:]

        what = "count_if(status = 'OPEN'), max(cents), min(weight), max(weight), count(\"@unknown\")"
        columns = "status: 'TEXT', cents: 'BIGINT', weight: 'DOUBLE', '@unknown': 'TEXT'"
        self.assertEqual(ask(what, "order", columns), (f"16251,{2**63 - 1},-inf,10.0,2\n", ""))

        what = "count_if(placed >= '2026-09-22 20:00' AND placed < '2026-09-23')"
        for kind in ("TIMESTAMP", "TEXT"):
            self.assertEqual(ask(what, "order", f"placed: '{kind}'"), ("4\n", ""))

        columns = "labels: 'MAP(TEXT, TEXT)', '@key2': 'TEXT', lines: 'STRUCT(cents BIGINT)[]'"
        what = """max(labels['env']), max(labels['Env']), max("@key2"), max(lines[2].cents)"""
        self.assertEqual(ask(what, "order", columns), ("10-11-12,b,\\x55ff00,2\n", ""))

        what = """max("@key2"), count_if("@key1" LIKE 'ad%')"""
        self.assertEqual(ask(what, "line", "'@key1': 'TEXT', '@key2': 'BIGINT'"), ("32499,10834\n", ""))


class OwnJson(ExportCase):
    """Tables whose JSON the state machine writes itself, as SQL and TypeScript do."""

    SOURCE = r"""
        #include <lockstep/state.h>
        #include <unistd.h>

        static int apply(struct lockstep_state *state, struct lockstep_bytes command)
        {
            char *id = (char *)lockstep_string(state, command), *row = strchr(id, '|');
            *row++ = 0;
            lockstep_put(state, lockstep_text(id), lockstep_text(row));
            return 0;
        }

        static struct lockstep_bytes to_json(struct lockstep_state *state, struct lockstep_bytes id,
                                             struct lockstep_bytes row)
        {
            while (strcmp(lockstep_string(state, row), "hang") == 0) sleep(1);
            return row;
        }

        static int tables(struct lockstep_state *state, struct lockstep_page *page)
        {
            lockstep_prefix_table(state, page, "rows", "row/", to_json);
            for (struct lockstep_range name = {.prefix = lockstep_text("name/")}; lockstep_next(state, &name);)
                if (lockstep_table(page, lockstep_string(state, name.value), 1))
                    lockstep_row(page, name.key, lockstep_text("{}"));
            return 0;
        }

        LOCKSTEP_MANAGED("own", "1", .apply = apply, .tables = tables);
    """

    def setUp(self):
        super().setUp()
        source = pathlib.Path(self.directory, "own.c")
        source.write_text(self.SOURCE)
        self.nodes = self.cluster(nodes=1, machine=build(source, source.with_suffix(".so")))
        self.node = self.nodes.start().settled()
        self.words = ("list", "--export", "--out", f"{self.directory}/tables")

    def write(self, command):
        self.assertEqual(self.node.write(command.encode()).code, 0)

    def test_only_a_directory_gets_ids_and_plain_values(self):
        rows = {
            r'{"@id":1,"a":{"@id":2},"@@key":3}': r'"@@id":1,"a":{"@id":2},"@@@key":3}',
            r'{"n":[{"$bigint":"-12"}],"d":{"$date":"2030"},"@id":0}': r'"n":[-12],"d":"2030","@@id":0}',
            r'{"n":{"$bigint":"1x"},"s":"{\"$bigint\":\"1\"}"}': r'"n":{"$bigint":"1x"},"s":"{\"$bigint\":\"1\"}"}',
            r'{"s":"\udcff\ud83d\ude00\\udcff\ud83d"}': r'"s":"\\udcff\ud83d\ude00\\udcff\\ud83d"}',
        }
        for number, row in enumerate(rows):
            self.write(f"row/{number}|{row}")

        self.assertEqual(self.lockstep("list", "rows", "--export").splitlines(), [*rows, "4 rows exported"])
        expected = [f'{{"@id":"{number}",{members}' for number, members in enumerate(rows.values())]
        self.assertEqual(self.export(), {"rows.jsonl": expected})

    def test_each_name_of_a_table_gives_a_file_of_its_own_inside_the_directory(self):
        files = {
            "../a": "%2E.%2Fa",
            "%2E.%2Fa": "%2E.%2Fa~3",
            "-r *\n": "%2Dr%20%2A%0A",
            "é" * 127: "é" * 99 + "~5",
            "é" * 126: "é" * 99 + "~6",
        }
        for number, name in enumerate(files):
            self.write(f"name/{number}|{name}")

        expected = {f"{file}.jsonl": [f'{{"@id":"name/{number}"}}'] for number, file in enumerate(files.values())}
        self.assertEqual(self.export(), expected | {"rows.jsonl": []})
        self.assertIn("cannot select ids by a prefix", self.lockstep("list", "%2E.%2Fa/n", code=5))

    def test_an_export_replaces_only_an_empty_directory(self):
        pathlib.Path(self.directory, "tables").mkdir()
        self.write("row/a|{}")
        summary = self.json(*self.words)
        self.assertEqual((summary["table"], summary["rows"], summary["file"]), ("rows", 1, "rows.jsonl"))

        self.assertIn("exists already", self.lockstep(*self.words, code=5))
        self.assertEqual(self.leftovers(), ["tables"])

        self.shell_in_directory("umask 027; lockstep list --export --out new")
        self.assertEqual(pathlib.Path(self.directory, "new").stat().st_mode & 0o777, 0o750)

    def test_a_failed_or_interrupted_export_leaves_nothing(self):
        self.write('row/a|{"text":"%s"}' % ("x" * 10000))
        limited = self.background(["prlimit", "--fsize=5000", *self.command(*self.words)], stderr=subprocess.PIPE)
        self.assertRegex(limited.communicate()[1], "cannot write .*: File too large")
        self.assertEqual((limited.returncode, self.leftovers()), (1, []))

        self.write("row/b|broken")
        self.assertIn("1 of the rows cannot be shown", self.lockstep(*self.words, code=1))
        self.assertEqual(self.leftovers(), [])

        self.write("row/b|{}")
        self.write("row/c|hang")
        export = self.background(self.command(*self.words, "--timeout", "10m"), stderr=subprocess.PIPE)
        self.wait(lambda: list(pathlib.Path(self.directory).glob("tables.partial-*/rows.jsonl")))
        export.send_signal(signal.SIGTERM)
        self.assertIn("interrupted", export.communicate()[1])
        self.assertEqual((export.returncode, self.leftovers()), (1, []))


if __name__ == "__main__":
    main()
