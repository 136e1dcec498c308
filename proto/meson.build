# SPDX-License-Identifier: Apache-2.0
# The build generates three things from the .proto files: field tables for the frequent messages (api/), protobuf-c
# code for the others, and a descriptor set for server reflection.

api_protos = files(
  'lockstep/v1/lockstep.proto',
  'lockstep/v1/entities.proto',
  'lockstep/v1/jobs.proto',
  'lockstep/v1/shards.proto',
)
api_descriptors = custom_target(
  input: api_protos,
  output: 'api.pb',
  command: [protoc, '--proto_path=@CURRENT_SOURCE_DIR@', '--include_source_info', '-o@OUTPUT@', '@INPUT@'],
)
subdir('api')

# The generated headers share one directory, so protoc-c gets a copy of admin.proto whose import has no path.
admin_proto = files('lockstep/v1/admin.proto')
admin_flat = custom_target(
  input: admin_proto,
  output: 'admin.proto',
  command: ['sed', 's|^import "lockstep/v1/|import "|', '@INPUT@'],
  capture: true,
)
lockstep_pb = custom_target(
  'lockstep_pb',
  input: ['lockstep/v1/lockstep.proto', 'grpc/health/v1/health.proto', admin_flat],
  output: ['lockstep.pb-c.h', 'lockstep.pb-c.c', 'health.pb-c.h', 'health.pb-c.c', 'admin.pb-c.h', 'admin.pb-c.c'],
  command: [
    protoc,
    '--plugin=' + protoc_gen_c.full_path(),
    '--proto_path=admin.proto=@INPUT2@',
    '--proto_path=@CURRENT_SOURCE_DIR@/lockstep/v1',
    '--proto_path=@CURRENT_SOURCE_DIR@/grpc/health/v1',
    '--c_out=@OUTDIR@', '@INPUT@',
  ],
)
lib_lockstep_pb = static_library(
  'lockstep_pb',
  lockstep_pb,
  dependencies: dep_protobuf_c,
  c_args: '-w',
  override_options: tool_code,
)

reflection_v1alpha = custom_target(
  input: 'grpc/reflection/v1/reflection.proto',
  output: 'reflection_v1alpha.proto',
  command: ['sed', 's/^package grpc.reflection.v1;/package grpc.reflection.v1alpha;/', '@INPUT@'],
  capture: true,
)
served_protos = [
  reflection_v1alpha,
  admin_proto,
  api_protos,
  files('grpc/health/v1/health.proto', 'grpc/reflection/v1/reflection.proto'),
]
descriptor_set = custom_target(
  'descriptor_set',
  input: served_protos,
  output: 'descriptors.pb',
  command: [
    protoc,
    '--proto_path=@CURRENT_SOURCE_DIR@',
    '--proto_path=grpc/reflection/v1alpha/reflection.proto=@INPUT0@',
    '--descriptor_set_out=@OUTPUT@', '@INPUT@',
  ],
)
descriptor_source = custom_target(
  'descriptor_source',
  input: ['embed.py', descriptor_set],
  output: 'descriptors.c',
  capture: true,
  command: [python, '@INPUT0@', '@INPUT1@', 'proto_descriptors'],
)

proto_sources = files(
  'descriptors.c',
  'json.c',
  'unpack.c',
  'validator.c',
  'grpc/client.c',
  'grpc/grpc.c',
  'grpc/message.c',
  'grpc/server.c',
  'grpc/session.c',
  'log/entry.c',
  'peer/header.c',
  'peer/local_dial.c',
  'peer/local_packet.c',
  'tls/certificate.c',
  'tls/certificate_map.c',
  'tls/context.c',
  'tls/crl.c',
  'tls/pem_file.c',
  'tls/socket.c',
  'tls/tls.c',
)
lib_proto = static_library(
  'proto',
  proto_sources,
  descriptor_source,
  dependencies: [dep_base, dep_nghttp2, dep_protobuf_c, dep_ssl, dep_crypto],
  include_directories: inc,
)
dep_proto = declare_dependency(
  include_directories: inc,
  sources: [lockstep_pb[0], lockstep_pb[2], lockstep_pb[4]],
  link_with: [lib_proto, lib_lockstep_pb],
  dependencies: [dep_pb, dep_nghttp2, dep_protobuf_c, dep_ssl, dep_crypto],
)

# This is a library of its own, so that the client library does not need llhttp.
dep_http = declare_dependency(
  dependencies: dep_proto,
  link_with: static_library('http', 'http/http1.c', dependencies: [dep_base, dep_llhttp], include_directories: inc),
)

# A C executable lacks the sanitizers' C++ runtime checks, and ASan must load libstdc++ at startup to track exceptions.
lib_transcode = static_library(
  'transcode',
  'transcode/transcode.cc',
  'transcode/transcode_check.cc',
  dependencies: dep_protobuf,
  include_directories: inc,
  cpp_args: meson.get_compiler('cpp').get_supported_arguments('-fno-sanitize=vptr', '-fno-sanitize=function'),
  override_options: tool_code,
)
transcode_directory = get_option('prefix') / get_option('libdir') / 'lockstep'
dep_transcode_load = declare_dependency(
  dependencies: dep_dl,
  link_with: static_library(
    'transcode_load',
    'transcode/transcode_load.c',
    c_args: '-DTRANSCODE_DIRECTORY="' + transcode_directory + '"',
    dependencies: dep_base,
  ),
  link_args: get_option('b_sanitize') != 'none' ? ['-Wl,--push-state,--no-as-needed,-lstdc++,--pop-state'] : [],
)

# Users generate their stubs from these files.
install_headers(admin_proto, api_protos, subdir: 'lockstep/v1')
