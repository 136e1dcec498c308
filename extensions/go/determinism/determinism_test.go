// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"os/exec"
	"strings"
	"testing"
)

// Each line of testdata that must be reported ends with `// want TEXT`.
func TestExactlyTheMarkedLinesAreReported(t *testing.T) {
	list, err := exec.Command("go", "list", "-export", "-deps", "-json", "./testdata/machine").Output()
	if err != nil {
		t.Fatal(err)
	}
	p, err := load(bytes.NewReader(list))
	if err != nil {
		t.Fatal(err)
	}

	wanted := map[sourceLine]string{}
	for _, file := range p.files {
		for _, group := range file.Comments {
			if text, ok := strings.CutPrefix(group.List[0].Text, "// want "); ok {
				position := p.positions.Position(group.Pos())
				wanted[sourceLine{position.Filename, position.Line}] = text
			}
		}
	}
	if len(wanted) == 0 {
		t.Fatal("no line is marked")
	}

	for _, found := range p.findings() {
		line := sourceLine{found.position.Filename, found.position.Line}
		if text, ok := wanted[line]; !ok || !strings.Contains(found.text, text) {
			t.Errorf("%s: unexpected: %s", found.position, found.text)
		}
		delete(wanted, line)
	}
	for line, text := range wanted {
		t.Errorf("%s:%d: missing: %s", line.file, line.number, text)
	}
}
