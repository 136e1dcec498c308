// SPDX-License-Identifier: Apache-2.0
// `go test` builds the real plugin, and runs it without a cluster.
package main

import (
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"lockstep/locksteptest"

	"example.com/bank/pb"
)

var call = locksteptest.Call[*pb.AccountBalance]

func TestAnOverdraftIsRejected(t *testing.T) {
	machine := locksteptest.Start(t, ".")
	call(machine, "Deposit", &pb.DepositRequest{Name: "ann", Cents: 500})

	_, err := call(machine, "Withdraw", &pb.WithdrawRequest{Name: "ann", Cents: 501})
	if status.Code(err) != codes.FailedPrecondition {
		t.Errorf("got %v, want FailedPrecondition", err)
	}
}

func TestADeclinedPayoutIsRefunded(t *testing.T) {
	machine := locksteptest.Start(t, ".")
	call(machine, "Deposit", &pb.DepositRequest{Name: "ann", Cents: 500})

	account, err := call(machine, "Withdraw", &pb.WithdrawRequest{Name: "ann", Cents: 200})
	if err != nil || account.Cents != 300 {
		t.Fatalf("got %v and %v, want 300 cents", account, err)
	}

	machine.Advance(10 * time.Second)
	machine.Answer("payouts", []byte("declined"))

	account, err = call(machine, "Balance", &pb.AccountRequest{Name: "ann"})
	if err != nil || account.Cents != 500 {
		t.Errorf("got %v and %v, want 500 cents", account, err)
	}
}
