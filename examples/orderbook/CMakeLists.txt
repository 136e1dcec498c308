# SPDX-License-Identifier: Apache-2.0
cmake_minimum_required(VERSION 4.4)
project(orderbook LANGUAGES CXX)

set(CMAKE_CXX_STANDARD 23)
set(CMAKE_CXX_STANDARD_REQUIRED ON)
set(CMAKE_CXX_VISIBILITY_PRESET hidden)
set(CMAKE_POSITION_INDEPENDENT_CODE ON)

find_package(PkgConfig REQUIRED)
pkg_check_modules(lockstep REQUIRED IMPORTED_TARGET lockstep-machine)
find_program(LOCKSTEP lockstep REQUIRED)

# Prefer protobuf's own CMake package, which knows its dependencies. Debian does not ship it.
set(CMAKE_FIND_PACKAGE_PREFER_CONFIG ON)
find_package(Protobuf REQUIRED)
find_package(gRPC CONFIG REQUIRED)
find_path(XXHASH_INCLUDE_DIR xxhash.h REQUIRED)

# Generated code: the messages, the client stub, and the descriptors that the plugin embeds.
add_custom_command(
  OUTPUT orderbook.pb.cc orderbook.pb.h orderbook.grpc.pb.cc orderbook.grpc.pb.h
         descriptors.pb descriptors.inc
  COMMAND protobuf::protoc -I${PROJECT_SOURCE_DIR} orderbook.proto --cpp_out=.
          --plugin=protoc-gen-grpc=$<TARGET_FILE:gRPC::grpc_cpp_plugin> --grpc_out=.
          --include_imports --descriptor_set_out=descriptors.pb
  COMMAND ${CMAKE_COMMAND} -DINPUT=descriptors.pb -DOUTPUT=descriptors.inc
          -P ${PROJECT_SOURCE_DIR}/embed.cmake
  DEPENDS orderbook.proto embed.cmake
  VERBATIM)
add_custom_command(
  OUTPUT snapshot.pb.cc snapshot.pb.h
  COMMAND protobuf::protoc -I${PROJECT_SOURCE_DIR} snapshot.proto --cpp_out=.
  DEPENDS snapshot.proto
  VERBATIM)

add_library(messages STATIC orderbook.pb.cc)
target_include_directories(messages SYSTEM PUBLIC ${PROJECT_BINARY_DIR})
target_link_libraries(messages PUBLIC protobuf::libprotobuf)

# The state machine, orderbook.so. The nodes serve gRPC for it, so it does not link grpc++.
add_library(orderbook MODULE book.cpp plugin.cpp snapshot.pb.cc)
set_target_properties(orderbook PROPERTIES PREFIX "")
target_include_directories(orderbook SYSTEM PRIVATE ${XXHASH_INCLUDE_DIR})
target_link_libraries(orderbook PRIVATE messages PkgConfig::lockstep)

# The client does not link any lockstep library.
add_executable(trade trade.cpp orderbook.grpc.pb.cc)
target_link_libraries(trade PRIVATE messages gRPC::grpc++)
target_compile_options(trade PRIVATE -Wno-cpp) # Debian's Abseil includes <ciso646>, which C++20 has removed

enable_testing()
add_test(NAME matching
  COMMAND ${LOCKSTEP} machine run $<TARGET_FILE:orderbook> ${PROJECT_SOURCE_DIR}/matching.txt)
add_test(NAME determinism
  COMMAND ${LOCKSTEP} machine test $<TARGET_FILE:orderbook> ${PROJECT_SOURCE_DIR}/random.txt)
