// SPDX-License-Identifier: Apache-2.0

// Determinism finds code in a state machine's own module that can make replicas diverge. The probes of
// `lockstep machine test` miss some of it, because Go reads the clock and files without the C library.
//
// Usage:
//
//	go list -export -deps -json PACKAGE | determinism DIRECTORY
//
// It prints a line for each finding, with a path that is relative to DIRECTORY. It exits with 0 unless it cannot do its
// work. `lockstep machine build` compiles it with the author's toolchain, so it imports only the standard library.
package main

import (
	"encoding/json"
	"fmt"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"log"
	"os"
	"path/filepath"
)

// A listedPackage is an object in the output of `go list`.
type listedPackage struct {
	ImportPath, Dir, Export string
	GoFiles, CgoFiles       []string
	Module                  struct{ Main bool }
}

// A program has the syntax and the types of the packages in the author's module.
type program struct {
	positions *token.FileSet
	files     []*ast.File
	info      types.Info

	checked  map[string]*types.Package
	compiled types.Importer
}

// Import prefers the packages that were checked from source, so that each of their objects exists only once.
func (p *program) Import(path string) (*types.Package, error) {
	if checked := p.checked[path]; checked != nil {
		return checked, nil
	}
	return p.compiled.Import(path)
}

func (p *program) addPackage(listed listedPackage) error {
	var files []*ast.File
	for _, name := range append(listed.GoFiles, listed.CgoFiles...) {
		file, err := parser.ParseFile(p.positions, filepath.Join(listed.Dir, name), nil, parser.ParseComments)
		if err != nil {
			return err
		}
		files = append(files, file)
	}

	// The compiler has accepted the package. Errors come only from the types of cgo, which are unknown here.
	config := types.Config{Importer: p, FakeImportC: true, Error: func(error) {}}
	checked, err := config.Check(listed.ImportPath, p.positions, files, &p.info)
	if err != nil && len(listed.CgoFiles) == 0 {
		log.Printf("warning: the check may be incomplete: %v", err)
	}

	p.checked[listed.ImportPath] = checked
	p.files = append(p.files, files...)
	return nil
}

// load reads the output of `go list`, in which each package follows those that it imports.
func load(list io.Reader) (*program, error) {
	exports := map[string]string{}
	openExport := func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) }

	p := &program{positions: token.NewFileSet(), checked: map[string]*types.Package{}}
	p.compiled = importer.ForCompiler(p.positions, "gc", openExport)
	p.info.Types = map[ast.Expr]types.TypeAndValue{}
	p.info.Defs = map[*ast.Ident]types.Object{}
	p.info.Uses = map[*ast.Ident]types.Object{}

	for decoder := json.NewDecoder(list); decoder.More(); {
		var listed listedPackage
		if err := decoder.Decode(&listed); err != nil {
			return nil, err
		}

		exports[listed.ImportPath] = listed.Export
		if !listed.Module.Main {
			continue
		}
		if err := p.addPackage(listed); err != nil {
			return nil, err
		}
	}
	return p, nil
}

func main() {
	log.SetFlags(0)
	if len(os.Args) != 2 {
		log.Fatal("usage: go list -export -deps -json PACKAGE | determinism DIRECTORY")
	}

	p, err := load(os.Stdin)
	if err != nil {
		log.Fatalf("cannot check the source for nondeterminism: %v", err)
	}

	for _, found := range p.findings() {
		if relative, err := filepath.Rel(os.Args[1], found.position.Filename); err == nil {
			found.position.Filename = relative
		}
		fmt.Printf("%s: %s\n", found.position, found.text)
	}
}
