# SPDX-License-Identifier: Apache-2.0
# For find_package(lockstep): defines lockstep::client, lockstep::machine and, if it is installed, lockstep::sql.
# The flags are those of the .pc files in the same installation.
include(CMakeFindDependencyMacro)
find_dependency(PkgConfig)

function(lockstep_import_targets directory)
  set(search_path "$ENV{PKG_CONFIG_PATH}")
  set(ENV{PKG_CONFIG_PATH} "${directory}:${search_path}")

  foreach(name client machine sql)
    if(EXISTS "${directory}/lockstep-${name}.pc" AND NOT TARGET lockstep::${name})
      pkg_check_modules(lockstep_${name} REQUIRED QUIET IMPORTED_TARGET GLOBAL lockstep-${name})
      add_library(lockstep::${name} ALIAS PkgConfig::lockstep_${name})
    endif()
  endforeach()

  set(ENV{PKG_CONFIG_PATH} "${search_path}")
endfunction()

lockstep_import_targets("${CMAKE_CURRENT_LIST_DIR}/../../pkgconfig")
