# SPDX-License-Identifier: Apache-2.0
# The SDK for writing a state machine: the headers, the runtimes, and the compiler flags.
subdir('include')

runtime_objects = []
foreach name, libraries : runtimes
  runtime_objects += custom_target(
    input: [libraries, runtime_libraries, lib_pb, lib_base],
    output: name + '.o',
    command: [prelink, '@OUTPUT@', 'lockstep_' + name + '_load', cc.cmd_array(), prelink_args, '@INPUT@'],
  )
endforeach

# The linker must be able to drop each function of cxx_exceptions.c. Like the runtimes, it has no line information.
lib_machine = static_library(
  'lockstep-machine',
  runtime_objects,
  '../statemachine/runtime/cxx_exceptions.c',
  c_args: ['-ffunction-sections', '-fdata-sections', '-g0'],
  gnu_symbol_visibility: 'hidden',
  include_directories: 'include',
  override_options: ['b_coverage=false', 'b_lto=false', 'b_sanitize=none', 'unity=off'],
  install: true,
)

# The dynamic linker searches the server's libraries before the plugin, so a plugin must bind its own symbols at link
# time (docs/toolchain.md). build.sh uses the same flags.
machine_link_args = ['-Wl,-Bsymbolic', '-Wl,--exclude-libs,ALL']
dep_machine = declare_dependency(
  include_directories: inc,
  link_with: lib_machine,
  compile_args: '-ffp-contract=off',
  link_args: machine_link_args,
)

# A forgotten library must fail the link, or the plugin would borrow the server's copy. An instrumented runtime is the
# exception: it takes the sanitizer's functions from the server.
if get_option('b_sanitize') == 'none'
  machine_link_args += '-Wl,--no-undefined'
endif

# A plugin in C++ carries the parts of its compiler's runtime that it uses, because a node's libstdc++ and libgcc_s may
# be older. Clang would warn that a plugin in C has no use for that.
machine_link_args += ['-static-libstdc++', '-lgcc', '-Wl,--gc-sections', '-Wno-unused-command-line-argument']

# That copy and the one that libprotobuf loads must have the same exception state (cxx_exceptions.c).
machine_link_args += ['-Wl,--undefined=lockstep_cxx_exceptions', '-ldl']
foreach name : ['get_globals', 'get_globals_fast', 'allocate_exception', 'free_exception']
  machine_link_args += '-Wl,--wrap=__cxa_' + name
endforeach

# With -Dpkgconfig.relocatable=true, the installed .pc files find the prefix from their own location.
import('pkgconfig').generate(
  lib_machine,
  name: 'lockstep-machine',
  filebase: 'lockstep-machine',
  description: 'The plugin ABI of lockstep: replicated state machines in C',
  extra_cflags: ['-ffp-contract=off'],
  libraries: machine_link_args,
  variables: ['machinesdir=${libdir}/lockstep/machines'],
  uninstalled_variables: ['machinesdir=${prefix}'],
)

meson.override_dependency(
  'lockstep-machine',
  declare_dependency(
    include_directories: 'include',
    link_with: lib_machine,
    compile_args: '-ffp-contract=off',
    link_args: machine_link_args,
  ),
)

subdir('rust')
