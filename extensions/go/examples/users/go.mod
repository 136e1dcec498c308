// SPDX-License-Identifier: Apache-2.0
module example.com/users

go 1.26.0

require lockstep v0.0.0

replace lockstep => ./.lockstep

tool google.golang.org/protobuf/cmd/protoc-gen-go
