# SPDX-License-Identifier: Apache-2.0
managed_sources = files(
  'budget.c',
  'call.c',
  'delivery.c',
  'exceptions.c',
  'failure.c',
  'ids.c',
  'managed.c',
  'migration.c',
  'operator.c',
  'prefetch.c',
  'quota.c',
  'row_json.c',
  'rows.c',
  'snapshot.c',
  'tables.c',
)
subdir('tables')
