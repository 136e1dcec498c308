// SPDX-License-Identifier: Apache-2.0

package lockstep

/*
#include "shim.h"

static void go_reject(_GoString_ why) { go_current.state->calls->reject(go_current.state, BYTES(why)); }
static int go_fault(_GoString_ why) { return lockstep_fault(go_current.state, BYTES(why)); }
*/
import "C"

import (
	"errors"
	"fmt"
	"path"
	"regexp"
	"runtime"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
)

// ErrPending, when OnTimer, OnAnswer or OnFailure returns it, rolls the call back, and has it made again later.
var ErrPending = errors.New("the work cannot be done yet")

// WithCode adds your own code to an error. The client of a method gets it in the trailer lockstep-code, beside the
// status. Elsewhere it is the code of the rejection. WithCode returns nil if err is nil, and panics unless the code is
// 1 to 999.
func WithCode(err error, code int) error {
	if code < 1 || code > 999 {
		panic(fmt.Sprintf("lockstep: a code must be 1 to 999, but is %d", code))
	}
	if err == nil {
		return nil
	}
	return &codedError{err, code}
}

type codedError struct {
	error
	code int
}

func (e *codedError) Unwrap() error { return e.error }

// reject gives the error's text to the runtime, and returns the code that the call must return.
func reject(err error, isMethod bool) C.int {
	var ownCode int
	if coded := (*codedError)(nil); errors.As(err, &coded) {
		ownCode = coded.code
	}

	grpcCode, hasStatus, text := codes.Unknown, false, err.Error()
	var carrier interface {
		error
		GRPCStatus() *status.Status
	}
	if errors.As(err, &carrier) {
		// Keep the context that wrappers have added, but not the prefix "rpc error: code = ... desc = ".
		found := carrier.GRPCStatus()
		if found.Code() > codes.OK && found.Code() <= codes.Unauthenticated {
			grpcCode, hasStatus = found.Code(), true
		}
		text = strings.Replace(text, carrier.Error(), found.Message(), 1)
		if isMethod {
			text = appendDetails(text, found.Proto().GetDetails())
		}
	}
	C.go_reject(text)

	switch {
	case isMethod && ownCode != 0:
		return C.lockstep_status_with_code(uint32(grpcCode), C.uint16_t(ownCode))
	case ownCode != 0:
		return C.int(ownCode)
	case isMethod || hasStatus:
		return C.int(grpcCode)
	}
	return 1
}

// appendDetails encodes a rejection as lockstep_rejection_write does.
func appendDetails(text string, details []*anypb.Any) string {
	if len(details) == 0 {
		return text
	}

	text, _, _ = strings.Cut(text, "\x00")
	encoded := []byte(text + "\x00\xff")
	deterministic := proto.MarshalOptions{Deterministic: true}

	for _, detail := range details {
		// Status.WithDetails writes the entries of a map in a different order on each replica.
		if message, err := detail.UnmarshalNew(); err == nil {
			if value, err := deterministic.Marshal(message); err == nil {
				detail.Value = value
			}
		}

		if packed, err := deterministic.Marshal(detail); err == nil {
			encoded = protowire.AppendTag(encoded, 3, protowire.BytesType)
			encoded = protowire.AppendBytes(encoded, packed)
		}
	}
	return string(encoded)
}

// abort is the value of a panic that is no bug, and rejects the call like a returned error.
type abort struct{ error }

var errAbandoned = status.Error(codes.Canceled, "nobody waits for this query any more")

// abortUnless unwinds a call that has failed. The runtime has recorded the reason, which overrides this one.
func abortUnless(hasSucceeded bool) {
	if !hasSucceeded {
		panic(abort{status.Error(codes.Aborted, "an operation on the state has failed")})
	}
}

// fail ends a call that has panicked, and returns its code.
func fail(value any) C.int {
	if aborted, ok := value.(abort); ok {
		return reject(aborted.error, false)
	}
	return C.go_fault(describePanic(value))
}

// describePanic must be called while the panic is being recovered. The kit compares its result between replicas, so
// unlike debug.Stack it has no addresses and no goroutine numbers.
func describePanic(value any) string {
	// The runtime keeps 1,200 bytes, and a long value must not displace the source lines.
	address := regexp.MustCompile(`0x[0-9a-f]{9,}`)
	text := fmt.Sprintf("panic: %.400s", address.ReplaceAllString(fmt.Sprint(value), "0x..."))

	callers := make([]uintptr, 32)
	frames := runtime.CallersFrames(callers[:runtime.Callers(0, callers)])
	for more := true; more; {
		var frame runtime.Frame
		frame, more = frames.Next()
		if isAuthorsFrame(frame) {
			text += fmt.Sprintf("\n    at %s (%s:%d)", frame.Function, frame.File, frame.Line)
		}
	}
	return text
}

// isAuthorsFrame recognizes this package by its directory, because inlining renames a closure after its caller.
func isAuthorsFrame(frame runtime.Frame) bool {
	_, thisFile, _, _ := runtime.Caller(0)
	if frame.Function == "" || path.Dir(frame.File) == path.Dir(thisFile) {
		return false
	}

	isInternal := func(prefix string) bool { return strings.HasPrefix(frame.Function, prefix) }
	return !slices.ContainsFunc([]string{"runtime.", "lockstep.", "_cgoexp_"}, isInternal)
}
