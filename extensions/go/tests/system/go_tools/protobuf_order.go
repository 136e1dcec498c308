// SPDX-License-Identifier: Apache-2.0

// The build's check must report exactly the marked lines. Its own tests cannot import protobuf.
package main

import (
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protorange"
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

func stableOptions() proto.MarshalOptions { return proto.MarshalOptions{Deterministic: true} }

func sometimesStable(depth int) proto.MarshalOptions {
	if depth > 0 {
		return sometimesStable(depth - 1)
	}
	if depth < 0 {
		return proto.MarshalOptions{}
	}
	return stable
}

var _ = func(message proto.Message, unknown, adjusted proto.MarshalOptions) {
	copied, cleared := stable, stable
	copied.AllowPartial = true
	cleared.Deterministic = false
	adjusted.Deterministic = true

	unknown.Marshal(message)                                     // reported
	cleared.Marshal(message)                                     // reported
	sometimesStable(1).Marshal(message)                          // reported
	protorange.Range(message.ProtoReflect(), nil)                // reported
	protorange.Options{}.Range(message.ProtoReflect(), nil, nil) // reported

	copied.Marshal(message)
	adjusted.Marshal(message)
	stableOptions().Marshal(message)
	protorange.Options{Stable: true}.Range(message.ProtoReflect(), nil, nil)
}

var _ = func(entries protoreflect.Map) (sorted, truncated, unsorted []string) {
	entries.Range(func(key protoreflect.MapKey, _ protoreflect.Value) bool {
		sorted = append(sorted, key.String())
		return true
	})
	slices.Sort(sorted)

	entries.Range(func(key protoreflect.MapKey, _ protoreflect.Value) bool { // reported
		truncated = append(truncated, key.String())
		return len(truncated) < 10
	})
	slices.Sort(truncated)

	entries.Range(func(key protoreflect.MapKey, _ protoreflect.Value) bool { // reported
		unsorted = append(unsorted, key.String())
		return true
	})
	return sorted, truncated, unsorted
}
