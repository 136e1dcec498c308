// SPDX-License-Identifier: Apache-2.0

// A state machine that uses all of the package lockstep, for ../test_go.py.
package main

import (
	"errors"
	"fmt"
	"strings"

	"lockstep"
)

// The tests overwrite this text in the plugin, which is faster than linking it again.
var variant = "variant:................"

func onTimer(tx *lockstep.Tx, name string, data []byte) error {
	if name == "patient" && !tx.Has("ready") {
		return lockstep.ErrPending
	}
	tx.Put("fired/"+name, data)
	return nil
}

func onAnswer(tx *lockstep.Tx, job lockstep.Job, answer []byte) error {
	tx.Put("answer", fmt.Appendf(nil, "%s %s %s %t", job.Queue, job.Request, answer, tx.Has("job/"+job.ID)))
	return nil
}

func onFailure(tx *lockstep.Tx, job lockstep.Job, why string) error {
	tx.Put("failure", fmt.Appendf(nil, "%s %s", job.Request, why))
	return nil
}

// check visits one key in each call.
func check(view *lockstep.View, progress *lockstep.Progress) error {
	for key := range view.Scan(lockstep.Range{After: progress.Cursor}) {
		if key == "unreadable" {
			return fmt.Errorf("the key after %d others is unreadable", progress.Done)
		}
		progress.Cursor = key
		progress.Done++
		return nil
	}

	progress.Cursor = ""
	return nil
}

func init() {
	machine := lockstep.Machine{
		Name:      "exercise",
		Version:   "1",
		Methods:   methods,
		Tables:    []lockstep.AnyTable{users},
		Apply:     apply,
		Query:     query,
		OnTimer:   onTimer,
		OnAnswer:  onAnswer,
		OnFailure: onFailure,
		Check:     check,
		Budget:    120_000,
		Init: func(tx *lockstep.Tx) error {
			tx.Put("initialized", []byte("yes"))
			return nil
		},
		Convert: func(tx *lockstep.Tx, fromVersion string) error {
			if fromVersion == "1" && strings.Contains(variant, "version-2") {
				tx.Put("converted", []byte("from "+fromVersion))
			}
			return nil
		},
		Invariant: func(view *lockstep.View) error {
			if view.Has("forbidden") {
				return errors.New("the forbidden key exists")
			}
			return nil
		},
		Report: func(report *lockstep.Report) {
			report.Metric("rows", "user", uint64(users.Count(report, lockstep.Range{})))
			if report.Has("backfill") {
				report.Backfill("renaming", 3, 7, true)
			}
		},
	}

	switch strings.Trim(strings.TrimPrefix(variant, "variant:"), ".") {
	case "version-2":
		machine.Version = "2"
		machine.Handles = func(work lockstep.Work, name string) bool {
			return work != lockstep.WorkTimer || name != "retired"
		}
	case "unregistered":
		return
	case "empty":
		machine.Apply, machine.Methods = nil, nil
	case "unknown-method":
		machine.Methods = []lockstep.Method{lockstep.Command("/exercise.v1.Exercise/Safe", save)}
	case "wrong-types":
		machine.Methods = []lockstep.Method{lockstep.Command("/exercise.v1.Exercise/Fail", save)}
	case "needs-stream":
		machine.Methods = []lockstep.Method{lockstep.Query("/exercise.v1.Exercise/Follow", echo)}
	case "shared-index":
		machine.Tables = append(machine.Tables, lockstep.NewTable("admin", byEmail))
	}
	lockstep.Register(machine)
}

func main() {}
