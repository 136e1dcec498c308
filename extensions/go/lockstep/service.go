// SPDX-License-Identifier: Apache-2.0

package lockstep

/*
#include "shim.h"

static void go_reply(_GoString_ reply) { lockstep_reply(go_current.state, BYTES(reply)); }

static void go_resume(_GoString_ cursor, const struct lockstep_bytes *prefixes, size_t count)
{
	struct lockstep_call *call = go_current.state->call;
	call->resume(call, BYTES(cursor), prefixes, count);
}
*/
import "C"

import (
	"fmt"
	"strings"
	"time"
	"unsafe"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// Method binds a handler to a method of a .proto file, by a path such as "/bank.v1.Bank/Deposit". The plugin does not
// load if the handler's types differ from those in the file.
type Method struct {
	path              string
	httpPaths         []string
	kind              C.uint32_t
	hasSteps          bool
	request, response protoreflect.FullName
	run               func(tx *Tx, request []byte) error
}

var errMalformed = status.Error(codes.InvalidArgument, "the request is malformed")

// Command returns a method that goes through the log, and may change the state. If the method streams, each message of
// the client is one command with one response.
func Command[Request, Response proto.Message](path string, handler func(*Tx, Request) (Response, error)) Method {
	method := newMethod[Request, Response](path, C.LOCKSTEP_METHOD_COMMAND)
	newRequest := constructor[Request]()

	method.run = func(tx *Tx, encoded []byte) error {
		request := newRequest()
		if proto.Unmarshal(encoded, request) != nil {
			return errMalformed
		}

		response, err := handler(tx, request)
		if err == nil {
			reply(appendMessage(buffer, response))
		}
		return err
	}
	return method
}

// OperatorCommand is a [Command] whose client needs the permission "operate" besides "write".
func OperatorCommand[Request, Response proto.Message](
	path string, handler func(*Tx, Request) (Response, error),
) Method {
	method := Command(path, handler)
	method.kind = C.LOCKSTEP_METHOD_OPERATOR_COMMAND
	return method
}

// PipelinedCommand is a [Command] for a stream whose messages do not wait for each other. If such a stream ends with an
// error, any unanswered message may have been applied.
func PipelinedCommand[Request, Response proto.Message](
	path string, handler func(*Tx, Request) (Response, error),
) Method {
	method := Command(path, handler)
	method.kind = C.LOCKSTEP_METHOD_PIPELINED_COMMAND
	return method
}

// Query returns a read-only method, which sees every command that was answered before.
//
// Commands on the same node wait until the handler returns. Split a query that takes more than a few milliseconds into
// pages, or into the steps of a [Stream], or send it to a learner.
func Query[Request, Response proto.Message](path string, handler func(*View, Request) (Response, error)) Method {
	method := Command(path, func(tx *Tx, request Request) (Response, error) { return handler(&tx.View, request) })
	method.kind = C.LOCKSTEP_METHOD_QUERY
	return method
}

// NodeQuery is a [Query] that runs immediately on the called node's state, even without a quorum. node is that node's
// encoded lockstep.v1.LocateResponse.
func NodeQuery[Request, Response proto.Message](
	path string, handler func(view *View, request Request, node []byte) (Response, error),
) Method {
	method := Query(path, func(view *View, request Request) (Response, error) {
		return handler(view, request, copyToGo(C.go_current.state.call.node))
	})
	method.kind = C.LOCKSTEP_METHOD_NODE_QUERY
	return method
}

// Stream returns a read-only method of which either side streams. The handler runs one [Step] for each message of the
// client, and one with a nil request whenever the previous step has asked for it. Commands run between two steps. The
// stream ends after a step that asks for no other, once the client has closed its side.
//
// If only the requests stream, each step sends one response, and the client gets the last one.
func Stream[Request, Response proto.Message](path string, handler func(*Step[Response], Request) error) Method {
	method := newMethod[Request, Response](path, C.LOCKSTEP_METHOD_QUERY)
	method.hasSteps = true
	newRequest := constructor[Request]()

	method.run = func(tx *Tx, encoded []byte) error {
		var request Request
		if C.go_current.state.call.has_request {
			request = newRequest()
			if proto.Unmarshal(encoded, request) != nil {
				return errMalformed
			}
		}
		return handler(&Step[Response]{&tx.View}, request)
	}
	return method
}

// WithHTTPPaths returns a method that is also served as JSON under these paths, such as "/deposit".
func (m Method) WithHTTPPaths(paths ...string) Method {
	m.httpPaths = paths
	return m
}

func newMethod[Request, Response proto.Message](path string, kind C.uint32_t) Method {
	var request Request
	var response Response
	return Method{path: path, kind: kind, request: proto.MessageName(request), response: proto.MessageName(response)}
}

// declaration finds the method in the generated code that is linked into the plugin.
func (m Method) declaration() (protoreflect.MethodDescriptor, error) {
	name := strings.ReplaceAll(strings.TrimPrefix(m.path, "/"), "/", ".")
	found, _ := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(name))

	declared, isMethod := found.(protoreflect.MethodDescriptor)
	if !isMethod {
		return nil, fmt.Errorf("no imported .proto file declares its method %q; a path is /PACKAGE.SERVICE/METHOD",
			m.path)
	}

	request, response := declared.Input().FullName(), declared.Output().FullName()
	if request != m.request || response != m.response {
		return nil, fmt.Errorf("the handler of %s takes %s and returns %s, but %s declares %s and %s",
			m.path, m.request, m.response, declared.ParentFile().Path(), request, response)
	}
	if m.kind == C.LOCKSTEP_METHOD_QUERY && declared.IsStreamingServer() && !m.hasSteps {
		return nil, fmt.Errorf("its query %s streams its responses, so it needs lockstep.Stream()", m.path)
	}
	return declared, nil
}

func reply(data []byte) {
	if len(data) > 0 {
		C.go_reply(lend(data))
	}
}

// Step is the View of one step of a [Stream].
//
// The state machine keeps nothing about a stream. Instead a step leaves a cursor of up to 1 MiB, which tells the next
// step where to continue. An upgrade ends all streams, so a cursor never meets another version.
type Step[Response proto.Message] struct {
	*View
}

// Send sends a response. A step may send several.
func (s *Step[Response]) Send(response Response) {
	s.mustBeOpen()
	reply(appendMessage(buffer, response))
	C.lockstep_send(C.go_current.state)
}

// Cursor returns the cursor that the previous step has left. It is empty in the first step.
func (s *Step[Response]) Cursor() []byte {
	s.mustBeOpen()
	return copyToGo(C.go_current.state.call.cursor)
}

// Age returns the time since the stream's first step, by this node's clock.
func (s *Step[Response]) Age() time.Duration {
	s.mustBeOpen()
	return time.Duration(C.go_current.state.call.age_ns)
}

// Continue asks for another step as soon as the client has read this step's responses. If only the requests stream, it
// leaves the cursor for the next message.
func (s *Step[Response]) Continue(cursor []byte) {
	s.mustBeOpen()
	C.go_resume(lend(cursor), nil, 0)
}

// Wait asks for another step after an event whose name begins with one of the prefixes, or after about a second. A step
// may come without a reason, but no event is missed.
func (s *Step[Response]) Wait(cursor []byte, prefix string, more ...string) {
	s.mustBeOpen()
	prefixes := []C.struct_lockstep_bytes{copyToScratch(prefix)}
	for _, other := range more {
		prefixes = append(prefixes, copyToScratch(other))
	}
	C.go_resume(lend(cursor), unsafe.SliceData(prefixes), C.size_t(len(prefixes)))
}
