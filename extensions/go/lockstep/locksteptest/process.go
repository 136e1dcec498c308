// SPDX-License-Identifier: Apache-2.0

package locksteptest

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
)

// binary returns the command that builds and runs plugins.
func binary() string { return cmp.Or(os.Getenv("LOCKSTEP"), "lockstep") }

const binaryAdvice = "add lockstep to PATH, or set LOCKSTEP to its path"

// plugins maps a package's directory to a function that builds it once. The plugin is kept in memory, because no
// directory would be removed after the last test.
var plugins sync.Map

func pluginOf(directory string) ([]byte, error) {
	directory, err := filepath.Abs(directory)
	if err != nil {
		return nil, err
	}

	once, _ := plugins.LoadOrStore(directory, sync.OnceValues(func() ([]byte, error) { return build(directory) }))
	return once.(func() ([]byte, error))()
}

// readModule reads the directories of the module around this one. `go test` then caches a result only until one of
// their files changes, even if the test itself does not import the state machine.
func readModule(directory string) {
	for {
		if _, err := os.Stat(filepath.Join(directory, "go.mod")); err == nil {
			break
		}
		if directory == filepath.Dir(directory) {
			return
		}
		directory = filepath.Dir(directory)
	}

	filepath.WalkDir(directory, func(_ string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Name() == ".git" && entry.IsDir() {
			return fs.SkipDir
		}
		return nil
	})
}

func build(directory string) ([]byte, error) {
	readModule(directory)

	entries, err := os.ReadDir(directory)
	if err != nil {
		return nil, err
	}

	// Any file stands for its whole package.
	var source string
	for _, entry := range entries {
		if filepath.Ext(entry.Name()) == ".go" {
			source = filepath.Join(directory, entry.Name())
		}
	}
	if source == "" {
		return nil, fmt.Errorf("%s has no .go file", directory)
	}

	scratch, err := os.MkdirTemp("", "locksteptest")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(scratch)

	plugin := filepath.Join(scratch, "machine.so")
	command := exec.Command(binary(), "machine", "build", source, "--out", plugin)
	output, err := command.CombinedOutput()
	if command.Process == nil {
		return nil, fmt.Errorf("%w; %s", err, binaryAdvice)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot build the state machine:\n%s", output)
	}
	return os.ReadFile(plugin)
}

// A message is a line that `lockstep machine run -o json` prints. Each field of bytes is in one of two forms.
type message struct {
	Kind        string
	Error, Text string
	TimeNs      int64 `json:"time_ns"`

	Code            int
	OwnCode         int `json:"own_code"`
	Reply           string
	ReplyBase64     []byte        `json:"reply_base64"`
	Responses       []encodedData `json:"encoded_responses"`
	StreamContinues bool          `json:"stream_continues"`

	Details []struct {
		Type string
		encodedData
	}
	Events []struct {
		Name, Content string
		NameBase64    []byte `json:"name_base64"`
		ContentBase64 []byte `json:"content_base64"`
	}
	Jobs []struct {
		Job string
		encodedData
	}
}

type encodedData struct {
	Data       string
	DataBase64 []byte `json:"data_base64"`
}

func (e encodedData) bytes() []byte { return either(e.Data, e.DataBase64) }

// either returns the form of a field that is present.
func either(text string, decoded []byte) []byte { return append(decoded, text...) }

// A process is `lockstep machine run` between two pipes.
type process struct {
	input  io.Writer
	output *json.Decoder
}

// startProcess starts a process that ends with the test. Its standard error then goes to the test's log.
func startProcess(t testing.TB, plugin []byte) (*process, error) {
	path := filepath.Join(t.TempDir(), "machine.so")
	if err := os.WriteFile(path, plugin, 0o600); err != nil {
		return nil, err
	}

	var log bytes.Buffer
	command := exec.Command(binary(), "machine", "run", path, "-o", "json", "--end-marks")
	command.Stderr = &log
	input, err := command.StdinPipe()
	if err != nil {
		return nil, err
	}
	output, err := command.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := command.Start(); err != nil {
		return nil, fmt.Errorf("%w; %s", err, binaryAdvice)
	}

	t.Cleanup(func() {
		input.Close()
		command.Wait() // exchange has reported every cause of an exit code
		if log.Len() > 0 {
			t.Logf("the state machine's output:\n%s", &log)
		}
	})
	return &process{input, json.NewDecoder(output)}, nil
}

// exchange sends a line of a script, and returns its messages. The last one is the end mark.
func (p *process) exchange(line string) ([]message, error) {
	if strings.ContainsAny(line, "\r\n") {
		return nil, fmt.Errorf("%q has a line break", line)
	}

	// If the process has exited, its last message has the reason.
	fmt.Fprintln(p.input, line)

	var messages []message
	var failure error
	for {
		var next message
		if err := p.output.Decode(&next); err != nil {
			return nil, cmp.Or(failure, fmt.Errorf("cannot read from lockstep machine run: %w", err))
		}

		messages = append(messages, next)
		if next.Error != "" && failure == nil {
			failure = fmt.Errorf("%s", next.Text)
		}
		if next.Kind == "end" {
			return messages, failure
		}
	}
}
