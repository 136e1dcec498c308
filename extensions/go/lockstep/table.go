// SPDX-License-Identifier: Apache-2.0

package lockstep

/*
#include "shim.h"

#cgo noescape go_row_get
#cgo nocallback go_row_get

typedef struct { struct lockstep_bytes row; bool exists; } go_row;

static const struct lockstep_table_spec *go_spec(size_t table) { return go_definition.schema->tables[table]; }

static go_row go_row_get(size_t table, _GoString_ id)
{
	go_row found = {0};
	found.exists = lockstep_table_get(go_current.state, go_spec(table), BYTES(id), &found.row);
	return found;
}

// The engine decodes the row again for the index functions. The author's message could give other keys than the stored
// row does when it is deleted, because an empty slice is decoded as nil, and a nil element as an empty message.
static bool go_row_put(size_t table, _GoString_ id, _GoString_ row)
{
	return lockstep_table_put(go_current.state, go_spec(table), BYTES(id), BYTES(row), NULL);
}

static bool go_row_delete(size_t table, _GoString_ id)
{
	return lockstep_table_delete(go_current.state, go_spec(table), BYTES(id));
}
*/
import "C"

import (
	"fmt"
	"iter"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// Table holds messages under their ids. A row is the value of the key NAME/ID, and is stored in the same way in every
// language. "lockstep list", exports and the dashboard show rows as JSON.
//
// Reading a row that is not a valid Row panics.
type Table[Row proto.Message] struct {
	table
	newRow func() Row
}

// AnyTable is a [*Table] of any type of row, for [Machine.Tables].
type AnyTable interface {
	untyped() *table
}

// table is the part of a Table that does not depend on the type of its rows.
type table struct {
	name         string
	newMessage   func() proto.Message
	indexes      []*index
	emitsChanges bool

	// Set when the plugin is loaded.
	spec   *C.struct_lockstep_table_spec
	number C.size_t
}

// NewTable declares a table with up to 16 indexes. The name has 1 to 31 of a-z A-Z 0-9 _ -. Assign the result to a
// package variable, and list it in [Machine.Tables].
//
//	var items = lockstep.NewTable[*pb.Item]("item")
//	var orders = lockstep.NewTable("order", byCustomer)
func NewTable[Row proto.Message](name string, indexes ...*Index[Row]) *Table[Row] {
	newRow := constructor[Row]()
	t := &Table[Row]{newRow: newRow}

	t.name = name
	t.newMessage = func() proto.Message { return newRow() }
	for _, index := range indexes {
		t.indexes = append(t.indexes, &index.index)
	}
	return t
}

// EmitChanges lets the table emit each put and deletion as the event .row/NAME, which only clients with the permission
// "tail" see. It returns the table. Call it where you declare the table.
func (t *Table[Row]) EmitChanges() *Table[Row] {
	t.emitsChanges = true
	return t
}

func (t *table) untyped() *table { return t }

func (t *table) mustBeUsable(reader Reader) {
	reader.mustBeOpen()
	if t.spec == nil {
		panic(fmt.Sprintf("lockstep: the table %s is missing in Machine.Tables", t.name))
	}
}

func (t *table) parseRow(id string, stored C.struct_lockstep_bytes, row proto.Message) {
	if parseStored(borrow(stored), row) != nil {
		panicOnValue(t.name+"/"+id, row)
	}
}

// Get returns the row with this id, and whether it exists. If not, the row is a new empty message, and never nil.
func (t *Table[Row]) Get(reader Reader, id string) (Row, bool) {
	t.mustBeUsable(reader)
	found := C.go_row_get(t.number, id)

	row := t.newRow()
	if found.exists {
		t.parseRow(id, found.row, row)
	}
	return row, bool(found.exists)
}

// Require returns the row with this id. If there is none, Require does not return, and the call is rejected with
// NOT_FOUND.
func (t *Table[Row]) Require(reader Reader, id string) Row {
	row, exists := t.Get(reader, id)
	if !exists {
		panic(abort{status.Errorf(codes.NotFound, "the table %s has no row with this id", t.name)})
	}
	return row
}

// Has reports whether a row exists.
func (t *Table[Row]) Has(reader Reader, id string) bool {
	t.mustBeUsable(reader)
	return bool(C.go_row_get(t.number, id).exists)
}

// Put inserts or replaces a row, and updates its indexes. If the id is empty, or the row would break a unique index,
// Put does not return, and the call is rejected with INVALID_ARGUMENT or ALREADY_EXISTS. Like [Marshal], it panics if
// the row could not be read again.
func (t *Table[Row]) Put(tx *Tx, id string, row Row) {
	t.mustBeUsable(tx)
	if !row.ProtoReflect().IsValid() {
		panic(fmt.Sprintf("lockstep: a row of the table %s is nil", t.name))
	}
	pair := lend(appendStored(append(buffer, id...), row))
	abortUnless(bool(C.go_row_put(t.number, pair[:len(id)], pair[len(id):])))
}

// Update reads a row as [Table.Require] does, changes it, stores it, and returns the result.
//
//	orders.Update(tx, id, func(order *pb.Order) { order.Status = pb.Order_PAID })
func (t *Table[Row]) Update(tx *Tx, id string, change func(Row)) Row {
	row := t.Require(tx, id)
	change(row)
	t.Put(tx, id, row)
	return row
}

// Delete deletes a row with its index entries, and reports whether it existed.
func (t *Table[Row]) Delete(tx *Tx, id string) bool {
	t.mustBeUsable(tx)
	return bool(C.go_row_delete(t.number, lend(append(buffer, id...))))
}

// Scan iterates over a range of ids and their rows. The loop may write, and finds no row that the call has created since
// the loop began.
//
//	for id, order := range orders.Scan(view, lockstep.Range{}) {
func (t *Table[Row]) Scan(reader Reader, ids Range) iter.Seq2[string, Row] {
	return scanRows[Row](t.selection(reader, ids))
}

// First returns the first id and row of a range, or with Reverse the last. If the range has none, the row is a new
// empty message.
func (t *Table[Row]) First(reader Reader, ids Range) (id string, row Row, exists bool) {
	return firstRow[Row](t.selection(reader, ids))
}

// Count returns the number of rows in a range of ids, without visiting them.
func (t *Table[Row]) Count(reader Reader, ids Range) int {
	return t.selection(reader, ids).count()
}

// Page returns up to size rows in the order of their ids. The token is empty, or comes from the previous page.
// In a query, a page ends early if it would be too large for a reply, so only an empty nextToken marks the last page.
// An invalid token or size rejects the call with INVALID_ARGUMENT.
func (t *Table[Row]) Page(reader Reader, ids Range, token string, size int) (rows []Row, nextToken string) {
	_, rows, nextToken = t.PageWithIDs(reader, ids, token, size)
	return rows, nextToken
}

// PageWithIDs is like [Table.Page], and also returns the id of each row.
func (t *Table[Row]) PageWithIDs(reader Reader, within Range, token string, size int) (ids []string, rows []Row, nextToken string) {
	return readPage[Row](t.selection(reader, within), token, size)
}

func (t *table) selection(reader Reader, ids Range) selection {
	t.mustBeUsable(reader)

	// The engine has no After, but one of the bounds can express it.
	switch {
	case ids.After != "" && !ids.Reverse:
		ids.From = max(ids.From, ids.After+"\x00")
	case ids.After != "" && (ids.To == "" || ids.After < ids.To):
		ids.To = ids.After
	}
	return selection{reader, t, nil, KeyRange{Key(ids.Prefix), Key(ids.From), Key(ids.To), ids.Reverse}}
}
