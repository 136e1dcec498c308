// SPDX-License-Identifier: Apache-2.0

package lockstep

/*
#include "shim.h"

#cgo noescape go_emit
#cgo nocallback go_emit
#cgo noescape go_timer_set
#cgo nocallback go_timer_set
#cgo noescape go_timer_cancel
#cgo nocallback go_timer_cancel

static void go_put(_GoString_ key, _GoString_ value) { lockstep_put(go_current.state, BYTES(key), BYTES(value)); }
static bool go_delete(_GoString_ key) { return lockstep_delete(go_current.state, BYTES(key)); }
static void go_emit(_GoString_ name, _GoString_ data) { lockstep_emit(go_current.state, BYTES(name), BYTES(data)); }
static bool go_timer_cancel(_GoString_ name) { return lockstep_timer_cancel(go_current.state, BYTES(name)); }

static void go_timer_set(_GoString_ name, uint64_t time_ns, _GoString_ data)
{
	lockstep_timer_set(go_current.state, BYTES(name), time_ns, BYTES(data));
}

static const char *go_job(_GoString_ queue, _GoString_ request)
{
	return lockstep_job(go_current.state, lockstep_string(go_current.state, BYTES(queue)), BYTES(request));
}
*/
import "C"

import (
	"math"
	"time"

	"google.golang.org/protobuf/proto"
)

// Tx is a View that can also change the state. It reads its own writes. Pass &tx.View to a function that only reads.
type Tx struct {
	View
}

// buffer holds the arguments of one call into C, which copies them. A write may call an index function, which may move
// the Go stack, so its arguments must be on the heap. Reusing this buffer saves allocating them. It has a fixed size,
// and append allocates for whatever does not fit.
var buffer = make([]byte, 0, 64<<10)

// Put inserts a key, or replaces its value. A value has up to 2 MiB.
func (tx *Tx) Put(key string, value []byte) {
	tx.mustBeOpen()
	pair := lend(append(append(buffer, key...), value...))
	C.go_put(pair[:len(key)], pair[len(key):])
}

// Store is Put for a message, which it encodes with [Marshal].
func (tx *Tx) Store(key string, message proto.Message) {
	tx.mustBeOpen()
	pair := lend(appendStored(append(buffer, key...), message))
	C.go_put(pair[:len(key)], pair[len(key):])
}

// Delete deletes a key, and reports whether it existed.
func (tx *Tx) Delete(key string) bool {
	tx.mustBeOpen()
	return bool(C.go_delete(lend(append(buffer, key...))))
}

// Emit emits an event, which reaches watchers and wakes streams if the call succeeds. A name has 1 to 1,024 bytes.
func (tx *Tx) Emit(name string, data []byte) {
	tx.mustBeOpen()
	C.go_emit(name, lend(data))
}

// SetTimer has [Machine.OnTimer] called once with this name and data, at this log time or later. It replaces a timer of
// the same name. A name has 1 to 1,024 bytes, and the data up to 64 KiB.
//
//	tx.SetTimer("expire/"+id, tx.Now().Add(time.Hour), nil)
func (tx *Tx) SetTimer(name string, at time.Time, data []byte) {
	tx.mustBeOpen()
	C.go_timer_set(name, nanosecondsOf(at), lend(data))
}

// CancelTimer cancels a timer, and reports whether it existed.
func (tx *Tx) CancelTimer(name string) bool {
	tx.mustBeOpen()
	return bool(C.go_timer_cancel(name))
}

// AddJob queues a job for a worker outside the cluster, and returns its id. The job runs at least once, and then
// [Machine.OnAnswer] or [Machine.OnFailure] is called. The queue's name has 1 to 31 of a-z A-Z 0-9 _, and the request
// up to 64 KiB.
func (tx *Tx) AddJob(queue string, request []byte) string {
	tx.mustBeOpen()
	return C.GoString(C.go_job(queue, lend(request)))
}

// NewID returns an id that no other call gets, and that is greater than all earlier ones, also across upgrades and
// rollbacks. Use it to name a row or a timer. It has 16 decimal digits, so ids are ordered as text too, and it is below
// 2^53. Ids follow the log time, so they have gaps, and can be guessed.
//
//	invoices.Put(tx, fmt.Sprint(tx.NewID()), invoice)
func (tx *Tx) NewID() uint64 {
	tx.mustBeOpen()
	return uint64(C.lockstep_new_id(C.go_current.state))
}

// Position returns the command's number in the log, which counts from 1 without gaps. Timers that fire together share
// a position, so use [Tx.NewID] for names.
func (tx *Tx) Position() uint64 {
	return uint64(tx.command().position)
}

// Resumed returns when the cluster last began to take commands, after an outage or a change of leader. Nobody may have
// been able to renew a lease before then, so let a lease end only when its whole length has passed since this time.
func (tx *Tx) Resumed() time.Time {
	return timeOf(tx.command().resumed_ns)
}

// nanosecondsOf clamps times for which Time.UnixNano would overflow.
func nanosecondsOf(at time.Time) C.uint64_t {
	switch seconds := at.Unix(); {
	case seconds < 0:
		return 0
	case seconds >= math.MaxUint64/1_000_000_000:
		return C.LOCKSTEP_NEVER
	default:
		return C.uint64_t(seconds)*1e9 + C.uint64_t(at.Nanosecond())
	}
}
