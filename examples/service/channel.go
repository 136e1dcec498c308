// SPDX-License-Identifier: Apache-2.0

// A gRPC channel that keeps working when a lockstep node fails. It suits any service.
package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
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
	// A cluster remembers your own idempotency key for at least a minute, so stop well before that.
	retryWindow    = 30 * time.Second
	attemptTimeout = 10 * time.Second
	retryPause     = 100 * time.Millisecond
	backoffMax     = time.Second
)

const keepTheKey = " (only this call was not applied; keep the idempotency key for a retry)"

var datedKey = regexp.MustCompile(`^lockstep-\d{13}-`)

var clusterIDFormat = regexp.MustCompile(`^[0-9a-fA-F]{16}$`)

// clockOffsetMs is the cluster's time minus this host's.
var clockOffsetMs atomic.Int64

// CallOutcome says what became of a command whose call has no response.
type CallOutcome string

const (
	// Refused means that your handler has rejected the call. The status is the handler's.
	Refused CallOutcome = "Refused"
	// NotApplied means that this call was not applied, and never will be. An earlier call with your own key may have been.
	NotApplied CallOutcome = "NotApplied"
	// OutcomeUnknown means that the command may have been applied. Retry it only with the same key, while the
	// status is transient.
	OutcomeUnknown CallOutcome = "OutcomeUnknown"
	// ReplyGone means that the command was applied, but the cluster no longer has the response.
	ReplyGone CallOutcome = "ReplyGone"
)

// CallError is the type of every error of call. It works with status.Code and status.Convert.
type CallError struct {
	Outcome CallOutcome
	Key     string
	Status  *status.Status
}

func (e *CallError) Error() string              { return e.Status.Err().Error() }
func (e *CallError) GRPCStatus() *status.Status { return e.Status }

// requireCluster returns options that name the cluster in every call, so that the nodes of any other cluster reject it.
func requireCluster(id string) []grpc.DialOption {
	unary := func(ctx context.Context, method string, request, response any, channel *grpc.ClientConn,
		invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
		ctx = metadata.AppendToOutgoingContext(ctx, "lockstep-cluster-id", id)
		return invoke(ctx, method, request, response, channel, options...)
	}
	stream := func(ctx context.Context, shape *grpc.StreamDesc, channel *grpc.ClientConn, method string,
		open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
		ctx = metadata.AppendToOutgoingContext(ctx, "lockstep-cluster-id", id)
		return open(ctx, shape, channel, method, options...)
	}
	return []grpc.DialOption{grpc.WithChainUnaryInterceptor(unary), grpc.WithChainStreamInterceptor(stream)}
}

// connect returns a channel for your stubs. endpoints is "NAME:PORT" for a name with the addresses of all nodes, or
// "HOST:PORT,HOST:PORT,...". The options must include the transport credentials. If LOCKSTEP_CLUSTER_ID is set, only
// that cluster serves the channel.
func connect(endpoints string, options ...grpc.DialOption) (*grpc.ClientConn, error) {
	// A host that loses power closes no connection. Only pings reveal that it is gone. Go pings at most every 10 s.
	pings := keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 2 * time.Second}

	// By default, gRPC waits up to two minutes before it dials a node again.
	redial := grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: attemptTimeout}
	redial.Backoff.MaxDelay = 2 * time.Second

	options = append(options,
		grpc.WithDefaultServiceConfig(serviceConfig), grpc.WithKeepaliveParams(pings), grpc.WithConnectParams(redial))

	if id := os.Getenv("LOCKSTEP_CLUSTER_ID"); clusterIDFormat.MatchString(id) {
		options = append(options, requireCluster(id)...)
	} else if id != "" {
		return nil, errors.New("LOCKSTEP_CLUSTER_ID must have 16 hexadecimal digits")
	}

	listed := strings.Fields(strings.NewReplacer(",", " ", "\ufeff", " ").Replace(endpoints))
	if len(listed) <= 1 {
		return grpc.Dial("dns:///"+strings.Join(listed, ""), options...)
	}

	var addresses []resolver.Address
	for _, endpoint := range listed {
		addresses = append(addresses, resolver.Address{Addr: endpoint, ServerName: endpoint})
	}

	nodes := manual.NewBuilderWithScheme("lockstep")
	nodes.InitialState(resolver.State{Addresses: addresses})
	return grpc.Dial("lockstep:///nodes", append(options, grpc.WithResolvers(nodes))...)
}

// isTransient reports whether another attempt may succeed.
func isTransient(err error, trailer metadata.MD) bool {
	switch status.Code(err) {
	case codes.Aborted: // with a code, it is the final answer of an entity
		return firstValue(trailer, "lockstep-code") == ""
	case codes.Unavailable, codes.DeadlineExceeded:
		return true
	}
	return firstValue(trailer, "lockstep-retry-after-ms") != ""
}

func firstValue(entries metadata.MD, name string) string {
	if values := entries.Get(name); len(values) > 0 {
		return values[0]
	}
	return ""
}

// trailerNumber returns 0 if there is no such trailer.
func trailerNumber(trailer metadata.MD, name string) int64 {
	number, _ := strconv.ParseInt(firstValue(trailer, name), 10, 64)
	return number
}

func randomBytes(count int) []byte {
	bytes := make([]byte, count)
	if _, err := rand.Read(bytes); err != nil {
		panic(err)
	}
	return bytes
}

// generateKey returns an idempotency key. Its date lets the cluster reject a copy that is too old to be recognized.
func generateKey() string {
	return fmt.Sprintf("lockstep-%013d-%x", time.Now().UnixMilli()+clockOffsetMs.Load(), randomBytes(16))
}

// pauseForRetry reports whether there is still time for an attempt after the pause.
func pauseForRetry(ctx context.Context, began time.Time, pause time.Duration) bool {
	if time.Since(began)+pause > retryWindow {
		return false
	}

	select {
	case <-ctx.Done():
	case <-time.After(pause):
	}
	return ctx.Err() == nil && time.Since(began) <= retryWindow
}

// call calls a unary method of a stub, and retries until a node answers. All attempts have the same idempotency key, so
// the cluster applies a command only once. To use your own key, put "idempotency-key" into the metadata of ctx.
func call[Request, Response any](
	ctx context.Context,
	method func(context.Context, Request, ...grpc.CallOption) (Response, error),
	request Request,
	options ...grpc.CallOption,
) (Response, error) {
	given, _ := metadata.FromOutgoingContext(ctx)
	key := firstValue(given, "idempotency-key")
	isGenerated := key == ""
	if isGenerated {
		key = generateKey()
	}

	// Round(0) selects the wall clock, which keeps running while this host is suspended.
	began := time.Now().Round(0)
	var delay time.Duration

	// A dated key from the caller continues an earlier call, which may have been applied.
	isResumed := !isGenerated && datedKey.MatchString(key)
	mayBeApplied := isResumed

	for {
		var trailer metadata.MD
		attempt, cancel := context.WithTimeout(ctx, attemptTimeout)
		if isGenerated {
			attempt = metadata.AppendToOutgoingContext(attempt, "idempotency-key", key)
		}
		response, err := method(attempt, request, append(options, grpc.Trailer(&trailer))...)
		cancel()

		// A node sends its time if the date of a key is wrong.
		if now := trailerNumber(trailer, "lockstep-time"); now != 0 {
			clockOffsetMs.Store(now - time.Now().UnixMilli())
		}
		if err == nil {
			return response, nil
		}

		last := status.Convert(err)
		outcome := firstValue(trailer, "lockstep-outcome")
		retryAfter := time.Duration(trailerNumber(trailer, "lockstep-retry-after-ms")) * time.Millisecond
		mayRetry := isTransient(err, trailer)

		// A fenced shard of entities rejects an attempt without looking at its key.
		if outcome == "refused" && mayRetry && firstValue(trailer, "lockstep-error-bin") != "" {
			outcome = "not-appended"
		}

		// These answers hold for every attempt, because the cluster stores them with the key.
		switch {
		case outcome == "refused":
			return response, &CallError{Refused, key, last}
		case outcome == "skipped":
			return response, &CallError{NotApplied, key, last}
		case outcome == "" && last.Code() == codes.AlreadyExists:
			return response, &CallError{ReplyGone, key, last}
		}

		// The key is too old because this host's clock is slow. If the cluster still has all keys that it has applied
		// since this call began, no copy was applied, and a new key is safe.
		ageMs := time.Since(began).Milliseconds()
		if isGenerated && !mayBeApplied && ageMs >= 0 && ageMs < trailerNumber(trailer, "lockstep-key-window-ms")/2 {
			key = generateKey()
			outcome = "not-appended"
			mayRetry = true
		}

		// A rejection describes one attempt, and says nothing about earlier ones.
		if outcome != "not-appended" {
			mayBeApplied = true
		}

		// Under overload, wait longer each time, and spread the retries of different calls.
		pause := retryPause
		if retryAfter > 0 {
			if delay *= 2; delay > backoffMax {
				delay = backoffMax
			}
			if delay < retryAfter {
				delay = retryAfter
			}
			pause = delay + delay*time.Duration(randomBytes(1)[0])/512
		}

		if mayRetry && pauseForRetry(ctx, began, pause) {
			continue
		}
		if !mayBeApplied {
			if !isGenerated {
				last = status.New(last.Code(), last.Message()+keepTheKey)
			}
			return response, &CallError{NotApplied, key, last}
		}

		// The status of a rejection would suggest that nothing was applied. A resumed call keeps a permanent status, so
		// that its caller knows when to stop.
		code := last.Code()
		isRejection := outcome == "not-appended" || retryAfter > 0
		if isRejection && (!isResumed || mayRetry) {
			code = codes.Unavailable
		}
		unknown := status.Newf(code, "%s (the outcome is unknown; the idempotency key is %s)", last.Message(), key)
		return response, &CallError{OutcomeUnknown, key, unknown}
	}
}
