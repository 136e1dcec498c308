# SPDX-License-Identifier: Apache-2.0
if not has_sql
  subdir_done()
endif

subdir('bench')

# SQLite itself is not instrumented, so the sanitizers get only the tests that cover most of our own code.
sql_runtime_tests = get_option('b_sanitize') == 'none' ? ['Runtime'] : [
  'Runtime.test_a_batch_has_typed_parameters_and_rows',
  'Runtime.test_errors_and_limits_have_the_code_of_sqlite_and_change_nothing',
  'Runtime.test_random_statements_and_rollbacks_have_the_results_of_plain_sqlite',
]
extension_tests += {
  'directory': meson.current_source_dir(),
  'system': {
    'sql_build': ['sql_build'],
    'sql_cluster': ['sql', 'InACluster'],
    'sql_data': ['sql_data', 'LargeIndexes', 'Listing'],
    'sql_guide': ['sql', 'Guide', 'Projects'],
    'sql_import': ['sql_data', 'Import'],
    'sql_migrations': ['sql_migrations'],
    'sql_runtime': ['sql'] + sql_runtime_tests,
  },
  'extended': ['sql_guide'],
  'asan': ['sql_runtime'],
  'benchmarks': sql_benchmarks,
}
