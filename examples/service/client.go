// SPDX-License-Identifier: Apache-2.0

// client ENDPOINTS [-] deposits 5 cents exactly once for ann, or for each line NAME [KEY] of standard input.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"

	pb "bank"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

// deposit reports whether the call has a response.
func deposit(bank pb.BankClient, name string, cents int64, key string) bool {
	ctx := context.Background()
	if key != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "idempotency-key", key)
	}

	account, err := call(ctx, bank.Deposit, &pb.DepositRequest{Name: name, Cents: cents})
	var failed *CallError
	if errors.As(err, &failed) {
		fmt.Printf("%s, status %d, key %s: %s\n", failed.Outcome, failed.Status.Code(), failed.Key, failed.Status.Message())
		return false
	}

	fmt.Println(name, "has", account.Cents, "cents")
	return true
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

	lines := bufio.NewScanner(os.Stdin)
	if len(os.Args) == 2 {
		lines = bufio.NewScanner(strings.NewReader("ann"))
	}

	exitCode := 0
	for lines.Scan() {
		name, key, _ := strings.Cut(lines.Text(), " ")
		if !deposit(bank, name, 5, key) {
			exitCode = 1
		}
	}
	os.Exit(exitCode)
}
