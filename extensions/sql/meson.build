# SPDX-License-Identifier: Apache-2.0
assert('common' in extensions, 'extensions/sql needs extensions/common')
subdir('include')

# The runtime intercepts calls between SQLite's object files (runtime/wrappers.c), so it needs a version whose
# signatures are known, and not the amalgamation. The linker would not notice a signature that has changed.
dep_sqlite = dependency('sqlite3', method: 'pkg-config', required: sql_option)
has_sql = dep_sqlite.found()
if has_sql
  sqlite_version = dep_sqlite.version()
  has_sql = sql_option.require(
    sqlite_version.version_compare('>=3.40') and sqlite_version.version_compare('<3.47'),
    error_message: ' '.join(
      f'SQL needs SQLite 3.40 to 3.46, as in Debian 12 and 13, but this is @sqlite_version@.',
      'lockstep intercepts internal functions of SQLite to limit the work of each statement,',
      'and knows their signatures only for those versions. To build without SQL, set -Dsql=disabled',
    ),
  ).allowed()
endif
if has_sql
  sqlite_archive = dep_sqlite.get_variable('libdir') / 'libsqlite3.a'
  has_sql = sql_option.require(
    run_command('ar', 't', sqlite_archive, check: false).stdout().contains('os_unix.o'),
    error_message: 'SQL needs a libsqlite3.a that was configured with --disable-amalgamation, as in Debian',
  ).allowed()
endif
summary('SQL', has_sql ? 'yes' : 'no; add -Dsql=enabled', section: 'Extensions')

# `import sql` verifies a file with the same SQLite as the runtime's, but on the host's file system.
dep_plain_sqlite = []
if has_sql
  dep_sqlite_header = dep_sqlite.partial_dependency(compile_args: true)
  dep_plain_sqlite = declare_dependency(
    compile_args: '-DLOCKSTEP_HAS_SQL',
    dependencies: [
      dep_sqlite_header,
      cc.find_library('sqlite3', dirs: dep_sqlite.get_variable('libdir'), static: true),
      cc.find_library('m'),
    ],
  )
endif

# Without SQLite, `import sql` and build.sh say how to get it.
extension_commands += {
  'names': ['import_sql', 'export_sql'],
  'sources': files('cli/export_sql.c', 'cli/import_sql.c', 'cli/sql_source.c'),
  'dependencies': dep_plain_sqlite,
}
extension_template_files += files('templates/sql.c', 'templates/sql.cpp')
extension_build_files += files('build.sh') + sql_header
if not has_sql
  subdir_done()
endif

subdir('runtime')
sql_object = custom_target(
  input: [lib_sql_runtime, lib_heap, lib_math, sqlite_archive],
  output: 'sql.o',
  command: [find_program('link.sh'), '@OUTPUT@', '@INPUT@', cc.cmd_array(), prelink_args],
)
lib_sql = static_library('lockstep-sql', sql_object, include_directories: sql_include, install: true)
dep_sql = declare_dependency(
  include_directories: sql_include,
  link_with: lib_sql,
  dependencies: [dep_sqlite_header, cc.find_library('m')],
)
extension_build_files += [lib_sql, files(dep_sqlite.get_variable('includedir') / 'sqlite3.h')]

import('pkgconfig').generate(
  lib_sql,
  name: 'lockstep-sql',
  description: 'SQLite inside the replicated state machines of lockstep',
  requires: 'lockstep-machine',
  libraries: '-lm',
)

subdir('machine')
