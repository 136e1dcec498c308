# SPDX-License-Identifier: Apache-2.0
# These tests use real processes, real disks and grpcio. Each test prints the seed. The tests run in parallel, so ports
# are reserved, and measurements are printed, never asserted.

dump_log = executable('dump_log', 'dump_log.c', dependencies: dep_storage)
in_flight = executable('in_flight', 'in_flight.c', dependencies: dep_cli)
propose_lines = executable('propose_lines', 'propose_lines.c', dependencies: dep_client)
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
  'backtraces': ['backtraces'],
  'backups': ['backups', 'Single'],
  'backups_continuous': ['backups', 'Continuous'],
  'backups_guide': ['guide', 'Backups'],
  'backups_on_disk': ['backups', 'OnDisk'],
  'bad_disk': ['bad_disk'],
  'bench': ['demo', 'Bench'],
  'bootstrap': ['bootstrap'],
  'builds_kv': ['builds', 'Kv', 'Plugins', 'TooOld'],
  'builds_shop': ['builds', 'TwoShards', 'Halted'],
  'calls': ['calls'],
  'cert': ['cert'],
  'cli': ['cli'],
  'client_batches': ['client_batches'],
  'clients': ['clients', 'Entities', 'Protocol', 'OtherClusters'],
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
  'entities_commands': ['entities', 'Commands'],
  'entities_faults': ['entities', 'Faults'],
  'entities_guide': ['guide', 'Guide'],
  'entities_http': ['http_entities', 'Paths'],
  'entities_limits': ['entity_limits'],
  'entities_migrations': ['entity_migrations'],
  'entities_openapi': ['http_entities', 'Generated'],
  'entities_replies': ['replies'],
  'entities_shop': ['shop'],
  'entities_status': ['entities', 'Status'],
  'etcd_clients': ['etcd_clients', 'Etcdctl'],
  'etcd_compare': ['etcd_compare', 'Short'],
  'etcd_export': ['etcd_export', 'Export'],
  'etcd_export_disturbed': ['etcd_export', 'Disturbed'],
  'etcd_faults': ['etcd_faults', 'Faults'],
  'etcd_guide': ['guide', 'Etcd'],
  'etcd_import': ['etcd_import', 'Import', 'Guide'],
  'etcd_libraries': ['etcd_clients', 'Libraries'],
  'example_c_client': ['examples', 'CClient'],
  'example_orderbook': ['examples', 'OrderBook'],
  'exit_codes': ['exit_codes'],
  'failover': ['failover'],
  'fault': ['fault'],
  'forwarded_port': ['forwarded_port'],
  'grpc': ['grpc', 'Conformance'],
  'grpc_without_quorum': ['grpc', 'WithoutQuorum'],
  'guarantees': ['guarantees'],
  'harness': ['harness'],
  'hostile': ['hostile'],
  'hosts': ['hosts'],
  'http_clients': ['http_clients'],
  'input': ['input'],
  'issuer': ['issuer'],
  'journal_dir': ['journal_dir'],
  'json': ['json'],
  'kill_3': ['kill', 'KillsOfThree'],
  'kill_5': ['kill', 'KillsOfFive'],
  'kill_loop': ['kill', 'OneInALoop', 'ThreeInALoop'],
  'kit': ['kit', 'Commands'],
  'kit_cpp': ['kit', 'CppStarters'],
  'kit_entities': ['kit', 'EntityMistakes'],
  'kit_invariants': ['kit', 'Invariants'],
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
  'local_watch': ['local_watch'],
  'machine_crash': ['machine', 'Crash'],
  'machine_faults': ['machine', 'FaultyCommands', 'BadRelease'],
  'machine_replica': ['machine', 'OneReplica'],
  'machine_users': ['machine', 'OtherUsers'],
  'machine_versions': ['machine', 'Versions', 'OtherComputers', 'Metrics', 'Backups'],
  'managed': ['managed'],
  'managed_guide': ['guide', 'Managed'],
  'members': ['members', 'GrowAndShrink', 'Replace', 'KillInTheMiddle', 'Refusals'],
  'members_move': ['members', 'Move'],
  'metrics': ['metrics', 'Values', 'Scraped'],
  'metrics_rules': ['metrics', 'Rules'],
  'migrations': ['migrations', 'TypeScript', 'Native', 'Findings'],
  'node_package': ['node_package'],
  'offline': ['offline'],
  'page': ['page', 'Outages', 'Calls'],
  'page_views': ['page', 'Views', 'Data', 'Exceptions', 'OfShards'],
  'pause': ['pause'],
  'peer_tls': ['peer_tls'],
  'plain_guide': ['guide', 'Plain'],
  'power': ['power'],
  'python_package': ['python_package'],
  'quotas': ['quotas'],
  'readers': ['readers', 'Failures'],
  'readers_reports': ['readers', 'Reports'],
  'records': ['records'],
  'replay': ['replay'],
  'replay_guide': ['guide', 'FindingABug'],
  'restart': ['restart'],
  'retries': ['retries'],
  'rooms': ['rooms'],
  'runtimes': ['runtimes', 'Runtimes'],
  'sandbox': ['sandbox'],
  'service': ['service'],
  'service_guide': ['guide', 'Service'],
  'service_stubs': ['stubs'],
  'sessions': ['sessions'],
  'shard_clients': ['shard_clients'],
  'shard_operation': ['shard_operation'],
  'shards': ['shards', 'Commands', 'Draining', 'AnyNode', 'Outages', 'Backups'],
  'shards_tickets': ['shards', 'TicketShop', 'Go'],
  'shared_memory': ['shared_memory'],
  'shell': ['shell'],
  'snapshot': ['snapshot'],
  'start_guide': ['guide', 'GettingStarted'],
  'state_faults': ['state_faults', 'Memory'],
  'status': ['status', 'RealNodes'],
  'status_output': ['status', 'FakeNode'],
  'support': ['support'],
  'tail': ['tail', 'Following', 'Ends'],
  'tail_hostile': ['tail', 'NoEffect'],
  'tickets': ['tickets'],
  'tls_clients': ['tls_clients', 'Refusals', 'Renewal', 'Commands'],
  'tls_library': ['tls_clients', 'Library'],
  'toolchain': ['toolchain', 'BuildSystems', 'Libraries', 'Sanitizers'],
  'typescript_cluster': ['typescript', 'InACluster'],
  'typescript_engine': ['typescript', 'Engine'],
  'typescript_guide': ['guide', 'TypeScript', 'Data'],
  'typescript_library': ['typescript', 'Library', 'Builds'],
  'typescript_steps': ['typescript_steps'],
  'verifier': ['verifier'],
  'watch': ['watch', 'LargeAndSkipped'],
  'watch_clients': ['watch', 'Clients', 'Commands', 'OtherHost'],
}
if has_sql
  # SQLite itself is not instrumented, so the sanitizers get only the tests that cover most of our own code.
  sql_runtime_tests = get_option('b_sanitize') == 'none' ? ['Runtime'] : [
    'Runtime.test_a_batch_has_typed_parameters_and_rows',
    'Runtime.test_errors_and_limits_have_the_code_of_sqlite_and_change_nothing',
    'Runtime.test_random_statements_and_rollbacks_have_the_results_of_plain_sqlite',
  ]
  system_tests += {
    'sql_cluster': ['sql', 'InACluster'],
    'sql_data': ['sql_data', 'LargeIndexes', 'Listing'],
    'sql_guide': ['sql', 'Guide', 'Projects'],
    'sql_import': ['sql_data', 'Import'],
    'sql_migrations': ['sql_migrations'],
    'sql_runtime': ['sql'] + sql_runtime_tests,
  }
endif
# `./dev test` runs these, as the suite smoke. They are short, and need neither root nor npm nor a browser.
smoke_tests = ['kill_3', 'entities_commands']
# CI leaves these out. They form the suite extended, which `./dev test long soak` and `stalls` run. README.md says which
# tests must stay in CI.
extended_tests = [
  'backups_guide',
  'disk_as_root',
  'entities_guide',
  'entities_openapi',
  'etcd_libraries',
  'example_orderbook',
  'http_clients',
  'kit_cpp',
  'kit_entities',
  'kit_invariants',
  'languages_crate',
  'managed_guide',
  'metrics_rules',
  'page_views',
  'plain_guide',
  'records',
  'replay_guide',
  'rooms',
  'service_guide',
  'shards_tickets',
  'sql_guide',
  'tickets',
  'toolchain',
  'typescript_guide',
]
# CI runs these with ASan, at the same length, so it does not repeat them without.
extended_tests += ['entities_http', 'etcd_export', 'grpc', 'hostile', 'status_output', 'tail_hostile', 'tls_library']
# These start first, so that no long test runs alone at the end.
longest_tests = [
  'builds_kv',
  'builds_shop',
  'clients',
  'clients_faults',
  'entities_guide',
  'kit_entities',
  'machine_faults',
  'page',
  'page_views',
  'peer_tls',
  'sessions',
  'shard_clients',
  'shards',
  'shards_tickets',
  'snapshot',
]

# A sanitizer build has only the following tests. CI runs the first list, and `./dev test long sanitizers` runs both.
selected_tests = system_tests.keys()
if get_option('b_sanitize').contains('address')
  # Together, these feed every parser, and run each kind of state machine until its node shuts down cleanly.
  selected_tests = [
    'backups',
    'entities_commands',
    'entities_http',
    'etcd_export',
    'grpc',
    'hostile',
    'json',
    'kit_scripts',
    'machine_crash',
    'status_output',
    'tail_hostile',
    'tls_library',
    'typescript_engine',
  ] + (has_sql ? ['sql_runtime'] : [])
  extended_tests = [
    'backups_on_disk',
    'calls',
    'confinement',
    'entities_replies',
    'entities_status',
    'etcd_compare',
    'kit',
    'managed',
    'readers',
    'readers_reports',
    'replay',
    'restart',
    'shards',
    'shared_memory',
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
  # Together, these exercise every thread of a node and its state machine, including during startup and shutdown.
  selected_tests = ['backups', 'json', 'kill_3', 'machine_crash', 'snapshot', 'support', 'watch']
  extended_tests = ['calls', 'readers', 'readers_reports', 'restart']
  selected_tests += extended_tests
endif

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
  propose_lines,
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
  has_sql ? machine_sql : [],
  service_machines,
  threads_alone ? [] : lockstep_sim,
]
foreach name : selected_tests
  arguments = []
  foreach word : system_tests[name]
    arguments += arguments.length() == 0 ? files('test_' + word + '.py') : word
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
    depends: system_depends + (name in smoke_tests ? [] : [machine_etcd_api]),
    timeout: 600,
    priority: name in longest_tests ? 2 : 1,
  )
endforeach
