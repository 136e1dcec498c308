// SPDX-License-Identifier: Apache-2.0
module example.com/bank

go 1.26.0

require lockstep v0.0.0

// `lockstep machine build` writes this directory, so that it always matches the binary.
replace lockstep => ./.lockstep

tool google.golang.org/protobuf/cmd/protoc-gen-go
