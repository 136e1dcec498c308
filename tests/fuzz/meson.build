# SPDX-License-Identifier: Apache-2.0
# Each parser has a target fuzz_<name>.c with LLVMFuzzerTestOneInput. Normally it is built as a test that runs the
# files of corpus/<name>/, and mutations of them from a fixed seed. With -Dfuzz=true and clang, it is linked with
# libFuzzer.
fuzz_targets = {
  'config': [dep_base],
  'entry': [dep_proto],
  'peer_header': [dep_transport],
  'http': [dep_http],
  'http_calls': [dep_json_rig],
  'ring': [dep_shared_ring],
  'grpc': [dep_proto],
  'tls': [dep_certificates],
  'pb': [dep_statemachine],
  'notation': [dep_statemachine],
  'configuration': [dep_storage],
  'journal_frame': [dep_storage],
  'backup': [dep_storage],
  'archive': [dep_storage, dep_sim],
  'lsm': [dep_storage, dep_sim],
  'map': [dep_map_store, dep_sim],
  'kv_text': [dep_kv_inside, dep_direct],
  'managed': [dep_statemachine, dep_direct, dep_heap],
  'managed_restore': [dep_kv_inside, dep_direct, dep_heap],
  'raft': [dep_raft],
  'channel': [dep_statemachine],
  'sessions': [dep_statemachine],
  'service_table': [dep_statemachine, dep_service_machine],
  'snapshot_file': [dep_storage, dep_sim],
  'observer': [dep_cluster, dep_transport, dep_own_copy],
  'tail': [dep_client, dep_storage, dep_entries],
}

# Where a target decides what something answers.
fuzz_link_args = {
  'http_calls': ['-Wl,--wrap=_mark_point'],
  'lsm': ['-Wl,--wrap=crc32c,--wrap=crc32c_extend'],
  'tail': ['-Wl,--wrap=client_now_ns'],
}

# These targets allocate so much for each input that filling the memory with a pattern would dominate their run time.
# An input of tail or observer costs many system calls, so these two run all their mutations only with LOCKSTEP_FULL.
fuzz_env = {
  'map': {'MALLOC_PERTURB_': '0'},
  'managed': {'MALLOC_PERTURB_': '0'},
  'managed_restore': {'MALLOC_PERTURB_': '0'},
  'tail': {'MALLOC_PERTURB_': '0', 'LOCKSTEP_SHORT': '1'},
  'observer': {'MALLOC_PERTURB_': '165', 'LOCKSTEP_SHORT': '1'},
}

# Each input of these targets runs for a long time, so their number of mutations is divided by the given factor.
fuzz_thinning = {
  'tail': '4',
  'http_calls': '10',
  'lsm': '10',
  'map': '20',
  'managed': '40',
}

fuzz_directories = {}
foreach extension : extension_tests
  foreach name, target : extension.get('fuzz', {})
    fuzz_directories += {name: extension['directory'] / 'fuzz'}
    fuzz_targets += {name: target['dependencies']}
    fuzz_env += {name: target.get('env', test_env)}
    fuzz_thinning += {name: target.get('thinning', '1')}
  endforeach
endforeach

dep_driver = declare_dependency(
  dependencies: dep_base,
  link_args: quick_link,
  link_whole: static_library('driver', 'driver.c', dependencies: dep_base),
)
foreach name, deps : fuzz_targets
  directory = fuzz_directories.get(name, meson.current_source_dir())
  source = directory / 'fuzz_' + name + '.c'
  link_args = fuzz_link_args.get(name, [])
  if get_option('fuzz')
    executable('fuzz_' + name, source, dependencies: deps, link_args: link_args + ['-fsanitize=fuzzer'])
  else
    one_thread = name == 'http_calls' ? [] : dep_one_thread
    test(
      'fuzz_' + name,
      executable('fuzz_' + name, source, dependencies: [dep_driver, one_thread] + deps, link_args: link_args),
      args: [directory / 'corpus' / name, fuzz_thinning.get(name, '1')],
      suite: 'fuzz',
      env: fuzz_env.get(name, test_env) + cpu_limit['120s'],
      timeout: blocked_timeout,
    )
  endif
endforeach
