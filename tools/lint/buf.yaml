# SPDX-License-Identifier: Apache-2.0
version: v2
lint:
  use: [BASIC]
  except:
    - PACKAGE_DIRECTORY_MATCH # examples and tests keep a .proto file next to the code that uses it
  ignore_only:
    PACKAGE_DEFINED: [validator_proto2.proto] # it tests a file without a package
    FIELD_LOWER_SNAKE_CASE: [etcd.proto] # the names must be those of etcd
