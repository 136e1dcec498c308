// SPDX-License-Identifier: Apache-2.0
// A replicated gRPC service with accounts. Run `go doc -all lockstep` for the API.
package main

import (
	"fmt"
	"regexp"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"lockstep"

	"example.com/bank/pb"
)

//go:generate lockstep machine build bank.go bank.proto

const payoutDelay = 10 * time.Second

// Deposits stop far below the range of int64, which leaves room for refunds.
const depositLimitCents = 1_000_000_000_000

var accounts = lockstep.NewTable[*pb.AccountBalance]("account")

var validName = regexp.MustCompile(`^[a-z0-9]{1,32}$`)

func init() {
	lockstep.Register(lockstep.Machine{
		Name:    "bank",
		Version: "1",
		Tables:  []lockstep.AnyTable{accounts},
		Methods: []lockstep.Method{
			lockstep.Command("/bank.v1.Bank/Deposit", deposit),
			lockstep.Command("/bank.v1.Bank/Withdraw", withdraw),
			lockstep.Query("/bank.v1.Bank/Balance", balance),
		},
		OnTimer:  startPayout,
		OnAnswer: finishPayout,
		Convert:  convert,
	})
}

// A plugin never runs main.
func main() {}

// A command is a transaction. If you return an error, lockstep rolls back all of its effects.
func deposit(tx *lockstep.Tx, request *pb.DepositRequest) (*pb.AccountBalance, error) {
	if !validName.MatchString(request.Name) {
		return nil, status.Error(codes.InvalidArgument, "name must have 1 to 32 of a-z and 0-9")
	}
	if request.Cents < 1 {
		return nil, status.Error(codes.InvalidArgument, "cents must be 1 or more")
	}

	account, _ := accounts.Get(tx, request.Name) // a missing row is empty
	account.Name = request.Name
	if request.Cents > depositLimitCents-account.Cents {
		return nil, status.Error(codes.OutOfRange, "the balance would be too large")
	}

	account.Cents += request.Cents
	accounts.Put(tx, account.Name, account)
	return account, nil
}

func withdraw(tx *lockstep.Tx, request *pb.WithdrawRequest) (*pb.AccountBalance, error) {
	if request.Cents < 1 {
		return nil, status.Error(codes.InvalidArgument, "cents must be 1 or more")
	}
	account, exists := accounts.Get(tx, request.Name)
	if !exists || account.Cents < request.Cents {
		return nil, status.Error(codes.FailedPrecondition, "insufficient funds")
	}

	account.Cents -= request.Cents
	accounts.Put(tx, account.Name, account)

	// tx.NewID and tx.Now are the same on every replica, unlike a UUID and time.Now.
	timer := fmt.Sprintf("payout/%d", tx.NewID())
	tx.SetTimer(timer, tx.Now().Add(payoutDelay), lockstep.Marshal(request))
	return account, nil
}

// A query is read-only, and does not go through the log.
func balance(view *lockstep.View, request *pb.AccountRequest) (*pb.AccountBalance, error) {
	account, exists := accounts.Get(view, request.Name)
	if !exists {
		return nil, status.Error(codes.NotFound, "there is no such account")
	}
	return account, nil
}

// A handler cannot call other systems. It adds a job, and a worker makes the call.
func startPayout(tx *lockstep.Tx, timer string, withdrawal []byte) error {
	tx.AddJob("payouts", withdrawal)
	return nil
}

// If the worker could not pay, the money returns to the account.
func finishPayout(tx *lockstep.Tx, job lockstep.Job, answer []byte) error {
	if string(answer) != "declined" {
		return nil
	}

	var withdrawal pb.WithdrawRequest
	if err := proto.Unmarshal(job.Request, &withdrawal); err != nil {
		return err
	}

	account, _ := accounts.Get(tx, withdrawal.Name)
	account.Cents += withdrawal.Cents
	accounts.Put(tx, withdrawal.Name, account)
	return nil
}

// Called once when an upgrade changes the version. Migrate your rows here.
func convert(tx *lockstep.Tx, fromVersion string) error {
	if fromVersion != "1" {
		return fmt.Errorf("the version %s is unknown", fromVersion)
	}
	return nil // nothing to migrate yet
}
