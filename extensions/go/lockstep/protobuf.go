// SPDX-License-Identifier: Apache-2.0

package lockstep

import (
	"errors"
	"fmt"
	"reflect"
	"strconv"
	"strings"
	_ "unsafe" // for go:linkname

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/descriptorpb"
)

// Marshal encodes a message in the same way on every replica, which proto.Marshal does not if the message has a map.
// It panics if the message is invalid, for example if a string is not UTF-8.
func Marshal(message proto.Message) []byte {
	return appendMessage(nil, message)
}

func appendMessage(to []byte, message proto.Message) []byte {
	to, err := proto.MarshalOptions{Deterministic: true}.MarshalAppend(to, message)
	if err != nil {
		panic(fmt.Errorf("cannot encode a %s: %w", proto.MessageName(message), err))
	}
	return to
}

// parseStored decodes bytes that the state machine itself has written, and reports whether they are valid.
func parseStored(data []byte, message proto.Message) bool {
	if proto.Unmarshal(data, message) != nil {
		return false
	}

	// A field whose type has changed is kept as an unknown field, and would silently read as zero.
	reflected := message.ProtoReflect()
	for unknown := reflected.GetUnknown(); len(unknown) > 0; {
		number, _, length := protowire.ConsumeField(unknown)
		if length < 0 || reflected.Descriptor().Fields().ByNumber(number) != nil {
			return false
		}
		unknown = unknown[length:]
	}
	return true
}

func panicOnValue(key string, message proto.Message) {
	panic("the value of " + strconv.Quote(key) + " is not a valid " + string(proto.MessageName(message)))
}

// constructor returns a function that creates an empty M, which is a pointer to a generated struct.
func constructor[M proto.Message]() func() M {
	structType := reflect.TypeFor[M]().Elem()
	return func() M { return reflect.New(structType).Interface().(M) }
}

// protobuf varies the spaces in its JSON, its text format and its errors on purpose, by a hash of the running
// executable. In a plugin that is the server, so replicas would diverge during a rolling upgrade of lockstep. No public
// function turns this off.
var (
	//go:linkname protobufSeed google.golang.org/protobuf/internal/detrand.randSeed
	protobufSeed uint64

	//go:linkname protobufErrorPrefix google.golang.org/protobuf/internal/errors.prefix
	protobufErrorPrefix string

	protobufTextError = pinProtobufText()
)

// pinProtobufText sets the two variables. If protobuf has renamed one, the linker silently creates it, and the text may
// be right by chance. So this first checks that another value changes the text.
func pinProtobufText() error {
	message := &descriptorpb.EnumValueDescriptorProto{Name: proto.String("a"), Number: proto.Int32(1)}
	sample := func(seed uint64, errorPrefix string) (text string, hasPrefix bool) {
		protobufSeed, protobufErrorPrefix = seed, errorPrefix
		truncated := proto.Unmarshal([]byte{0xff}, &descriptorpb.EnumValueDescriptorProto{})
		return prototext.MarshalOptions{}.Format(message), strings.HasPrefix(truncated.Error(), errorPrefix)
	}

	otherText, hasOtherPrefix := sample(1, "other: ")
	text, _ := sample(0, "proto: ")
	if text == otherText || !hasOtherPrefix {
		return errors.New("its version of google.golang.org/protobuf formats text differently on each server, " +
			"which lockstep cannot turn off; use an earlier version of that module")
	}
	return nil
}
