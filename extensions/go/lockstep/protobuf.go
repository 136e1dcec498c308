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
//
// It panics if the result could not be read again. That is the case if a string has invalid UTF-8, messages are nested
// more than 10,000 levels deep, a required field is missing, or the message was decoded from bytes in which one of its
// fields had another type.
func Marshal(message proto.Message) []byte {
	return appendStored(nil, message)
}

// shallowBytes is a size below which an encoding cannot reach the decoder's limit, as each level takes two bytes.
const shallowBytes = 2 * (protowire.DefaultRecursionLimit - 1)

// appendStored encodes a message that the state machine will read again. The encoder checks strings and required
// fields, but neither the depth nor the unknown fields.
func appendStored(to []byte, message proto.Message) []byte {
	start := len(to)
	to = appendMessage(to, message)

	encoded := to[start:]
	if len(encoded) == 0 || len(encoded) < shallowBytes && len(message.ProtoReflect().GetUnknown()) == 0 {
		return to
	}

	if err := parseStored(encoded, message.ProtoReflect().New().Interface()); err != nil {
		panicOnEncoding(message, err)
	}
	return to
}

func appendMessage(to []byte, message proto.Message) []byte {
	to, err := proto.MarshalOptions{Deterministic: true}.MarshalAppend(to, message)
	if err != nil {
		panicOnEncoding(message, err)
	}
	return to
}

// parseStored decodes bytes that the state machine itself has written.
func parseStored(data []byte, message proto.Message) error {
	if err := proto.Unmarshal(data, message); err != nil {
		return err
	}

	// A field whose type has changed is kept as an unknown field, and would silently read as zero.
	reflected := message.ProtoReflect()
	for unknown := reflected.GetUnknown(); len(unknown) > 0; {
		number, _, length := protowire.ConsumeField(unknown)
		if length < 0 {
			return protowire.ParseError(length)
		}
		if field := reflected.Descriptor().Fields().ByNumber(number); field != nil {
			return fmt.Errorf("the field %s has a value of another type", field.FullName())
		}
		unknown = unknown[length:]
	}
	return nil
}

func panicOnEncoding(message proto.Message, cause error) {
	panic(fmt.Errorf("cannot encode a %s: %w", proto.MessageName(message), cause))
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
