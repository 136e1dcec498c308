# SPDX-License-Identifier: Apache-2.0
# These tests use real processes, real disks and grpcio. Each test prints the seed. The tests run in parallel, so ports
# are reserved, and measurements are printed, never asserted.
grpc_python_plugin = find_program('grpc_python_plugin', required: get_option('tests'))

dump_log = executable('dump_log', 'dump_log.c', dependencies: dep_storage)
in_flight = executable('in_flight', 'in_flight.c', dependencies: dep_cli)
bad_disk = shared_module('bad_disk', 'bad_disk.c', name_prefix: '')
wrong_clock = shared_module('wrong_clock', 'wrong_clock.c', name_prefix: '')

if grpc_python_plugin.found()
  system_stubs = custom_target('system_stubs', output: 'stubs.stamp',
    input: served_protos,
    command: [python3, files('make_stubs.py'), protoc, grpc_python_plugin, '@OUTPUT@', '@INPUT@'],
    build_by_default: true)

  system_env = environment({
    'LOCKSTEP_BUILD': meson.project_build_root(),
    'LOCKSTEP_SANITIZER': get_option('b_sanitize'),
    'PYTHONPATH': meson.current_source_dir(),
    'PYTHONDONTWRITEBYTECODE': '1',
  })

  # name: file, test classes (empty = all), timeout in seconds that only a hang reaches
  system_tests = {
    'verifier': ['test_verifier.py', [], 30],
    'kill_3': ['test_kill.py', ['KillsOfThree'], 300],
    'entities_commands': ['test_entities.py', ['Commands'], 300],
    'entities_replies': ['test_replies.py', [], 300],
    'entities_status': ['test_entities.py', ['Status'], 300],
    'shards': ['test_shards.py', ['Commands', 'Replies', 'Backups'], 400],
    'etcd_compare': ['test_etcd_compare.py', ['Short'], 300],
    'managed': ['test_managed.py', [], 300],
    'calls': ['test_calls.py', [], 300],
    'json': ['test_json.py', [], 300],
    'entities_http': ['test_http_entities.py', ['Paths'], 300],
    'grpc': ['test_grpc.py', ['Conformance'], 300],
    'hostile': ['test_hostile.py', [], 400],
    'tail_hostile': ['test_tail.py', ['NoEffect'], 300],
    'machine_crash': ['test_machine.py', ['Crash'], 300],
    'kit': ['test_kit.py', ['Commands'], 300],
    'confinement': ['test_confinement.py', ['Reach'], 300],
    'watch': ['test_watch.py', ['LargeAndSkipped'], 300],
    'restart': ['test_restart.py', [], 300],
    'status_output': ['test_status.py', ['FakeNode'], 300],
    'backups': ['test_backups.py', ['Single'], 300],
    'support': ['test_support.py', [], 300],
    'shared_memory': ['test_shared_memory.py', ['OfOneHost'], 300],
    'tls_library': ['test_tls_clients.py', ['Library'], 300],
  }
  if get_option('b_sanitize') == 'none' # the remaining tests are too slow with sanitizers
    system_tests += {
      'harness': ['test_harness.py', [], 200],
      'kill_5': ['test_kill.py', ['KillsOfFive'], 400],
      'shared_memory_where_not': ['test_shared_memory.py', ['WhereNot'], 300],
      'sandbox': ['test_sandbox.py', [], 300],
      'records': ['test_records.py', [], 300],
      'page': ['test_page.py', [], 400],
      'tickets': ['test_tickets.py', [], 400],
      'shards_tickets': ['test_shards.py', ['TicketShop'], 600],
      'grpc_without_quorum': ['test_grpc.py', ['WithoutQuorum'], 300],
      'status': ['test_status.py', ['RealNodes'], 300],
      'service': ['test_service.py', [], 300],
      'pause': ['test_pause.py', [], 200],
      'links': ['test_links.py', [], 300],
      'quotas': ['test_quotas.py', [], 300],
      'limits': ['test_limits.py', [], 200],
      'etcd_faults': ['test_etcd_faults.py', ['Faults'], 400],
      'fault': ['test_fault.py', [], 300],
      'input': ['test_input.py', [], 300],
      'bootstrap': ['test_bootstrap.py', [], 300],
      'builds': ['test_builds.py', [], 400],
      'hosts': ['test_hosts.py', [], 300],
      'exit_codes': ['test_exit_codes.py', [], 200],
      'disk_small': ['test_disk.py', ['SmallDisks'], 300],
      'disk_full': ['test_disk.py', ['FullDisks'], 300],
      'disk_as_root': ['test_disk.py', ['CopyingDisks'], 300],
      'bad_disk': ['test_bad_disk.py', [], 300],
      'clocks': ['test_clocks.py', [], 300],
      'power': ['test_power.py', [], 300],
      'metrics': ['test_metrics.py', [], 300],
      'corruption': ['test_corruption.py', [], 300],
      'kill_loop': ['test_kill.py', ['OneInALoop', 'ThreeInALoop'], 300],
      'machine_faults': ['test_machine.py', ['FaultyCommands', 'BadRelease'], 300],
      'confinement_languages': ['test_confinement.py', ['Languages'], 400],
      'languages_banks': ['test_languages.py', ['Banks'], 300],
      'languages_crate': ['test_languages.py', ['Crate', 'Go'], 400],
      'machine_users': ['test_machine.py', ['OtherUsers'], 300],
      'machine_replica': ['test_machine.py', ['OneReplica'], 300],
      'machine_versions': ['test_machine.py', ['Versions', 'OtherComputers', 'Metrics', 'Backups'], 300],
      'kit_mistakes': ['test_kit.py', ['Mistakes', 'EntityMistakes', 'Starters'], 400],
      'kit_services': ['test_kit.py', ['Services'], 300],
      'members': ['test_members.py', ['GrowAndShrink', 'Replace', 'KillInTheMiddle', 'Refusals'], 300],
      'members_move': ['test_members.py', ['Move'], 300],
      'access': ['test_access.py', [], 300],
      'peer_tls': ['test_peer_tls.py', [], 400],
      'issuer': ['test_issuer.py', [], 400],
      'cert': ['test_cert.py', [], 300],
      'config': ['test_config.py', [], 300],
      'kubernetes': ['test_kubernetes.py', ['Manifest', 'TlsManifest'], 300],
      'shell': ['test_shell.py', [], 300],
      'cli': ['test_cli.py', [], 300],
      'demo': ['test_demo.py', ['Demo'], 300],
      'bench': ['test_demo.py', ['Bench'], 300],
      'entities_faults': ['test_entities.py', ['Faults'], 300],
      'entities_limits': ['test_entity_limits.py', [], 400],
      'entities_guide': ['test_guide.py', ['Guide'], 300],
      'managed_guide': ['test_guide.py', ['Managed'], 300],
      'plain_guide': ['test_guide.py', ['Plain'], 300],
      'etcd_guide': ['test_guide.py', ['Etcd'], 300],
      'etcd_clients': ['test_etcd_clients.py', [], 400],
      'service_guide': ['test_guide.py', ['Service'], 300],
      'entities_shop': ['test_shop.py', [], 400],
      'entities_openapi': ['test_http_entities.py', ['Generated'], 400],
      'service_stubs': ['test_stubs.py', [], 300],
      'node_package': ['test_node_package.py', [], 300],
      'python_package': ['test_python_package.py', [], 300],
      'clients': ['test_clients.py', ['Entities', 'Protocol', 'OtherClusters'], 400],
      'clients_faults': ['test_clients.py', ['Faults', 'Workers'], 400],
      'shard_clients': ['test_shard_clients.py', [], 400],
      'forwarded_port': ['test_forwarded_port.py', [], 300],
      'tls_clients': ['test_tls_clients.py', ['Refusals', 'Renewal', 'Commands'], 400],
      'sessions': ['test_sessions.py', [], 400],
      'snapshot': ['test_snapshot.py', [], 400],
      'backups_continuous': ['test_backups.py', ['Continuous'], 600],
      'offline': ['test_offline.py', [], 300],
      'levels': ['test_levels.py', [], 300],
      'recover': ['test_recover.py', [], 300],
      'tail': ['test_tail.py', ['Following', 'Ends'], 300],
      'watch_clients': ['test_watch.py', ['Clients', 'Commands', 'OtherHost'], 300],
      'etcd_import': ['test_etcd_import.py', ['Import', 'Guide'], 300],
      'etcd_bench': ['test_etcd_import.py', ['Bench'], 300],
      'shard_operation': ['test_shard_operation.py', ['Problems', 'Relay', 'Local'], 400],
      'journal_dir': ['test_journal_dir.py', [], 300],
    }
  endif
  # These tests run a second time without shared memory.
  system_tests_by_tcp = {
    'kill_3_by_tcp': system_tests['kill_3'],
    'restart_by_tcp': system_tests['restart'],
  }
  system_env_by_tcp = system_env
  system_env_by_tcp.set('LOCKSTEP_TRANSPORT_SHARED_MEMORY', 'off')
  if get_option('b_sanitize') == 'none'
    foreach name, test : system_tests_by_tcp
      test('system_' + name, python3, args: [files(test[0]), test[1]],
        suite: 'system', env: system_env_by_tcp,
        depends: [system_stubs, dump_log, bad_disk, recorder, cut, lockstep_exe],
        timeout: test[2], priority: 1)
    endforeach
  endif
  # `./dev test` runs these, as the suite smoke. They are short, and need neither root nor npm nor a browser.
  smoke_tests = ['kill_3', 'restart', 'demo', 'entities_commands', 'grpc']
  system_depends = {'demo': [lockstep_demo, machine_kv], 'fault': [lockstep_faults], 'bench': [lockstep_faults],
    'etcd_faults': [lockstep_faults],
    'calls': service_machines, 'json': [service_machines, machine_kv], 'kit_services': service_machines,
    'kit': [machine_kv], 'kit_mistakes': [machine_kv, threads_alone ? [] : lockstep_sim]}
  foreach name, test : system_tests
    test('system_' + name, python3, args: [files(test[0]), test[1]],
      suite: name in smoke_tests ? 'smoke' : 'system', env: system_env,
      depends: [system_stubs, in_flight, dump_log, bad_disk, wrong_clock, recorder, cut, lockstep_exe, transcode_module,
                system_depends.get(name, [])],
      timeout: test[2], priority: 1) # start long tests first, so that none runs alone at the end
  endforeach
endif
