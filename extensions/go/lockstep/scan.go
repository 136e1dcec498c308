// SPDX-License-Identifier: Apache-2.0

// This file has the scans that tables and indexes share.

package lockstep

/*
#include "shim.h"

#cgo noescape go_add_key
#cgo nocallback go_add_key

static void go_add_key(_GoString_ key) { lockstep_index_add(go_current.keys, BYTES(key)); }

// Return a scan that lives until the call ends, or NULL if the call has failed.
static struct lockstep_scan *go_scan_open(const struct lockstep_table_spec *table,
                                          const struct lockstep_index_spec *index, _GoString_ prefix, _GoString_ from,
                                          _GoString_ to, bool reverse, _GoString_ token)
{
	struct lockstep_scan *scan = lockstep_scratch(go_current.state, sizeof *scan);
	if (scan == NULL) return NULL;

	*scan = (struct lockstep_scan){.table = table, .index = index, .prefix = BYTES(prefix), .from = BYTES(from),
	                               .to = BYTES(to), .page_token = BYTES(token), .reverse = reverse};
	const bool is_open = lockstep_scan_open(go_current.state, scan);

	// The engine has copied these strings, and C may not keep a pointer to them.
	scan->prefix = scan->from = scan->to = scan->page_token = (struct lockstep_bytes){0};
	return is_open ? scan : NULL;
}

// Return the new size of the page, or 0 if it has ended. A pointer to the size would move it to Go's heap.
static size_t go_scan_next(struct lockstep_scan *scan, size_t page_bytes)
{
	return lockstep_scan_next_in_page(go_current.state, scan, &page_bytes) ? page_bytes : 0;
}
*/
import "C"

import (
	"iter"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

func addKey(key Key) {
	if key != "" && key != NoKey {
		C.go_add_key(string(key))
	}
}

// selection is a range of an index, or of the ids if index is nil.
type selection struct {
	reader Reader
	table  *table
	index  *C.struct_lockstep_index_spec
	keys   KeyRange
}

func (s selection) open(token string) *C.struct_lockstep_scan {
	s.reader.mustBeOpen()
	scan := C.go_scan_open(s.table.spec, s.index, string(s.keys.Prefix), string(s.keys.From), string(s.keys.To),
		C.bool(s.keys.Reverse), token)

	abortUnless(scan != nil)
	return scan
}

// next returns a nil row at the end.
func (s selection) next(scan *C.struct_lockstep_scan) (id string, row proto.Message) {
	var emptyPage C.size_t
	return s.nextInPage(scan, &emptyPage)
}

// nextInPage also returns a nil row if the page is full.
func (s selection) nextInPage(scan *C.struct_lockstep_scan, pageBytes *C.size_t) (id string, row proto.Message) {
	s.reader.mustBeOpen()
	*pageBytes = C.go_scan_next(scan, *pageBytes)
	if *pageBytes == 0 {
		return "", nil
	}

	id, row = string(borrow(scan.id)), s.table.newMessage()
	s.table.parseRow(id, scan.row, row)
	return id, row
}

func (s selection) count() int {
	return int(C.lockstep_scan_count(C.go_current.state, s.open("")))
}

func scanRows[Row proto.Message](s selection) iter.Seq2[string, Row] {
	return func(yield func(string, Row) bool) {
		for scan := s.open(""); ; {
			id, row := s.next(scan)
			if row == nil || !yield(id, row.(Row)) {
				return
			}
		}
	}
}

func firstRow[Row proto.Message](s selection) (string, Row, bool) {
	id, row := s.next(s.open(""))
	if row == nil {
		return "", s.table.newMessage().(Row), false
	}
	return id, row.(Row), true
}

func readPage[Row proto.Message](s selection, token string, size int) (ids []string, rows []Row, nextToken string) {
	if size < 1 {
		panic(abort{status.Error(codes.InvalidArgument, "the page size must be at least 1")})
	}

	scan := s.open(token)
	var pageBytes C.size_t
	for len(rows) < size {
		id, row := s.nextInPage(scan, &pageBytes)
		if row == nil {
			break
		}
		ids = append(ids, id)
		rows = append(rows, row.(Row))
	}
	return ids, rows, string(borrow(C.lockstep_scan_token(C.go_current.state, scan)))
}
