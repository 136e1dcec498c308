// SPDX-License-Identifier: Apache-2.0

// This client of examples/tickets buys each seat named on standard input. It needs only the generated gRPC stubs and
// channel.go. Any node forwards each call to the right shard and leader.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	pb "lockstep/v1"
)

// ask sends a message to an entity, and returns the answer as JSON.
func ask(entities pb.EntitiesClient, address, message, fields string) string {
	// All attempts share an idempotency key, so the message is applied once. This key is unique only because the
	// program never sends the same message to an entity twice.
	ctx := metadata.AppendToOutgoingContext(context.Background(), "idempotency-key", address+"/"+message)

	response, err := call(ctx, entities.Ask, &pb.AskRequest{Address: address, Message: message, Fields: fields})
	if err != nil {
		log.Fatal(err)
	}
	return response.Answer
}

func buy(entities pb.EntitiesClient, seat string) {
	ask(entities, "ticket/"+seat, "stock", `{"cents":1999,"hold_seconds":600}`)
	ask(entities, "cart/"+seat, "reserve", `{"seat":"`+seat+`"}`)

	// The cart defers this reply until the worker has charged the card.
	receipt := ask(entities, "cart/"+seat, "pay", `{"card":"4242"}`)
	fmt.Println("bought", seat, receipt)
}

// watchTickets prints every change of a ticket. It closes started once the watch is established.
func watchTickets(entities pb.EntitiesClient, started chan<- struct{}, onSold func()) {
	bookmark := ""

	readStream := func() error {
		request := &pb.WatchEntitiesRequest{Address: "ticket", Bookmark: bookmark}
		stream, err := entities.Watch(context.Background(), request)
		if err != nil {
			return err
		}

		for {
			change, err := stream.Recv()
			if err != nil {
				return err
			}

			if bookmark == "" {
				close(started)
			}
			bookmark = change.Bookmark

			// A response without an entity only advances the bookmark.
			if change.Entity == nil {
				continue
			}
			fmt.Println("changed", change.Entity.Address, change.Entity.Phase)
			if change.Entity.Phase == "sold" {
				onSold()
			}
		}
	}

	// Each new stream resumes from the last bookmark, so no change is lost or repeated.
	for {
		if err := readStream(); !isTransient(err, nil) {
			log.Fatal(err)
		}
		time.Sleep(retryPause)
	}
}

// processPayments is the worker for the queue "payments".
func processPayments(jobs pb.JobsClient) {
	ctx := context.Background()

	for {
		taken, err := call(ctx, jobs.Take, &pb.TakeRequest{Queue: "payments", Count: 16, LeaseMs: 2000})
		if isTransient(err, nil) {
			continue // a worker outlasts any outage
		}
		if err != nil {
			log.Fatal(err)
		}

		for _, job := range taken.Jobs {
			// A job can be delivered twice, so a real worker gives job.Id to the payment service as an idempotency key.
			fmt.Println("charged", job.Origin, job.Id)

			// NotFound means that the job is already finished, for example by an attempt whose response was lost.
			// After an outage, the lease expires and the job is delivered again.
			answer := &pb.FinishRequest{Id: job.Id, Message: "charged", Fields: `{"payment":1}`}
			_, err := call(ctx, jobs.Finish, answer)
			if err != nil && status.Code(err) != codes.NotFound && !isTransient(err, nil) {
				log.Fatal(err)
			}
		}
	}
}

func listTickets(entities pb.EntitiesClient) {
	request := &pb.ListRequest{Type: "ticket", By: "key"}

	for {
		page, err := call(context.Background(), entities.List, request)
		if err != nil {
			log.Fatal(err)
		}
		for _, ticket := range page.Entities {
			fmt.Println("listed", ticket.Address, ticket.Phase)
		}

		// Any page may be empty, so only a missing page token marks the end.
		if page.Next == "" {
			return
		}
		request.Page = page.Next
	}
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: buy ENDPOINTS < SEATS")
	}

	connection, err := connect(os.Args[1], grpc.WithInsecure())
	if err != nil {
		log.Fatal(err)
	}
	entities := pb.NewEntitiesClient(connection)
	go processPayments(pb.NewJobsClient(connection))

	// A watch shows only later changes, so it must be established before the first purchase.
	var pending sync.WaitGroup
	started := make(chan struct{})
	go watchTickets(entities, started, pending.Done)
	<-started

	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		seat := lines.Text()
		pending.Add(2) // one for the receipt, and one for the sale to appear in the watch
		go func() {
			defer pending.Done()
			buy(entities, seat)
		}()
	}

	pending.Wait()
	listTickets(entities)
}
