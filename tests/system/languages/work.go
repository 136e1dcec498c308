// SPDX-License-Identifier: Apache-2.0
package main

import "C"

import (
	"runtime"
	"time"
)

//export language_work
func language_work() C.int {
	answers := make(chan C.int)
	go func() {
		defer func() { recover(); answers <- 42 }()
		time.Sleep(time.Millisecond)
		runtime.GC()
		var nowhere *int
		*nowhere = 1
	}()
	return <-answers
}

func main() {}
