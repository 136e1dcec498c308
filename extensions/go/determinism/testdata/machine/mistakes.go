// SPDX-License-Identifier: Apache-2.0

package main

import (
	"crypto/ecdh"
	"crypto/ed25519"
	crypto "crypto/rand"
	"crypto/rsa"
	"encoding/gob"
	"fmt"
	"log"
	"maps"
	"math"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"sort"
	"sync"
	clock "time"

	"determinism/testdata/shared"
)

var started = clock.Now() // want time.Now reads this host's clock

func init() {
	use(mistakes, mapMistakes, honest, honestMaps, first[map[int]int], shared.IsExpired, shared.Stamp{})
	use(libraryMistakes, addressMistakes, honestLibraries, honestFormats)

	if started.IsZero() {
		log.Fatal("the plugin does not load")
	}
	use(func() { log.Fatalln("a handler") }) // want log.Fatalln ends the process
}

func use(...any) {}

var isReady, handler = checkTwice(), func() { checkTwice() }

func checkTwice() bool { return check() && check() }

func check() bool {
	log.Fatal("a handler gets here too") // want or panic
	return false
}

func mistakes(x float64, done chan int, group *sync.Map) {
	use(clock.Since)         // want time.Since
	clock.Sleep(1)           // want use SetTimer
	use(rand.IntN(6))        // want math/rand/v2.IntN differs
	use(crypto.Reader)       // want crypto/rand.Reader
	use(os.Getenv("REGION")) // want os.Getenv depends on this host
	use(os.Args)             // want os.Args
	use(net.Dial("tcp", "")) // want uses the network
	use(math.Exp(x))         // want different CPUs
	use(math.Asin(x))        // want different CPUs
	use(math.Pow(x, 0.5))    // want different CPUs
	use(group.Range)         // want sync.Map.Range
	go use()                 // want a goroutine

	select { // want select
	case <-done:
	default:
	}

	use(clock.Now()) //lockstep:allow this comment does not extend to the next line
	use(clock.Now()) // want time.Now
}

func mapMistakes(prices map[string]float64, counts map[string]int) (sum float64, hash int, names []string) {
	for _, price := range prices { // want random order
		sum += price
	}
	for _, count := range counts { // want random order
		hash += 31*hash + count
	}

	byCount := map[int]string{}
	for name, count := range counts { // want random order
		byCount[count] = name
	}
	for name := range prices { // want random order
		counts[name] = len(counts)
	}

	for name := range counts { // want random order
		names = append(names, name)
	}
	sort.Slice(names, func(a, b int) bool { return len(names[a]) < len(names[b]) })

	return sum, hash, slices.Collect(maps.Keys(counts)) // want maps.Keys
}

func libraryMistakes(encoder *gob.Encoder, logger *log.Logger) {
	use(encoder.Encode(1))              // want encoding/gob.Encoder.Encode writes maps in random order
	use(ed25519.GenerateKey(nil))       // want draws random numbers
	use(rsa.GenerateKey(nil, 2048))     // want draws random numbers
	use(ecdh.X25519().GenerateKey(nil)) // want draws random numbers
	logger.Fatalf("no")                 // want return an error
	os.Exit(1)                          // want return an error
}

type link struct{ Next *link }

func addressMistakes(count *int, first *link, when clock.Time) {
	use(fmt.Sprintf("%v", count))                      // want fmt.Sprintf prints an address
	use(fmt.Errorf("100%% of %*d: %d", 1, 2, count))   // want fmt.Errorf prints an address
	use(fmt.Sprint(first))                             // want prints an address
	use(fmt.Sprintf("%p", &when))                      // want prints an address
	use(fmt.Appendf(nil, "%+v", []*int{count}))        // want prints an address
	use(fmt.Sprintln(struct{ when clock.Time }{when})) // want prints an address
}

func first[M ~map[int]int](m M) int {
	for key := range m { // want random order
		return key
	}
	return 0
}
