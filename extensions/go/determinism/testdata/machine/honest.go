// SPDX-License-Identifier: Apache-2.0

package main

import (
	"crypto/ed25519"
	"encoding/gob"
	"errors"
	"fmt"
	"log"
	"maps"
	"math"
	"math/big"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"sort"
	"time"
)

type logClock struct{}

func (logClock) Now() time.Time { return time.Unix(0, 0) }

var epoch = parseTime("2000-01-01")

func parseTime(text string) time.Time { return must(time.Parse(time.DateOnly, text)) }

// This runs only while the plugin loads.
func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

// A plugin never runs main.
func main() { use(os.Args, time.Now()) }

func honest(seed uint64, err error, years int) {
	use(time.Unix(0, 0).Add(time.Hour).After(logClock{}.Now()), time.ParseDuration)
	use(rand.New(rand.NewPCG(seed, 0)).IntN(6))
	use(net.ParseIP("::1").String(), net.JoinHostPort, net.IPv4len)
	use(errors.Is(err, os.ErrNotExist), os.IsNotExist(err), os.ModePerm)
	use(math.Sqrt(2), math.Round(2.5), math.Pow(1.05, float64(years)), math.Pow(10, 2), math.Pow10(years))
	fmt.Fprintln(os.Stderr, "a log line")

	use(time.Now()) //lockstep:allow only for a log line

	//lockstep:allow only for a log line,
	// whose reason takes two lines.
	use(time.Now())

	time := logClock{}
	use(time.Now())
}

func honestLibraries(decoder *gob.Decoder, seed []byte) {
	use(decoder.Decode(nil), ed25519.Sign(ed25519.NewKeyFromSeed(seed), nil))
	log.Print("a log line")
}

type tree struct {
	Planted  time.Time
	Children []tree
}

func honestFormats(count *int, sum *big.Int, root *tree, err *os.PathError, unknown any) {
	use(fmt.Sprintf("%d %T %d %v %v", *count, count, sum, root, unknown), fmt.Errorf("failed: %w", err))
	use(fmt.Sprintf("%[2]d %[1]T", count, 1), fmt.Sprint([]*big.Int{sum}, nil), fmt.Sprint(math.Modf(1)))
	fmt.Fprintln(os.Stderr, count)
	panic(fmt.Sprint(count))
}

func honestMaps(counts map[string]int) (total int64, names []string) {
	use(slices.Sorted(maps.Keys(counts)), maps.Clone(counts))

	for range counts {
		total++
	}
	for name, count := range counts {
		total += int64(count * len(name))
	}

	doubled := map[string]int{}
	for name, count := range counts {
		doubled[name] = 2 * count
	}

	for name := range counts {
		names = append(names, name)
	}
	sort.Strings(names)

	for _, name := range names {
		use(name)
	}
	return total, names
}
