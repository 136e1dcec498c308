# SPDX-License-Identifier: Apache-2.0
"""SQL in state machines: the runtime beside plain SQLite, its limits, and the state machine `sql` in a cluster."""

import contextlib
import http.client
import json
import pathlib
import sqlite3
import subprocess
import time

import grpc
from harness import process, settings
from harness.case import main
from harness.guides import VARYING_WITH_UPGRADES, GuideCase, code_blocks, steps
from test_machine import MachineCase, build
from test_readers import reader_page_faults

ERROR, ABORT, NOMEM, READONLY, INTERRUPT, FULL, TOOBIG, CONSTRAINT, MISUSE, AUTH, RANGE = (
    1,
    4,
    7,
    8,
    9,
    13,
    18,
    19,
    21,
    23,
    25,
)


def series(count):
    """The start of a statement in which the table n has the numbers i from 1 to count; -1 = without an end."""
    return f"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {count}) "


def repeated(character, count):
    return f"printf('%.{count}c', '{character}')"


def numbered(text, count, separator=","):
    """So many copies of a text, in which @ counts from 1."""
    return separator.join(text.replace("@", str(i + 1)) for i in range(count))


def random_statement(random):
    """A statement on a small set of names, so that many succeed and many fail. None depends on the time."""
    pick, number = random.choice, random.randrange(40)
    table, other = (f"t{random.randrange(3)}" for _ in range(2))
    column = pick("abc")
    value = pick([number, "NULL", f"{number}.5", f"'x{number}'", repeated("y", random.randrange(1, 9000))])
    conflict = pick(["", "", "OR REPLACE", "OR IGNORE", "OR FAIL"])
    key, suffix = pick([("", ""), ("INTEGER PRIMARY KEY", ""), ("PRIMARY KEY", "WITHOUT ROWID")])
    rule = pick(["", "UNIQUE", "NOT NULL", "CHECK(b <> 7)", "COLLATE RTRIM", f"REFERENCES {other} ON DELETE CASCADE"])

    weights = {
        f"CREATE TABLE {table}(a {key}, b {rule}, c {pick(['', 'TEXT', 'REAL'])}) {suffix}": 4,
        f"CREATE {pick(['', 'UNIQUE'])} INDEX i{number % 5} ON {table}({column})": 2,
        f"CREATE TRIGGER g{number % 2} AFTER DELETE ON {table} BEGIN UPDATE {other} SET c = 0 WHERE a = old.a; END": 1,
        f"ALTER TABLE {table} {pick(['ADD', 'DROP'])} COLUMN d": 1,
        pick([f"DROP TABLE {table}", f"DROP INDEX i{number % 5}", f"DROP TRIGGER g{number % 2}"]): 2,
        pick(["ANALYZE", "UPDATE sqlite_stat1 SET stat = stat", "PRAGMA incremental_vacuum"]): 2,
        f"INSERT {conflict} INTO {table}(a, b, c) VALUES({number}, {value}, {number})": 6,
        f"{series(number)} INSERT {conflict} INTO {table}(a, b, c) SELECT 70 - i, i * {number}, {value} FROM n": 6,
        f"UPDATE {conflict} {table} SET {column} = {value} WHERE a % 7 = {number % 7}": 5,
        f"DELETE FROM {table} WHERE a % 3 = {number % 3}": 3,
        f"SELECT substr(a, 1, 9), length(b), typeof(c) FROM {table} WHERE {column} > {number} ORDER BY 1, 2, 3": 4,
        f"SELECT count(*), sum(length(x.c)) FROM {table} AS x LEFT JOIN {other} AS y USING(a)": 3,
        "SAVEPOINT s": 5,
        pick(["ROLLBACK TO s", "ROLLBACK TO s", "RELEASE s"]): 6,
    }
    return random.choices(list(weights), list(weights.values()))[0]


class SqlCase(MachineCase):
    def file(self, name):
        return pathlib.Path(self.directory, name)

    def plain(self, name=None):
        path = self.file(name) if name else ":memory:"
        return self.enterContext(contextlib.closing(sqlite3.connect(path, isolation_level=None, cached_statements=0)))

    def kit(self, *words, **options):
        command = [settings.PROGRAM, *words]
        code, out, errors = process.run(command, settings.timeout(300), directory=self.directory, **options)
        self.assertEqual(code, 0, out[-2000:] + errors[-2000:])
        return out

    def answers(self, lines, machine="sql", **options):
        """The code and the reply, or the response of a method, for each command and query."""
        words = ["machine", "run", machine, "-o", "json", "--call-timeout", f"{settings.timeout(30)}s"]
        records = map(json.loads, self.kit(*words, stdin="\n".join(lines).encode(), **options).splitlines())
        return [(r["code"], [*r["responses"], r["reply"]][0]) for r in records if r["kind"] in ("command", "query")]

    def check(self, script, machine="sql", **options):
        """script: rows of a line, its code, and its reply. For a rejection, a part of the reply is enough."""
        answers = self.answers([row[0] for row in script], machine, **options)
        for (line, code, reply), found in zip(script, answers, strict=True):
            with self.subTest(line[:150]):
                self.assertEqual(found[0], code, found)
                (self.assertIn if code else self.assertEqual)(reply, found[1])


class Runtime(SqlCase):
    def probe(self):
        flags = ["--globalize-symbol=engine_steps", "--globalize-symbol=heap_used_bytes"]
        subprocess.run(["objcopy", *flags, settings.BUILD / "extensions/sql/sql.o", self.file("sql.o")], check=True)
        source = settings.SOURCE / "extensions/sql/tests/system/sql_probe.c"
        flags = [f"-I{settings.SOURCE}/extensions/sql/include", "-Wl,-Bsymbolic,--no-as-needed", "-lm"]
        return build(source, self.file("probe.so"), self.file("sql.o"), *flags)

    def random_commands(self, count):
        for _ in range(count):
            statements = [random_statement(self.random) for _ in range(self.random.randint(1, 8))]
            if "SAVEPOINT s" in statements:
                statements.append("SELECT 1")  # the others may all fail, and a savepoint alone is rejected
            yield statements, self.random.random() < 0.25

    def test_random_statements_and_rollbacks_have_the_results_of_plain_sqlite(self):
        plain, script = self.plain(), []
        plain.execute("PRAGMA foreign_keys = ON")

        def has_children(table):
            keys = """SELECT name FROM sqlite_schema, pragma_foreign_key_list(name) WHERE `table` = ?1
                AND (name <> ?1 OR ?1 IN (SELECT tbl_name FROM sqlite_schema WHERE type = 'trigger'))"""
            exists = plain.execute("SELECT 1 FROM sqlite_schema WHERE name = ?", [table]).fetchall()
            children = plain.execute(keys, [table]).fetchall() if exists else []
            return any(plain.execute(f"SELECT 1 FROM {child} WHERE b NOT NULL").fetchall() for (child,) in children)

        def reply_of(statement):
            if statement.startswith("DROP TABLE") and has_children(statement.split()[-1]):  # SQ6
                return f"error {AUTH}|"
            try:
                return "".join(
                    f"{'' if value is None else value}|" for row in plain.execute(statement) for value in row
                )
            except sqlite3.Error as error:
                return f"error {error.sqlite_errorcode}|"

        for statements, is_rejected in self.random_commands(settings.by_length(100, 400, 20000)):
            # A connection that stays open keeps stale statistics, so this one loads its schema again.
            plain.execute("PRAGMA writable_schema = RESET")
            plain.execute("BEGIN")
            reply = "".join(map(reply_of, statements))
            plain.execute("ROLLBACK" if is_rejected else "COMMIT")
            script.append(("#".join(statements + ["reject"] * is_rejected), 200 * is_rejected, reply))

        self.check([*script, ("? PRAGMA integrity_check", 0, "ok|")], self.probe())

    def test_budgets_and_plans_do_not_depend_on_when_a_replica_loaded_the_schema(self):  # SQ1, SQ2
        wide = ", ".join(f"column{i} DEFAULT {i}" for i in range(1500))  # makes the heap watch its pages
        commands = ["#".join(parts + ["reject"] * is_rejected) for parts, is_rejected in self.random_commands(120)]
        commands[60], commands[80] = f"CREATE TABLE wide({wide})", "DROP TABLE wide"
        commands[20] = "CREATE TABLE s(a, b); CREATE INDEX sa ON s(a); INSERT INTO s VALUES(1, 2); ANALYZE"
        commands[21:23] = [
            "UPDATE sqlite_stat1 SET stat = '9999 9999'",
            "EXPLAIN QUERY PLAN SELECT * FROM s WHERE a = 1",
        ]
        probe = self.probe()

        def run(between):
            lines = [
                line
                for command in commands
                for line in (between, f"{command}#PRAGMA data_version; SELECT random()#budgets")
            ]
            return self.answers(lines, probe)[1::2]

        # After ROLLBACK, a statement writes its pages immediately. The map undoes that, but the schema is loaded again.
        self.assertEqual(run("SELECT randomblob(99999) IS NULL"), run("ROLLBACK#PRAGMA user_version = 1"))

    def test_a_query_is_not_interrupted_while_it_loads_the_statistics(self):  # SQ2, H9
        """Most steps of a load are spent on the statistics, whose last row decides the plan."""
        lines = [
            "CREATE TABLE IF NOT EXISTS s(a, b); CREATE INDEX IF NOT EXISTS sa ON s(a); ANALYZE;"
            f"DELETE FROM sqlite_stat1; {series(2000)} INSERT INTO sqlite_stat1 SELECT 'other', i, '1 1' FROM n;"
            "INSERT INTO sqlite_stat1 VALUES('s', 'sa', '9999 9999')",
            f"? {series(1000)} SELECT count(*) FROM n",
            "EXPLAIN QUERY PLAN SELECT * FROM s WHERE a = 1",
        ]
        self.file("plans.txt").write_text("\n".join(lines))

        options = ["--rounds", "2", "--length", "40", "--skip", "processes,snapshots,quota", "--seed", "1"]
        self.assertIn("ok  interrupts", self.kit("machine", "test", "sql", "plans.txt", *options))

    def test_work_inside_one_instruction_counts_as_steps(self):  # SQ3
        many, spaces = repeated("a", 900000), repeated(" ", 900000)
        pattern = "a" * 200 + "b"

        def forever(text, condition):
            return f"{series(-1)} SELECT 1 FROM n WHERE {condition.replace('$', f'iif(i, {text}, 0)')}"

        statements = [
            series(-1) + "SELECT count(*) FROM n",
            f"SELECT instr({many} || {many}, {many} || 'b')",
            f"SELECT replace({many} || {many}, {many} || 'b', '')",
            f"SELECT trim({many}, {repeated('b', 99999)} || 'a')",
            forever(many, "length($) = 0"),
            forever(many, f"$ LIKE '%{pattern}'"),
            forever(many, f"$ GLOB '*[a]{pattern}'"),
            forever(many, "$ <> $ COLLATE NOCASE"),
            forever(spaces, "$ = 'a' COLLATE RTRIM"),
            forever(spaces, "$ + 0"),
        ]
        if not settings.FULL:
            statements[2:] = self.random.sample(statements[2:], 2)

        # These two end by themselves, but take far longer than their instructions suggest.
        statements.append(series(12) + "SELECT sum(length(randomblob(1000000))) FROM n")
        statements.append(f"SELECT 1 FROM {', '.join(['t'] * 60)};" * 40)

        # The probe ignores the error, and goes on.
        script = [
            (f"hurry#CREATE TABLE t(a)#{sql}#CREATE TABLE u(a)", INTERRUPT, "too many steps") for sql in statements
        ]
        self.check([*script, ("? SELECT count(*) FROM sqlite_schema", 0, "0|")], self.probe())

    def test_searches_in_the_lists_of_a_statement_count_as_steps(self):  # SQ3
        document = f"'[' || replace({repeated('x', 100)}, 'x', '{'1,' * 2500}') || '1]'"
        paths, changes = numbered("'$[@]'", 100), numbered("'$[@]', 0", 60)
        term, subquery = f"a IN ({'1,' * 50}@)", "(SELECT a FROM t)"
        once = f"(SELECT 0 IN ({numbered(subquery, 500)}))"
        conditions = numbered("a > @", 300, " AND ")

        # Without its charge, each of these would succeed.
        statements = [
            f"SELECT {numbered('sum(a + @)', 1900)} FROM t",
            f"SELECT {numbered('sum(a) OVER ()', 1900)} FROM t",
            f"SELECT {numbered(term, 200)} FROM t ORDER BY {numbered(term.replace('@', '-@'), 100)}",
            f"SELECT {numbered(f'sum(a) OVER (ORDER BY {term})', 40)} FROM t",
            f"SELECT 1 FROM t WHERE {numbered(f'({conditions})', 12, ' AND ')}",
            f"SELECT 1 FROM indexed_often WHERE {conditions}",
            "SELECT * FROM constants",
            f"SELECT 0 IN ({numbered('?@', 3000)}{', ?3000' * 5000})",
            f"SELECT 0 IN ({numbered(subquery, 2000)})",
            f"{series(25000)} INSERT INTO t SELECT {once} FROM n",
            "SAVEPOINT s;" * 1000 + f"{series(2000)} INSERT INTO t SELECT i FROM n",
            *(f"SELECT json_{verb}({document}, {paths}) IS NULL" for verb in ("extract", "remove")),
            *(f"SELECT json_{verb}({document}, {changes}) IS NULL" for verb in ("replace", "set")),
        ]
        script = [
            ("CREATE TABLE t(a); INSERT INTO t VALUES(1); CREATE TABLE indexed_often(a)", 0, ""),
            (numbered("CREATE INDEX i@ ON indexed_often(a)", 70, ";"), 0, ""),
            (f"CREATE VIEW constants AS SELECT 1 FROM t WHERE a IN ({numbered('a + @', 4000)})", 0, ""),
            *((f"hurry#{sql}", INTERRUPT, "too many steps (SQLite code 9)") for sql in statements),
            ("SELECT count(*), json_extract('[7, 8]', '$[1]', '$[0]') FROM t", 0, "1|[8,7]|"),
            ("SELECT json_replace(json_set(json_remove('[7, 8]', '$[0]'), '$[1]', 9), '$[2]', 0)", 0, "[8,9]|"),
            (f"hurry#INSERT INTO t VALUES {numbered('(abs(@) + 1)', 5000)}", 0, ""),
        ]
        self.check(script, self.probe())

    def test_ranking_and_snippets_count_as_steps(self):  # SQ3
        def words(word, count):
            return f"replace({repeated('x', count)}, 'x', '{word} ')"

        rows = f"({words('a', 5000)}), ({words('b', 300)}), ('c d')"
        script = [
            (f"CREATE VIRTUAL TABLE f USING fts5(body); INSERT INTO f VALUES {rows}", 0, ""),
            (
                "? SELECT snippet(f, 0, '<', '>', '', 1), highlight(f, 0, '<', '>'), rank < 0 FROM f('c')",
                0,
                "<c>|<c> d|1|",
            ),
            ("? hurry#SELECT snippet(f, 0, '', '', '', 1) FROM f('a')", INTERRUPT, "too many steps"),
            (f"? hurry#SELECT rank FROM f({words('b', 300)})", INTERRUPT, "too many steps"),
        ]
        self.check(script, self.probe())

    def test_an_ignored_rollback_rejects_the_call_and_timers_get_their_own_numbers(self):
        lines = [
            "CREATE TABLE t(a UNIQUE)",
            "INSERT OR ROLLBACK INTO t VALUES(1), (1)#INSERT INTO t VALUES(2)#CREATE TABLE u(a)",
            "timers#INSERT INTO t VALUES(random())",
            "+ 1s",
            "? SELECT count(*), sum(a = 2) FROM t#SELECT * FROM u",
        ]
        answers = self.answers(lines, self.probe())
        self.assertEqual((answers[1][0], answers[-1][1]), (ABORT, "2|0|error 1|"))

    def test_errors_and_limits_have_the_code_of_sqlite_and_change_nothing(self):
        chain = ", ".join(f"c{i + 1} AS {'(SELECT * FROM ' * 9} c{i} {')' * 9}" for i in reversed(range(1000)))
        columns = ", ".join(f"zeroblob(1999000) || {i}" for i in range(40))
        failures = [
            ("SELEC 1", ERROR, 'near "SELEC": syntax error (SQLite code 1)'),
            ("INSERT INTO t VALUES(1)", CONSTRAINT, "UNIQUE constraint failed: t.a (SQLite code 1555)"),
            ("INSERT INTO child VALUES(9)", CONSTRAINT, "FOREIGN KEY constraint failed"),
            ("SELECT ?", RANGE, "parameters"),
            ("BEGIN", MISUSE, "same request"),
            ("COMMIT", AUTH, "not authorized: BEGIN and COMMIT must form a pair"),
            ("ROLLBACK", ABORT, "ROLLBACK"),
            ("VACUUM", ERROR, "within a transaction"),
            ("ATTACH ':memory:' AS m", AUTH, "not authorized"),
            ("PRAGMA journal_mode = OFF", AUTH, "not authorized: lockstep does not support this pragma"),
            ("PRAGMA hard_heap_limit = 1", AUTH, "not authorized"),
            ("EXPLAIN SELECT * FROM json_each(1)", AUTH, "QUERY PLAN"),
            ("DELETE FROM sqlite_schema", ERROR, "may not be modified"),
            ("SELECT load_extension('x')", ERROR, "not authorized"),
            ("SELECT fts3_tokenizer('simple')", ERROR, "no such function"),
            ("SELECT * FROM sqlite_stmt", ERROR, "no such table"),
            ("SELECT zeroblob(2000001)", TOOBIG, "too big"),
            (f"SELECT {repeated('a', 2000000000)}", TOOBIG, "too big"),
            (f"SELECT 'a' LIKE {repeated('%', 251)}", ERROR, "too complex"),
            (series(3) + "SELECT zeroblob(1000000) FROM n", TOOBIG, "exceeds 2 MiB"),
            (f"SELECT {columns}", NOMEM, "64 MiB"),
            (f"CREATE VIEW v AS SELECT 1 IN ({'1,' * 200000}1)", TOOBIG, "the schema needs"),  # SQ5
            (f"WITH {chain}, c0 AS (SELECT 1) SELECT * FROM c1000", TOOBIG, "nested too deeply"),
        ]
        if settings.FULL:
            failures.append((series(300) + "INSERT INTO big SELECT zeroblob(1000000) FROM n", FULL, "256 MiB"))

        self.check(
            [
                ("CREATE TABLE t(a PRIMARY KEY); CREATE TABLE big(a)", 0, ""),
                ("CREATE TABLE child(a REFERENCES t DEFERRABLE INITIALLY DEFERRED)", 0, ""),
                *((f"INSERT INTO t VALUES(1); {sql}", code, text) for sql, code, text in failures),
                ("? INSERT INTO t VALUES(1)", READONLY, "readonly"),
                ("% " + b"DELETE FROM t\0 WHERE 0".hex(" "), ERROR, "zero byte"),
                ("PRAGMA foreign_keys = OFF; BEGIN; INSERT INTO child VALUES(9); COMMIT", 0, ""),
                ("? SELECT count(*) FROM t; PRAGMA foreign_keys; PRAGMA integrity_check", 0, "0\n1\nok"),
            ]
        )

    def test_a_statement_with_very_many_constants_does_not_hang(self):
        sums = ",".join(f"a+{i}" for i in range(100000))
        self.check([(f"CREATE TABLE t(a); SELECT 1 FROM t WHERE a IN ({sums})", 0, "")])

    def test_spilled_pages_can_be_rolled_back_and_a_large_sort_uses_temporary_files(self):
        rows = 25000 if settings.FULL else 7000  # of one page each, which the update and its rollback both write
        self.check(
            [
                (f"CREATE TABLE t(a, b); {series(rows)} INSERT INTO t SELECT i, zeroblob(3000) FROM n", 0, ""),
                ("SAVEPOINT s; UPDATE t SET a = -a; ROLLBACK TO s; SELECT min(a) FROM t", 0, "1"),
                ("CREATE INDEX i ON t(substr(b, 1, 900), -a); PRAGMA integrity_check", 0, "ok"),
                ("DROP TABLE t; PRAGMA incremental_vacuum", 0, ""),
                ("? PRAGMA page_count; PRAGMA integrity_check", 0, "1\nok"),
            ]
        )

    def test_time_and_mathematics_do_not_come_from_the_host(self):  # SQ4
        times = ["1970-01-01 00:00:00", "2024-02-29 23:59:59", "2027-12-31 12:00:00", "2999-03-01 01:02:03"]
        script = [(f"SELECT datetime('{time}', 'localtime')", 0, time) for time in times]
        self.check([*script, ("SELECT datetime()", 0, "2025-01-01 00:00:00")], environment={"TZ": "JST-9"})
        self.assertNotRegex(self.kit("machine", "check", "sql"), "libm|static variables|clock")

    def test_a_batch_has_typed_parameters_and_rows(self):
        def call(method, *statements):
            return f"{method} " + json.dumps({"statements": [{"sql": s[0], "parameters": s[1:]} for s in statements]})

        values = [
            {"integer": "-9223372036854775808"},
            {"integer": "0"},
            {"real": 0.5},
            {"text": ""},
            {"text": "é\0€😀"},
        ]
        values += [{"blob": ""}, {"blob": "AP8="}, {}]
        inserts = [("INSERT INTO t VALUES(:a); -- a comment", value) for value in values]
        inserted = [{"changes": "1", "last_insert_rowid": str(i + 1)} for i in range(len(values))]
        rows = [{"values": [value]} for value in [*values, {"blob": "7aCA"}]]
        select = "SELECT a FROM t NOT INDEXED UNION ALL SELECT CAST(x'eda080' AS TEXT)"
        self.check(
            [
                (call("Execute", ["CREATE TABLE t(a UNIQUE)"], *inserts), 0, {"results": [{}, *inserted]}),
                (call("Execute", ["DELETE FROM t"], inserts[0], inserts[0]), 6, "(SQLite code 2067)"),
                (call("Execute", ["DELETE FROM t; SELECT 1"]), 3, "exactly one statement"),
                (call("Execute", ["SELECT ?, ?", {}]), 3, "expected 2, got 1"),
                (call("Query", ["DELETE FROM t"]), 3, "readonly"),
                (call("Query", *[["SELECT zeroblob(1500000)"]] * 2), 8, "exceeds 2 MiB"),
                (call("Query", [select]), 0, {"results": [{"columns": ["a"], "rows": rows}]}),
            ]
        )


class InACluster(SqlCase):
    def test_five_replicas_stay_equal_and_intact_under_kills(self):
        self.nodes = self.cluster(nodes=5, machine="sql", sections={"storage": {"memtable": "1MiB"}})
        self.nodes.start().settled()
        self.lockstep("propose", "CREATE TABLE log(id INTEGER PRIMARY KEY, at, angle, noise)")
        client = self.background(self.command("propose", "--lines", "-", "--timeout", f"{settings.timeout(120)}s"))
        insert = "INSERT INTO log VALUES(NULL, julianday(), sin(random()), randomblob(30000));"
        kills, inserts = settings.by_length(2, 3, 40), 20

        for turn in range(kills):
            victim = self.random.choice(self.nodes.nodes) if turn % 2 else self.nodes.leader()
            self.random.choice(self.nodes.nodes).read(b"SELECT random(), count(*) FROM log")
            for _ in range(inserts):
                statement = random_statement(self.random)
                request = f"BEGIN; {statement}; COMMIT;"  # after a rejection, a bare DROP TABLE would stop the client
                print(insert, "SELECT x;" if statement.startswith("SELECT") else request, sep="\n", file=client.stdin)
            client.stdin.flush()

            victim.kill()
            for _ in range(2 * inserts):
                self.assertRegex(client.stdout.readline(), "^(ok|refused)")
            victim.start()

        client.communicate(timeout=settings.timeout(120))
        self.wait_level()
        for node in self.nodes.nodes:
            query = "SELECT count(DISTINCT substr(noise, 1, 16)) FROM log; PRAGMA integrity_check"
            words = ["query", "--local", query, "--timeout", f"{settings.timeout(60)}s"]
            self.assertEqual(self.lockstep(*words, to=node.client_endpoint), f"{kills * inserts}\nok\n")

    def test_long_statements_run_in_readers(self):  # H9
        self.nodes = self.cluster(nodes=1, machine="sql")
        node = self.nodes.start().ready()

        many_rows = f"{series(1_000_000)} SELECT count(*) FROM n"
        one_instruction = f"SELECT {repeated('a', 100_000)} LIKE '%' || {repeated('a', 200)} || 'b'"
        for statement, reply in (many_rows, b"1000000"), (one_instruction, b"0"):
            before = reader_page_faults(node)
            self.assertEqual(node.read(statement.encode()).reply, reply)
            self.assertGreater(reader_page_faults(node), before, statement)

    def test_equal_queries_get_different_random_numbers(self):  # SQ4
        self.nodes = self.cluster(nodes=1, machine="sql")
        node = self.nodes.start().ready()
        self.assertEqual(len({node.read(b"SELECT hex(randomblob(16))").reply for _ in range(10)}), 10)

    def test_the_first_migrations_see_the_time_of_the_bootstrap(self):
        self.kit("machine", "new", "--sql", "seats")
        script = "INSERT INTO holds VALUES('1', 'staff', datetime())"
        self.file("seats.c").write_text(self.file("seats.c").read_text().replace("    NULL,", f'"{script}", NULL'))
        self.kit("machine", "build", "seats.c")
        self.assertIn("staff since 2025-01-01 00:00:00", self.answers(["? list"], "./seats.so")[0][1])

        before = time.strftime("%F %T", time.gmtime(time.time() - 1))
        self.nodes = self.cluster(nodes=1, machine=self.file("seats.so"))
        since = self.nodes.start().ready().read(b"list").reply.decode().split("since ")[1].strip()
        self.assertTrue(before <= since <= time.strftime("%F %T", time.gmtime()), since)

    def test_a_small_initial_quota_lowers_the_write_limit(self):  # MS17
        self.nodes = self.cluster(nodes=1, machine="sql", sections={"runner": {"memory": "80MiB"}})
        node = self.nodes.start().settled()
        self.assertEqual(node.write(b"CREATE TABLE t(a)").code, 0)
        self.lockstep("state", "quota", "1GiB")  # the limit stays at the initial 20 MiB

        def insert(megabytes):
            statement = series(megabytes) + "INSERT INTO t SELECT zeroblob(1000000) FROM n"
            return ["propose", statement, "--timeout", f"{settings.timeout(120)}s"]

        self.assertEqual(self.json(*insert(22), code=5)["code"], FULL)
        self.lockstep(*insert(18))
        self.assertEqual(node.read(b"SELECT count(*) FROM t").reply, b"18")

    def test_a_client_gets_the_code_of_sqlite_as_a_trailer(self):
        self.nodes = self.cluster(nodes=1, machine="sql")
        self.nodes.start().settled()
        self.lockstep("propose", "CREATE TABLE t(a UNIQUE)")
        endpoint = self.nodes.endpoints()[0]

        def post(method, sql, headers):
            with contextlib.closing(http.client.HTTPConnection(endpoint, timeout=settings.timeout(60))) as connection:
                connection.request("POST", f"/sql.v1.Sql/{method}", json.dumps({"statements": [{"sql": sql}]}), headers)
                response = connection.getresponse()
                return response.status, response.getheader("lockstep-code")

        for _ in range(2):
            self.assertEqual(post("Execute", "INSERT INTO t VALUES(1), (1)", {"Idempotency-Key": "a"}), (409, "2067"))
        self.assertEqual(post("Query", "DELETE FROM t", {}), (400, str(READONLY)))

        one_empty_statement = b"\n\0"
        with grpc.insecure_channel(endpoint) as channel, self.assertRaises(grpc.RpcError) as caught:
            channel.unary_unary("/sql.v1.Sql/Execute")(one_empty_statement, timeout=settings.timeout(60))
        self.assertEqual(caught.exception.code(), grpc.StatusCode.INVALID_ARGUMENT)
        self.assertIn(("lockstep-code", str(MISUSE)), caught.exception.trailing_metadata())

        real_as_a_varint = b"\n\x0e\n\x08SELECT ?\x12\x02\x10\x07"
        with grpc.insecure_channel(endpoint) as channel, self.assertRaisesRegex(grpc.RpcError, "datatype mismatch"):
            channel.unary_unary("/sql.v1.Sql/Query")(real_as_a_varint, timeout=settings.timeout(60))

    def test_an_upgrade_runs_only_new_migrations_and_rejects_wrong_ones(self):
        self.kit("machine", "new", "--sql", "seats")
        template = self.file("seats.c").read_text().replace("+ HOLD_NS", "+ 1000 * HOLD_NS")

        def version(text, *scripts):
            added = "".join(f'"{script}", ' for script in scripts)
            self.file("seats.c").write_text(template.replace('"1"', f'"{text}"').replace("    NULL,", added + "NULL"))
            name = f"{self.seed()}.so"
            self.kit("machine", "build", "seats.c", "--out", name)
            return self.file(name)

        with self.assertRaisesRegex(AssertionError, "migration 2 failed: no such table: hold"):
            version(1, "DELETE FROM hold")

        for end in "", 'NULL, "DELETE FROM holds"':
            self.file("seats.c").write_text(template.replace("    NULL,", end))
            with self.assertRaisesRegex(AssertionError, "must have one NULL"):
                self.kit("machine", "build", "seats.c")

        first, unique = version(1), "CREATE UNIQUE INDEX one_seat ON holds(buyer)"
        second = version(2, unique)
        self.nodes = self.cluster(nodes=1, machine=first)
        self.nodes.start().settled()
        self.lockstep("propose", "-", stdin=b"hold 1 for ada\nhold 2 for ada\n")
        self.assertIn("migration 2 failed: UNIQUE", self.lockstep("machine", "upgrade", second, code=5))
        self.assertIn("Change the text", self.lockstep("machine", "upgrade", version(1, unique), code=5))

        repaired = version(2, "DELETE FROM holds WHERE seat = 2", unique)
        self.lockstep("machine", "upgrade", repaired, "--confirm", self.nodes.name)
        self.assertIn("migration 2 has run", self.lockstep("machine", "upgrade", version(3, unique), code=5))
        self.assertRegex(self.lockstep("query", "list"), r"\Aheld seats:\n1 ada since .*\n\Z")


class Projects(SqlCase):
    def test_the_cpp_template_and_the_example_work(self):
        self.kit("machine", "new", "--sql", "--cpp", "seats")
        self.kit("machine", "build", "seats.cpp")
        answers = self.answers(["hold 7 for ada", "hold 7 for bob", "+ 10s", "hold 7 for bob"], "./seats.so")
        self.assertEqual([code for code, _ in answers], [0, CONSTRAINT, 0])

        example = settings.SOURCE / "extensions/sql/examples/inventory"
        self.kit("machine", "build", example / "inventory.c")
        self.kit("machine", "test", "inventory.so", example / "inventory.txt", "--rounds", "2", "--length", "60")


class Guide(GuideCase):
    document, varying = "extensions/sql/docs/sql.md", VARYING_WITH_UPGRADES

    def test_the_guide_shows_what_sql_does(self):
        self.environment["no_proxy"] = "*"
        self.follow(self.with_own_ports(steps(self.document)))
        self.stop_local()
        for quoted in code_blocks(self.document, "c"):
            self.assertIn(quoted, pathlib.Path(self.directory, "seats.c").read_text())


if __name__ == "__main__":
    main()
