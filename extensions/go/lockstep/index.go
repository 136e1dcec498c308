// SPDX-License-Identifier: Apache-2.0

package lockstep

// #include "shim.h"
import "C"

import (
	"fmt"
	"iter"

	"google.golang.org/protobuf/proto"
)

// Index finds the rows of one table by keys that a function computes from each row. The keys must depend only on the
// row, which the function must not change. Give the index a new name whenever its function changes.
//
// After an upgrade, lockstep builds a new index in the background. Until then, a query that reads the index is rejected
// with FAILED_PRECONDITION; see [Index.IsReady]. A command that reads it, or adds a key to a unique one, is rejected with
// the code 1019, which tells the client to try again.
type Index[Row proto.Message] struct {
	index
}

// index is the part of an Index that does not depend on the type of its rows.
type index struct {
	name     string
	isUnique bool
	addKeys  func(row proto.Message)

	// Set when the plugin is loaded.
	table *table
	spec  *C.struct_lockstep_index_spec
}

// NewIndex declares an index, for [NewTable]. The name has 1 to 31 of a-z A-Z 0-9 _ -. To leave a row out of the index,
// return [NoKey]. The empty key has the same effect there.
//
//	var byTeam = lockstep.NewIndex("team", func(user *pb.User) lockstep.Key {
//		return lockstep.NewKey(user.Team, user.Age)
//	})
func NewIndex[Row proto.Message](name string, key func(Row) Key) *Index[Row] {
	addKeys := func(row proto.Message) { addKey(key(row.(Row))) }
	return &Index[Row]{index{name: name, addKeys: addKeys}}
}

// NewMultiIndex declares an index in which a row has any number of keys, such as one for each tag. A scan finds the row
// once for each of its keys in the range.
func NewMultiIndex[Row proto.Message](name string, keys func(Row) []Key) *Index[Row] {
	addKeys := func(row proto.Message) {
		for _, key := range keys(row.(Row)) {
			addKey(key)
		}
	}
	return &Index[Row]{index{name: name, addKeys: addKeys}}
}

// Unique forbids two rows with the same key, and returns the index. Call it where you declare the index.
func (i *Index[Row]) Unique() *Index[Row] {
	i.isUnique = true
	return i
}

// KeyRange selects the keys that begin with the parts of Prefix and lie in From <= key < To. An empty field sets no
// limit, and a range with [NoKey] selects nothing. Rows with equal keys are ordered by id.
type KeyRange struct {
	Prefix, From, To Key
	Reverse          bool // go from the last key to the first
}

// Find returns the first row whose key begins with the parts of key, and whether there is one. If not, the row is a new
// empty message. [NoKey] and the empty key find nothing.
func (i *Index[Row]) Find(reader Reader, key Key) (Row, bool) {
	if key == "" {
		key = NoKey
	}

	_, row, exists := i.First(reader, KeyRange{Prefix: key})
	return row, exists
}

// First is like [Table.First], in the order of the index.
func (i *Index[Row]) First(reader Reader, keys KeyRange) (id string, row Row, exists bool) {
	return firstRow[Row](i.selection(reader, keys))
}

// Scan iterates over the ids and rows of a range of keys. The loop may write. It finds no row that the call has created
// since the loop began, and no row again because the call has moved it.
func (i *Index[Row]) Scan(reader Reader, keys KeyRange) iter.Seq2[string, Row] {
	return scanRows[Row](i.selection(reader, keys))
}

// Count returns the number of rows that Scan would find, without visiting them.
func (i *Index[Row]) Count(reader Reader, keys KeyRange) int {
	return i.selection(reader, keys).count()
}

// Page is like [Table.Page], in the order of the index. A token is valid for the same index, prefix and direction, also
// after writes and upgrades.
func (i *Index[Row]) Page(reader Reader, keys KeyRange, token string, size int) (rows []Row, nextToken string) {
	_, rows, nextToken = i.PageWithIDs(reader, keys, token, size)
	return rows, nextToken
}

// PageWithIDs is like [Index.Page], and also returns the id of each row.
func (i *Index[Row]) PageWithIDs(reader Reader, keys KeyRange, token string, size int) (ids []string, rows []Row, nextToken string) {
	return readPage[Row](i.selection(reader, keys), token, size)
}

// IsReady reports whether the index is built. Use it to read an old index until its replacement is complete.
func (i *Index[Row]) IsReady(reader Reader) bool {
	i.mustBeUsable(reader)
	return bool(C.lockstep_index_is_ready(C.go_current.state, i.table.spec, i.spec))
}

func (i *index) mustBeUsable(reader Reader) {
	reader.mustBeOpen()
	if i.table == nil {
		panic(fmt.Sprintf("lockstep: the index %s belongs to no table of Machine.Tables", i.name))
	}
}

func (i *index) selection(reader Reader, keys KeyRange) selection {
	i.mustBeUsable(reader)

	if keys.Prefix == NoKey || keys.From == NoKey || keys.To == NoKey {
		keys = KeyRange{From: NewKey(0), To: NewKey(0)} // an empty interval
	}
	return selection{reader, i.table, i.spec, keys}
}

// The rest of this file is called by the table engine, also outside the author's calls.

// indexes has the indexes of all tables, by their numbers in C.
var indexes []*index

// heldRows has the decoded rows that C refers to, which are at most the old and the new row of a write. A row's handle
// is its position plus one.
var heldRows []proto.Message

func holdRow(row proto.Message) C.uintptr_t {
	for i, held := range heldRows {
		if held == nil {
			heldRows[i] = row
			return C.uintptr_t(i + 1)
		}
	}

	heldRows = append(heldRows, row)
	return C.uintptr_t(len(heldRows))
}

//export lockstep_go_release
func lockstep_go_release(handle C.uintptr_t) {
	heldRows[handle-1] = nil
}

//export lockstep_go_decode
func lockstep_go_decode(table C.size_t, stored C.struct_lockstep_bytes) C.uintptr_t {
	row := machine.Tables[table].untyped().newMessage()
	if parseStored(borrow(stored), row) != nil {
		return 0
	}
	return holdRow(row)
}

// A row on which the function panics must remain deletable, so the engine decides what a failure means.
//
//export lockstep_go_keys
func lockstep_go_keys(number C.size_t, handle C.uintptr_t) (hasSucceeded C.bool) {
	index := indexes[number]
	defer func() {
		if value := recover(); value != nil {
			logLines(C.go_current.keys.host, "the index "+index.name+" has failed: "+describePanic(value))
		}
	}()

	index.addKeys(heldRows[handle-1])
	return true
}
