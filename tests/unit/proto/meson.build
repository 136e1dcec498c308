# SPDX-License-Identifier: Apache-2.0
test(
  'proto_entry',
  executable('test_proto_entry', 'test_entry.c', dependencies: [dep_proto, dep_entries, dep_unit]),
  suite: 'unit',
  env: test_env,
  timeout: 120,
)
grpc_pair = static_library('grpc_pair', 'grpc_pair.c', dependencies: [dep_proto, dep_unit_threads])
test(
  'proto_grpc',
  executable('test_grpc', 'test_grpc.c', dependencies: [dep_proto, dep_unit], link_with: grpc_pair),
  suite: 'unit',
  env: test_env,
  timeout: 120,
)
test(
  'proto_http1',
  executable('test_http1', 'test_http1.c', dependencies: [dep_http, dep_unit]),
  suite: 'unit',
  env: test_env,
  timeout: 30,
)
test(
  'proto_json',
  executable('test_proto_json', 'test_json.c', dependencies: [dep_proto, dep_unit]),
  suite: 'unit',
  env: test_env,
  timeout: 30,
)
test(
  'proto_methods',
  executable('test_proto_methods', 'test_methods.c', dependencies: [dep_pb, dep_unit]),
  suite: 'unit',
  env: test_env,
  timeout: 30,
)
test(
  'proto_pb',
  executable('test_proto_pb', 'test_pb.c', link_with: lib_transcode, dependencies: [dep_proto, dep_protobuf, dep_unit]),
  suite: 'unit',
  env: test_env,
  timeout: 120,
)
validator_set = custom_target(
  input: 'validator.proto',
  output: 'validator.pb',
  depend_files: 'validator_proto2.proto',
  command: [
    protoc,
    '--proto_path=@CURRENT_SOURCE_DIR@',
    '--include_imports',
    '--descriptor_set_out=@OUTPUT@', '@INPUT@',
  ],
)
validator_descriptors = custom_target(
  input: ['../../../proto/embed.py', validator_set],
  output: 'validator_descriptors.c',
  capture: true,
  command: [python, '@INPUT@', 'validator_descriptors'],
)
test(
  'proto_validator',
  executable(
    'test_proto_validator',
    'test_validator.c',
    validator_descriptors,
    link_with: lib_transcode,
    dependencies: [dep_proto, dep_protobuf, dep_unit],
  ),
  suite: 'unit',
  env: test_env,
  timeout: 60,
)
test(
  'proto_wire',
  executable('test_wire', 'test_wire.c', dependencies: [dep_proto, dep_unit]),
  suite: 'unit',
  env: test_env,
  timeout: 60,
)
test(
  'proto_grpc_hostile',
  executable('test_grpc_hostile', 'test_grpc_hostile.c', dependencies: [dep_proto, dep_unit], link_with: grpc_pair),
  suite: 'unit',
  env: test_env,
  timeout: 120,
)
test(
  'proto_grpc_text',
  executable('test_grpc_text', 'test_grpc_text.c', dependencies: [dep_proto, dep_unit]),
  suite: 'unit',
  env: test_env,
  timeout: 30,
)
test(
  'proto_local_dial',
  executable('test_proto_local_dial', 'test_local_dial.c', dependencies: [dep_proto, dep_unit]),
  suite: 'unit',
  env: test_env,
  timeout: 30,
)
foreach name : ['certificate_map', 'pem_file', 'tls', 'tls_socket']
  test(
    'proto_' + name,
    executable('test_proto_' + name, 'test_' + name + '.c', dependencies: [dep_certificates, dep_unit]),
    suite: 'unit',
    env: test_env,
    timeout: 120,
  )
endforeach
test(
  'proto_java_names',
  python3,
  args: [files('test_java_names.py'), protoc.full_path(), meson.project_source_root() / 'proto'],
  suite: 'unit',
)
