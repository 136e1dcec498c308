# SPDX-License-Identifier: Apache-2.0
# sql_files are embedded in the binary, for `machine build`.
sql_files = []
dep_plain_sqlite = []
if not has_sql
  subdir_done()
endif

dep_sqlite_header = dep_sqlite.partial_dependency(compile_args: true)

# `import sql` verifies a file with the same SQLite as the runtime's, but on the host's file system.
dep_plain_sqlite = declare_dependency(
  compile_args: '-DLOCKSTEP_HAS_SQL',
  dependencies: [
    dep_sqlite_header,
    cc.find_library('sqlite3', dirs: dep_sqlite.get_variable('libdir'), static: true),
    cc.find_library('m'),
  ],
)

lib_sql_runtime = static_library(
  'sql-runtime',
  'call.c',
  'compiler.c',
  'connection.c',
  'dry_run.c',
  'fulltext.c',
  'import.c',
  'json.c',
  'keys.c',
  'limits.c',
  'migrations.c',
  'pages.c',
  'safeguards.c',
  'schema_statements.c',
  'tables.c',
  'temporary.c',
  'vfs.c',
  'wrappers.c',
  include_directories: inc,
  dependencies: dep_sqlite_header,
  c_args: '-fno-lto',
  override_options: ['optimization=2'] + separate_objects,
  pic: true,
  gnu_symbol_visibility: 'hidden',
)
sql_object = custom_target(
  input: [lib_sql_runtime, lib_typescript, lib_quickjs, sqlite_archive],
  output: 'sql.o',
  command: [find_program('link.sh'), '@OUTPUT@', '@INPUT@', cc.cmd_array(), prelink_args],
)
lib_sql = static_library('lockstep-sql', sql_object, install: true)
dep_sql = declare_dependency(link_with: lib_sql, dependencies: [dep_machine, dep_sqlite_header, cc.find_library('m')])
sql_files = [lib_sql, files(dep_sqlite.get_variable('includedir') / 'sqlite3.h')]

import('pkgconfig').generate(
  lib_sql,
  name: 'lockstep-sql',
  description: 'SQLite inside the replicated state machines of lockstep',
  requires: 'lockstep-machine',
  libraries: '-lm',
)
