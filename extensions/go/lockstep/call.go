// SPDX-License-Identifier: Apache-2.0

// This file has the entry points from C. No panic leaves them.

package lockstep

// #include "shim.h"
import "C"

import (
	"errors"
	"fmt"
	"os"
	"unsafe"
)

//export lockstep_go_call
func lockstep_go_call(callback C.int, first, second C.struct_lockstep_bytes) (code C.int) {
	tx := &Tx{View{isOpen: true}}
	defer func() {
		tx.isOpen = false
		if value := recover(); value != nil {
			code = fail(value)
		}
	}()

	keepMemoryLimitFresh()
	err := dispatch(tx, callback, first, second)
	if err == nil {
		return 0
	}

	canWait := callback == C.GO_ON_TIMER || callback == C.GO_ON_ANSWER || callback == C.GO_ON_FAILURE
	if canWait && errors.Is(err, ErrPending) {
		return C.LOCKSTEP_PENDING
	}
	return reject(err, callback == C.GO_METHOD)
}

// dispatch runs one of the author's functions.
func dispatch(tx *Tx, callback C.int, first, second C.struct_lockstep_bytes) error {
	switch callback {
	case C.GO_METHOD:
		return machine.Methods[C.go_current.state.command.method].run(tx, borrow(first))
	case C.GO_APPLY:
		return replyUnlessFailed(machine.Apply(tx, copyToGo(first)))
	case C.GO_QUERY:
		return replyUnlessFailed(machine.Query(&tx.View, copyToGo(first)))
	case C.GO_ON_TIMER:
		return machine.OnTimer(tx, string(borrow(first)), copyToGo(second))
	case C.GO_ON_ANSWER:
		return machine.OnAnswer(tx, currentJob(), copyToGo(first))
	case C.GO_ON_FAILURE:
		return machine.OnFailure(tx, currentJob(), string(borrow(first)))
	case C.GO_INIT:
		return machine.Init(tx)
	case C.GO_CONVERT:
		return machine.Convert(tx, string(borrow(first)))
	case C.GO_INVARIANT:
		return machine.Invariant(&tx.View)
	case C.GO_REPORT:
		machine.Report(&Report{&tx.View})
		return nil
	case C.GO_CHECK:
		return check(&tx.View, string(borrow(first)))
	}
	panic("lockstep: the callback is unknown")
}

func replyUnlessFailed(data []byte, err error) error {
	if err == nil {
		reply(data)
	}
	return err
}

func currentJob() Job {
	job := C.go_current.job
	return Job{ID: C.GoString(job.id), Queue: C.GoString(job.queue), Request: copyToGo(job.request)}
}

func check(view *View, cursor string) error {
	position := C.go_current.check
	progress := Progress{Cursor: cursor, Done: uint64(position.done), Total: uint64(position.total)}
	if err := machine.Check(view, &progress); err != nil {
		return err
	}

	position.cursor = copyToScratch(progress.Cursor)
	position.done = C.uint64_t(progress.Done)
	position.total = C.uint64_t(progress.Total)
	reply([]byte(progress.Warning))
	return nil
}

// After a panic the work counts as unknown, and so is kept.
//
//export lockstep_go_handles
func lockstep_go_handles(work C.int, name C.struct_lockstep_bytes) (isKnown C.bool) {
	defer func() {
		if value := recover(); value != nil {
			fmt.Fprintln(os.Stderr, "Handles has failed:", describePanic(value))
		}
	}()
	return C.bool(machine.Handles(Work(work), string(borrow(name))))
}

// borrow returns C memory as a slice, which is read-only and valid until the call returns.
func borrow(memory C.struct_lockstep_bytes) []byte {
	return unsafe.Slice((*byte)(memory.at), memory.count)
}

func copyToGo(memory C.struct_lockstep_bytes) []byte {
	source := borrow(memory)

	// The compiler merges these two lines, which is faster than the append in bytes.Clone.
	copied := make([]byte, len(source))
	copy(copied, source)
	return copied
}

// lend returns the bytes as a string without copying them, for an argument of a C function.
func lend(data []byte) string {
	return unsafe.String(unsafe.SliceData(data), len(data))
}
