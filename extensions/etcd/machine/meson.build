# SPDX-License-Identifier: Apache-2.0
etcd_descriptor_set = custom_target(
  'etcd_descriptor_set',
  input: ['etcd.proto', 'mvcc.proto'],
  output: 'etcd.pb',
  command: [
    protoc,
    '--proto_path=@CURRENT_SOURCE_DIR@',
    '--include_imports',
    '--descriptor_set_out=@OUTPUT@', '@INPUT0@',
  ],
)
etcd_descriptors = custom_target(
  'etcd_descriptors',
  input: [meson.project_source_root() / 'proto/embed.py', etcd_descriptor_set],
  output: 'etcd_descriptors.h',
  capture: true,
  command: [python, '@INPUT0@', '@INPUT1@', 'etcd_descriptors'],
)
etcd_api_sources = [
  etcd_descriptors,
  files(
    'head.c',
    'import.c',
    'kv.c',
    'lease.c',
    'message.c',
    'node.c',
    'range.c',
    'service.c',
    'store.c',
    'txn.c',
    'watch.c',
  ),
]
install_data('etcd.proto', 'mvcc.proto', install_dir: shared_directory / 'etcd-api')
