// SPDX-License-Identifier: Apache-2.0

// This file tells Go's garbage collector how much memory it has. Without a limit, the heap grows to twice its live
// data, and garbage alone could exceed runner.memory.

package lockstep

// #include "shim.h"
import "C"

import (
	"math"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync/atomic"
	"time"
)

const (
	// With a nearly full state, a lower limit would keep the collector running all the time, and free little.
	memoryLimitMin = 32 << 20

	// The limit is soft, and the state keeps growing. So Go leaves one part in this many unused, and space for the
	// stacks of two more threads.
	memoryMarginParts = 8
	threadStacksBytes = 16 << 20

	memoryLimitStep     = 1 << 20 // setting a limit stops all goroutines, so small changes are ignored
	memoryLimitLifetime = 100 * time.Millisecond
)

var (
	authorsMemoryLimit int64 // from GOMEMLIMIT, or from debug.SetMemoryLimit in an init function
	currentMemoryLimit int64
	isMemoryLimitFresh atomic.Bool
)

// keepMemoryLimitFresh must be called during a call, when the host is known to be open.
func keepMemoryLimitFresh() {
	if !isMemoryLimitFresh.Load() {
		setMemoryLimit()
	}
}

// setMemoryLimit gives Go what it already has and what the process has left, which shrinks as the state grows.
func setMemoryLimit() {
	isMemoryLimitFresh.Store(true)
	time.AfterFunc(memoryLimitLifetime, func() { isMemoryLimitFresh.Store(false) })

	if currentMemoryLimit == 0 {
		authorsMemoryLimit = debug.SetMemoryLimit(-1)
	}

	mapped := []metrics.Sample{{Name: "/memory/classes/total:bytes"}}
	metrics.Read(mapped)
	available := int64(mapped[0].Value.Uint64() + min(uint64(C.go_memory_left()), math.MaxInt64/2))

	limit := max(available-available/memoryMarginParts-threadStacksBytes, memoryLimitMin)
	limit = min(limit-limit%memoryLimitStep, authorsMemoryLimit)
	if limit != currentMemoryLimit {
		currentMemoryLimit = limit
		debug.SetMemoryLimit(limit)
	}
}

// watchLiveHeap runs after each collection. While the heap is a large part of the limit, it makes the handler and the
// collector take turns. Side by side, the handler would allocate far beyond the limit whenever a busy host suspends the
// collector's thread.
func watchLiveHeap(wasTight bool) {
	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/gomemlimit:bytes"}}
	metrics.Read(samples)
	live, limit := samples[0].Value.Uint64(), samples[1].Value.Uint64()

	// The heap can double before the next collection, and again before this function runs.
	isTight := live > limit/8
	if isTight && !wasTight {
		runtime.GOMAXPROCS(1)
	} else if wasTight && !isTight {
		runtime.GOMAXPROCS(processorCount)
	}

	runtime.AddCleanup(new(*byte), watchLiveHeap, isTight)
}
