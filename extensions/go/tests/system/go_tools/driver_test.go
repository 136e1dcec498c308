// SPDX-License-Identifier: Apache-2.0

// Tests of the package locksteptest. They run in the template's module, with the state machine in raw/.
package main

import (
	"errors"
	"fmt"
	"reflect"
	"runtime"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"lockstep/locksteptest"

	"example.com/my_shop/pb"
)

func expect(t *testing.T, got, want any) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestAJobAppearsWhenItsTimerIsDueAndReturnsAfterAFailure(t *testing.T) {
	t.Parallel()
	m := locksteptest.Start(t, ".")
	withdrawal := &pb.WithdrawRequest{Name: "ann", Cents: 200} // not UTF-8 when encoded
	call(m, "MyShop/Deposit", &pb.DepositRequest{Name: "ann", Cents: 500})
	call(m, "/my_shop.v1.MyShop/Withdraw", withdrawal)

	m.Advance(10*time.Second - time.Millisecond)
	expect(t, len(m.Jobs("payouts")), 0)
	m.Advance(time.Millisecond)
	expect(t, m.Now(), time.Date(2025, 1, 1, 0, 0, 10, 0, time.UTC))

	encoded, _ := proto.Marshal(withdrawal)
	job := m.Jobs("payouts")[0]
	expect(t, job.Request, encoded)
	expect(t, m.Fail("payouts", "no\nconnection"), job)

	m.Advance(time.Hour)
	expect(t, m.Answer("payouts", nil), job)
	expect(t, len(m.Jobs("payouts")), 0)
}

func TestBytesClientsEventsCodesAndStreamsArrive(t *testing.T) {
	t.Parallel()
	m := locksteptest.Start(t, "raw")

	reply, _ := m.As("billing").Propose([]byte("\xff\x00"))
	expect(t, reply, []byte("billing"))
	expect(t, m.Events(), []locksteptest.Event{{Name: "\xff\x00", Data: []byte("\xff\x00")}})
	expect(t, len(m.Events()), 0)

	reply, _ = m.Query([]byte("\xfe"))
	expect(t, reply, []byte("\xfe"))

	var rejection *locksteptest.Error
	_, err := call(m, "Withdraw", &pb.WithdrawRequest{})
	errors.As(err, &rejection)
	expect(t, rejection, &locksteptest.Error{Code: codes.Aborted, OwnCode: 77, Message: "not today"})

	_, err = call(m.As("gw/ada"), "Withdraw", &pb.WithdrawRequest{Cents: 200})
	expect(t, status.Convert(err).Message(), "gw/ada")
	expect(t, fmt.Sprint(status.Convert(err).Details()[0].(*pb.WithdrawRequest).Cents), "200")

	_, err = m.Propose([]byte("reject"))
	expect(t, err, &locksteptest.Error{Code: codes.Unknown, OwnCode: 500, Message: "no"})

	responses, continues, err := locksteptest.Stream[*pb.AccountBalance](m, "Follow", &pb.AccountRequest{})
	expect(t, fmt.Sprint(len(responses), continues, err), "2 true <nil>")
}

// A recorder is a test that is meant to fail.
type recorder struct {
	testing.TB
	failure string
}

func (r *recorder) Fatal(values ...any) { r.Fatalf("%s", fmt.Sprint(values...)) }

func (r *recorder) Fatalf(format string, values ...any) {
	r.failure = fmt.Sprintf(format, values...)
	runtime.Goexit()
}

func TestMistakesEndTheTest(t *testing.T) {
	type machine = *locksteptest.Machine
	for want, mistake := range map[string]func(machine){
		"not my_shop.v1.AccountRequest": func(m machine) { call(m, "Deposit", &pb.AccountRequest{}) },
		"has a method posit":            func(m machine) { call(m, "posit", &pb.DepositRequest{}) },
		"panic: on purpose":             func(m machine) { m.Propose([]byte("panic")) },
		"no job waits":                  func(m machine) { m.Answer("mail", nil) },
		"cannot move":                   func(m machine) { m.Advance(-1) },
		"the invariant is broken":       func(m machine) { m.Propose([]byte("break")) },
		"exit":                          func(m machine) { m.Propose([]byte("exit")) },
		"a wrong answer":                func(m machine) { m.Propose([]byte("job")); m.Answer("mail", nil) },
		"a wrong timer":                 func(m machine) { m.Propose([]byte("timer")); m.Advance(time.Hour) },
	} {
		r, done := &recorder{TB: t}, make(chan bool)
		go func() {
			defer close(done)
			mistake(locksteptest.Start(r, "raw"))
		}()

		if <-done; !strings.Contains(r.failure, want) {
			t.Errorf("got %q, want %q", r.failure, want)
		}
	}
}
