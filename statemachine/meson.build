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
  'runner/backtrace.c',
  'runner/board.c',
  'runner/calls.c',
  'runner/channel.c',
  'runner/confinement.c',
  'runner/crash.c',
  'runner/disk_reads.c',
  'runner/dry_run_checks.c',
  'runner/dry_run_comparison.c',
  'runner/elf_file.c',
  'runner/events.c',
  'runner/exceptions.c',
  'runner/libraries.c',
  'runner/linkage.c',
  'runner/key_alerts.c',
  'runner/key_id.c',
  'runner/key_ring.c',
  'runner/keys.c',
  'runner/mailbox.c',
  'runner/metrics.c',
  'runner/plugin.c',
  'runner/profile.c',
  'runner/queries.c',
  'runner/query_queue.c',
  'runner/reader_process.c',
  'runner/readers.c',
  'runner/rehearsal.c',
  'runner/row_counts.c',
  'runner/runner.c',
  'runner/service_table.c',
  'runner/prefix_filter.c',
  'runner/session_packing.c',
  'runner/session_replies.c',
  'runner/session_state.c',
  'runner/sessions.c',
  'runner/shared_mappings.c',
  'runner/snapshot.c',
  'runner/snapshot_fork.c',
  'runner/spool.c',
  'runner/step.c',
  'runner/tables.c',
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
