// SPDX-License-Identifier: Apache-2.0

package main

import (
	"go/ast"
	"go/constant"
	"go/token"
	"go/types"
	"regexp"
)

// These sort by the elements' own order. A comparison function could leave ties in the order of the map.
var sortFunction = regexp.MustCompile(`^(slices\.Sort|sort\.(Strings|Ints))$`)

var (
	fatalFunction = matchWhole(fatalFunctions)
	mapRange      = matchWhole(mapRangeMethod)
	pureFunction  = matchWhole(`len|` + protobuf + `reflect/protoreflect\.MapKey\.\w+`)
)

// markHarmlessParts recognizes common code that is deterministic although a rule matches a part of it.
func (p *program) markHarmlessParts(node ast.Node, harmless map[ast.Node]bool) {
	switch node := node.(type) {
	case *ast.CallExpr:
		switch p.calleeName(node) {
		case "slices.Sorted":
			harmless[callee(node.Args[0])] = true
		case "math.Pow":
			harmless[callee(node)] = len(node.Args) == 2 && p.isWholeNumber(node.Args[1]) // it only multiplies
		case "panic":
			if text, ok := node.Args[0].(*ast.CallExpr); ok {
				harmless[text] = true // an address in it is removed before replicas could compare it
			}
		}
	case *ast.RangeStmt:
		harmless[node] = harmless[node] || p.ignoresOrder(node)
	case *ast.BlockStmt:
		p.markSortedLoops(node.List, harmless)
	case *ast.CaseClause:
		p.markSortedLoops(node.Body, harmless)
	}
}

// markFatalCalls accepts log.Fatal while the plugin loads, which fails before any cluster runs it.
func (p *program) markFatalCalls(declaration ast.Node, harmless map[ast.Node]bool) {
	for name := range directCallees(declaration) {
		if fatalFunction.MatchString(p.qualifiedName(name)) {
			harmless[name] = true
		}
	}
}

// callee returns the name of the function that the expression calls, or nil.
func callee(expression ast.Expr) *ast.Ident {
	call, ok := expression.(*ast.CallExpr)
	if !ok {
		return nil
	}
	if selector, ok := call.Fun.(*ast.SelectorExpr); ok {
		return selector.Sel
	}

	name, _ := call.Fun.(*ast.Ident)
	return name
}

// calleeName is like qualifiedName, but also knows the built-in functions.
func (p *program) calleeName(expression ast.Expr) string {
	name := callee(expression)
	if builtin, ok := p.info.Uses[name].(*types.Builtin); ok {
		return builtin.Name()
	}
	return p.qualifiedName(name)
}

func (p *program) isInteger(expression ast.Expr) bool {
	if p.info.TypeOf(expression) == nil {
		return false
	}

	basic, ok := p.info.TypeOf(expression).Underlying().(*types.Basic)
	return ok && basic.Info()&types.IsInteger != 0
}

// isWholeNumber recognizes constants such as 2, and conversions such as float64(count).
func (p *program) isWholeNumber(expression ast.Expr) bool {
	if value := p.info.Types[expression].Value; value != nil {
		return constant.ToInt(value).Kind() == constant.Int
	}

	call, ok := expression.(*ast.CallExpr)
	return ok && p.info.Types[call.Fun].IsType() && p.isInteger(call.Args[0])
}

// isIndependent reports whether an expression has no side effects, and does not read the target of its assignment.
func (p *program) isIndependent(expression, target ast.Expr) bool {
	for node := range ast.Preorder(expression) {
		if part, ok := node.(ast.Expr); ok && isSame(part, target) {
			return false
		}

		call, isCall := node.(*ast.CallExpr)
		if isCall && !p.info.Types[call.Fun].IsType() && !pureFunction.MatchString(p.calleeName(call)) {
			return false
		}
	}
	return true
}

func isSame(a, b ast.Expr) bool {
	return a != nil && b != nil && types.ExprString(a) == types.ExprString(b)
}

// ignoresOrder recognizes loops that count, add integers, or copy a map.
func (p *program) ignoresOrder(loop *ast.RangeStmt) bool {
	if loop.Key == nil {
		return true
	}

	assignment := onlyAssignment(loop.Body.List)
	if assignment == nil {
		return false
	}

	target, value := assignment.Lhs[0], assignment.Rhs[0]
	if element, ok := target.(*ast.IndexExpr); ok && isSame(element.Index, loop.Key) {
		return p.isIndependent(value, element.X)
	}
	return assignment.Tok == token.ADD_ASSIGN && p.isInteger(target) && p.isIndependent(value, target)
}

// onlyAssignment returns a loop's body if that is a single assignment, and otherwise nil.
func onlyAssignment(body []ast.Stmt) *ast.AssignStmt {
	if len(body) != 1 {
		return nil
	}

	assignment, ok := body[0].(*ast.AssignStmt)
	if !ok || len(assignment.Lhs) != 1 {
		return nil
	}
	return assignment
}

// loopOf returns the part of a loop that a rule reports, and the loop's body. A call of protoreflect.Map.Range counts
// as a loop if its function ends with `return true`. Any other statement gives nil.
func (p *program) loopOf(statement ast.Stmt) (ast.Node, []ast.Stmt) {
	if loop, ok := statement.(*ast.RangeStmt); ok {
		return loop, loop.Body.List
	}

	call, ok := statement.(*ast.ExprStmt)
	if !ok || !mapRange.MatchString(p.calleeName(call.X)) {
		return nil, nil
	}
	visit, ok := call.X.(*ast.CallExpr).Args[0].(*ast.FuncLit)
	if !ok {
		return nil, nil
	}

	body := visit.Body.List
	last, ok := body[len(body)-1].(*ast.ReturnStmt)
	if !ok || len(last.Results) != 1 || types.ExprString(last.Results[0]) != "true" {
		return nil, nil
	}
	return callee(call.X), body[:len(body)-1]
}

// markSortedLoops recognizes a loop that only appends to a slice, which the next statement sorts.
func (p *program) markSortedLoops(statements []ast.Stmt, harmless map[ast.Node]bool) {
	for i := 0; i+1 < len(statements); i++ {
		loop, body := p.loopOf(statements[i])
		next, isExpression := statements[i+1].(*ast.ExprStmt)
		if loop == nil || !isExpression || !sortFunction.MatchString(p.calleeName(next.X)) {
			continue
		}

		sorted := next.X.(*ast.CallExpr).Args[0]
		assignment := onlyAssignment(body)
		if assignment == nil || !isSame(assignment.Lhs[0], sorted) || p.calleeName(assignment.Rhs[0]) != "append" {
			continue
		}

		arguments := assignment.Rhs[0].(*ast.CallExpr).Args
		harmless[loop] = len(arguments) == 2 && isSame(arguments[0], sorted) && p.isIndependent(arguments[1], sorted)
	}
}
