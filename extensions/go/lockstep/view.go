// SPDX-License-Identifier: Apache-2.0

package lockstep

/*
#include "shim.h"

// These directives keep the arguments on the Go stack. They are only for functions that never call back into Go.
#cgo noescape go_get
#cgo nocallback go_get
#cgo noescape go_next
#cgo nocallback go_next

typedef struct { struct lockstep_bytes value; bool exists; } go_value;
typedef struct { struct lockstep_bytes key, value; bool exists; } go_pair;
typedef struct { uint64_t time_ns; bool exists; } go_timer;

static go_value go_get(_GoString_ key)
{
	go_value found = {0};
	found.exists = lockstep_get(go_current.state, BYTES(key), &found.value);
	return found;
}

static go_pair go_next(_GoString_ prefix, _GoString_ from, _GoString_ to, bool reverse, _GoString_ after)
{
	struct lockstep_range range = {BYTES(prefix), BYTES(from), BYTES(to), reverse, BYTES(after), {0}};
	const bool exists = lockstep_next(go_current.state, &range);
	return exists ? (go_pair){range.key, range.value, true} : (go_pair){0};
}

static uint64_t go_count(_GoString_ prefix, _GoString_ from, _GoString_ to, bool reverse, _GoString_ after)
{
	const struct lockstep_range range = {BYTES(prefix), BYTES(from), BYTES(to), reverse, BYTES(after), {0}};
	return lockstep_count(go_current.state, &range);
}

static go_timer go_timer_get(_GoString_ name)
{
	go_timer found = {0};
	found.exists = lockstep_timer_get(go_current.state, BYTES(name), &found.time_ns);
	return found;
}

static const char *go_string(_GoString_ text) { return lockstep_string(go_current.state, BYTES(text)); }
static void go_log(const struct lockstep_host *host, _GoString_ line) { host->log(host->context, _GoStringPtr(line)); }
static void go_name_call(_GoString_ name) { lockstep_name_call(go_current.state, go_string(name)); }

static void go_metric(_GoString_ name, _GoString_ type, uint64_t value)
{
	const struct lockstep_host *host = go_current.state->host;
	host->metric(host->context, go_string(name), go_string(type), value);
}

static void go_backfill(_GoString_ name, uint64_t done, uint64_t total, bool is_running)
{
	lockstep_report_backfill(go_current.state, go_string(name), done, total, is_running);
}
*/
import "C"

import (
	"fmt"
	"iter"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
)

// View reads the state, which is an ordered map from keys to values. A key has 1 to 4,096 bytes, and need not be UTF-8.
//
// Use a View only until the call returns, and only on the call's goroutine.
type View struct {
	isOpen bool
}

// Reader is a [*View], or anything that embeds one, such as a [*Tx].
type Reader interface {
	mustBeOpen()
}

// mustBeOpen precedes each access to the state. A query blocks all commands, so it ends here once nobody waits for it.
func (v *View) mustBeOpen() {
	if !v.isOpen {
		panic("lockstep: a View or Tx is used after its call has returned")
	}
	if *C.go_current.abandoned != 0 {
		panic(abort{errAbandoned})
	}
	abortUnless(!bool(C.go_current.state.must_return)) // the call is far beyond its budget
	keepMemoryLimitFresh()
}

// Get returns the value of a key, and whether the key exists.
func (v *View) Get(key string) ([]byte, bool) {
	v.mustBeOpen()
	found := C.go_get(key)
	if !found.exists {
		return nil, false
	}
	return copyToGo(found.value), true
}

// Has reports whether a key exists.
func (v *View) Has(key string) bool {
	v.mustBeOpen()
	return bool(C.go_get(key).exists)
}

// Load decodes the value of a key into message, and reports whether the key exists. If not, it leaves message
// unchanged. It panics if the value is not such a message.
func (v *View) Load(key string, message proto.Message) bool {
	v.mustBeOpen()
	found := C.go_get(key)
	if bool(found.exists) && parseStored(borrow(found.value), message) != nil {
		panicOnValue(key, message)
	}
	return bool(found.exists)
}

// Range selects the keys that begin with Prefix and lie in From <= key < To. An empty field sets no limit, so the zero
// Range selects all keys. Keys are ordered like Go's strings.
type Range struct {
	Prefix, From, To string
	After            string // continue after this key, such as the last key of the previous page
	Reverse          bool   // go from the last key to the first
}

// Scan iterates over the keys of a range and their values. The loop may write, and continues in the changed state.
//
//	for key, value := range view.Scan(lockstep.Range{Prefix: "account/"}) {
func (v *View) Scan(keys Range) iter.Seq2[string, []byte] {
	return func(yield func(string, []byte) bool) {
		for key := keys.After; ; {
			v.mustBeOpen()
			pair := C.go_next(keys.Prefix, keys.From, keys.To, C.bool(keys.Reverse), key)
			if !pair.exists {
				return
			}

			key = string(borrow(pair.key))
			if !yield(key, copyToGo(pair.value)) {
				return
			}
		}
	}
}

// Count returns the number of keys in a range, without visiting them.
func (v *View) Count(keys Range) int {
	v.mustBeOpen()
	return int(C.go_count(keys.Prefix, keys.From, keys.To, C.bool(keys.Reverse), keys.After))
}

func (v *View) command() *C.struct_lockstep_command {
	v.mustBeOpen()
	return C.go_current.state.command
}

// Now returns the log time, which is the same on every replica. It may stall, or jump forward after an outage. A query
// gets the time of the newest command, which is normally under a second old.
func (v *View) Now() time.Time {
	return timeOf(v.command().time_ns)
}

// Client returns the name in the client's certificate. It is empty without TLS, and in a timer.
func (v *View) Client() string {
	return C.GoString(v.command().client)
}

// Timer returns when a timer is due, and whether it exists.
func (v *View) Timer(name string) (time.Time, bool) {
	v.mustBeOpen()
	found := C.go_timer_get(name)
	if !found.exists {
		return time.Time{}, false
	}
	return timeOf(found.time_ns), true
}

// Usage returns the size of the state, including this call's changes, and its quota.
func (v *View) Usage() (usedBytes, quotaBytes uint64) {
	v.mustBeOpen()
	usage := C.lockstep_usage(C.go_current.state)
	return uint64(usage.bytes), uint64(usage.quota_bytes)
}

// Allow raises the budget of this call to at least budget, and lifts its limit of 2 s of CPU time. Call it before the
// work. All other calls wait meanwhile, so prefer to split large work into batches.
//
// Each access to a key or an index entry costs 1, plus 1 for each KiB. A command, timer or answer that exceeds its
// budget is undone and rejected. A query has no budget, and each of its accesses restarts the count of CPU time.
func (v *View) Allow(budget uint64) {
	v.mustBeOpen()
	C.lockstep_allow(C.go_current.state, C.uint64_t(budget))
}

// Logf writes to the node's log, formatted as by fmt.Sprintf. Every replica logs the commands that it applies.
func (v *View) Logf(format string, arguments ...any) {
	v.mustBeOpen()
	logLines(C.go_current.state.host, fmt.Sprintf(format, arguments...))
}

func logLines(host *C.struct_lockstep_host, text string) {
	for line := range strings.Lines(text) {
		C.go_log(host, strings.TrimSuffix(line, "\n")+"\x00")
	}
}

// NameCall names the current call for the metrics and the dashboard, instead of "apply", "query" or "on_timer". Never
// pass a client's text. The methods of a service are named automatically.
func (v *View) NameCall(name string) {
	v.mustBeOpen()
	C.go_name_call(name)
}

// Report is the View of [Machine.Report].
type Report struct {
	*View
}

// Metric sets a number that /metrics shows as lockstep_app_NAME{type="LABEL"}. The name has up to 31 of a-z A-Z 0-9 _,
// and is that of a counter if it ends in _total. The label may be empty.
func (r *Report) Metric(name, label string, value uint64) {
	r.mustBeOpen()
	C.go_metric(name, label, C.uint64_t(value))
}

// Backfill shows the progress of an unfinished background migration in "lockstep status". isRunning is whether the
// migration's timer exists.
func (r *Report) Backfill(name string, done, total uint64, isRunning bool) {
	r.mustBeOpen()
	C.go_backfill(name, C.uint64_t(done), C.uint64_t(total), C.bool(isRunning))
}

func timeOf(ns C.uint64_t) time.Time {
	return time.Unix(int64(ns/1e9), int64(ns%1e9)).UTC()
}

// copyToScratch returns a copy in C memory, which is freed when the call ends.
func copyToScratch(text string) C.struct_lockstep_bytes {
	memory := C.struct_lockstep_bytes{count: C.size_t(len(text))}
	memory.at = C.lockstep_scratch(C.go_current.state, memory.count)
	abortUnless(memory.at != nil)

	copy(borrow(memory), text)
	return memory
}
