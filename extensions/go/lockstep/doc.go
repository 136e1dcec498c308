// SPDX-License-Identifier: Apache-2.0

// Package lockstep is for writing a managed state machine in Go. You write the handlers of a gRPC service, and lockstep
// replicates their state, takes snapshots of it, and hands it to your next version.
//
// A state machine is a main package that calls [Register]. "lockstep machine build" compiles it into a plugin.
//
//	var accounts = lockstep.NewTable[*pb.Account]("account")
//
//	func withdraw(tx *lockstep.Tx, request *pb.WithdrawRequest) (*pb.Account, error) {
//		account, _ := accounts.Get(tx, request.Name)
//		if account.Cents < request.Cents {
//			return nil, status.Error(codes.FailedPrecondition, "insufficient funds")
//		}
//
//		account.Cents -= request.Cents
//		accounts.Put(tx, request.Name, account)
//		return account, nil
//	}
//
//	func init() {
//		lockstep.Register(lockstep.Machine{
//			Name:    "bank",
//			Version: "1",
//			Tables:  []lockstep.AnyTable{accounts},
//			Methods: []lockstep.Method{lockstep.Command("/bank.v1.Bank/Withdraw", withdraw)},
//		})
//	}
//
//	func main() {} // never runs
//
// # Calls
//
// A call is one run of a handler, or of a function of [Machine]. Calls run one at a time. Each is a transaction: its
// writes, events, timers and jobs take effect together if it returns nil, and are rolled back if it returns an error or
// panics.
//
// The methods of [View], [Tx] and [Table] return no errors. If an operation exceeds a limit or breaks a unique index,
// lockstep rejects the whole call, whatever the call returns. They copy their arguments, and you may keep and change
// their results.
//
// # Errors
//
// An error from google.golang.org/grpc/status, also a wrapped one, gives the client its code and message, but not its
// details. Any other error is UNKNOWN in a method, and has the code 1 elsewhere. See also [WithCode]. Replicas compare
// the text of an error like any other reply.
//
// After a panic, the client gets a fixed sentence. The node's log and "lockstep machine calls" show the panic's value
// and source lines.
//
// # Determinism
//
// Every replica runs every command, and all must reach the same result. A call must therefore depend only on its
// arguments and the state. Use [View.Now] instead of time.Now, [Marshal] instead of proto.Marshal, and sorted keys
// instead of a range over a map. Do not use goroutines, random numbers, files or the network, and keep no state in
// package variables.
package lockstep
