// SPDX-License-Identifier: Apache-2.0

// This file translates the registered Machine into the definition that the managed runtime takes. The definition is in
// C memory, and lives as long as the process.

package lockstep

// #cgo CFLAGS: -I${SRCDIR}/include
// #cgo LDFLAGS: -L${SRCDIR}/lib -llockstep-machine
// #include "shim.h"
import "C"

import (
	"errors"
	"fmt"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"time"
	"unsafe"

	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
)

// Go would start a thread for each core, and each thread's stack counts against runner.memory. One thread runs the
// handlers, and the other the garbage collector.
const processorCount = 2

func init() {
	runtime.GOMAXPROCS(processorCount)

	// Go's own limit is 1 GB. An endless recursion must end as a crash, whose command is skipped, and not as a lack of
	// memory, for which the replica would wait.
	debug.SetMaxStack(32 << 20)

	// The runner sets TZ, but Go reads the environment with which the process started, and would use the host's zone.
	time.Local = time.UTC
}

//export lockstep_go_load
func lockstep_go_load() *C.char {
	if err := load(); err != nil {
		return C.CString(err.Error())
	}
	return nil
}

var load = sync.OnceValue(func() error {
	if machine == nil {
		return errors.New("it has no state machine; call lockstep.Register() from init(), because main() never runs")
	}
	if machine.Apply == nil && len(machine.Methods) == 0 {
		return errors.New("its lockstep.Machine needs Methods or Apply")
	}
	if protobufTextError != nil {
		return protobufTextError
	}

	definition := &C.go_definition
	definition.name = C.CString(machine.Name)
	definition.version = C.CString(machine.Version)
	definition.queries_ignore_time = C.bool(machine.QueriesIgnoreTime)
	definition.budget = C.uint64_t(machine.Budget)
	removeMissingCallbacks(definition)

	var files descriptorpb.FileDescriptorSet
	service, err := defineService(&files)
	if err != nil {
		return err
	}
	schema, err := defineSchema(&files)
	if err != nil {
		return err
	}

	encoded := Marshal(&files)
	descriptors := C.struct_lockstep_bytes{at: C.CBytes(encoded), count: C.size_t(len(encoded))}
	if len(machine.Methods) > 0 {
		service.descriptors = descriptors
		definition.service = service
	}
	if len(machine.Tables) > 0 {
		schema.descriptors = descriptors
		definition.schema = schema
	}

	watchLiveHeap(false)
	watchForFatalErrors()
	go watchForHangs()
	return nil
})

// The runtime treats a missing function differently from one that does nothing.
func removeMissingCallbacks(definition *C.struct_lockstep_managed) {
	keepIf := func(exists bool, callback **[0]byte) {
		if !exists {
			*callback = nil
		}
	}

	keepIf(machine.Apply != nil, &definition.apply)
	keepIf(machine.Query != nil, &definition.query)
	keepIf(machine.OnTimer != nil, &definition.on_timer)
	keepIf(machine.OnAnswer != nil, &definition.on_answer)
	keepIf(machine.OnFailure != nil, &definition.on_failure)
	keepIf(machine.Init != nil, &definition.init)
	keepIf(machine.Convert != nil, &definition.convert)
	keepIf(machine.Check != nil, &definition.check)
	keepIf(machine.Handles != nil, &definition.handles)
	keepIf(machine.Invariant != nil, &definition.invariant)
	keepIf(machine.Report != nil, &definition.report)
}

func defineService(files *descriptorpb.FileDescriptorSet) (*C.struct_lockstep_service, error) {
	var methods []C.struct_lockstep_method
	for _, method := range machine.Methods {
		declared, err := method.declaration()
		if err != nil {
			return nil, err
		}
		addFile(files, declared.ParentFile())

		httpPaths := C.CString(strings.Join(method.httpPaths, " "))
		methods = append(methods, C.go_method_new(C.CString(method.path), method.kind, httpPaths))
	}

	return copyToC(C.struct_lockstep_service{
		size:         C.sizeof_struct_lockstep_service,
		method_count: C.uint32_t(len(methods)),
		methods:      copyToC(methods...),
	}), nil
}

func defineSchema(files *descriptorpb.FileDescriptorSet) (*C.struct_lockstep_schema, error) {
	schema := copyToC(C.struct_lockstep_schema{size: C.sizeof_struct_lockstep_schema})
	if len(machine.Tables) > len(schema.tables) {
		return nil, fmt.Errorf("it has more than %d tables", len(schema.tables))
	}

	for number, listed := range machine.Tables {
		table := listed.untyped()
		rowType := table.newMessage().ProtoReflect().Descriptor()
		addFile(files, rowType.ParentFile())

		table.number = C.size_t(number)
		defined := C.go_table_new(C.CString(table.name), C.CString(string(rowType.FullName())), table.number)
		defined.spec.emits_changes = C.bool(table.emitsChanges)
		table.spec = &copyToC(defined).spec
		schema.tables[number] = table.spec

		if err := defineIndexes(table); err != nil {
			return nil, err
		}
	}
	return schema, nil
}

func defineIndexes(table *table) error {
	if len(table.indexes) > len(table.spec.indexes) {
		return fmt.Errorf("its table %s has more than %d indexes", table.name, len(table.spec.indexes))
	}

	for i, index := range table.indexes {
		if index.table != nil && index.table != table {
			return fmt.Errorf("its tables %s and %s share the index %s; create one for each",
				index.table.name, table.name, index.name)
		}

		defined := C.go_index_new(C.CString(index.name), C.bool(index.isUnique), C.size_t(len(indexes)))
		index.table = table
		index.spec = &copyToC(defined).spec
		table.spec.indexes[i] = index.spec
		indexes = append(indexes, index)
	}
	return nil
}

// addFile adds a file after its imports, as protoc --include_imports does.
func addFile(files *descriptorpb.FileDescriptorSet, file protoreflect.FileDescriptor) {
	isThisFile := func(other *descriptorpb.FileDescriptorProto) bool { return other.GetName() == file.Path() }
	if slices.ContainsFunc(files.File, isThisFile) {
		return
	}

	for i := range file.Imports().Len() {
		addFile(files, file.Imports().Get(i).FileDescriptor)
	}
	files.File = append(files.File, protodesc.ToFileDescriptorProto(file))
}

// copyToC returns an array in C memory. The values must contain no Go pointers.
func copyToC[T any](values ...T) *T {
	bytes := len(values) * int(unsafe.Sizeof(values[0]))
	return (*T)(C.CBytes(unsafe.Slice((*byte)(unsafe.Pointer(unsafe.SliceData(values))), bytes)))
}
