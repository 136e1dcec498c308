# SPDX-License-Identifier: Apache-2.0
# These tests use real processes, real disks and grpcio. Each test prints the seed. The tests run in parallel, so ports
# are reserved, and measurements are printed, never asserted.

dump_log = executable('dump_log', 'dump_log.c', dependencies: dep_storage)
in_flight = executable('in_flight', 'in_flight.c', dependencies: dep_cli)
bad_disk = shared_module('bad_disk', 'bad_disk.c', name_prefix: '')
large_pages = shared_module('large_pages', 'large_pages.c', name_prefix: '')
wrong_clock = shared_module('wrong_clock', 'wrong_clock.c', name_prefix: '')

if not has_grpc
  test('system', skip_test, args: without_grpc, suite: 'smoke')
  subdir_done()
endif
system_stubs = custom_target('system_stubs', output: 'stubs.stamp',
  input: served_protos,
  command: [python3, files('make_stubs.py'), protoc, grpc_python_plugin, '@OUTPUT@', '@INPUT@'],
  build_by_default: true)

# name: the file test_FILE.py, and its classes; none = all
system_tests = {
  'access': ['access'],
  'backtraces': ['backtraces'],
  'backups': ['backups', 'Single'],
  'backups_continuous': ['backups', 'Continuous'],
  'bad_disk': ['bad_disk'],
  'bench': ['demo', 'Bench'],
  'bootstrap': ['bootstrap'],
  'builds_etcd': ['builds', 'Etcd'],
  'builds_kv': ['builds', 'Kv', 'Samples'],
  'builds_shop': ['builds', 'Shop'],
  'calls': ['calls'],
  'cert': ['cert'],
  'cli': ['cli'],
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
  'entities_commands': ['entities', 'Commands'],
  'entities_faults': ['entities', 'Faults'],
  'entities_guide': ['guide', 'Guide'],
  'entities_http': ['http_entities', 'Paths'],
  'entities_limits': ['entity_limits'],
  'entities_openapi': ['http_entities', 'Generated'],
  'entities_replies': ['replies'],
  'entities_shop': ['shop'],
  'entities_status': ['entities', 'Status'],
  'etcd_bench': ['etcd_import', 'Bench'],
  'etcd_clients': ['etcd_clients'],
  'etcd_compare': ['etcd_compare', 'Short'],
  'etcd_export': ['etcd_export', 'Export'],
  'etcd_export_disturbed': ['etcd_export', 'Disturbed'],
  'etcd_faults': ['etcd_faults', 'Faults'],
  'etcd_guide': ['guide', 'Etcd'],
  'etcd_import': ['etcd_import', 'Import', 'Guide'],
  'example_c_client': ['examples', 'CClient'],
  'example_orderbook': ['examples', 'OrderBook'],
  'exit_codes': ['exit_codes'],
  'fault': ['fault'],
  'forwarded_port': ['forwarded_port'],
  'grpc': ['grpc', 'Conformance'],
  'grpc_without_quorum': ['grpc', 'WithoutQuorum'],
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
  'kit_entities': ['kit', 'EntityMistakes', 'Starters'],
  'kit_invariants': ['kit', 'Invariants'],
  'kit_mistakes': ['kit', 'Mistakes'],
  'kit_services': ['kit', 'Services'],
  'languages_banks': ['languages', 'Banks'],
  'languages_crate': ['languages', 'Crate', 'Go'],
  'large_pages': ['large_pages'],
  'levels': ['levels'],
  'limits': ['limits'],
  'links': ['links'],
  'machine_crash': ['machine', 'Crash'],
  'machine_faults': ['machine', 'FaultyCommands', 'BadRelease'],
  'machine_replica': ['machine', 'OneReplica'],
  'machine_users': ['machine', 'OtherUsers'],
  'machine_versions': ['machine', 'Versions', 'OtherComputers', 'Metrics', 'Backups'],
  'managed': ['managed'],
  'managed_guide': ['guide', 'Managed'],
  'members': ['members', 'GrowAndShrink', 'Replace', 'KillInTheMiddle', 'Refusals'],
  'members_move': ['members', 'Move'],
  'metrics': ['metrics'],
  'node_package': ['node_package'],
  'offline': ['offline'],
  'page': ['page'],
  'pause': ['pause'],
  'peer_tls': ['peer_tls'],
  'plain_guide': ['guide', 'Plain'],
  'power': ['power'],
  'python_package': ['python_package'],
  'quotas': ['quotas'],
  'records': ['records'],
  'replay': ['replay'],
  'replay_guide': ['guide', 'FindingABug'],
  'restart': ['restart'],
  'retries': ['retries'],
  'rooms': ['rooms'],
  'runtimes': ['runtimes'],
  'sandbox': ['sandbox'],
  'service': ['service'],
  'service_guide': ['guide', 'Service'],
  'service_stubs': ['stubs'],
  'sessions': ['sessions'],
  'shard_clients': ['shard_clients'],
  'shard_operation': ['shard_operation'],
  'shards': ['shards', 'Commands', 'AnyNode', 'Outages', 'Backups'],
  'shards_tickets': ['shards', 'TicketShop', 'Go'],
  'shared_memory': ['shared_memory'],
  'shell': ['shell'],
  'snapshot': ['snapshot'],
  'start_guide': ['guide', 'GettingStarted'],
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
  'typescript_guide': ['guide', 'TypeScript'],
  'typescript_library': ['typescript', 'Library', 'Builds'],
  'verifier': ['verifier'],
  'watch': ['watch', 'LargeAndSkipped'],
  'watch_clients': ['watch', 'Clients', 'Commands', 'OtherHost'],
}
# `./dev test` runs these, as the suite smoke. They are short, and need neither root nor npm nor a browser.
smoke_tests = ['kill_3', 'entities_commands']
# These start first, so that no long test runs alone at the end.
longest_tests = ['builds_kv', 'builds_shop', 'clients', 'clients_faults', 'entities_guide', 'kit_entities', 'kit_mistakes', 'machine_faults', 'page', 'peer_tls',
  'shard_clients', 'shards', 'shards_tickets']
sanitized_tests = {
  # Each parser of the program gets input, and each kind of machine runs until its node ends in order.
  'address,undefined': ['backups', 'calls', 'confinement', 'entities_commands', 'entities_http', 'entities_replies', 'entities_status',
    'etcd_compare', 'etcd_export', 'grpc', 'hostile', 'json', 'kit', 'machine_crash', 'managed', 'replay', 'restart', 'shards', 'shared_memory', 'status_output',
    'support', 'tail_hostile', 'tls_library', 'typescript_engine', 'watch'],
  # Each thread of a node and of its machine has work, also while the node starts and ends.
  'thread': ['backups', 'calls', 'json', 'kill_3', 'machine_crash', 'restart', 'snapshot', 'support', 'watch'],
}

system_variables = {
  'LOCKSTEP_BUILD': meson.project_build_root(),
  'LOCKSTEP_SANITIZER': get_option('b_sanitize'),
  'PYTHONPATH': meson.current_source_dir(),
  'PYTHONDONTWRITEBYTECODE': '1',
  # A node reserves much more memory than a test uses. Filling all of it with a pattern doubles the cost of most tests,
  # so only the smoke tests do that.
  'MALLOC_PERTURB_': '0',
}
system_depends = [system_stubs, in_flight, dump_log, bad_disk, wrong_clock, recorder, cut, lockstep_exe, lockstep_demo, lockstep_faults,
  large_pages,
  lib_client_shared, transcode_module, machine_counter, machine_etcd_api, machine_kv, service_machines, threads_alone ? [] : lockstep_sim]
foreach name : sanitized_tests.get(get_option('b_sanitize'), system_tests.keys())
  arguments = []
  foreach word : system_tests[name]
    arguments += arguments.length() == 0 ? files('test_' + word + '.py') : word
  endforeach
  test('system_' + name, python3, args: arguments, suite: name in smoke_tests ? 'smoke' : 'system',
    env: system_variables + (name in smoke_tests ? {'MALLOC_PERTURB_': '165'} : {}), depends: system_depends,
    timeout: 600, priority: name in longest_tests ? 2 : 1)
endforeach
