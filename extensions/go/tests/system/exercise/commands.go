// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"math"
	"runtime"
	"runtime/debug"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"

	"exercise/early"
	"exercise/pb"
	"lockstep"
)

var keptTx *lockstep.Tx

// A command or a query is a verb and up to two arguments.
func split(line []byte) (verb, first, second string) {
	words := append(strings.SplitN(string(line), " ", 3), "", "")
	return words[0], words[1], words[2]
}

func show(values ...any) ([]byte, error) {
	return bytes.TrimSpace(fmt.Appendln(nil, values...)), nil
}

func number(text string) int {
	parsed, _ := strconv.Atoi(text)
	return parsed
}

func apply(tx *lockstep.Tx, command []byte) ([]byte, error) {
	switch verb, first, second := split(command); verb {
	case "put":
		tx.Put(first, []byte(second))
		tx.Emit(first, []byte(second))
	case "big":
		tx.Put(first, bytes.Repeat([]byte("x"), number(second)))
	case "delete":
		return show(tx.Delete(first))
	case "store":
		tx.Store(first, &pb.User{Id: second, Scores: map[string]int32{"a": 1, "b": 2, "c": 3, "d": 4}})
	case "fill":
		tx.Allow(1_000_000)
		for i := range number(first) {
			users.Put(tx, fmt.Sprintf("u%06d", i), &pb.User{Age: int32(i)})
		}
	case "exceed":
		tx.Allow(uint64(number(first)))
		for {
			tx.Put("key", nil)
		}
	case "untag":
		users.Put(tx, first, &pb.User{Tags: []string{}})
	case "fail":
		tx.Put("failed", nil)
		return []byte("unseen"), errorOf(first)
	case "panic":
		tx.Put("failed", nil)
		misbehave(tx, first)
	case "timer":
		tx.SetTimer(first, tx.Now().Add(time.Minute), []byte(second))
	case "timer-in":
		tx.SetTimer(first, time.Date(number(second), 1, 1, 0, 0, 0, 0, time.UTC), nil)
	case "cancel":
		return show(tx.CancelTimer(first))
	case "job":
		tx.Put("job/"+tx.AddJob(first, []byte(second)), nil)
	case "facts":
		tx.NameCall("facts")
		tx.Logf("first line\nposition %d", tx.Position())
		return show(tx.Client(), tx.Position() > 0, tx.Resumed().After(tx.Now()))
	case "texts":
		user := &pb.User{Id: "ada", Age: 36}
		asJSON, _ := protojson.Marshal(user)
		asText := prototext.MarshalOptions{}.Format(user)
		tx.Put("texts/"+first, fmt.Appendln(asJSON, asText, proto.Unmarshal([]byte{0xff}, user)))
	case "recurse":
		return show(depth(0))
	case "hoard":
		var hoard [][]byte
		for range number(first) {
			hoard = append(hoard, make([]byte, 1<<20))
		}
		return show(len(hoard))
	case "churn":
		return show(churn(number(first)))
	case "stray":
		go misbehave(tx, "nil-elsewhere") //lockstep:allow it is under test
		spin()
	case "order":
		for key := range map[int]bool{1: true, 2: true, 3: true, 4: true} { //lockstep:allow it is under test
			tx.Emit("key", fmt.Append(nil, key))
		}
	case "keep":
		keptTx = tx
	default:
		return query(&tx.View, command)
	}
	return show("ok")
}

func misbehave(tx *lockstep.Tx, how string) {
	var missing *pb.User

	switch how {
	case "nil":
		missing.Age++ // the line of the dereference
	case "nil-elsewhere":
		panic("on another goroutine") // the line of the stray panic
	case "twice": // the harness would take Go's own text in a node's log for a report of UBSan
		defer func() { panic(fmt.Sprint("secret ", recover() != nil)) }()
		misbehave(tx, "nil")
	case "pointer":
		panic(struct{ tx *lockstep.Tx }{tx})
	case "long":
		panic(errors.New(strings.Repeat("long ", 1000)))
	case "kept":
		keptTx.Put("key", nil)
	case "unlisted":
		unlisted.Has(tx, "ada")
	case "nil-row":
		users.Put(tx, "nobody", missing)
	case "not-utf8":
		tx.Store("key", &pb.User{Id: "\xff"})
	case "float-key":
		lockstep.NewKey(1.5)
	case "code":
		_ = lockstep.WithCode(errors.New("no"), 1000)
	}
}

func depth(level uint) uint {
	if level == math.MaxUint {
		return 0
	}
	return depth(level+1) + 1 // the line of the recursion
}

var garbage []byte

// churn holds so many MiB while it makes three times as much garbage.
func churn(mebibytes int) int {
	var kept [][]byte
	for range 16 * mebibytes {
		kept = append(kept, make([]byte, 64<<10))
	}
	for range 3 * len(kept) {
		garbage = make([]byte, 64<<10)
	}

	runtime.KeepAlive(kept)
	return len(kept)
}

func spin() {
	for spins := uint(1); spins != 0; spins += 2 { // the line of the loop
	}
}

func query(view *lockstep.View, line []byte) ([]byte, error) {
	verb, first, second := split(line)

	var keys lockstep.Range
	_ = json.Unmarshal([]byte(first), &keys)

	switch verb {
	case "get":
		value, ok := view.Get(first)
		return show(ok, string(value))
	case "size":
		value, _ := view.Get(first)
		return show(len(value))
	case "load":
		user := &pb.User{Id: "unchanged"}
		return show(view.Load(first, user), user.Id)
	case "scan":
		return show(view.Count(keys), collect(view.Scan(keys)))
	case "rows":
		return show(users.Count(view, keys), collect(users.Scan(view, keys)))
	case "row":
		user, ok := users.Get(view, first)
		return show(ok, users.Has(view, first), user.Age)
	case "team":
		team := lockstep.KeyRange{Prefix: lockstep.NewKey(first), Reverse: second == "reverse"}
		return show(byTeam.IsReady(view), byTeam.Count(view, team), collect(byTeam.Scan(view, team)))
	case "ages":
		ages := lockstep.KeyRange{From: lockstep.NewKey("db", number(first)), To: lockstep.NewKey("db", number(second))}
		return show(collect(byTeam.Scan(view, ages)))
	case "tag":
		return show(collect(byTag.Scan(view, lockstep.KeyRange{Prefix: lockstep.NewKey(first)})))
	case "pages":
		return show(pages(view, number(first), second))
	case "sum":
		sum := 0
		for _, user := range users.Scan(view, lockstep.Range{}) {
			sum += int(user.Age)
		}
		return show(sum)
	case "key":
		return fmt.Appendf(nil, "%x", lockstep.NewKey("a\x00\x01\x02", []byte{1}, int8(-2), math.MinInt64,
			uint64(math.MaxUint64), codes.NotFound, true, lockstep.NewKey("", false))), nil
	case "due":
		due, ok := view.Timer(first)
		return show(ok, due.Year())
	case "usage":
		used, quota := view.Usage()
		return show(0 < used && used < quota)
	case "runtime":
		return show(runtime.GOMAXPROCS(0)) //lockstep:allow it is under test
	case "zone":
		return show(time.Unix(0, 0).Location())
	case "unpinned":
		return show(early.UnpinnedText)
	case "spin":
		spin()
	case "poll":
		for !view.Has("never") {
		}
	case "overflow":
		return show(depth(0))
	case "memory-limit":
		return show(debug.SetMemoryLimit(-1) >> 20)
	}
	return nil, errors.New("the verb is unknown")
}

func collect[Value any](pairs iter.Seq2[string, Value]) (keys []string) {
	for key := range pairs {
		keys = append(keys, key)
	}
	return keys
}

func pages(view *lockstep.View, size int, token string) (ids [][]string) {
	for {
		var page []*pb.User
		page, token = byTeam.Page(view, lockstep.KeyRange{Prefix: lockstep.NewKey("db")}, token, size)

		ids = append(ids, nil)
		for _, user := range page {
			ids[len(ids)-1] = append(ids[len(ids)-1], user.Id)
		}
		if token == "" {
			return ids
		}
	}
}
