# SPDX-License-Identifier: Apache-2.0
executable('bench_grpc_codec', 'grpc_codec.c', dependencies: dep_proto)
executable('bench_storage', 'storage.c', dependencies: [dep_storage, dep_entries, dep_workers])
executable('bench_log', 'log.c', dependencies: [dep_storage, dep_entries, dep_workers])
executable('bench_ring', 'ring.c', dependencies: dep_storage)
executable('bench_turns', 'turns.c', dependencies: dep_statemachine)
shared_module('meters', 'meters.c', name_prefix: '', include_directories: inc)
executable('bench_watchers', 'watchers.c', dependencies: [dep_base, dep_client])
shared_module('players', 'players.c', name_prefix: '', include_directories: inc)
bench_load = executable('bench_load', 'load.c', dependencies: [dep_base, dep_proto])

# The counts of cost.json are those of gcc with -O2.
if cc.get_id() == 'gcc' and get_option('optimization') == '2' and grpc_python_plugin.found() and \
    cc.has_header('valgrind/callgrind.h', required: get_option('tests'))
  baton = shared_module('baton', 'baton.c', name_prefix: '', dependencies: dep_dl)
  test('cost', python3, args: files('cost'), suite: 'system', env: system_env,
    depends: [baton, bench_load, lockstep_exe, machine_kv, system_stubs], timeout: 300, priority: 1)
endif
