// SPDX-License-Identifier: Apache-2.0

// client ENDPOINTS [-] deposits 5 cents exactly once for ann, or for each name on standard input.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"

	pb "bank"
	"google.golang.org/grpc"
)

func deposit(bank pb.BankClient, name string, cents int64) {
	account, err := call(context.Background(), bank.Deposit, &pb.DepositRequest{Name: name, Cents: cents})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(name, "has", account.Cents, "cents")
}

func main() {
	if len(os.Args) < 2 {
		log.Fatal("usage: client ENDPOINTS [-]")
	}

	channel, err := connect(os.Args[1], grpc.WithInsecure())
	if err != nil {
		log.Fatal(err)
	}
	bank := pb.NewBankClient(channel)

	if len(os.Args) == 2 {
		deposit(bank, "ann", 5)
		return
	}

	for names := bufio.NewScanner(os.Stdin); names.Scan(); {
		deposit(bank, names.Text(), 5)
	}
}
