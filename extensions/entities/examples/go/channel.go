// SPDX-License-Identifier: Apache-2.0

// A gRPC channel that keeps working when a lockstep node fails. It suits any service.
package main

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	_ "google.golang.org/grpc/health" // without this import, gRPC ignores healthCheckConfig
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
	"google.golang.org/grpc/status"
)

// Connect to all nodes, and use only those that report that they can serve.
const serviceConfig = `{
	"loadBalancingConfig": [{"round_robin": {}}],
	"healthCheckConfig": {"serviceName": "lockstep.v1.Lockstep"},
	"methodConfig": [{"name": [{}], "waitForReady": true}]
}`

const (
	// Even a very busy cluster remembers an idempotency key for a minute, so stop well before that.
	retryWindow    = 30 * time.Second
	attemptTimeout = 10 * time.Second
	retryPause     = 100 * time.Millisecond
)

// connect returns a channel for your stubs. endpoints is "NAME:PORT" for a name with the addresses of all nodes, or
// "HOST:PORT,HOST:PORT,...". The options must include the transport credentials.
func connect(endpoints string, options ...grpc.DialOption) (*grpc.ClientConn, error) {
	// A host that loses power closes no connection. Only pings reveal that it is gone. Go pings at most every 10 s.
	pings := keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 2 * time.Second}

	// By default, gRPC waits up to two minutes before it dials a node again.
	redial := grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: attemptTimeout}
	redial.Backoff.MaxDelay = 2 * time.Second

	options = append(options,
		grpc.WithDefaultServiceConfig(serviceConfig), grpc.WithKeepaliveParams(pings), grpc.WithConnectParams(redial))
	if !strings.Contains(endpoints, ",") {
		return grpc.Dial("dns:///"+endpoints, options...)
	}

	var addresses []resolver.Address
	for _, endpoint := range strings.Split(endpoints, ",") {
		addresses = append(addresses, resolver.Address{Addr: endpoint, ServerName: endpoint})
	}

	nodes := manual.NewBuilderWithScheme("lockstep")
	nodes.InitialState(resolver.State{Addresses: addresses})
	return grpc.Dial("lockstep:///nodes", append(options, grpc.WithResolvers(nodes))...)
}

// isTransient reports whether another attempt may succeed. An error that the state machine has returned is final,
// whatever its status.
func isTransient(err error, trailer metadata.MD) bool {
	if outcome := trailer.Get("lockstep-outcome"); len(outcome) > 0 && outcome[0] == "refused" {
		return false
	}

	code := status.Code(err)
	return code == codes.Unavailable || code == codes.DeadlineExceeded
}

// withIdempotencyKey adds a random key, unless ctx already has one.
func withIdempotencyKey(ctx context.Context) context.Context {
	if given, _ := metadata.FromOutgoingContext(ctx); len(given.Get("idempotency-key")) > 0 {
		return ctx
	}

	key := make([]byte, 16)
	if _, err := rand.Read(key); err != nil {
		panic(err)
	}
	return metadata.AppendToOutgoingContext(ctx, "idempotency-key", hex.EncodeToString(key))
}

// call calls a unary method of a stub, and retries until a node answers. All attempts have the same idempotency key, so
// the cluster applies a command only once.
func call[Request, Response any](
	ctx context.Context,
	method func(context.Context, Request, ...grpc.CallOption) (Response, error),
	request Request,
	options ...grpc.CallOption,
) (Response, error) {
	ctx = withIdempotencyKey(ctx)

	// Round(0) selects the wall clock, which keeps running while this host is suspended.
	deadline := time.Now().Round(0).Add(retryWindow)
	for {
		var trailer metadata.MD
		attempt, cancel := context.WithTimeout(ctx, attemptTimeout)
		response, err := method(attempt, request, append(options, grpc.Trailer(&trailer))...)
		cancel()

		if !isTransient(err, trailer) || ctx.Err() != nil || time.Now().After(deadline) {
			return response, err
		}
		time.Sleep(retryPause)
	}
}
