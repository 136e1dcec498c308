// SPDX-License-Identifier: Apache-2.0

package lockstep

import (
	"encoding/binary"
	"fmt"
	"reflect"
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
