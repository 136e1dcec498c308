// SPDX-License-Identifier: Apache-2.0

// This file recognizes the proto.MarshalOptions that have Deterministic. The rules report every other use of them.

package main

import (
	"go/ast"
	"go/constant"
	"go/types"
)

const (
	marshalMethods   = protobuf + `proto\.MarshalOptions\.Marshal\w*`
	marshalFunctions = protobuf + `types/known/anypb\.MarshalFrom` // whose last argument is the options
)

var marshalMethod, marshalFunction = matchWhole(marshalMethods), matchWhole(marshalFunctions)

// markDeterministicMarshalling marks the function's name, if the node uses one with the option Deterministic.
func (p *program) markDeterministicMarshalling(node ast.Node, harmless map[ast.Node]bool) {
	switch node := node.(type) {
	case *ast.SelectorExpr:
		if marshalMethod.MatchString(p.qualifiedName(node.Sel)) {
			harmless[node.Sel] = p.isDeterministic(node.X)
		}
	case *ast.CallExpr:
		if marshalFunction.MatchString(p.calleeName(node)) {
			harmless[callee(node)] = p.isDeterministic(node.Args[len(node.Args)-1])
		}
	}
}

// isDeterministic recognizes a literal with the option, and a variable or a field that gets the option anywhere.
func (p *program) isDeterministic(options ast.Expr) bool {
	if hasDeterministicLiteral(options, &p.info) {
		return true
	}

	variable := p.variableOf(options)
	for _, file := range p.files {
		for node := range ast.Preorder(file) {
			for target, value := range assignments(node) {
				if variable != nil && p.makesDeterministic(variable, target, value) {
					return true
				}
			}
		}
	}
	return false
}

func (p *program) makesDeterministic(variable types.Object, target, value ast.Expr) bool {
	if field, ok := target.(*ast.SelectorExpr); ok && field.Sel.Name == "Deterministic" {
		return p.variableOf(field.X) == variable && !isFalse(value, &p.info)
	}
	return p.variableOf(target) == variable && hasDeterministicLiteral(value, &p.info)
}

// variableOf returns the variable or the field that the expression names, or nil.
func (p *program) variableOf(expression ast.Expr) types.Object {
	switch expression := ast.Unparen(expression).(type) {
	case *ast.Ident:
		return p.info.ObjectOf(expression)
	case *ast.SelectorExpr:
		return p.info.ObjectOf(expression.Sel)
	}
	return nil
}

// assignments returns the value for each target of an assignment, a declaration, or a field in a literal.
func assignments(node ast.Node) map[ast.Expr]ast.Expr {
	var targets, values []ast.Expr
	switch node := node.(type) {
	case *ast.AssignStmt:
		targets, values = node.Lhs, node.Rhs
	case *ast.KeyValueExpr:
		targets, values = []ast.Expr{node.Key}, []ast.Expr{node.Value}
	case *ast.ValueSpec:
		values = node.Values
		for _, name := range node.Names {
			targets = append(targets, name)
		}
	}
	if len(values) == 0 || len(values) != len(targets) {
		return nil
	}

	pairs := map[ast.Expr]ast.Expr{}
	for i, target := range targets {
		pairs[target] = values[i]
	}
	return pairs
}

func hasDeterministicLiteral(options ast.Expr, info *types.Info) bool {
	options = ast.Unparen(options)
	if address, ok := options.(*ast.UnaryExpr); ok {
		options = address.X
	}

	literal, ok := options.(*ast.CompositeLit)
	if !ok {
		return false
	}

	for _, element := range literal.Elts {
		if pair, ok := element.(*ast.KeyValueExpr); ok && types.ExprString(pair.Key) == "Deterministic" {
			return !isFalse(pair.Value, info)
		}
	}
	return false
}

func isFalse(expression ast.Expr, info *types.Info) bool {
	value := info.Types[expression].Value
	return value != nil && value.Kind() == constant.Bool && !constant.BoolVal(value)
}
