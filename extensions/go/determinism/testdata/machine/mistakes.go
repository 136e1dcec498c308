// SPDX-License-Identifier: Apache-2.0

package main

import (
	crypto "crypto/rand"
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
}

func use(...any) {}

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

func first[M ~map[int]int](m M) int {
	for key := range m { // want random order
		return key
	}
	return 0
}
