// SPDX-License-Identifier: Apache-2.0

package lockstep

// #include "shim.h"
import "C"

// Machine defines a state machine. It needs a name, a version, and Methods or Apply. All other fields are optional.
type Machine struct {
	// Name has 1 to 63 of a-z 0-9 - _.
	Name string

	// Version has 1 to 63 printable characters. Change it when Convert has to run.
	Version string

	// Methods are served by every node, as gRPC and as JSON over HTTP. A method of the .proto file that is missing here
	// answers UNIMPLEMENTED.
	Methods []Method

	// Tables lists every table that the state machine uses.
	Tables []AnyTable

	// Apply runs a command of "lockstep propose", and returns its reply.
	Apply func(tx *Tx, command []byte) ([]byte, error)

	// Query answers "lockstep query".
	Query func(view *View, query []byte) ([]byte, error)

	// OnTimer runs when a timer is due. After an error or a panic, the timer becomes a dead letter.
	OnTimer func(tx *Tx, name string, data []byte) error

	// OnAnswer runs when a worker has done a job. Only the first answer counts. After an error or a panic, the answer
	// becomes a dead letter.
	OnAnswer func(tx *Tx, job Job, answer []byte) error

	// OnFailure runs when a job's last attempt has failed. Unless it returns nil, the job stays for
	// "lockstep jobs --retry".
	OnFailure func(tx *Tx, job Job, why string) error

	// Init creates the state of a new cluster, such as a timer that repeats. Its events are dropped.
	Init func(tx *Tx) error

	// Convert adapts the state that another Version has written. It runs once, at an upgrade or a rollback, while
	// commands wait. An error rejects the upgrade.
	Convert func(tx *Tx, fromVersion string) error

	// Check verifies that this version can read the next 1,000 or so keys outside its tables. The dry run of an upgrade
	// calls it until it leaves the cursor empty, while the old version keeps serving. An error rejects the upgrade.
	Check func(view *View, progress *Progress) error

	// Handles reports whether this version knows a timer or a queue. An upgrade to this version is rejected while other
	// work is pending. The result must depend only on the arguments. Without Handles, every name counts as known.
	Handles func(work Work, name string) bool

	// Invariant checks what must be true after every command. Only "lockstep machine test", the simulator and a replay
	// call it, so it may visit every key.
	Invariant func(view *View) error

	// Report sets the state machine's metrics. Each node calls it soon after a change, while commands wait.
	Report func(report *Report)

	// QueriesIgnoreTime promises that no query calls [View.Now]. Queries then never wait for a refresh of the time.
	QueriesIgnoreTime bool

	// Budget is the budget of each command, timer and answer; see [View.Allow]. Zero means 100,000. A larger budget
	// raises the CPU limit in proportion, so math.MaxUint64 removes both limits.
	Budget uint64
}

// Job is a job that has ended. See [Tx.AddJob].
type Job struct {
	ID      string
	Queue   string
	Request []byte
}

// Work is a kind of pending work, for [Machine.Handles].
type Work int

const (
	WorkTimer  Work = C.LOCKSTEP_WORK_TIMER  // a timer with this name
	WorkJob    Work = C.LOCKSTEP_WORK_JOB    // a job in the queue with this name
	WorkAnswer Work = C.LOCKSTEP_WORK_ANSWER // the answer to such a job; not handled if the answers do not matter
)

// Progress is the position of [Machine.Check] in the state.
type Progress struct {
	// Cursor is empty in the first call. Set it to up to 8 KiB for the next call, or clear it to end the pass.
	Cursor string

	// Done and Total count rows for the operator. They keep their values between calls.
	Done, Total uint64

	// Warning, if set, is shown to the operator before the upgrade.
	Warning string
}

var machine *Machine

// Register defines the plugin's state machine. Call it once, from an init function, because main never runs. A mistake
// in the definition is reported when lockstep loads the plugin.
func Register(definition Machine) {
	if machine != nil {
		panic("lockstep: Register is called twice")
	}
	machine = &definition
}
