// SPDX-License-Identifier: Apache-2.0

package lockstep

// #include "shim.h"
import "C"

import (
	"fmt"
	"os"
	"runtime"
	"strings"
	"time"
)

// A call is reported after it has been seen so many more times, which is before its limit of CPU time can end it.
const (
	watchInterval = 250 * time.Millisecond
	hangIntervals = 4
)

// watchForHangs prints the stack of a call that keeps running. The node cannot unwind a Go stack, so its own report of
// a hang has only one frame. Standard error goes to the node's log.
func watchForHangs() {
	var watched C.uint64_t
	var intervals int

	for {
		time.Sleep(watchInterval)

		running := C.go_running_call()
		if running == 0 || running != watched {
			watched, intervals = running, 0
			continue
		}

		intervals++
		if intervals == hangIntervals {
			fmt.Fprintf(os.Stderr, "a call has been running for over 1 s:\n%s\n", stackOfCall())
		}
	}
}

func stackOfCall() string {
	stacks := make([]byte, 1<<20)
	stacks = stacks[:runtime.Stack(stacks, true)]

	for _, stack := range strings.Split(string(stacks), "\n\n") {
		if authorsFrames, _, isCall := strings.Cut(stack, "\nlockstep.dispatch("); isCall {
			return authorsFrames
		}
	}
	return "it has just returned"
}
