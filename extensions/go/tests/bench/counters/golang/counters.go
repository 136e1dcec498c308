// SPDX-License-Identifier: Apache-2.0

// ../counters.c in Go.
package main

import (
	"encoding/binary"

	"lockstep"
)

func apply(tx *lockstep.Tx, command []byte) ([]byte, error) {
	key := string(command)

	var count uint64
	if stored, ok := tx.Get(key); ok {
		count = binary.LittleEndian.Uint64(stored)
	}

	tx.Put(key, binary.LittleEndian.AppendUint64(nil, count+1))
	return nil, nil
}

func init() {
	lockstep.Register(lockstep.Machine{Name: "counters", Version: "1", Apply: apply})
}

func main() {}
