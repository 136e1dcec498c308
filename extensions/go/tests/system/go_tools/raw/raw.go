// SPDX-License-Identifier: Apache-2.0

// A state machine with what the template lacks, for driver_test.go.
package main

import (
	"errors"
	"os"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"lockstep"

	"example.com/my_shop/pb"
	"example.com/my_shop/raw/texts"
)

func init() {
	lockstep.Register(lockstep.Machine{
		Name:    "raw",
		Version: "1",
		Methods: []lockstep.Method{
			lockstep.Command("/my_shop.v1.MyShop/Withdraw", withdraw),
			lockstep.Stream("/my_shop.v1.MyShop/Follow", follow),
		},
		Apply:     apply,
		Query:     func(_ *lockstep.View, query []byte) ([]byte, error) { return query, nil },
		OnTimer:   func(*lockstep.Tx, string, []byte) error { panic("a wrong timer") },
		OnAnswer:  func(*lockstep.Tx, lockstep.Job, []byte) error { return errors.New("a wrong answer") },
		Invariant: invariant,
	})
}

func main() {}

func apply(tx *lockstep.Tx, command []byte) ([]byte, error) {
	switch string(command) {
	case "break":
		tx.Put("broken", nil)
	case "exit":
		os.Exit(3) //lockstep:allow this is the crash
	case "panic":
		panic("on purpose")
	case "reject":
		return nil, lockstep.WithCode(errors.New("no"), 500)
	case "job":
		tx.AddJob("mail", nil)
	case "timer":
		tx.SetTimer("soon", tx.Now().Add(time.Second), nil)
	default:
		tx.Emit(string(command), command)
	}
	return []byte(tx.Client()), nil
}

func invariant(view *lockstep.View) error {
	if view.Has("broken") {
		return errors.New("on purpose")
	}
	return nil
}

func withdraw(tx *lockstep.Tx, request *pb.WithdrawRequest) (*pb.AccountBalance, error) {
	if request.Cents != 0 {
		detailed, _ := status.New(codes.Aborted, tx.Client()).WithDetails(request)
		return nil, detailed.Err()
	}
	return nil, lockstep.WithCode(status.Error(codes.Aborted, texts.Refusal), 77)
}

func follow(step *lockstep.Step[*pb.AccountBalance], _ *pb.AccountRequest) error {
	step.Send(&pb.AccountBalance{})
	step.Send(&pb.AccountBalance{Cents: 1})
	step.Wait(nil, "account/")
	return nil
}
