// SPDX-License-Identifier: Apache-2.0

package lockstep

import (
	"encoding/binary"
	"fmt"
	"reflect"
	"strings"
)

// Key is an encoded tuple, for an [Index]. Keys are ordered by their first part, then by the second, and so on. The
// encoding is that of lockstep/table.h, so it is the same in every language.
//
// string(key) also serves as a composite id of a row.
type Key string

// NoKey matches nothing. An index function returns it to leave a row out, and a lookup or a range that contains it finds
// no row. So one function can make the keys for both.
const NoKey Key = "\xff"

// NewKey returns the key with these parts, which may be strings, byte slices, integers, enums, booleans and other keys.
// Numbers are in numeric order, whatever their type. If a part is [NoKey], so is the result. NewKey panics on any
// other type.
func NewKey(parts ...any) Key {
	encoded := make([]byte, 0, 64)

	for _, part := range parts {
		switch value := reflect.ValueOf(part); {
		case value.Kind() == reflect.String && value.Type() == reflect.TypeFor[Key]():
			if Key(value.String()) == NoKey {
				return NoKey
			}
			encoded = append(encoded, value.String()...)
		case value.Kind() == reflect.String:
			encoded = appendText(encoded, value.String())
		case value.Kind() == reflect.Slice && value.Type().Elem().Kind() == reflect.Uint8:
			encoded = appendText(encoded, lend(value.Bytes()))
		case value.CanInt():
			encoded = appendNumber(encoded, value.Int() < 0, uint64(value.Int()))
		case value.CanUint():
			encoded = appendNumber(encoded, false, value.Uint())
		case value.Kind() == reflect.Bool && value.Bool():
			encoded = appendNumber(encoded, false, 1)
		case value.Kind() == reflect.Bool:
			encoded = appendNumber(encoded, false, 0)
		default:
			panic(fmt.Sprintf("lockstep: a %v cannot be part of a key", reflect.TypeOf(part)))
		}
	}
	return Key(encoded)
}

// Range returns the range of the composite ids that begin with the parts of the key.
//
//	for id, line := range lines.Scan(view, lockstep.NewKey(order.Id).Range()) {
func (k Key) Range() Range {
	if k == NoKey {
		return Range{From: string(k), To: string(k)} // an empty interval
	}
	return Range{Prefix: string(k)}
}

// Decode stores the parts of the key in variables, whose types are those that [NewKey] takes. A last variable of the
// type Key takes the rest. Decode panics if the parts do not match the variables, as reading an invalid row does.
//
//	lockstep.Key(id).Decode(&orderID, &lineNumber)
func (k Key) Decode(pointers ...any) {
	rest, matches := string(k), true
	for i := 0; matches && i < len(pointers); i++ {
		rest, matches = takePart(rest, reflect.ValueOf(pointers[i]).Elem())
	}

	if !matches || rest != "" {
		panic("lockstep: the parts of a key do not match the types that it is decoded into")
	}
}

// takePart sets the variable to the first part of the key, and returns the other parts.
func takePart(key string, variable reflect.Value) (rest string, matches bool) {
	var size int
	switch {
	case variable.Type() == reflect.TypeFor[Key]():
		variable.SetString(key)
		return "", true
	case variable.Kind() == reflect.String || variable.Kind() == reflect.Slice:
		size = takeText(key, variable)
	default:
		size = takeNumber(key, variable)
	}

	// A part of another type, or a number that does not fit the variable, has another encoding than the result.
	return key[size:], NewKey(variable.Interface()) == Key(key[:size])
}

var textUnescaper = strings.NewReplacer("\x01\x01", "\x00", "\x01\x02", "\x01")

// takeText and takeNumber return the size of the part that they have read, or 0 if the key is too short.
func takeText(key string, variable reflect.Value) int {
	end := strings.IndexByte(key, 0)
	if end < 1 {
		return 0
	}

	variable.Set(reflect.ValueOf(textUnescaper.Replace(key[1:end])).Convert(variable.Type()))
	return end + 1
}

func takeNumber(key string, variable reflect.Value) int {
	const size = 9
	if len(key) < size {
		return 0
	}

	switch bits := binary.BigEndian.Uint64([]byte(key[1:size])); {
	case variable.CanInt():
		variable.SetInt(int64(bits))
	case variable.CanUint():
		variable.SetUint(bits)
	case variable.Kind() == reflect.Bool:
		variable.SetBool(bits != 0)
	}
	return size
}

// appendText mirrors lockstep_key_encode_text().
func appendText(to []byte, text string) []byte {
	to = append(to, 's')
	for _, b := range []byte(text) {
		if b <= 1 {
			to = append(to, 1, b+1)
		} else {
			to = append(to, b)
		}
	}
	return append(to, 0)
}

// appendNumber mirrors lockstep_key_encode_number().
func appendNumber(to []byte, isNegative bool, bits uint64) []byte {
	sign := byte('n')
	if isNegative {
		sign = 'm'
	}
	return binary.BigEndian.AppendUint64(append(to, sign), bits)
}
