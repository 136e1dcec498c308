// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"go/ast"
	"go/token"
	"go/types"
	"regexp"
	"slices"
	"strings"
)

type finding struct {
	position token.Position
	text     string
}

type sourceLine struct {
	file   string
	number int
}

var (
	allowComment = regexp.MustCompile(`^// ?lockstep:allow\b`)
	hostedPath   = regexp.MustCompile(`^[\w.]+\.\w+/(.*/)?`) // the directories of a package outside the standard library
)

// findings returns the nondeterministic code that no comment accepts, in the order of the source.
func (p *program) findings() []finding {
	var found []finding
	allowed := p.allowedLines()
	harmless := map[ast.Node]bool{}

	reachable := p.reachable()
	for declaration := range p.runOnlyWhileLoading(reachable) {
		p.markFatalCalls(declaration, harmless)
	}

	for _, declaration := range reachable {
		for node := range ast.Preorder(declaration) {
			p.markHarmlessParts(node, harmless)
			p.markOrderedUses(node, harmless)
			text := p.describeProblem(node)
			position := p.positions.Position(node.Pos())

			if text != "" && !harmless[node] && !allowed[sourceLine{position.Filename, position.Line}] {
				found = append(found, finding{position, text})
			}
		}
	}

	slices.SortFunc(found, func(a, b finding) int {
		return cmp.Or(strings.Compare(a.position.Filename, b.position.Filename), a.position.Offset-b.position.Offset)
	})
	return found
}

// allowedLines returns the lines that end with the comment, and those below a comment that has no code beside it.
func (p *program) allowedLines() map[sourceLine]bool {
	allowed := map[sourceLine]bool{}

	for _, file := range p.files {
		hasCode := map[int]bool{}
		for node := range ast.Preorder(file) {
			switch node.(type) {
			case *ast.Comment, *ast.CommentGroup:
			default:
				hasCode[p.positions.Position(node.Pos()).Line] = true
				hasCode[p.positions.Position(node.End()).Line] = true
			}
		}

		for _, group := range file.Comments {
			for _, comment := range group.List {
				if !allowComment.MatchString(comment.Text) {
					continue
				}

				position := p.positions.Position(comment.Pos())
				if !hasCode[position.Line] {
					position.Line = p.positions.Position(group.End()).Line + 1
				}
				allowed[sourceLine{position.Filename, position.Line}] = true
			}
		}
	}
	return allowed
}

// describeProblem returns "" if the node itself is deterministic.
func (p *program) describeProblem(node ast.Node) string {
	switch node := node.(type) {
	case *ast.GoStmt:
		return "a goroutine " + schedulerProblem
	case *ast.SelectStmt:
		return "select " + schedulerProblem
	case *ast.RangeStmt:
		if isMap(p.info.TypeOf(node.X)) {
			return "the loop " + mapOrderProblem
		}
	case *ast.CallExpr:
		if p.printsAddress(node) {
			return hostedPath.ReplaceAllString(p.calleeName(node), "") + " " + addressProblem
		}
	case *ast.Ident:
		name := p.qualifiedName(node)
		if problem := problemOf(name); problem != "" {
			return hostedPath.ReplaceAllString(name, "") + " " + problem
		}
	}
	return ""
}

// qualifiedName returns the name of a function, a method or a package's variable, as the rules spell it. It returns ""
// for anything else.
func (p *program) qualifiedName(name *ast.Ident) string {
	object := p.info.Uses[name]
	if object == nil || object.Pkg() == nil {
		return ""
	}

	_, isFunction := object.(*types.Func)
	_, isVariable := object.(*types.Var)
	prefix := object.Pkg().Path() + "."
	switch {
	case owner(object) != object:
		return prefix + owner(object).Name() + "." + object.Name()
	case isFunction, isVariable && object.Parent() == object.Pkg().Scope():
		return prefix + object.Name()
	}
	return ""
}

// isMap also recognizes a type parameter such as `M ~map[K]V`.
func isMap(t types.Type) bool {
	if t == nil {
		return false
	}

	switch t := t.Underlying().(type) {
	case *types.Map:
		return true
	case *types.Union:
		return isMap(t.Term(0).Type())
	case *types.Interface:
		return slices.ContainsFunc(slices.Collect(t.EmbeddedTypes()), isMap)
	}
	return false
}
