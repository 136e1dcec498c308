# SPDX-License-Identifier: Apache-2.0
# Only the targets `benchmarks` and `cost` build these programs. system/test_benchmarks.py keeps them working.
benchmarks = [lockstep_exe, lockstep_faults, transcode_module, machine_modules, in_flight, dump_log]
foreach extension : extension_tests
  benchmarks += extension.get('benchmarks', [])
endforeach
bench_load = executable(
  'bench_load',
  'load.c',
  'host_pauses.c',
  'services/requests.c',
  dependencies: [dep_base, dep_proto, dep_threads, cc.find_library('m')],
  build_by_default: false,
)
benchmarks += bench_load
foreach name, dependencies : {'delay': [dep_base, dep_threads], 'slow_flush': dep_threads}
  benchmarks += executable('bench_' + name, name + '.c', dependencies: dependencies, build_by_default: false)
endforeach
benchmarks += executable(
  'bench_shop_calls',
  'shop_calls.c',
  dependencies: [dep_statemachine, dep_direct, dep_one_thread],
  build_by_default: false,
)
benchmarks += executable('bench_transfers', 'transfers.c', dependencies: dep_client, build_by_default: false)
benchmarks += executable(
  'bench_map_calls',
  'map_calls.c',
  dependencies: [dep_map_store, dep_direct, dep_one_thread],
  build_by_default: false,
)
benchmarks += shared_module('count_machine', 'count_machine.c', name_prefix: '', build_by_default: false)
benchmarks += shared_module(
  'poisoned_kv',
  '../system/poisoned_kv.c',
  name_prefix: '',
  include_directories: inc,
  dependencies: dep_machine,
  build_by_default: false,
)
benchmarks += shared_module(
  'runaway',
  '../system/runaway.c',
  name_prefix: '',
  include_directories: inc,
  dependencies: dep_machine,
  build_by_default: false,
)
benchmarks += shared_module(
  'sleeper',
  'sleeper.c',
  name_prefix: '',
  dependencies: dep_machine,
  build_by_default: false,
)
benchmarks += shared_module('slow_disk', 'slow_disk.c', name_prefix: '', dependencies: dep_dl, build_by_default: false)
if not has_grpc
  subdir_done()
endif

# The counts of cost.json are those of gcc with -O2.
if cc.get_id() == 'gcc' and get_option('optimization') == '2' and cc.has_header(
  'valgrind/callgrind.h',
  required: tests_option,
)
  cost = [
    shared_module('baton', 'baton.c', name_prefix: '', dependencies: dep_dl, build_by_default: false),
    bench_load,
    lockstep_exe,
    machine_kv,
    system_stubs,
  ]
  test(
    'cost',
    python3,
    args: files('cost'),
    suite: 'system',
    env: system_variables,
    depends: cost,
    timeout: 900,
    priority: 1,
  )
  alias_target('cost', cost)
  benchmarks += cost
endif
alias_target('benchmarks', benchmarks, system_stubs)
