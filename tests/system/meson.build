# SPDX-License-Identifier: Apache-2.0
# These tests use real processes, real disks and grpcio. Each test prints the seed. The tests run in parallel, so ports
# are reserved, and measurements are printed, never asserted.

dump_log = executable('dump_log', 'dump_log.c', dependencies: dep_storage)
in_flight = executable('in_flight', 'in_flight.c', dependencies: dep_cli)
keyed_load = executable('keyed_load', 'keyed_load.c', dependencies: dep_client)
propose_lines = executable('propose_lines', 'propose_lines.c', dependencies: dep_client)
call_lines = executable(
  'call_lines',
  'call_lines.c',
  dependencies: dep_client,
  link_args: '-Wl,--wrap=grpc_client_start',
)
bad_disk = shared_module('bad_disk', 'bad_disk.c', name_prefix: '')
large_pages = shared_module('large_pages', 'large_pages.c', name_prefix: '')
wrong_clock = shared_module('wrong_clock', 'wrong_clock.c', name_prefix: '')

if not has_grpc
  test('system', skip_test, args: without_grpc, suite: 'smoke')
  subdir_done()
endif
system_stubs = custom_target(
  'system_stubs',
  output: 'stubs.stamp',
  input: served_protos,
  command: [python3, files('make_stubs.py'), protoc, grpc_python_plugin, '@OUTPUT@', '@INPUT@'],
  build_by_default: true,
)

# Each entry is NAME: [FILE, CLASS...], and runs those classes of test_FILE.py, or all of them if none is listed.
system_tests = {
  'access': ['access'],
  'addresses': ['addresses', 'Names'],
  'addresses_ports': ['addresses', 'Ports'],
  'backtraces': ['backtraces'],
  'backups': ['backups', 'Single'],
  'backups_continuous': ['backups', 'Continuous'],
  'backups_guide': ['guide', 'Backups'],
  'backups_on_disk': ['backups', 'OnDisk'],
  'backups_previous': ['backups', 'PreviousVersion'],
  'bad_disk': ['bad_disk'],
  'bench': ['demo', 'Bench'],
  'bootstrap': ['bootstrap'],
  'budgets': ['budgets', 'Budget'],
  'budgets_cpu': ['budgets', 'CpuLimit'],
  'builds_halted': ['builds', 'Halted'],
  'builds_kv': ['builds', 'Kv', 'Plugins', 'TooOld'],
  'bulk_output': ['bulk_output'],
  'call': ['call'],
  'call_outcomes': ['call_outcomes'],
  'calls': ['calls', 'Calls'],
  'calls_rehearsals': ['calls', 'Rehearsals'],
  'catch_up': ['catch_up'],
  'cert': ['cert'],
  'change_feed': ['tutorial', 'ChangeFeed'],
  'cli': ['cli'],
  'client_batches': ['client_batches'],
  'clients': ['clients', 'Protocol', 'OtherClusters'],
  'clients_faults': ['clients', 'Faults', 'Workers'],
  'clocks': ['clocks'],
  'compose': ['compose'],
  'config': ['config'],
  'confinement': ['confinement', 'Reach'],
  'confinement_languages': ['confinement', 'Languages'],
  'corruption': ['corruption'],
  'demo': ['demo', 'Demo'],
  'disk_as_root': ['disk', 'CopyingDisks'],
  'disk_full': ['disk', 'FullDisks'],
  'disk_small': ['disk', 'SmallDisks'],
  'disk_sstables': ['disk', 'SstablesOnSmallDisks'],
  'example_c_client': ['examples', 'CClient'],
  'example_orderbook': ['examples', 'OrderBook'],
  'exceptions': ['exceptions', 'Exceptions'],
  'exceptions_extremes': ['exceptions', 'Extremes'],
  'exit_codes': ['exit_codes'],
  'export': ['export', 'Store', 'OwnJson'],
  'failover': ['failover'],
  'fault': ['fault'],
  'formats': ['formats', 'Recent'],
  'forwarded_port': ['forwarded_port'],
  'gateway': ['gateway'],
  'grpc': ['grpc', 'Conformance'],
  'grpc_without_quorum': ['grpc', 'WithoutQuorum'],
  'guarantees': ['guarantees'],
  'harness': ['harness'],
  'host_libraries': ['host_libraries', 'CompilerRuntime', 'LibrariesElsewhere'],
  'hostile': ['hostile'],
  'hosts': ['hosts'],
  'http_clients': ['http_clients'],
  'input': ['input'],
  'issuer': ['issuer'],
  'journal_dir': ['journal_dir'],
  'json': ['json'],
  'json_output': ['json_output'],
  'keys': ['keys'],
  'kill_3': ['kill', 'KillsOfThree'],
  'kill_5': ['kill', 'KillsOfFive'],
  'kill_loop': ['kill', 'OneInALoop', 'ThreeInALoop'],
  'kit': ['kit', 'Commands'],
  'kit_cpp': ['kit', 'CppStarters'],
  'kit_mistakes': ['kit', 'Mistakes'],
  'kit_services': ['kit', 'Services'],
  'kit_starters': ['kit', 'Starters'],
  'languages_banks': ['languages', 'Banks'],
  'languages_crate': ['languages', 'Crate'],
  'languages_go': ['languages', 'Go'],
  'large_pages': ['large_pages'],
  'large_state': ['large_state', 'Transfers', 'Corruption', 'SmallDisk'],
  'levels': ['levels'],
  'limits': ['limits'],
  'links': ['links'],
  'load_balancers': ['load_balancers'],
  'local_guide': ['guide', 'Local'],
  'local_watch': ['local_watch'],
  'machine_crash': ['machine', 'Crash'],
  'machine_faults': ['machine', 'FaultyCommands', 'BadRelease'],
  'machine_replica': ['machine', 'OneReplica'],
  'machine_users': ['machine', 'OtherUsers'],
  'machine_versions': ['machine', 'Versions', 'OtherComputers', 'Backups'],
  'managed': ['managed'],
  'managed_guide': ['guide', 'Managed', 'Data'],
  'members': ['members', 'GrowAndShrink', 'Replace', 'KillInTheMiddle', 'Refusals'],
  'members_move': ['members', 'Move'],
  'metrics': ['metrics', 'Values', 'Scraped'],
  'metrics_rules': ['metrics', 'Rules'],
  'migrations': ['migrations'],
  'local_users': ['local_users'],
  'node_package': ['node_package'],
  'offline': ['offline'],
  'outages': ['outages', 'Connections'],
  'outages_proxies': ['outages', 'Proxies'],
  'page': ['page', 'Outages', 'Calls'],
  'page_views': ['page', 'Views', 'Data'],
  'pause': ['pause'],
  'peer_tls': ['peer_tls'],
  'plain_guide': ['guide', 'Plain'],
  'power': ['power'],
  'python_package': ['python_package'],
  'quotas': ['quotas'],
  'readers': ['readers', 'Failures'],
  'readers_reports': ['readers', 'Reports'],
  'replay': ['replay'],
  'readme_bug': ['guide', 'ReadmeBug'],
  'replay_guide': ['guide', 'FindingABug'],
  'required_cluster': ['required_cluster'],
  'restart': ['restart'],
  'retries': ['retries'],
  'runtimes': ['runtimes', 'Runtimes'],
  'rust': ['rust', 'WithoutProst', 'Files'],
  'rust_rows': ['rust', 'Rows'],
  'rust_template': ['rust', 'Template'],
  'service': ['service'],
  'service_guide': ['guide', 'Service'],
  'service_stubs': ['stubs'],
  'saved_text': ['saved_text'],
  'sessions': ['sessions'],
  'shared_memory': ['shared_memory'],
  'shell': ['shell'],
  'shops': ['shops'],
  'snapshot': ['snapshot'],
  'snapshot_fork': ['snapshot_fork', 'Forks', 'Kit'],
  'start_guide': ['guide', 'GettingStarted'],
  'state_faults': ['state_faults', 'Memory'],
  'status': ['status', 'RealNodes'],
  'status_output': ['status', 'FakeNode'],
  'support': ['support'],
  'table_feed': ['table_feed', 'Feed'],
  'table_feed_large': ['table_feed', 'LargeTable'],
  'table_repairs': ['table_repairs'],
  'tables': ['tables', 'Upgrades', 'Scripts'],
  'tables_cpp': ['tables', 'Wrapper'],
  'tables_guide': ['tutorial', 'Tables'],
  'tables_languages': ['tables', 'OtherLanguages'],
  'tables_large': ['tables', 'LargeTable'],
  'tail': ['tail', 'Following', 'Ends'],
  'tail_hostile': ['tail', 'NoEffect'],
  'tls_clients': ['tls_clients', 'Refusals', 'Renewal', 'Commands'],
  'tls_library': ['tls_clients', 'Library'],
  'toolchain': ['toolchain', 'BuildSystems', 'Libraries', 'Sanitizers'],
  'truncation': ['truncation'],
  'tutorial': ['tutorial', 'Tutorial'],
  'tutorial_rust': ['tutorial', 'TutorialInRust', 'TablesInRust'],
  'upgrade_plans': ['upgrade_plans', 'Rows', 'Indexes'],
  'upgrade_plans_changes': ['upgrade_plans', 'Changes'],
  'upgrade_plans_large': ['upgrade_plans', 'LargeTable'],
  'verifier': ['verifier'],
  'watch': ['watch', 'LargeAndSkipped'],
  'watch_clients': ['watch', 'Clients', 'Commands', 'OtherHost'],
  'work': ['work'],
}
# `./dev test` runs these, as the suite smoke. They are short, and need neither root nor npm nor a browser.
smoke_tests = ['kill_3', 'work']
# CI leaves these out. They form the suite extended, which `./dev test long soak` and `stalls` run. README.md says which
# tests must stay in CI.
extended_tests = [
  'addresses_ports',
  'backups_guide',
  'change_feed',
  'disk_as_root',
  'example_orderbook',
  'exceptions_extremes',
  'http_clients',
  'kit_cpp',
  'languages_crate',
  'local_guide',
  'managed_guide',
  'metrics_rules',
  'outages',
  'outages_proxies',
  'page_views',
  'plain_guide',
  'readme_bug',
  'replay_guide',
  'rust_template',
  'service_guide',
  'shops',
  'table_feed_large',
  'tables_guide',
  'tables_large',
  'toolchain',
  'tutorial_rust',
  'upgrade_plans_large',
]
# CI runs these with ASan, at the same length, so it does not repeat them without.
extended_tests += ['grpc', 'hostile', 'status_output', 'tail_hostile', 'tls_library']
# These start first, so that no long test runs alone at the end.
longest_tests = [
  'builds_halted',
  'builds_kv',
  'clients',
  'clients_faults',
  'machine_faults',
  'page',
  'page_views',
  'peer_tls',
  'sessions',
  'snapshot',
  'tutorial',
]

# A sanitizer build has only the following tests. CI runs the first list, and `./dev test long sanitizers` runs both.
selected_tests = system_tests.keys()
sanitizer = ''
if get_option('b_sanitize').contains('address')
  sanitizer = 'asan'
  # Together, these feed every parser, and run each kind of state machine until its node shuts down cleanly.
  selected_tests = [
    'backups',
    'grpc',
    'hostile',
    'json',
    'kit_scripts',
    'machine_crash',
    'status_output',
    'tail_hostile',
    'tls_library',
    'work',
  ]
  extended_tests = [
    'backups_on_disk',
    'calls',
    'confinement',
    'kit',
    'managed',
    'readers',
    'readers_reports',
    'replay',
    'restart',
    'shared_memory',
    'snapshot_fork',
    'support',
    'watch',
  ]
  selected_tests += extended_tests
  system_tests += {
    'kit_scripts': [
      'kit',
      'Commands.test_a_script_from_windows_is_read_or_its_encoding_is_named',
      'Commands.test_check_names_symbols_and_survives_corrupt_sections',
      'Commands.test_expectations_match_the_printed_lines_in_their_order',
    ],
  }
elif threads_alone
  sanitizer = 'tsan'
  # Together, these exercise every thread of a node and its state machine, including during startup and shutdown.
  selected_tests = ['backups', 'json', 'kill_3', 'machine_crash', 'snapshot', 'support', 'watch']
  extended_tests = ['calls', 'readers', 'readers_reports', 'restart']
  selected_tests += extended_tests + ['json_log']
  system_tests += {
    'json_log': [
      'json_output',
      'Log.test_any_bytes_long_lines_and_the_last_words_of_a_crashing_node_arrive',
      'Log.test_a_flood_into_a_full_or_closed_log_stops_neither_commands_nor_the_exit',
    ],
  }
endif

# Each extension has the same lists; see extensions/README.md.
system_directories = {}
foreach extension : extension_tests
  own_tests = extension.get('system', {})
  system_tests += own_tests
  foreach name : own_tests.keys()
    system_directories += {name: extension['directory'] / 'system'}
  endforeach

  longest_tests += extension.get('longest', [])
  if sanitizer == ''
    selected_tests += own_tests.keys()
    extended_tests += extension.get('extended', [])
  else
    selected_tests += extension.get(sanitizer, []) + extension.get(sanitizer + '_extended', [])
    extended_tests += extension.get(sanitizer + '_extended', [])
  endif
endforeach

system_variables = {
  'LOCKSTEP_BUILD': meson.project_build_root(),
  'LOCKSTEP_SANITIZER': get_option('b_sanitize'),
  'PYTHONPATH': meson.current_source_dir(),
  'PYTHONDONTWRITEBYTECODE': '1',
  # A node reserves much more memory than a test uses. Filling all of it with a pattern doubles the cost of most tests,
  # so only the smoke tests do that.
  'MALLOC_PERTURB_': '0',
}
system_depends = [
  system_stubs,
  in_flight,
  keyed_load,
  propose_lines,
  call_lines,
  dump_log,
  bad_disk,
  wrong_clock,
  recorder,
  cut,
  lockstep_exe,
  lockstep_demo,
  lockstep_faults,
  large_pages,
  lib_client_shared,
  transcode_module,
  machine_counter,
  machine_kv,
  service_machines,
  threads_alone ? [] : lockstep_sim,
]
foreach name : selected_tests
  directory = system_directories.get(name, meson.current_source_dir())
  arguments = []
  foreach word : system_tests[name]
    arguments += arguments.length() == 0 ? files(directory / 'test_' + word + '.py') : word
  endforeach

  suite = 'system'
  if name in smoke_tests
    suite = 'smoke'
  elif name in extended_tests
    suite = 'extended'
  endif

  test(
    'system_' + name,
    python3,
    args: arguments,
    suite: suite,
    env: system_variables + (
      name in smoke_tests ? {'MALLOC_PERTURB_': '165'} : {}
    ),
    depends: system_depends + (name in smoke_tests ? [] : machine_modules),
    timeout: 600,
    priority: name in longest_tests ? 2 : 1,
  )
endforeach
