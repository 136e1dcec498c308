// SPDX-License-Identifier: Apache-2.0
// A client of examples/tickets/tickets.c that has only generated stubs and one address. It buys each seat that standard input names.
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

// pause ends the program, unless another attempt may succeed.
func pause(err error) {
	if code := status.Code(err); code != codes.Unavailable && code != codes.DeadlineExceeded {
		log.Fatal(err)
	}
	time.Sleep(100 * time.Millisecond)
}

// call repeats a call until it is answered. For a job that has ended already, the response is nil.
func call[In, Out any](method func(context.Context, In, ...grpc.CallOption) (Out, error), request In, pairs ...string) Out {
	for {
		ctx, cancel := context.WithTimeout(metadata.AppendToOutgoingContext(context.Background(), pairs...), 10*time.Second)
		response, err := method(ctx, request)
		cancel()
		if _, isFinish := any(request).(*pb.FinishRequest); err == nil || (isFinish && status.Code(err) == codes.NotFound) {
			return response
		}
		pause(err)
	}
}

func main() {
	connection, err := grpc.Dial(os.Args[1], grpc.WithInsecure())
	if err != nil {
		log.Fatal(err)
	}
	entities, jobs := pb.NewEntitiesClient(connection), pb.NewJobsClient(connection)
	watching, unsold := make(chan bool), sync.WaitGroup{}
	go func() { // Watch all tickets. After a failure, go on from the last bookmark.
		for request := (&pb.WatchEntitiesRequest{Address: "ticket"}); ; {
			stream, err := entities.Watch(context.Background(), request)
			for change := new(pb.WatchEntitiesResponse); err == nil; {
				if err = stream.RecvMsg(change); err == nil {
					if request.Bookmark == "" {
						close(watching)
					}
					if request.Bookmark = change.Bookmark; change.Entity != nil {
						fmt.Println("changed", change.Entity.Address, change.Entity.Phase)
					}
					if change.Entity.GetPhase() == "sold" {
						unsold.Done()
					}
				}
			}
			pause(err)
		}
	}()
	go func() { // Work off the payments. A job can come twice, so a real worker gives job.Id to the payment service.
		for {
			for _, job := range call(jobs.Take, &pb.TakeRequest{Queue: "payments", Count: 16, LeaseMs: 2000}).Jobs {
				fmt.Println("charged", job.Origin, job.Id)
				call(jobs.Finish, &pb.FinishRequest{Id: job.Id, Message: "charged", Fields: `{"payment":1}`})
			}
		}
	}()
	ask := func(address, message, fields string) string { // The key makes all attempts one command.
		return call(entities.Ask, &pb.AskRequest{Address: address, Message: message, Fields: fields}, "idempotency-key", address+"/"+message).Answer
	}
	<-watching
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		unsold.Add(2) // for the buyer and for the watch
		go func(seat string) {
			ask("ticket/"+seat, "stock", `{"cents":1999,"hold_seconds":600}`)
			ask("cart/"+seat, "reserve", `{"seat":"`+seat+`"}`)
			fmt.Println("bought", seat, ask("cart/"+seat, "pay", `{"card":"4242"}`)) // the reply is deferred until the worker has finished
			unsold.Done()
		}(lines.Text())
	}
	unsold.Wait()
	for request, more := (&pb.ListRequest{Type: "ticket", By: "key"}), true; more; more = request.Page != "" {
		page := call(entities.List, request)
		for _, ticket := range page.Entities {
			fmt.Println("listed", ticket.Address, ticket.Phase)
		}
		request.Page = page.Next
	}
}
