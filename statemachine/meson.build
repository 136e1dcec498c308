# SPDX-License-Identifier: Apache-2.0
machines_directory = get_option('prefix') / get_option('libdir') / 'lockstep' / 'machines'

# These flags let a struct embed another as an unnamed member, as in runtime/background/background.h and
# server/node/common/common.h.
embedding_args = ['-fms-extensions'] + cc.get_supported_arguments('-Wno-microsoft-anon-tag')

# The flags and headers with which every runtime is compiled.
runtime_args = [
  '-DLOCKSTEP_VERSION="' + meson.project_version() + '"',
  '-DXXH_NAMESPACE=runtime_',
  '-ffunction-sections',
] + embedding_args
runtime_dependencies = [dep_xxhash.partial_dependency(compile_args: true), dep_pb.partial_dependency(sources: true)]

subdir('records')
subdir('runtime/background')
subdir('runtime/managed')
# sdk/ builds the state machine runtimes from these libraries, each of which calls only those after it. The server uses
# only records/. The files of the last one configure xxHash or the instruction set, so each needs its own object.
# test_runtimes.py edits the managed runtime's format in a plugin, so the compiler must not copy that constant into code.
runtime_libraries = []
foreach name, sources : {
  'managed': managed_sources,
  'background': background_sources,
  'records': records_sources,
  'tree': files('runtime/hash.c', 'runtime/hash_avx2.c', 'runtime/tree.c'),
}
  runtime_libraries += static_library(
    name,
    sources,
    c_args: runtime_args,
    gnu_symbol_visibility: 'hidden',
    include_directories: inc,
    dependencies: runtime_dependencies,
    override_options: name in ['managed', 'tree'] ? separate_objects : [],
  )
endforeach

lib_statemachine = static_library(
  'statemachine',
  'comparison/comparison.c',
  'comparison/declarations.c',
  'comparison/feed_plan.c',
  'comparison/findings.c',
  'comparison/index_plan.c',
  'comparison/misreadings.c',
  'comparison/names.c',
  'comparison/suspects.c',
  'comparison/type_pairs.c',
  'map/gaps.c',
  'map/hashed.c',
  'map/huge_pages.c',
  'map/layers.c',
  'map/layers_cursor.c',
  'map/layers_range.c',
  'map/map.c',
  'map/map_snapshot.c',
  'map/pair_arena.c',
  'map/scanned.c',
  'runner/calls.c',
  'runner/runner.c',
  'runner/channel/board.c',
  'runner/channel/channel.c',
  'runner/channel/events.c',
  'runner/channel/mailbox.c',
  'runner/channel/metrics.c',
  'runner/channel/profile.c',
  'runner/dry_run/dry_run_checks.c',
  'runner/dry_run/dry_run_comparison.c',
  'runner/dry_run/row_counts.c',
  'runner/faults/backtrace.c',
  'runner/faults/crash.c',
  'runner/faults/exceptions.c',
  'runner/loader/confinement.c',
  'runner/loader/elf_file.c',
  'runner/loader/libraries.c',
  'runner/loader/linkage.c',
  'runner/loader/plugin.c',
  'runner/loader/service_table.c',
  'runner/queries/disk_reads.c',
  'runner/queries/prefix_filter.c',
  'runner/queries/queries.c',
  'runner/queries/query_queue.c',
  'runner/queries/reader_process.c',
  'runner/queries/readers.c',
  'runner/queries/rehearsal.c',
  'runner/queries/step.c',
  'runner/sessions/key_alerts.c',
  'runner/sessions/key_id.c',
  'runner/sessions/key_ring.c',
  'runner/sessions/keys.c',
  'runner/sessions/session_packing.c',
  'runner/sessions/session_replies.c',
  'runner/sessions/session_state.c',
  'runner/sessions/sessions.c',
  'runner/snapshots/shared_mappings.c',
  'runner/snapshots/snapshot.c',
  'runner/snapshots/snapshot_fork.c',
  'runner/snapshots/spool.c',
  'runner/snapshots/tables.c',
  c_args: '-DLOCKSTEP_MACHINES_DIRECTORY="' + machines_directory + '"',
  dependencies: [dep_pb, dep_storage, dep_xxhash, dep_threads, dep_dl, dep_seccomp],
  include_directories: inc,
)
dep_statemachine = declare_dependency(
  include_directories: inc,
  link_with: [lib_statemachine, runtime_libraries],
  compile_args: embedding_args,
  dependencies: [dep_base, dep_proto, dep_storage, dep_xxhash, dep_threads, dep_dl, dep_seccomp],
)

subdir('machines')
