// SPDX-License-Identifier: Apache-2.0
module lockstep

go 1.24

require (
	google.golang.org/grpc v1.72.0
	google.golang.org/protobuf v1.36.6
)
