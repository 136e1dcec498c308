// SPDX-License-Identifier: Apache-2.0

package locksteptest

import (
	"fmt"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/known/anypb"
)

// Higher codes are the runtime's, for a panic or an exceeded limit.
const ownCodeMax = 999

// An Error is a rejection by the state machine. It works with [status.Code] and [status.Convert].
type Error struct {
	Code    codes.Code // Unknown, unless a method was called
	OwnCode int        // the handler's own code, or 0
	Message string

	withDetails *status.Status // nil if there are none
}

func (e *Error) Error() string { return fmt.Sprintf("%v: %s", e.Code, e.Message) }

// GRPCStatus returns the status that a gRPC client would get, with its details.
func (e *Error) GRPCStatus() *status.Status {
	if e.withDetails != nil {
		return e.withDetails
	}
	return status.New(e.Code, e.Message)
}

func errorOf(result message) error {
	if result.Code == 0 {
		return nil
	}

	text := string(either(result.Reply, result.ReplyBase64))
	err := &Error{Code: codes.Code(result.Code), OwnCode: result.OwnCode, Message: text}
	if len(result.Details) == 0 {
		return err
	}

	whole := err.GRPCStatus().Proto()
	for _, detail := range result.Details {
		packed := &anypb.Any{TypeUrl: "type.googleapis.com/" + detail.Type, Value: detail.bytes()}
		whole.Details = append(whole.Details, packed)
	}
	err.withDetails = status.FromProto(whole)
	return err
}

// Call calls a command or a query. The method is "Deposit", "Bank/Deposit" or "/bank.v1.Bank/Deposit". An error is an
// [*Error]. The test fails if the method has other types, or does not send exactly one response.
func Call[Response proto.Message](m *Machine, method string, request proto.Message) (Response, error) {
	m.t.Helper()
	responses, _, err := Stream[Response](m, method, request)
	if err != nil {
		var none Response
		return none, err
	}

	if len(responses) != 1 {
		m.t.Fatalf("%s has sent %d responses; use Stream", method, len(responses))
	}
	return responses[0], nil
}

// Stream is like [Call], but runs the first step of a stream. It returns the responses of that step, and whether the
// stream would continue.
func Stream[Response proto.Message](m *Machine, method string, request proto.Message) ([]Response, bool, error) {
	m.t.Helper()
	var none Response
	responseType := none.ProtoReflect().Type()
	if err := checkTypes(method, request.ProtoReflect().Descriptor(), responseType.Descriptor()); err != nil {
		m.t.Fatal(err)
	}

	encoded, err := proto.MarshalOptions{Deterministic: true}.Marshal(request)
	if err != nil {
		m.t.Fatalf("the request for %s: %v", method, err)
	}
	result := m.request(fmt.Sprintf("%s %% %x", method, encoded))

	var responses []Response
	for _, data := range result.Responses {
		response := responseType.New().Interface().(Response)
		if err := proto.Unmarshal(data.bytes(), response); err != nil {
			m.t.Fatalf("the response of %s: %v", method, err)
		}
		responses = append(responses, response)
	}
	return responses, result.StreamContinues, errorOf(result)
}

// Propose sends a command to the state machine's Apply function, and returns the reply.
func (m *Machine) Propose(command []byte) ([]byte, error) {
	m.t.Helper()
	return replyOf(m.request(fmt.Sprintf("%% %x", command)))
}

// Query sends a query to the state machine's Query function, and returns the reply.
func (m *Machine) Query(query []byte) ([]byte, error) {
	m.t.Helper()
	return replyOf(m.request(fmt.Sprintf("? %% %x", query)))
}

func replyOf(result message) ([]byte, error) {
	reply := either(result.Reply, result.ReplyBase64)
	if result.Code != 0 {
		return nil, &Error{Code: codes.Unknown, OwnCode: result.Code, Message: string(reply)}
	}
	return reply, nil
}

// request sends a command or a query in the name of the client.
func (m *Machine) request(line string) message {
	m.t.Helper()
	if m.client != "" {
		line = "@" + m.client + " " + line
	}

	result := m.send(line)[0]
	if result.Code < 0 || result.Code > ownCodeMax {
		m.t.Fatalf("the call has failed: %s", either(result.Reply, result.ReplyBase64))
	}
	return result
}

// checkTypes compares a call with the .proto files, since protobuf often decodes another type without an error.
func checkTypes(name string, request, response protoreflect.MessageDescriptor) error {
	err := fmt.Errorf("no .proto file of this program has a method %s", name)

	for _, method := range methodsNamed(name) {
		input, output := method.Input().FullName(), method.Output().FullName()
		if input == request.FullName() && output == response.FullName() {
			return nil
		}
		err = fmt.Errorf("%s takes %s and returns %s, not %s and %s",
			name, input, output, request.FullName(), response.FullName())
	}
	return err
}

func methodsNamed(name string) []protoreflect.MethodDescriptor {
	var methods []protoreflect.MethodDescriptor
	suffix := "." + strings.ReplaceAll(strings.TrimPrefix(name, "/"), "/", ".")

	for file := range protoregistry.GlobalFiles.RangeFiles {
		for i := range file.Services().Len() {
			service := file.Services().Get(i)
			for k := range service.Methods().Len() {
				if method := service.Methods().Get(k); strings.HasSuffix("."+string(method.FullName()), suffix) {
					methods = append(methods, method)
				}
			}
		}
	}
	return methods
}
