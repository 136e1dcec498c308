// SPDX-License-Identifier: Apache-2.0

// The build's check must report exactly the marked lines. Its own tests cannot import protobuf.
package main

import (
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/anypb"
)

var stable = proto.MarshalOptions{Deterministic: true}

var _ = func(message proto.Message, entries protoreflect.Map, packed *anypb.Any) {
	var unset proto.MarshalOptions
	partial := proto.MarshalOptions{AllowPartial: true}

	entries.Range(nil)                                          // reported
	proto.MarshalOptions{}.Marshal(message)                     // reported
	proto.MarshalOptions{Deterministic: false}.Marshal(message) // reported
	partial.MarshalAppend(nil, message)                         // reported
	anypb.MarshalFrom(packed, message, unset)                   // reported

	var assigned proto.MarshalOptions
	assigned.Deterministic = true
	codec := struct{ options *proto.MarshalOptions }{options: &proto.MarshalOptions{Deterministic: true}}

	entries.Len()
	unset.Size(message)
	(proto.MarshalOptions{Deterministic: true}).Marshal(message)
	assigned.Marshal(message)
	codec.options.Marshal(message)
	anypb.MarshalFrom(packed, message, stable)
}
