# SPDX-License-Identifier: Apache-2.0
executable('bench_grpc_codec', 'grpc_codec.c', dependencies: dep_proto)
executable('bench_kv', 'kv.c', dependencies: [dep_base, dep_kv_inside])
executable('bench_storage', 'storage.c', dependencies: [dep_storage, dep_blocks, dep_workers])
executable('bench_log', 'log.c', dependencies: [dep_storage, dep_blocks, dep_workers])
executable('bench_ring', 'ring.c', dependencies: dep_storage)
executable('bench_turns', 'turns.c', dependencies: dep_statemachine)
shared_module('meters', 'meters.c', name_prefix: '', include_directories: inc)
