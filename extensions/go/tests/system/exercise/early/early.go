// SPDX-License-Identifier: Apache-2.0

// Package early is initialized before the package lockstep, because Go orders packages by their paths.
package early

import (
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"
)

// UnpinnedText is an error of protobuf, as it is worded under this server's executable.
var UnpinnedText = proto.Unmarshal([]byte{0xff}, &emptypb.Empty{}).Error()
