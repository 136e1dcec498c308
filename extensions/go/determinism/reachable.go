// SPDX-License-Identifier: Apache-2.0

package main

import (
	"go/ast"
	"go/types"
)

// reachable returns the declarations that can run in a plugin: init functions, the initializers of variables, and
// whatever they refer to. So a package can also have code for clients and workers, and main, which a plugin never
// runs, can be a tool.
//
// All methods of a reachable type count, because interfaces hide their callers. Generated files are left out, since
// their author could not add a comment to them.
func (p *program) reachable() []ast.Node {
	var found []ast.Node
	unreached := map[types.Object][]ast.Node{}
	add := func(object types.Object, declaration ast.Node) {
		unreached[object] = append(unreached[object], declaration)
	}

	for _, file := range p.files {
		if ast.IsGenerated(file) {
			continue
		}

		ast.Inspect(file, func(node ast.Node) bool {
			switch node := node.(type) {
			case *ast.FuncDecl:
				if node.Recv == nil && node.Name.Name == "init" {
					found = append(found, node)
				} else {
					add(owner(p.info.Defs[node.Name]), node)
				}
			case *ast.TypeSpec:
				add(p.info.Defs[node.Name], node)
			case *ast.ValueSpec:
				found = append(found, node)
			default:
				return true
			}
			return false
		})
	}

	for i := 0; i < len(found); i++ {
		for node := range ast.Preorder(found[i]) {
			if name, ok := node.(*ast.Ident); ok {
				object := owner(p.info.Uses[name])
				found = append(found, unreached[object]...)
				delete(unreached, object)
			}
		}
	}
	return found
}

// runOnlyWhileLoading returns the declarations that no handler can run: init functions, the initializers of variables,
// and the functions that only those call. A function that is used as a value may run at any time, and so may a method.
func (p *program) runOnlyWhileLoading(reachable []ast.Node) map[ast.Node]bool {
	loading := map[ast.Node]bool{}
	functions := map[types.Object]ast.Node{}
	for _, declaration := range reachable {
		switch declaration := declaration.(type) {
		case *ast.ValueSpec:
			loading[declaration] = true
		case *ast.FuncDecl:
			if declaration.Recv == nil {
				loading[declaration] = true
				functions[p.info.Defs[declaration.Name]] = declaration
			}
		}
	}

	for before := 0; before != len(loading); {
		before = len(loading)
		for _, declaration := range reachable {
			called := directCallees(declaration)
			for node := range ast.Preorder(declaration) {
				if name, ok := node.(*ast.Ident); ok && !(loading[declaration] && called[name]) {
					delete(loading, functions[p.info.Uses[name]])
				}
			}
		}
	}
	return loading
}

// directCallees returns the names that the declaration calls outside its function literals, which may be handlers.
func directCallees(declaration ast.Node) map[*ast.Ident]bool {
	called := map[*ast.Ident]bool{}
	inspectOutsideLiterals(declaration, func(node ast.Node) {
		if call, ok := node.(*ast.CallExpr); ok {
			called[callee(call)] = true
		}
	})
	return called
}

func inspectOutsideLiterals(root ast.Node, visit func(ast.Node)) {
	ast.Inspect(root, func(node ast.Node) bool {
		visit(node)
		_, isLiteral := node.(*ast.FuncLit)
		return !isLiteral
	})
}

// owner returns the type of a method, and any other object itself.
func owner(object types.Object) types.Object {
	function, ok := object.(*types.Func)
	if !ok || function.Signature().Recv() == nil {
		return object
	}

	receiver := types.Unalias(function.Signature().Recv().Type())
	if pointer, ok := receiver.(*types.Pointer); ok {
		receiver = types.Unalias(pointer.Elem())
	}
	if named, ok := receiver.(*types.Named); ok {
		return named.Obj()
	}
	return object
}
