# SPDX-License-Identifier: Apache-2.0
sql_benchmarks = []
foreach name, dependencies : {'dqlite_load': dep_base, 'statements': [dep_direct, dep_sqlite]}
  sql_benchmarks += executable('bench_' + name, name + '.c', dependencies: dependencies, build_by_default: false)
endforeach
