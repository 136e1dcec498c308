// SPDX-License-Identifier: Apache-2.0

// The visit of test_entity_http_clients.py with net/http.
package main

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
)

const note = `{"owner":7,"text":"nö"}`

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func show(method, url string, body io.Reader) {
	request := must(http.NewRequest(method, url, body))
	if method == "POST" {
		request.Header.Set("Idempotency-Key", "first")
		request.Header.Set("Expect", "100-continue")
	}
	response := must(http.DefaultClient.Do(request))
	defer response.Body.Close()
	repeated := append(response.Header.Values("lockstep-repeated"), "no")[0]
	fmt.Println(response.StatusCode, repeated, strings.TrimSpace(string(must(io.ReadAll(response.Body)))))
}

func showEvent(lines *bufio.Scanner) {
	for lines.Scan() && !strings.HasPrefix(lines.Text(), "data:") {
	}
	fmt.Println(lines.Text())
}

func main() {
	for _, entity := range os.Args[1:] {
		events := must(http.Get(strings.Replace(entity, "/entities/", "/events/", 1))).Body
		lines := bufio.NewScanner(events)
		showEvent(lines)
		show("POST", entity+"/note", io.MultiReader(strings.NewReader(strings.Repeat(" ", 100000)+note)))
		showEvent(lines)
		show("POST", entity+"/note", strings.NewReader(note))
		show("PUT", entity+"/note", strings.NewReader(note))
		show("GET", entity, nil)
		events.Close()
	}
}
