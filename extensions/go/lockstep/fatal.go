// SPDX-License-Identifier: Apache-2.0

// This file keeps the report that Go's runtime prints before a fatal error ends the process, for fatal.c.

package lockstep

// #include "shim.h"
import "C"

import (
	"runtime/debug"
	"syscall"
	"unsafe"
)

// Go promises to keep this hook (go.dev/issue/67401). debug.SetCrashOutput is no substitute, because its copy begins
// after the line with the cause.
//
//go:linkname runtimeWrite runtime.overrideWrite
var runtimeWrite func(fd uintptr, data unsafe.Pointer, count int32) int32

func watchForFatalErrors() {
	module := "main"
	if info, ok := debug.ReadBuildInfo(); ok && info.Main.Path != "" {
		module = info.Main.Path
	}
	C.go_fatal_watch(C.CString(module))

	// At a lower level, only the runtime's own errors would be printed with addresses.
	debug.SetTraceback("system")
	runtimeWrite = writeAndKeep
}

// writeAndKeep makes all writes of the runtime. It can run in a signal handler, or without a goroutine, so it must not
// allocate, grow the stack or call C.
//
//go:nosplit
func writeAndKeep(fd uintptr, data unsafe.Pointer, count int32) int32 {
	if fd == uintptr(syscall.Stderr) {
		report := &C.go_fatal_report
		text := unsafe.String((*byte)(data), count)
		if text == "fatal error: " || text == "panic: " {
			report.count = 0
			report.has_begun = true
		}

		kept := (*[C.GO_FATAL_REPORT_BYTES]byte)(unsafe.Pointer(&report.text))
		for i, at := 0, int(report.count); i < len(text) && at < len(kept)-1; i, at = i+1, at+1 {
			kept[at] = text[i]
			report.count = C.size_t(at + 1)
		}
	}

	written, _, errno := syscall.RawSyscall(syscall.SYS_WRITE, fd, uintptr(data), uintptr(count))
	if errno != 0 {
		return -int32(errno)
	}
	return int32(written)
}
