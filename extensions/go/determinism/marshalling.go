// SPDX-License-Identifier: Apache-2.0

// This file recognizes the proto.MarshalOptions that have Deterministic, and the protorange.Options that have Stable.
// The rules report every other use of them.

package main

import (
	"go/ast"
	"go/constant"
	"go/token"
	"go/types"
	"slices"
)

const (
	marshalMethods   = protobuf + `proto\.MarshalOptions\.Marshal\w*`
	marshalFunctions = protobuf + `types/known/anypb\.MarshalFrom` // whose last argument is the options
	traversalMethods = protobuf + `reflect/protorange\.Options\.Range`
)

var (
	marshalMethod   = matchWhole(marshalMethods)
	marshalFunction = matchWhole(marshalFunctions)
	traversalMethod = matchWhole(traversalMethods)
)

// markOrderedUses marks the function's name, if the node uses one with the option that fixes its order.
func (p *program) markOrderedUses(node ast.Node, harmless map[ast.Node]bool) {
	switch node := node.(type) {
	case *ast.SelectorExpr:
		if name := p.qualifiedName(node.Sel); marshalMethod.MatchString(name) {
			harmless[node.Sel] = p.hasOption(node.X, "Deterministic", nil)
		} else if traversalMethod.MatchString(name) {
			harmless[node.Sel] = p.hasOption(node.X, "Stable", nil)
		}
	case *ast.CallExpr:
		if marshalFunction.MatchString(p.calleeName(node)) {
			harmless[callee(node)] = p.hasOption(node.Args[len(node.Args)-1], "Deterministic", nil)
		}
	}
}

// hasOption follows variables, fields and the module's functions to the place that sets the option. The path has those
// that are being followed already.
func (p *program) hasOption(options ast.Expr, option string, path []types.Object) bool {
	switch options := ast.Unparen(options).(type) {
	case *ast.UnaryExpr:
		return options.Op == token.AND && p.hasOption(options.X, option, path)
	case *ast.CompositeLit:
		return p.literalHasOption(options, option)
	case *ast.CallExpr:
		function := p.objectOf(options.Fun)
		return function != nil && !slices.Contains(path, function) &&
			p.resultHasOption(function, option, append(path, function))
	}

	variable := p.objectOf(options)
	return variable != nil && !slices.Contains(path, variable) &&
		p.variableHasOption(variable, option, append(path, variable))
}

func (p *program) literalHasOption(literal *ast.CompositeLit, option string) bool {
	for _, element := range literal.Elts {
		if pair, ok := element.(*ast.KeyValueExpr); ok && types.ExprString(pair.Key) == option {
			return !isFalse(pair.Value, &p.info)
		}
	}
	return false
}

// resultHasOption requires the option in every return statement.
func (p *program) resultHasOption(function types.Object, option string, path []types.Object) bool {
	var returns, returnsWithOption int
	for _, file := range p.files {
		for _, declaration := range file.Decls {
			if declared, ok := declaration.(*ast.FuncDecl); !ok || p.info.Defs[declared.Name] != function {
				continue
			}

			inspectOutsideLiterals(declaration, func(node ast.Node) {
				if statement, ok := node.(*ast.ReturnStmt); ok {
					returns++
					if len(statement.Results) == 1 && p.hasOption(statement.Results[0], option, path) {
						returnsWithOption++
					}
				}
			})
		}
	}
	return returns > 0 && returnsWithOption == returns
}

// variableHasOption recognizes a variable or a field that gets the option anywhere, and has it turned off nowhere.
func (p *program) variableHasOption(variable types.Object, option string, path []types.Object) bool {
	isSet := false
	for _, file := range p.files {
		for node := range ast.Preorder(file) {
			for target, value := range assignments(node) {
				field, isField := target.(*ast.SelectorExpr)
				switch {
				case isField && field.Sel.Name == option && p.objectOf(field.X) == variable:
					if isFalse(value, &p.info) {
						return false
					}
					isSet = true
				case p.objectOf(target) == variable:
					isSet = isSet || p.hasOption(value, option, path)
				}
			}
		}
	}
	return isSet
}

// objectOf returns the variable, field or function that the expression names, or nil.
func (p *program) objectOf(expression ast.Expr) types.Object {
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

func isFalse(expression ast.Expr, info *types.Info) bool {
	value := info.Types[expression].Value
	return value != nil && value.Kind() == constant.Bool && !constant.BoolVal(value)
}
