// SPDX-License-Identifier: Apache-2.0

// The bank of the core's tests/system/accounts/accounts.proto in Go.
package main

import (
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"accounts/pb"
	"lockstep"
)

const HAS_OWNER_INDEX = true // the tests edit this

var (
	byCents = lockstep.NewIndex("cents", func(account *pb.Account) lockstep.Key {
		return lockstep.NewKey(account.Cents)
	})
	byOwner = lockstep.NewIndex("owner", func(account *pb.Account) lockstep.Key {
		return lockstep.NewKey(account.Owner, account.Cents)
	}).Unique()
	accounts = newTable()
)

func newTable() *lockstep.Table[*pb.Account] {
	if HAS_OWNER_INDEX {
		return lockstep.NewTable("account", byCents, byOwner)
	}
	return lockstep.NewTable("account", byCents)
}

func deposit(tx *lockstep.Tx, request *pb.Account) (*pb.Account, error) {
	account, exists := accounts.Get(tx, request.Name)
	if !exists {
		return nil, status.Error(codes.NotFound, "there is no such account")
	}

	account.Cents += request.Cents
	accounts.Put(tx, account.Name, account)
	return account, nil
}

func put(tx *lockstep.Tx, request *pb.Accounts) (*pb.Accounts, error) {
	for _, account := range request.Accounts {
		accounts.Put(tx, account.Name, account)
	}
	return &pb.Accounts{}, nil
}

func list(view *lockstep.View, request *pb.ListRequest) (*pb.Accounts, error) {
	rows := accounts.Scan(view, lockstep.Range{})
	switch request.Order {
	case "cents":
		rows = byCents.Scan(view, lockstep.KeyRange{})
	case "owner":
		rows = byOwner.Scan(view, lockstep.KeyRange{})
	}

	response := &pb.Accounts{}
	for _, account := range rows {
		response.Accounts = append(response.Accounts, account)
	}
	return response, nil
}

func init() {
	lockstep.Register(lockstep.Machine{
		Name:    "accounts",
		Version: "1",
		Tables:  []lockstep.AnyTable{accounts},
		Methods: []lockstep.Method{
			lockstep.Command("/bank.v1.Bank/Deposit", deposit),
			lockstep.Command("/bank.v1.Bank/Put", put),
			lockstep.Query("/bank.v1.Bank/List", list),
		},
	})
}

func main() {}
