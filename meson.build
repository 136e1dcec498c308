# SPDX-License-Identifier: Apache-2.0
# The core's dependencies are resolved here. Each subdirectory defines one library, and a dep_<directory> for it.
project(
  'lockstep',
  'c',
  'cpp',
  version: '0.8.0-dev',
  license: 'Apache-2.0',
  meson_version: '>=1.0.0',
  default_options: [
    'c_std=none',
    'cpp_std=none',
    'warning_level=3',
    'buildtype=debugoptimized',
    'b_ndebug=false',
    'default_library=static',
  ],
)

cc = meson.get_compiler('c')
fs = import('fs')

compiler_versions = {'gcc': '>=16', 'clang': '>=22'}
assert(
  cc.version().version_compare(compiler_versions.get(cc.get_id(), '<0')),
  'lockstep needs GCC 16 or Clang 22; choose one with CC and CXX, such as CC=clang-22 CXX=clang++-22 AR=llvm-ar-22',
)

# The options c_std and cpp_std of Debian 12's meson do not know these standards, yet it recommends them over -std.
add_project_arguments('--std=gnu23', language: 'c')
add_project_arguments('--std=gnu++23', language: 'cpp')

add_project_arguments('-D_GNU_SOURCE', '-fno-omit-frame-pointer', language: 'c')
add_project_arguments(
  cc.get_supported_arguments(
    '-Wconversion',
    '-Wshadow',
    '-Wstrict-prototypes',
    '-Wmissing-prototypes',
    '-Wold-style-definition',
    '-Wpointer-arith',
    '-Wwrite-strings',
    '-Wundef',
    '-Wvla',
    '-Wformat=2',
    '-Wimplicit-fallthrough',
    '-Wno-gnu-zero-variadic-macro-arguments',
  ), # check's macros expand to ", ##__VA_ARGS__"
  language: 'c',
)
add_project_arguments(cc.get_supported_arguments('-mprfchw'), language: 'c') # enables write prefetches on x86
add_project_arguments('-fno-omit-frame-pointer', '-Wconversion', language: 'cpp')

# Optimising instrumented code triples its compile time. That does not pay for targets in which tests spend little time.
cold_code = get_option('b_sanitize') == 'none' or get_option('fuzz') ? [] : ['optimization=0']

# ./dev builds with -O1 where a short wait matters more than speed. There, code outside a node's data path is not
# optimised even without a sanitizer.
tool_code = get_option('optimization') == '1' ? ['optimization=0'] : cold_code

# Those builds also compile several files of a target as one (-Dunity=on), unless the target has this option.
separate_objects = ['unity=off']

inc = include_directories('.', 'sdk/include')

dep_threads = dependency('threads')
dep_dl = cc.find_library('dl', required: false) # part of libc since glibc 2.34
dep_uv = dependency('libuv', version: '>=1.44', include_type: 'system')
if get_option('b_sanitize') == 'thread'
  dep_uv = declare_dependency(
    dependencies: dep_uv,
    link_whole: static_library('tsan_close', 'tests/support/tsan_close.c'),
  )
endif
dep_lmdb = dependency('lmdb', method: 'pkg-config', include_type: 'system', required: false)
if not dep_lmdb.found() # upstream has no lmdb.pc; only some distributions add one
  dep_lmdb = cc.find_library('lmdb', has_headers: 'lmdb.h')
endif
dep_nghttp2 = dependency('libnghttp2', version: '>=1.52', include_type: 'system')
dep_llhttp = dependency('libllhttp', version: '>=9.1', include_type: 'system', required: false)
if not dep_llhttp.found() # some distributions have only the generated sources, in the package node-llhttp
  assert(
    fs.exists('/usr/share/llhttp/llhttp.c'),
    'llhttp is missing; install libllhttp-dev, llhttp-devel or node-llhttp',
  )
  llhttp_include = include_directories('/usr/share/include/llhttp', is_system: true)
  dep_llhttp = declare_dependency(
    include_directories: llhttp_include,
    link_with: static_library(
      'llhttp',
      '/usr/share/llhttp/api.c',
      '/usr/share/llhttp/http.c',
      '/usr/share/llhttp/llhttp.c',
      include_directories: llhttp_include,
      c_args: ['-w', '-DLLHTTP_STRICT_MODE=1'],
      override_options: tool_code + separate_objects,
    ),
  )
endif
dep_protobuf_c = dependency('libprotobuf-c', version: '>=1.4', include_type: 'system')
dep_protobuf = dependency('protobuf', version: '>=3.21', include_type: 'system')
dep_isal = dependency('libisal', include_type: 'system', required: false) # optional, for faster checksums
dep_xxhash = dependency('libxxhash', include_type: 'system')
dep_zstd = dependency('libzstd', version: '>=1.5', include_type: 'system')
dep_crypto = dependency('libcrypto', version: '>=3.0', include_type: 'system')
dep_ssl = dependency('libssl', version: '>=3.0', include_type: 'system')
dep_seccomp = dependency('libseccomp', version: '>=2.5', include_type: 'system')

tests_option = get_option('tests').disable_auto_if(meson.is_subproject())
dep_check = dependency('check', version: '>=0.15', include_type: 'system', required: tests_option)

protoc = find_program('protoc')
protoc_gen_c = find_program('protoc-gen-c')

# The code generators read protoc's descriptor sets. A virtual environment or pyenv may shadow the distribution's Python
# and its modules, so both are tried.
has_python_protobuf = false
foreach name : ['python3', '/usr/bin/python3']
  python = find_program(name, required: false)
  if python.found() and run_command(python, '-c', 'import google.protobuf', check: false).returncode() == 0
    has_python_protobuf = true
    break
  endif
endforeach
assert(has_python_protobuf, 'the protobuf module for Python is missing; install python3-protobuf')

# The binaries print their own manual pages, so the build must be able to run them.
writes_manuals = not meson.is_cross_build() and get_option('b_sanitize') == 'none'

shared_directory = get_option('datadir') / 'lockstep'

# An extension adds itself to four lists, which extensions/README.md describes.
# 1. The commands of the binary.
extension_commands = []
# 2. The files that the binary embeds: for `machine build`, and the templates and the package of `machine new`.
extension_build_files = []
extension_template_files = []
extension_package_files = []
# 3. The runtimes of liblockstep-machine.a, each with the libraries that it needs beyond those of the core.
runtimes = {'managed': []}
# 4. The bundled state machines, each with its `sources`, and optionally its `dependencies`.
machines = {}

# For sdk/prelink.sh, which makes one object of a runtime.
prelink = find_program('sdk/prelink.sh')
prelink_args = get_option('b_lto') ? ['-flto'] + cc.get_supported_arguments('-flinker-output=nolto-rel') : []

known_extensions = ['common', 'entities', 'typescript', 'etcd', 'sql', 'go']
extensions = []
foreach name : known_extensions
  if fs.is_file('extensions' / name / 'meson.build')
    extensions += name
  endif
endforeach

subdir('base')
subdir('raft')
subdir('proto')
subdir('storage')
subdir('transport')
subdir('statemachine')
subdir('clients/c')
subdir('server')
foreach extension : extensions
  subdir('extensions' / extension)
endforeach
subdir('sdk')
subdir('kit')
subdir('cli')

# The bundled state machines, next to the binary: build/kv.so. They are compiled like a user's plugin, and see only the
# public headers and their own directory.
machine_modules = []
foreach name, machine : machines
  module = shared_module(
    name,
    machine['sources'],
    name_prefix: '',
    dependencies: [machine.get('dependencies', []), dep_machine],
    gnu_symbol_visibility: 'hidden',
    override_options: separate_objects,
    install: true,
    install_dir: machines_directory,
  )
  machine_modules += module
  set_variable('machine_' + name.underscorify(), module)
endforeach

# GCC 16 has a newer libstdc++ than the distributions on which the installation may run.
transcode_link_args = []
if cc.get_id() == 'gcc' and get_option('b_sanitize') == 'none'
  transcode_link_args += ['-static-libstdc++', '-Wl,--exclude-libs,libstdc++.a,--gc-sections']
  if meson.get_compiler('cpp').get_linker_id() == 'ld.bfd'
    transcode_link_args += '-T' + meson.current_source_dir() / 'sdk/strip_libstdcxx.ld'
  endif
endif

# The binary loads this module on the first JSON call (proto/transcode/transcode.h), from its own directory or the installed one.
transcode_module = shared_module(
  'lockstep-transcode',
  name_prefix: '',
  link_whole: lib_transcode,
  link_args: transcode_link_args,
  dependencies: dep_protobuf,
  install: true,
  install_dir: transcode_directory,
)

# Defined here so that the binary is at the top of the build directory. cli/meson.build lists its sources.
if cli_sources.length() > 0
  lockstep_exe = executable('lockstep', cli_sources, dependencies: dep_cli, install: true, export_dynamic: false)
endif

# `./dev demo` runs this program, which starts the lockstep and the kv.so beside it. It is not installed.
lockstep_demo = executable(
  'lockstep-demo',
  'tests/system/demo/demo.c',
  'tests/system/demo/demo_record.c',
  dependencies: dep_cli,
)

# The manual pages are generated from the binary's help texts.
if writes_manuals
  foreach page, section : {'lockstep': '1', 'lockstep.toml': '5'}
    custom_target(
      output: page + '.' + section,
      command: [lockstep_exe, 'help', '--man', page],
      capture: true,
      install: true,
      install_dir: get_option('mandir') / 'man' + section,
    )
  endforeach
endif

subdir('tools/dist')
subdir('tests')
if dep_check.found()
  extension_tests = []
  foreach extension : extensions
    if fs.is_dir('extensions' / extension / 'tests')
      subdir('extensions' / extension / 'tests')
    endif
  endforeach

  # These directories also declare what the extensions have added to extension_tests.
  if not threads_alone
    subdir('tests/fuzz')
    subdir('tests/mutants')
  endif
  subdir('tests/system')
  if get_option('b_sanitize') == 'none'
    subdir('tests/bench')
  endif
endif

summary('Present', extensions.length() > 0 ? extensions : 'none', list_sep: ', ', section: 'Extensions')
