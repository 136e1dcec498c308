# SPDX-License-Identifier: Apache-2.0
dep_asan_shadow = []
if get_option('b_sanitize').contains('address')
  asan_release = '_ZN6__asan29FlushUnneededASanShadowMemoryEmm'
  dep_asan_shadow = declare_dependency(
    link_args: '-Wl,--wrap=' + asan_release,
    link_whole: static_library('asan_shadow', 'asan_shadow.c', c_args: f'-DASAN_RELEASE_FUNCTION="@asan_release@"'),
  )
endif
# A test with this dependency fails if it starts a second thread. It cannot have data races, so TSan builds omit it.
dep_one_thread = threads_alone ? disabler() : declare_dependency(
  dependencies: dep_asan_shadow,
  link_whole: static_library('one_thread', 'one_thread.c'),
)
# Both linkers are much faster than the default one. gold starts sooner, but warns about the sanitizers' libraries.
linkers = get_option('b_sanitize') == 'none' ? ['-fuse-ld=gold', '-fuse-ld=lld'] : ['-fuse-ld=lld']
quick_link = get_option('b_lto') ? [] : cc.first_supported_link_argument(linkers)
# Tests spend their time in the product, so their own sources are not optimised. check turns each assertion into a
# string after macro expansion, and the macros of pb.h make those strings very long.
dep_unit_threads = declare_dependency(
  include_directories: inc,
  dependencies: [dep_check, dep_threads],
  compile_args: ['-O0', '-Wno-overlength-strings'],
  link_args: quick_link,
  link_with: static_library('unit', 'unit.c', dependencies: dep_check, include_directories: inc),
)
dep_unit = declare_dependency(dependencies: [dep_unit_threads, dep_one_thread])
# For a test that defines the functions of a product file itself, usually by including that file. In a unity build, the
# library's copy shares an object with files that the test needs. The linker takes the first definition, the test's.
dep_own_copy = declare_dependency(link_args: '-Wl,--allow-multiple-definition')
# Replaces the monotonic clock of the whole program with a clock that the test moves.
dep_clock = declare_dependency(link_whole: static_library('clock', 'clock.c', include_directories: inc))
dep_fault_filter = declare_dependency(
  include_directories: inc,
  dependencies: dep_transport,
  link_with: static_library('fault_filter', 'fault_filter.c', dependencies: dep_transport, include_directories: inc),
)
# The lockstep binary with fault injection on its peer port. Only the link step differs.
lockstep_faults = executable(
  'lockstep-faults',
  'fault_program.c',
  objects: lockstep_exe.extract_all_objects(recursive: false),
  dependencies: [dep_fault_filter, dep_cli],
  link_args: '-Wl,--wrap=tcp_open',
)
dep_entries = declare_dependency(
  include_directories: inc,
  dependencies: dep_proto,
  link_with: static_library('entries', 'entries.c', dependencies: dep_proto, include_directories: inc),
)
dep_certificates = declare_dependency(
  include_directories: inc,
  dependencies: dep_authority,
  link_with: static_library('certificates', 'certificates.c', dependencies: dep_authority, include_directories: inc),
)
dep_map_store = declare_dependency(
  dependencies: dep_statemachine,
  link_with: static_library('map_store', 'map_store.c', dependencies: dep_statemachine, include_directories: inc),
)

# Calls a state machine directly, without a runner. kv is linked in instead of loaded as a plugin.
dep_kv_inside = declare_dependency(
  include_directories: inc,
  dependencies: dep_statemachine,
  link_with: static_library(
    'kv_inside',
    machines['kv']['sources'],
    c_args: '-Dlockstep_machine=kv_exported',
    include_directories: inc,
  ),
)
dep_direct = declare_dependency(
  include_directories: inc,
  dependencies: dep_statemachine,
  link_with: static_library('direct', 'direct.c', dependencies: dep_statemachine, include_directories: inc),
)
dep_heap = declare_dependency(
  include_directories: inc,
  link_args: '-Wl,--wrap=malloc,--wrap=calloc,--wrap=realloc,--wrap=free',
  link_whole: static_library('heap', 'heap.c', include_directories: inc),
)
dep_store = declare_dependency(
  include_directories: inc,
  dependencies: [dep_storage, dep_entries, dep_unit_threads],
  link_with: static_library(
    'store',
    'store.c',
    'archive.c',
    dependencies: [dep_storage, dep_entries, dep_check],
    include_directories: inc,
  ),
)
# The real threads of a storage.
dep_workers = declare_dependency(
  include_directories: inc,
  dependencies: dep_storage,
  link_with: static_library('workers', 'workers.c', dependencies: dep_storage, include_directories: inc),
)
dep_exerciser = declare_dependency(
  include_directories: inc,
  dependencies: dep_store,
  link_with: static_library(
    'exerciser',
    'exerciser.c',
    'exerciser_tables.c',
    dependencies: dep_store,
    include_directories: inc,
  ),
)
dep_cluster = declare_dependency(
  include_directories: inc,
  dependencies: [dep_sim_host, dep_threads],
  link_with: static_library(
    'cluster',
    'cluster.c',
    'cluster_machine.c',
    dependencies: dep_sim_host,
    include_directories: inc,
  ),
)
# The transcoder, linked in, and the descriptors of shapes.proto.
shapes_descriptors = custom_target(
  input: 'shapes.proto',
  output: 'shapes.pb',
  command: [
    protoc,
    '--proto_path=@CURRENT_SOURCE_DIR@',
    '--include_imports',
    '--descriptor_set_out=@OUTPUT@', '@INPUT@',
  ],
)
dep_shapes = declare_dependency(
  include_directories: inc,
  link_with: lib_transcode,
  dependencies: dep_protobuf,
  sources: custom_target(
    input: ['../../proto/embed.py', shapes_descriptors],
    output: 'shapes.c',
    capture: true,
    command: [python, '@INPUT@', 'shapes_descriptors'],
  ),
)


# A machine with every kind of method, in two versions, and linked in.
service_machine_set = custom_target(
  input: 'service_machine.proto',
  output: 'service_machine.pb',
  command: [protoc, '--proto_path=@CURRENT_SOURCE_DIR@', '--descriptor_set_out=@OUTPUT@', '@INPUT@'],
)
service_machine_sources = [
  files('service_machine.c'),
  custom_target(
    input: ['../../proto/embed.py', service_machine_set],
    output: 'service_machine_descriptors.h',
    capture: true,
    command: [python, '@INPUT@', 'service_machine_descriptors'],
  ),
]
service_machines = []
foreach version : ['1', '2']
  service_machines += shared_module(
    'service_machine_' + version,
    service_machine_sources,
    name_prefix: '',
    include_directories: inc,
    c_args: '-DVERSION="' + version + '"',
  )
endforeach
dep_service_machine = declare_dependency(
  include_directories: inc,
  link_with: static_library('service_machine', service_machine_sources, include_directories: inc),
)
