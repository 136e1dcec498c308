// SPDX-License-Identifier: Apache-2.0
module lockstep

go 1.26.0

require (
	google.golang.org/grpc v1.86.0
	google.golang.org/protobuf v1.36.12
)
