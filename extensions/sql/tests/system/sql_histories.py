# SPDX-License-Identifier: Apache-2.0
"""Migration histories, as Django and Alembic run them on plain SQLite.

Each function migrates a database file, and returns the scripts that SQLite has executed for that. After every
migration, one more script adds rows to every table.
"""

import importlib
import itertools

ROWS_PER_STEP = 2
NUMBERS = itertools.count(1)


class Recorder:
    def __init__(self, connection):
        self.connection, self.statements, self.scripts = connection, [], []
        connection.set_trace_callback(self.statements.append)

    def rows(self, sql):
        return self.connection.execute(sql).fetchall()

    def insert_of(self, table):
        """Every value is unique, and every foreign key refers to the newest row of its parent."""
        keys = {
            key[3]: f'(SELECT max("{key[4]}") FROM "{key[2]}")'
            for key in self.rows(f'PRAGMA foreign_key_list("{table}")')
        }
        columns = [column[1] for column in self.rows(f'PRAGMA table_info("{table}")')]
        values = [keys.get(name, str(next(NUMBERS))) for name in columns]
        return f'INSERT INTO "{table}" VALUES({", ".join(values)})'

    def parents_first(self, tables):
        ordered = []

        def add(table):
            for key in self.rows(f'PRAGMA foreign_key_list("{table}")'):
                if key[2] != table:
                    add(key[2])
            if table not in ordered:
                ordered.append(table)

        for table in tables:
            add(table)
        return ordered

    def end_migration(self):
        # A comment stands for a nested statement, which the outer one runs again.
        self.scripts.append(";\n".join(sql for sql in self.statements if not sql.startswith("--")))

        tables = self.rows("SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT GLOB 'sqlite_*'")
        ordered = self.parents_first(name for (name,) in tables)
        inserts = [self.insert_of(table) for _ in range(ROWS_PER_STEP) for table in ordered]
        self.scripts.append(";\n".join(inserts))

        self.connection.executescript(self.scripts[-1])
        self.statements.clear()


def django_history(path):
    """The migrations of all applications that come with Django."""
    import django
    import django.conf

    applications = ["admin", "auth", "contenttypes", "flatpages", "redirects", "sessions", "sites"]
    django.conf.settings.configure(
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": path}},
        SECRET_KEY="unused",
        INSTALLED_APPS=[f"django.contrib.{name}" for name in applications],
    )
    django.setup()

    connection = importlib.import_module("django.db").connection
    executor = importlib.import_module("django.db.migrations.executor").MigrationExecutor(connection)
    state = importlib.import_module("django.db.migrations.state").ProjectState()
    plan = executor.migration_plan(executor.loader.graph.leaf_nodes())

    connection.ensure_connection()
    recorder = Recorder(connection.connection)
    for migration, _ in plan:
        with connection.schema_editor(atomic=migration.atomic) as editor:
            state = migration.apply(state, editor)

        # A script would leave Django's pragmas out, as `manage.py sqlmigrate` does.
        recorder.statements[:] = [sql for sql in recorder.statements if not sql.startswith("PRAGMA foreign_key")]
        recorder.end_migration()

    connection.close()
    return recorder.scripts


def alembic_history(path):
    """A shop whose tables are rebuilt in batch mode, while other tables refer to them with each kind of action."""
    import sqlalchemy as sa
    from alembic.migration import MigrationContext
    from alembic.operations import Operations

    def create(op):
        def table(name, *columns):
            op.create_table(name, sa.Column("id", sa.Integer, primary_key=True), *columns)

        def reference(parent, action):
            return sa.Column(parent, sa.Integer, sa.ForeignKey(f"{parent}.id", ondelete=action))

        table("customer", sa.Column("name", sa.String(20)), sa.Column("fax", sa.String(20)))
        table("purchase", reference("customer", "CASCADE"), sa.Column("cents", sa.Integer))
        table("line", reference("purchase", "CASCADE"))
        table("review", reference("customer", "SET NULL"))
        table("invoice", reference("purchase", "RESTRICT"))

    def batch(table, change):
        def migrate(op):
            with op.batch_alter_table(table, recreate="always") as changes:
                change(changes)

        return migrate

    migrations = [
        create,
        lambda op: op.create_index("by_customer", "purchase", ["customer"]),
        batch("customer", lambda changes: changes.alter_column("name", type_=sa.Text, nullable=False)),
        batch("purchase", lambda changes: changes.create_check_constraint("is_paid", "cents > 0")),
        batch("customer", lambda changes: changes.drop_column("fax")),
        lambda op: op.add_column("review", sa.Column("stars", sa.Integer, server_default="5")),
        batch("customer", lambda changes: changes.alter_column("name", new_column_name="full_name")),
        batch("customer", lambda changes: changes.create_unique_constraint("one_name", ["full_name"])),
    ]

    with sa.create_engine(f"sqlite:///{path}", isolation_level="AUTOCOMMIT").connect() as connection:
        recorder = Recorder(connection.connection.dbapi_connection)
        for migrate in migrations:
            migrate(Operations(MigrationContext.configure(connection)))
            recorder.end_migration()
    return recorder.scripts
