// SPDX-License-Identifier: Apache-2.0

// The state machine of tests/system/table_cases.py, which describes its commands.
package main

import (
	"errors"
	"fmt"
	"iter"
	"strconv"
	"strings"
	"time"

	"cases/pb"
	"lockstep"
)

var (
	items   = lockstep.NewTable("item", byRank, byTag, byEmail)
	lines   = lockstep.NewTable[*pb.Item]("line").EmitChanges()
	byRank  = lockstep.NewIndex("rank", func(item *pb.Item) lockstep.Key { return lockstep.NewKey(item.Rank) })
	byTag   = lockstep.NewMultiIndex("tag", tagKeys)
	byEmail = lockstep.NewIndex("email", func(item *pb.Item) lockstep.Key { return emailKey(item.Email) }).Unique()
)

func tagKeys(item *pb.Item) (keys []lockstep.Key) {
	for _, tag := range item.Tags {
		keys = append(keys, lockstep.NewKey(tag))
	}
	return keys
}

func emailKey(email string) lockstep.Key {
	switch email {
	case "-":
		return ""
	case "NoKey":
		return lockstep.NoKey
	}
	return lockstep.NewKey(email)
}

func number(text string) int32 {
	parsed, _ := strconv.Atoi(text)
	return int32(parsed)
}

func scan(tx *lockstep.Tx, order string) iter.Seq2[string, *pb.Item] {
	switch order {
	case "rank":
		return byRank.Scan(tx, lockstep.KeyRange{})
	case "tag":
		return byTag.Scan(tx, lockstep.KeyRange{})
	}
	return items.Scan(tx, lockstep.Range{})
}

func act(tx *lockstep.Tx, item *pb.Item, action, other string) {
	switch action {
	case "drop":
		items.Delete(tx, other)
		return
	case "push":
		item, _ = items.Get(tx, other)
		item.Rank += 100
	case "retag":
		for i, tag := range item.Tags {
			item.Tags[i] = "z" + tag
		}
	case "copy":
		item = &pb.Item{Id: item.Id + "+", Rank: item.Rank + 10, Email: "-"}
	default:
		item.Rank += 10
	}
	items.Put(tx, item.Id, item)
}

func walk(tx *lockstep.Tx, order, action, other string) (reply []byte) {
	visitsLeft := 20
	for id, item := range scan(tx, order) {
		reply = fmt.Appendf(reply, "%s,", id)
		if action == "nest" {
			reply = fmt.Appendf(reply, "(%s)", walk(tx, "rank", "raise", ""))
		} else {
			act(tx, item, action, other)
		}

		if visitsLeft--; visitsLeft == 0 {
			break
		}
	}
	return reply
}

func flawed(flaw string, levels int32) *pb.Item {
	cut := "Zürich München"[:10]
	item := &pb.Item{Id: "x", Email: "-", Tags: []string{"Zürich"}, Blob: []byte(cut)}

	switch flaw {
	case "text":
		item.Email = cut
	case "repeated":
		item.Tags = append(item.Tags, cut)
	case "key":
		item.Labels = map[string]string{cut: "a"}
	case "value":
		item.Labels = map[string]string{"a": cut}
	case "nested":
		item.Child = &pb.Item{Child: &pb.Item{Last: cut}}
	case "mistyped":
		item.ProtoReflect().SetUnknown([]byte("\x18\x01"))
	}

	for range levels {
		item.Child = &pb.Item{Child: item.Child}
	}
	return item
}

func store(tx *lockstep.Tx, place string, item *pb.Item) {
	switch place {
	case "row":
		items.Put(tx, item.Id, item)
	case "value":
		tx.Store("value", item)
	case "timer":
		tx.SetTimer("timer", tx.Now().Add(time.Hour), lockstep.Marshal(item))
	case "job":
		tx.AddJob("queue", lockstep.Marshal(item))
	}
}

// ranges counts the rows of each range that has the key.
func ranges(tx *lockstep.Tx, key lockstep.Key) (reply []byte) {
	for _, keys := range []lockstep.KeyRange{{Prefix: key}, {From: key}, {To: key}, {Prefix: lockstep.NewKey(key)}} {
		page, _ := byEmail.Page(tx, keys, "", 10)
		reply = fmt.Appendf(reply, "%d/%d,", byEmail.Count(tx, keys), len(page))
	}
	return reply
}

func first(tx *lockstep.Tx, order string, reverse bool) []byte {
	id, _, exists := items.First(tx, lockstep.Range{Reverse: reverse})
	if order == "rank" {
		id, _, exists = byRank.First(tx, lockstep.KeyRange{Reverse: reverse})
	}

	if !exists {
		return []byte("none")
	}
	return []byte(id)
}

var swapDigits = strings.NewReplacer("0", "\x00", "1", "\x01", "\x00", "0", "\x01", "1").Replace

func listLines(reader lockstep.Reader, prefix lockstep.Key, token string) []byte {
	reply := fmt.Appendf(nil, "%d,", lines.Count(reader, prefix.Range()))

	ids, _, token := lines.PageWithIDs(reader, prefix.Range(), token, 10)
	for _, id := range ids {
		var text string
		var position int64
		lockstep.Key(id).Decode(&text, &position)
		reply = fmt.Appendf(reply, "%s/%d,", swapDigits(text), position)
	}
	return append(reply, token...)
}

func query(view *lockstep.View, query []byte) ([]byte, error) {
	text, token, _ := strings.Cut(string(query), " ")
	return listLines(view, lockstep.NewKey(swapDigits(text)), token), nil
}

func decode(shape string, key lockstep.Key) (result int64) {
	var text []byte
	switch shape {
	case "byte":
		var small uint8
		key.Decode(&text, &small)
		return int64(small)
	case "rest":
		var rest lockstep.Key
		key.Decode(&text, &rest)
		rest.Decode(&result)
	case "short":
		key.Decode(&text)
	case "long":
		key.Decode(&text, &result, &result)
	default:
		key.Decode(&result, &text)
	}
	return result
}

func apply(tx *lockstep.Tx, command []byte) (reply []byte, err error) {
	words := strings.Fields(string(command))
	for len(words) < 4 {
		words = append(words, "")
	}

	switch words[0] {
	case "put":
		items.Put(tx, words[1], &pb.Item{Id: words[1], Rank: number(words[2]), Email: words[3], Tags: words[4:]})
	case "list":
		for id, item := range scan(tx, words[1]) {
			reply = fmt.Appendf(reply, "%s:%d,", id, item.Rank)
		}
		return reply, nil
	case "find":
		if item, exists := byEmail.Find(tx, emailKey(words[1])); exists {
			return []byte(item.Id), nil
		}
		return []byte("none"), nil
	case "require":
		return fmt.Append(nil, items.Require(tx, words[1]).Rank), nil
	case "raise":
		return fmt.Append(nil, items.Update(tx, words[1], func(item *pb.Item) { item.Rank += 10 }).Rank), nil
	case "first":
		return first(tx, words[1], words[2] == "reverse"), nil
	case "line":
		position, _ := strconv.ParseInt(words[2], 10, 64)
		id := lockstep.NewKey(swapDigits(words[1]), position)
		lines.Put(tx, string(id), &pb.Item{Blob: make([]byte, number(words[3])<<10)})
	case "lines":
		return listLines(tx, lockstep.NewKey(swapDigits(words[1])), words[2]), nil
	case "decode":
		return fmt.Append(nil, decode(words[1], lockstep.NewKey(words[2], number(words[3])))), nil
	case "ranges":
		return ranges(tx, emailKey(words[1])), nil
	case "walk":
		return walk(tx, words[1], words[2], words[3]), nil
	case "store":
		if words[1] == "reply" {
			return lockstep.Marshal(flawed(words[2], number(words[3]))), nil
		}
		store(tx, words[1], flawed(words[2], number(words[3])))
	case "read":
		if _, exists := items.Get(tx, "x"); !exists {
			return []byte("none"), nil
		}
	case "renew":
		for i := range number(words[1]) {
			tx.SetTimer(fmt.Sprint(i), tx.Now().Add(time.Nanosecond), nil)
		}
	case "page":
		page, token := byRank.Page(tx, lockstep.KeyRange{}, words[1], 2)
		for _, item := range page {
			reply = fmt.Appendf(reply, "%s,", item.Id)
		}
		return append(reply, token...), nil
	default:
		return nil, errors.New("the verb is unknown")
	}
	return []byte("ok"), nil
}

func onTimer(tx *lockstep.Tx, _ string, _ []byte) error {
	item := &pb.Item{Id: fmt.Sprint(tx.NewID()), Rank: int32(items.Count(tx, lockstep.Range{})), Email: "-"}
	items.Put(tx, item.Id, item)
	return nil
}

func init() {
	lockstep.Register(lockstep.Machine{
		Name:    "cases",
		Version: "1",
		Tables:  []lockstep.AnyTable{items, lines},
		Apply:   apply,
		Query:   query,
		OnTimer: onTimer,
	})
}

func main() {}
