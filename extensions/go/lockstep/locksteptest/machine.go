// SPDX-License-Identifier: Apache-2.0

// Package locksteptest runs a state machine in a unit test, with a clock and workers that the test controls.
//
//	func TestDeposit(t *testing.T) {
//		bank := locksteptest.Start(t, ".")
//
//		account, err := locksteptest.Call[*pb.Account](bank, "Deposit", &pb.DepositRequest{Name: "ann", Cents: 5})
//		if err != nil || account.Cents != 5 {
//			t.Errorf("got %v, %v", account, err)
//		}
//	}
//
// The package builds the real plugin, and drives it through `lockstep machine run`. The command lockstep must be in
// PATH, or in the variable LOCKSTEP. Handlers run in another process, so they share no variables with the test, and
// `go test -cover` does not see them.
//
// A rejected call is an ordinary error. A panic, a crash, a broken invariant, or an error from the handler of a
// timer or an answer ends the test.
package locksteptest

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

// A Machine is a running state machine. Use it only from the goroutine of its test.
type Machine struct {
	*run
	client string
}

// A run is shared by all clients of a state machine.
type run struct {
	t       testing.TB
	process *process
	now     time.Time
	events  []Event
}

// An Event is what a handler has emitted, or an event of the runtime, such as that for a new job.
type Event struct {
	Name string
	Data []byte
}

// A Job is a request for a worker.
type Job struct {
	ID      string
	Request []byte
}

// Start runs the state machine whose package main is in the directory, which is usually ".". The state is new, and the
// clock shows 2025-01-01 00:00 UTC. The state machine stops at the end of the test.
//
// The first call for a directory builds the plugin. Tests can run in parallel.
func Start(t testing.TB, directory string) *Machine {
	t.Helper()
	plugin, err := pluginOf(directory)
	if err != nil {
		t.Fatal(err)
	}
	process, err := startProcess(t, plugin)
	if err != nil {
		t.Fatal(err)
	}

	m := &Machine{run: &run{t: t, process: process}}
	m.send("") // sets the clock
	return m
}

// As returns the same state machine, for calls by the client with this name.
func (m *Machine) As(client string) *Machine { return &Machine{m.run, client} }

// send runs a line of a script, and returns the results of its commands and queries.
func (m *Machine) send(line string) []message {
	m.t.Helper()
	messages, err := m.process.exchange(line)
	if err != nil {
		m.t.Fatal(err)
	}

	m.now = time.Unix(0, messages[len(messages)-1].TimeNs).UTC()
	for _, message := range messages {
		for _, event := range message.Events {
			name := string(either(event.Name, event.NameBase64))
			if name == ".dead-letter" {
				m.t.Fatalf("the handler of a timer or a job has failed: %s", event.Content)
			}
			m.events = append(m.events, Event{name, either(event.Content, event.ContentBase64)})
		}
	}
	return slices.DeleteFunc(messages, func(m message) bool { return m.Kind != "command" && m.Kind != "query" })
}

// Now returns the state machine's time.
func (m *Machine) Now() time.Time { return m.now }

// Advance moves the clock forward. Each timer fires at its due time.
func (m *Machine) Advance(duration time.Duration) {
	m.t.Helper()
	if duration < 0 {
		m.t.Fatalf("the clock cannot move by %v", duration)
	}
	m.send(fmt.Sprintf("+ %dns", duration.Nanoseconds()))
}

// Events returns the events since its last call, or since the start.
func (m *Machine) Events() []Event {
	events := m.events
	m.events = nil
	return events
}

func jobsOf(result message) []Job {
	var jobs []Job
	for _, job := range result.Jobs {
		jobs = append(jobs, Job{job.Job, job.bytes()})
	}
	return jobs
}

// Jobs returns the first page of the queue's open jobs, the oldest first.
func (m *Machine) Jobs(queue string) []Job {
	m.t.Helper()
	result := m.send("? .jobs " + queue)[0]
	if err := errorOf(result); err != nil {
		m.t.Fatalf("cannot list the queue %s: %v", queue, err)
	}
	return jobsOf(result)
}

// Answer acts as a worker: it takes the oldest waiting job, answers it, and returns it. The test fails if no job waits,
// or if the state machine rejects the answer.
func (m *Machine) Answer(queue string, answer []byte) Job {
	m.t.Helper()
	return m.work(queue, fmt.Sprintf(".work %s %% %x", queue, answer))
}

// Fail is like Answer, but lets the attempt fail. Advance the clock to reach the next attempt.
func (m *Machine) Fail(queue, why string) Job {
	m.t.Helper()
	return m.work(queue, fmt.Sprintf(".fail %s %% %x", queue, why))
}

func (m *Machine) work(queue, line string) Job {
	m.t.Helper()
	results := m.send(line)
	if len(results) < 2 {
		m.t.Fatalf("no job waits in the queue %s", queue)
	}

	taken, ended := results[0], results[1]
	if err := errorOf(ended); err != nil {
		m.t.Fatalf("the end of the job is rejected: %v", err)
	}
	return jobsOf(taken)[0]
}
