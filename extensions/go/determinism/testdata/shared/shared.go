// SPDX-License-Identifier: Apache-2.0

// Package shared has code for both the state machine and its clients.
package shared

import "time"

func IsExpired(deadline time.Time) bool { return now[int]().After(deadline) }

func now[T any]() time.Time { return time.Now() } // want time.Now

type Stamp struct{}

// Only an interface leads to this method.
func (*Stamp) String() string { return time.Now().String() } // want time.Now

type Client struct{}

func (Client) Retry() { time.Sleep(time.Second) }

func NewKey() string { return time.Now().String() }
