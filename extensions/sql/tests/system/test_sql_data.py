# SPDX-License-Identifier: Apache-2.0
"""Your own data in a state machine with SQL: importing a file, indexing a large table, and listing rows."""

import base64
import json
import pathlib
import re
import shutil
import struct
import subprocess

import grpc
from harness import settings
from harness.api import CALL_SECONDS, again, entities_pb2
from harness.case import full_length_only, main
import test_sql
from test_sql import FULL, INTERRUPT, SqlCase, series

PAGE = 4096
BEGIN, LOAD, FINISH, ABANDON = 1, 2, 3, 4
COMPLETE = 3
WORD = 2**64


def checksum(content):
    """sql_checksum_extend() of extensions/sql/runtime/import_file.h."""
    value = 0
    for (word,) in struct.iter_unpack("<Q", content):
        value = ((value ^ word) * 0x9E3779B97F4A7C15 + 1) % WORD
        value ^= value >> 32
    return value


def statement_hash(sql):
    """sql_statement_hash(), for a statement without strings and comments."""
    value = 0xCBF29CE484222325
    for byte in re.sub(r"[][ ]", "", sql).lower().encode():
        value = (value ^ byte) * 0x100000001B3 % WORD
    return struct.pack("<Q", value)


class ImportCase(SqlCase):
    def start(self, machine="sql", nodes=1, **options):
        self.nodes = self.cluster(nodes=nodes, machine=machine, **options)
        return self.nodes.start().settled()

    def database(self, name, script, pragmas="PRAGMA auto_vacuum = INCREMENTAL"):
        plain = self.plain(name)
        plain.executescript(f"PRAGMA synchronous = OFF; {pragmas}; {script}")
        plain.close()
        return self.file(name)

    def import_file(self, file, code=0):
        return self.lockstep("import", "sql", file, code=code)

    def sender(self, content, **common):
        """A function that sends a step of this file's import straight to the API."""
        common = {"checksum": checksum(content), "page_count": len(content) // PAGE, **common}

        def send(step, **fields):
            request = entities_pb2.ImportSqlRequest(step=step, **{**common, **fields})
            return again(lambda: self.nodes.leader().client.state.ImportSql(request, timeout=CALL_SECONDS))

        return send

    def assert_rejected(self, text, send, step, **fields):
        with self.assertRaises(grpc.RpcError) as caught:
            send(step, **fields)
        self.assertIn(text, caught.exception.details())

    def usage(self):
        return again(lambda: self.nodes.leader().client.state.GetUsage(entities_pb2.Empty(), timeout=CALL_SECONDS))


class Import(ImportCase):
    def test_a_database_is_imported_under_a_killed_leader_and_exported_unchanged(self):
        # At full length, the file passes the page at 1 GiB that SQLite reserves for locks.
        blobs, rows = (530, 500000) if settings.FULL else (2, 2000)
        source = self.database(
            "in.db",
            f"""CREATE TABLE files(id INTEGER PRIMARY KEY AUTOINCREMENT, content);
            CREATE TABLE tags(name TEXT, file REFERENCES files, weight, PRIMARY KEY(name, file)) WITHOUT ROWID;
            CREATE INDEX by_weight ON tags(weight);
            CREATE VIRTUAL TABLE search USING fts5(body);
            {series(blobs)} INSERT INTO files SELECT i, randomblob(1990000) FROM n;
            {series(rows)} INSERT INTO tags SELECT hex(randomblob(12)), i % {blobs} + 1, i / 7.0 FROM n;
            {series(rows // 5)} INSERT INTO search SELECT 'word' || i || ' ' || hex(randomblob(8)) FROM n;
            DELETE FROM tags WHERE weight < 20;""",
        )

        # The small file needs small commands, or it would be complete before the kill.
        sections = {"storage": {"snapshot_after": "64MiB"}} if settings.FULL else {"limits": {"command": "64KiB"}}
        leader = self.start(nodes=3, sections=sections)
        self.lockstep("state", "quota", "2GiB")

        importer = self.background(self.command("import", "sql", source, "--timeout", f"{settings.timeout(120)}s"))
        self.wait(lambda: importer.poll() or self.usage().bytes > source.stat().st_size // 10, seconds=600)
        leader.kill()
        self.assertIn("ok: imported", importer.communicate(timeout=settings.timeout(1200))[0])

        leader.start()
        self.wait(lambda: leader.readyz()[0] == 200, seconds=600)
        self.nodes.wait_equal(seconds=600)
        self.wait_level()
        self.assertEqual(self.lockstep("query", "SELECT rowid FROM search('word77')"), "77\n")
        self.assertIn("already been imported", self.import_file(source, code=5))

        self.kit("export", "sql", "--from", ",".join(self.nodes.endpoints()), "--to", "out.db")
        self.assertEqual(subprocess.check_output(["sqldiff", source, self.file("out.db")]), b"")
        subprocess.run(["cmp", "--ignore-initial=100", source, self.file("out.db")], check=True)

    @full_length_only
    def test_the_final_check_may_outlast_all_timeouts(self):
        # Small entries in random order cost the most steps for their size.
        source = self.database(
            "in.db",
            f"""CREATE TABLE t(a, b, c); {series(2000000)} INSERT INTO t SELECT random(), random() % 30000, NULL FROM n;
            CREATE INDEX by_a ON t(a); CREATE INDEX by_b ON t(b); CREATE INDEX by_c ON t(c)""",
        )
        self.start(nodes=3, sections={"runner": {"memory": "160MiB", "call_timeout": "2s"}})
        self.lockstep("state", "quota", "1GiB")

        importer = self.background(self.command("import", "sql", source, "--timeout", "5s"))
        self.assertIn("ok: imported", importer.communicate(timeout=settings.timeout(1200))[0])
        self.nodes.wait_equal(seconds=600)
        self.wait_level()
        self.assertEqual(self.json("machine", "skip", "--list")["skipped_total"], 0)

    def test_a_file_is_verified_first_and_the_advice_converts_it(self):
        self.start()
        script = f"CREATE TABLE t(a PRIMARY KEY); {series(900)} INSERT INTO t SELECT 'é' || i FROM n"
        good = self.database("good.db", script)
        content = good.read_bytes()

        def variant(name, data):
            self.file(name).write_bytes(data)
            return self.file(name)

        writer = self.plain(variant("live.db", content))
        writer.executescript("PRAGMA cache_size = 1; BEGIN; UPDATE t SET a = a || zeroblob(99)")
        for suffix in "", "-journal":
            shutil.copy(self.file("live.db" + suffix), self.file("hot.db" + suffix))
        self.file("stale.db-wal").write_bytes(b"x" * 100)

        collated = self.plain(variant("collated.db", content))
        collated.create_collation("mine", lambda a, b: (a > b) - (a < b))
        collated.execute("CREATE INDEX i ON t(a COLLATE mine)")

        before = self.usage()
        for file, code, text in [
            (variant("row.db", content.replace("é899".encode(), "é898".encode(), 1)), 7, "corrupt"),
            (variant("zeros.db", content[:-PAGE] + bytes(PAGE)), 7, "corrupt"),
            (variant("short.db", content[: -PAGE // 2]), 7, "corrupt"),
            (variant("empty.db", b""), 2, "not an SQLite database"),
            ("-", 2, "needs a database file"),
            (self.file("hot.db"), 2, "interrupted transaction"),
            (variant("stale.db", content), 2, "write-ahead log"),
            (self.file("collated.db"), 2, "no such collation sequence: mine"),
            (self.database("fts4.db", "CREATE VIRTUAL TABLE f USING fts4(a)"), 2, "no such module: fts4"),
        ]:
            with self.subTest(file):
                self.assertIn(text, self.import_file(file, code))
        self.assertEqual(self.usage(), before)

        for file, text in [
            (self.database("it's plain.db", script, ""), "auto_vacuum"),
            (self.database("full.db", script, "PRAGMA auto_vacuum = FULL"), "auto_vacuum"),
            (self.database("small.db", script, "PRAGMA page_size = 1024; PRAGMA auto_vacuum = 2"), "page size"),
            (self.database("wal.db", script, "PRAGMA page_size = 8192; PRAGMA journal_mode = WAL"), "WAL"),
            (self.database("wide.db", script, "PRAGMA encoding = 'UTF-16le'"), "UTF-8"),
            (variant("dump.sql", subprocess.check_output(["sqlite3", good, ".dump"])), "dump"),
        ]:
            with self.subTest(file):
                message = self.import_file(file, code=2)
                self.assertIn(text, message)
                subprocess.run(re.search("of: (sqlite3 .*)", message)[1], shell=True, cwd=self.directory, check=True)

                self.import_file(self.file("converted.db"))
                self.file("converted.db").unlink()
                self.assertEqual(self.lockstep("propose", "SELECT max(a) FROM t; DELETE FROM t"), "é99\n")

        odd = self.plain("odd.db")
        odd.create_function("mine", 1, abs)
        odd.executescript(
            """PRAGMA auto_vacuum = INCREMENTAL; BEGIN;
            CREATE TABLE big(a); INSERT INTO big VALUES(zeroblob(3000000)), (1);
            CREATE VIEW viewed AS SELECT mine(1); CREATE TABLE checked(a CHECK(mine(a)));
            CREATE TABLE updated(a, b, c AS (a));
            CREATE TRIGGER t AFTER UPDATE OF b ON updated BEGIN SELECT mine(1); END;
            CREATE TABLE stale(a REFERENCES dropped);
            CREATE TABLE tree(id PRIMARY KEY, up REFERENCES tree); INSERT INTO tree VALUES(1, 2); COMMIT"""
        )
        warnings = self.import_file(self.file("odd.db"))
        self.assertIn("big has rows of more than", warnings)
        self.assertIn("rows of tree refer to missing rows of tree", warnings)
        self.assertEqual(
            dict(re.findall(r"statements on (\w+) can fail: no such \w+: (.*)", warnings)),
            {"viewed": "mine", "checked": "mine", "updated": "mine", "stale": "main.dropped"},
        )
        self.assertRegex(self.lockstep("list", "big", code=1), r'big/2  {"a":1}\n.*big/1 .* too big')

    def test_an_import_holds_back_other_sql_until_it_is_resumed_or_abandoned(self):
        self.start()
        rows = f"{series(40)} INSERT INTO t SELECT randomblob(9000) FROM n"
        source = self.database("in.db", f"CREATE TABLE t(a); {rows}")
        other = self.database("other.db", f"CREATE TABLE t(a); {rows}")
        content = source.read_bytes()
        send = self.sender(content)

        self.lockstep("propose", "CREATE VIRTUAL TABLE f USING fts5(a); INSERT INTO f VALUES('x')")
        self.assertIn("the table f has rows", self.import_file(source, code=5))
        self.lockstep("propose", f"DELETE FROM f; CREATE TABLE t(a); {rows}; DROP TABLE t")
        self.lockstep("state", "quota", "300KiB")
        self.assertIn("does not fit into the quota", self.import_file(source, code=5))
        self.assertLess(self.usage().bytes, 20 * PAGE)  # the free pages are gone
        before = self.usage().bytes

        def interrupt():
            self.lockstep("state", "quota", "1GiB")
            send(BEGIN)
            for _ in range(2):  # as two clients would
                self.assertEqual(send(LOAD, pages=content[: 30 * PAGE]).loaded_pages, 30)

        interrupt()
        for words in ["propose", "CREATE TABLE u(a)"], ["query", "SELECT 1"], ["list"]:
            self.assertIn("import is in progress", self.lockstep(*words, code=5))
        self.wait(lambda: any("import is at 3" in text for text in self.nodes.nodes[0].warnings()))
        self.assertRegex(self.lockstep("status"), r"(?s)^[^\n]* with a problem.*--abandon")
        self.assertIn("different file", self.import_file(other, code=5))
        with self.assertRaisesRegex(AssertionError, "import is in progress"):
            self.kit("export", "sql", "--from", self.nodes.endpoints()[0], "--to", "out.db")

        self.lockstep("state", "quota", "1KiB")
        self.assertIn("--abandon", self.import_file(source, code=5))
        self.lockstep("import", "sql", "--abandon")
        self.assert_rejected("has been abandoned", send, LOAD, offset=30, pages=content[30 * PAGE :])
        self.assertEqual((self.usage().bytes, self.lockstep("query", "SELECT count(*) FROM f")), (before, "0\n"))

        # The cluster got other pages than those that the file has now.
        interrupt()
        send(LOAD, offset=30, pages=bytes(PAGE))
        self.assertRegex(self.import_file(source, code=5), "(?s)changed during the import.*is abandoned")
        self.assertEqual(self.usage().bytes, before)

        interrupt()
        self.nodes.nodes[0].kill()
        self.nodes.nodes[0].start()
        self.wait_level()
        self.assertIn("resuming after 120", self.import_file(source))
        self.assertEqual(send(FINISH).phase, COMPLETE)
        self.assertIn("no import", self.lockstep("import", "sql", "--abandon", code=5))
        self.assertEqual(self.lockstep("propose", f"{rows}; SELECT count(*) FROM t; PRAGMA quick_check"), "80\nok\n")

    def test_hostile_pages_are_rejected_alike_by_all_replicas(self):
        self.start(nodes=3)
        content = self.database(
            "in.db",
            f"""CREATE TABLE t(a PRIMARY KEY, b) WITHOUT ROWID; CREATE INDEX i ON t(b);
            {series(200)} INSERT INTO t SELECT i, printf('%.*c', iif(i = 9, 5000, i % 30), 'x') FROM n""",
        ).read_bytes()

        send = self.sender(content)
        self.assert_rejected("`step`", send, 0)
        self.assert_rejected("`page_count`", send, BEGIN, page_count=0)
        self.assert_rejected("quota", send, BEGIN, page_count=2**31 - 1)
        send(BEGIN)
        self.assert_rejected("whole pages", send, LOAD, pages=content[:-1])
        self.assert_rejected("whole pages", send, LOAD, pages=content + bytes(PAGE))
        self.assert_rejected("page size", send, LOAD, pages=content[:16] + b"\x02\0" + content[18:])
        self.assertNotEqual(send(FINISH).phase, COMPLETE)
        send(ABANDON)

        def is_accepted(data):
            send = self.sender(data)
            while send(BEGIN).phase == 0:
                pass
            send(LOAD, pages=data)
            try:
                send(FINISH)
            except grpc.RpcError as error:
                self.assertIn("finds the file corrupt", error.details())
                send(ABANDON)
                return False

            check = b"PRAGMA integrity_check; DROP TABLE t"
            self.assertEqual(again(lambda: self.nodes.leader().write(check)).reply, b"ok")
            return True

        self.assertFalse(is_accepted(content[:-PAGE]))
        self.assertFalse(is_accepted(content.replace(b"x" * 29, b"x" * 28 + b"y", 1)))
        self.assertTrue(is_accepted(content[:28] + b"\xff" * 4 + content[32:48] + b"\x7f" * 4 + content[52:]))

        # The first bytes of a page are its header and the offsets of its cells.
        for _ in range(settings.by_length(10, 25, 3000)):
            data = bytearray(content)
            for _ in range(self.random.randint(1, 4)):
                page = self.random.randrange(len(data) // PAGE)
                offset = self.random.choice([self.random.randrange(20), self.random.randrange(PAGE)])
                data[page * PAGE + (offset if page > 0 else 100 + offset % 20)] = self.random.randrange(256)
            is_accepted(bytes(data))

        self.wait_level()
        self.assertEqual(self.json("machine", "skip", "--list")["skipped_total"], 0)

    def test_your_own_state_machine_keeps_its_migrations_timers_and_answers(self):
        self.kit("machine", "new", "--sql", "seats")
        template = self.file("seats.c").read_text()
        table = re.search('"(CREATE TABLE .*)"', template)[1]
        objects = ["CREATE INDEX by_buyer ON holds(buyer)", "CREATE VIEW [it's] AS SELECT 1"]
        objects += ["CREATE VIRTUAL TABLE search USING fts5(a)"]
        additions, column = "; ".join(objects), "ALTER TABLE holds ADD paid"

        # The timer of init() waits for the first imported seat, and then frees it. The job's answer changes the second.
        init = """static int seats_init(struct lockstep_state *state) {
            lockstep_job(state, "rename", lockstep_text(""));
            lockstep_timer_set(state, lockstep_text("7"), 0, lockstep_text("")); return 0; }
        static int seats_answer(struct lockstep_state *state, const struct lockstep_job *j, struct lockstep_bytes b) {
            return sqlite3_exec(lockstep_sql(state), "UPDATE holds SET buyer = 'bob'", NULL, NULL, NULL); }
        LOCKSTEP_SQL("""
        members = ".init = seats_init, .on_answer = seats_answer, .on_timer ="
        template = template.replace("LOCKSTEP_SQL(", init).replace(".on_timer =", members)
        template = template.replace(
            'lockstep_emit(state, name, lockstep_text("free"));',
            "if (sqlite3_changes(lockstep_sql(state)) == 0) lockstep_timer_set(state, name, "
            "state->command->time_ns + 20000000, bytes);",
        )

        def version(text, *scripts):
            added = "".join(f'"{script}", ' for script in scripts)
            self.file("seats.c").write_text(template.replace('"1"', f'"{text}"').replace("    NULL,", added + "NULL"))
            self.kit("machine", "build", "seats.c", "--out", f"{text}.so")
            return self.file(f"{text}.so")

        first, second = version(1, additions), version(2, additions, column)
        node = self.start(first)
        rows = "INSERT INTO holds VALUES(7, 'ada', 'then'), (8, 'eve', 'then')"
        self.assertIn("index by_buyer", self.import_file(self.database("old.db", f"{table}; {rows}"), code=5))

        source = self.database(
            "in.db",
            f"""{table}; {rows}; create index "by_buyer" -- new\n on holds (buyer); create view "it's" as select 1;
            CREATE VIRTUAL TABLE old USING fts5(a); ALTER TABLE old RENAME TO search""",
        )
        self.lockstep("state", "quota", "64KiB")
        self.assertIn("does not fit into the quota", self.import_file(source, code=5))  # but the schema is accepted
        self.lockstep("state", "quota", "1GiB")

        send = self.sender(source.read_bytes())
        send(BEGIN, schema=b"".join(map(statement_hash, [table, *objects])))
        send(LOAD, pages=source.read_bytes()[: 2 * PAGE])
        self.assertIn("import is in progress", self.lockstep("machine", "upgrade", second, code=5))
        self.lockstep("work", "rename", "--exec", "true", "--count", 1)

        # The import continues in a cluster that was restored from a backup.
        self.kit("backup", "create", "--from", node.client_endpoint, "--to", "backup")
        node.kill()
        self.nodes = self.cluster(directory=self.file("restored"), nodes=1, machine=first)
        shutil.rmtree(self.nodes["n1"].data, ignore_errors=True)
        self.kit("backup", "restore", "backup", "--config", self.nodes.config, "--node", "n1")
        self.nodes["n1"].start(bootstrap=False)
        self.wait(lambda: self.nodes["n1"].has_problem("machine_degraded"))
        self.assertRegex(self.import_file(source), "(?s)migrations 1 to 2 count as applied.*resuming after 8")

        self.wait(lambda: self.lockstep("query", "list") == "held seats:\n8 bob since then\n")
        self.lockstep("machine", "upgrade", second)
        self.assertIn('{"seat":"8","buyer":"bob","since":"then","paid":null}', self.lockstep("show", "holds/8"))

    def test_a_state_machine_without_the_method_gets_advice(self):
        self.start("kv")
        self.assertIn("machine upgrade", self.import_file(self.database("in.db", "CREATE TABLE t(a)"), code=5))


class LargeIndexes(ImportCase):
    probe = test_sql.Runtime.probe

    def test_a_schema_statement_has_more_steps_but_no_other_statement_does(self):
        # Over all rows, the expression costs more steps than `hurry` leaves, but fewer than the table's size adds.
        costly = "length(hex(zeroblob(a)))"
        self.check(
            [
                (f"CREATE TABLE t(a, b); {series(300)} INSERT INTO t SELECT 30000, zeroblob(300) FROM n", 0, ""),
                (f"hurry#CREATE TABLE u AS SELECT {costly} FROM t", INTERRUPT, "too many steps"),
                (f"hurry#/* large */ create index i ON t({costly}); REINDEX", 0, ""),
                (f"hurry#ANALYZE; SELECT sum({costly}) FROM t NOT INDEXED", INTERRUPT, "too many steps"),
                ("hurry#" + "REINDEX;" * 20, INTERRUPT, "too many steps"),
            ],
            self.probe(),
        )

    def test_an_index_may_fill_the_memory_and_a_larger_one_is_rejected(self):  # MS17
        node = self.start(sections={"runner": {"memory": "160MiB"}})  # an ordinary call may write 40 MiB
        self.lockstep("state", "quota", "1GiB")

        def propose(statement):
            return ["propose", statement, "--timeout", f"{settings.timeout(120)}s"]

        self.lockstep(*propose(f"CREATE TABLE t(a); {series(28000)} INSERT INTO t SELECT randomblob(900) FROM n"))
        rejection = self.json(*propose("CREATE INDEX i ON t(a, a, a, a)"), code=5)
        self.assertEqual(rejection["code"], FULL)
        self.assertIn("does not fit in memory", json.dumps(rejection))

        self.lockstep(*propose("CREATE INDEX i ON t(a)"))
        self.assertEqual(self.json("machine", "skip", "--list")["skipped_total"], 0)
        self.assertEqual(node.read(b"SELECT count(*) FROM t INDEXED BY i").reply, b"28000")


class Listing(ImportCase):
    def rows(self, table, **fields):
        request = entities_pb2.ListRowsRequest(table=table, **fields)
        return again(lambda: self.nodes.leader().client.state.ListRows(request, timeout=CALL_SECONDS)).rows

    def test_rows_are_listed_exactly_and_by_primary_key(self):
        values = ["NULL", "7", "'7'", "'007'", "-9223372036854775808", "0.1 + 0.2", "1e300", "8.0", "9e999", "'Inf'"]
        values += ["''", "x''", "x'00ff'", "'x''00ff'''", "'NULL'", "'a,b'", "'''a'", "'#1'", "'B'", "'a/b'"]
        values += ["'a' || char(0) || 'b'", "CAST(x'ff' AS TEXT)", "printf('%.9000c', 'l')"]
        fill = f"""INSERT OR IGNORE INTO t(a, b) WITH v(x) AS (VALUES({"), (".join(values)}))
            SELECT x, y FROM v, (SELECT NULL AS y UNION ALL SELECT NULL UNION ALL SELECT 1.5 UNION ALL SELECT 'b')"""
        tables = {
            "plain": ("(a, b)", "_rowid_"),
            "text": ("(a TEXT PRIMARY KEY, b, _ROWID_)", "a, oid"),
            "pair": ("(a, b, PRIMARY KEY(b DESC, a COLLATE NOCASE))", "b DESC, a COLLATE NOCASE, oid"),
            "clustered": ("(a, b, PRIMARY KEY(a, b DESC)) WITHOUT ROWID", "a, b DESC"),
        }
        script = "".join(
            f"CREATE TABLE {name}{columns}; {fill.replace('INTO t', 'INTO ' + name)};"
            for name, (columns, _) in tables.items()
        )
        self.start()
        self.lockstep("propose", script)
        plain = self.plain()
        plain.executescript(script)
        plain.text_factory = lambda text: text.decode(errors="surrogateescape")

        def decode(row):
            fields = json.loads(row.row, object_hook=lambda o: base64.b64decode(o["$bytes"]) if "$bytes" in o else o)
            return fields["a"], fields["b"]

        for name, (_, order) in tables.items():
            rows = list(self.rows(name))
            stored = plain.execute(f"SELECT a, b FROM {name} ORDER BY {order}").fetchall()
            self.assertEqual(repr([decode(row) for row in rows]), repr(stored))

            for i, row in enumerate(rows):
                self.assertEqual(list(self.rows(name, id=row.id)), [row])
                self.assertEqual(list(self.rows(name, after=row.id, count=5)), rows[i + 1 : i + 6])
                self.assertEqual(list(self.rows(name, after=row.id, count=5, reverse=True)), rows[:i][::-1][:5])

        self.assertEqual(self.lockstep("show", "clustered/'7',b"), """clustered/'7',b  {"a":"7","b":"b"}\n""")
        self.assertIn('{"a":"007",', self.lockstep("show", "text/007"))
        self.lockstep("propose", "DELETE FROM clustered WHERE a = 7")
        self.assertEqual(self.rows("clustered", after=b"7,b")[0].id, b"8.0,b")

    def test_an_odd_name_or_row_hides_no_other(self):
        node = self.start()
        names = [b"", b"a/b", b"a%2Fb", b"\xff", b"\n", "é".encode() * 200, b"pragma_table_list", b"pragma_index_list"]
        for number, name in enumerate(names):
            script = b'CREATE TABLE "%s"(n PRIMARY KEY); INSERT INTO "%s" VALUES(%d)' % (name, name, number)
            self.assertEqual(node.write(script).code, 0)

        shown = [json.loads(line)["table"] for line in self.lockstep("list", "-o", "json").splitlines()]
        self.assertEqual(sorted(self.json("list", name)["row"]["n"] for name in shown), list(range(len(names))))

        flat = pathlib.Path(self.directory, "flat")
        self.lockstep("list", "--export", "--out", flat)
        rows = sorted(file.read_text() for file in flat.iterdir())
        self.assertEqual(rows, [f'{{"@id":"{number}","n":{number}}}\n' for number in range(len(names))])

        self.lockstep("propose", 'CREATE TABLE ".dot"(n PRIMARY KEY); INSERT INTO ".dot" VALUES(7)')
        self.assertIn('{"n":7}', self.lockstep("show", "%2Edot/7"))

        self.lockstep(
            "propose",
            """CREATE TABLE hidden(rowid, oid, _rowid_); CREATE TABLE t(id INTEGER PRIMARY KEY, a);
            INSERT INTO t VALUES(1, '1'), (2, 'no JSON'), (3, '3'); ALTER TABLE t ADD b AS (json(a))""",
        )
        self.assertRegex(self.lockstep("list", "t", code=1), r"t/1 .*\nt/3 .*\n.*t/2 .*malformed JSON")
        self.assertIn("hide the rowid", self.lockstep("list", "hidden", code=5))

    def test_an_imported_key_above_the_size_limit_hides_no_other_row(self):
        self.start()
        rows = "('a'), (printf('b%.3000000c', 'x')), ('c')"
        self.import_file(self.database("long.db", f"CREATE TABLE t(k PRIMARY KEY); INSERT INTO t VALUES {rows}"))

        self.assertRegex(self.lockstep("list", "t", code=1), r"t/a .*\nt/c .*\n.*t/#.*too big")


if __name__ == "__main__":
    main()
