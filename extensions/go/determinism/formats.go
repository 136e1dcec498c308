// SPDX-License-Identifier: Apache-2.0

// This file finds the calls of fmt that print an address.

package main

import (
	"go/ast"
	"go/constant"
	"go/types"
	"regexp"
	"strings"
)

const addressProblem = "prints an address, which differs on each replica; print the value that it points to"

var (
	// The text of these functions can reach the state or a reply. That of fmt.Print and Logf is only logged.
	formattingFunction = regexp.MustCompile(
		`^(fmt\.((Sprint|Fprint|Append)(f|ln)?|Errorf)|google.golang.org/grpc/status\.(Errorf|Newf))$`)

	directive = regexp.MustCompile(`%([^a-zA-Z%]*)([a-zA-Z%])`) // the flags, and the verb
)

// printsAddress goes by the static types of the arguments, so it does not see into an interface.
func (p *program) printsAddress(call *ast.CallExpr) bool {
	name := p.calleeName(call)
	if !formattingFunction.MatchString(name) || call.Ellipsis.IsValid() {
		return false
	}

	// A call such as fmt.Sprint(pair()) can have fewer arguments than parameters.
	first := p.info.TypeOf(call.Fun).(*types.Signature).Params().Len() - 1
	if len(call.Args) <= first || strings.HasPrefix(name, "fmt.Fprint") && p.isStandardStream(call.Args[0]) {
		return false
	}

	operands := call.Args[first:]
	verbs := strings.Fields(strings.Repeat("v ", len(operands)))
	if strings.HasSuffix(name, "f") {
		verbs = p.verbsOf(call.Args[first-1])
	}

	for i, verb := range verbs[:min(len(verbs), len(operands))] {
		if verb == "p" || verb != "T" && showsAddress(p.info.TypeOf(operands[i]), verb) {
			return true
		}
	}
	return false
}

func (p *program) isStandardStream(writer ast.Expr) bool {
	selector, ok := writer.(*ast.SelectorExpr)
	return ok && strings.HasPrefix(p.qualifiedName(selector.Sel), "os.Std")
}

// verbsOf returns the verb for each operand, such as "d" or "#v". It returns none if it cannot tell.
func (p *program) verbsOf(format ast.Expr) (verbs []string) {
	text := p.info.Types[format].Value
	if text == nil || text.Kind() != constant.String {
		return nil
	}

	for _, match := range directive.FindAllStringSubmatch(constant.StringVal(text), -1) {
		flags, verb := match[1], match[2]
		if strings.Contains(flags, "[") {
			return nil
		}

		for range strings.Count(flags, "*") {
			verbs = append(verbs, "d")
		}
		if verb == "v" && strings.Contains(flags, "#") {
			verb = "#v"
		}
		if verb != "%" {
			verbs = append(verbs, verb)
		}
	}
	return verbs
}

// showsAddress follows the rules of fmt, which prints the target of a pointer only at the top level, and only if that
// is a struct, an array, a slice or a map.
func showsAddress(operand types.Type, verb string) bool {
	if operand == nil || formatsItself(operand, verb) {
		return false
	}

	if pointer, ok := operand.Underlying().(*types.Pointer); ok {
		switch pointer.Elem().Underlying().(type) {
		case *types.Struct, *types.Array, *types.Slice, *types.Map:
			operand = pointer.Elem()
		}
	}
	return containsAddress(operand, verb, true, map[types.Type]bool{})
}

// fmt calls no method of a value that it reaches through an unexported field.
func containsAddress(t types.Type, verb string, isExported bool, enclosing map[types.Type]bool) bool {
	if enclosing[t] || isExported && formatsItself(t, verb) {
		return false
	}
	enclosing[t] = true
	defer delete(enclosing, t)

	switch t := t.Underlying().(type) {
	case *types.Pointer, *types.Chan, *types.Signature:
		return true
	case *types.Basic:
		return t.Kind() == types.UnsafePointer
	case *types.Array:
		return t.Len() > 0 && containsAddress(t.Elem(), verb, isExported, enclosing)
	case *types.Slice:
		return containsAddress(t.Elem(), verb, isExported, enclosing)
	case *types.Map:
		return containsAddress(t.Key(), verb, isExported, enclosing) ||
			containsAddress(t.Elem(), verb, isExported, enclosing)
	case *types.Struct:
		for field := range t.Fields() {
			if containsAddress(field.Type(), verb, isExported && field.Exported(), enclosing) {
				return true
			}
		}
	}
	return false
}

func formatsItself(t types.Type, verb string) bool {
	has := func(method string) bool { return types.NewMethodSet(t).Lookup(nil, method) != nil }

	switch verb {
	case "#v":
		return has("Format") || has("GoString")
	case "v", "s", "q", "x", "X", "w":
		return has("Format") || has("Error") || has("String")
	}
	return has("Format")
}
