// SPDX-License-Identifier: Apache-2.0

package main

import "regexp"

// A rule explains why some functions and variables must not be used. Their names have the form PATH.NAME, or
// PATH.TYPE.METHOD.
type rule struct {
	names   *regexp.Regexp
	problem string
}

func newRule(names, problem string) rule {
	return rule{matchWhole(names), problem}
}

func matchWhole(names string) *regexp.Regexp {
	return regexp.MustCompile("^(" + names + ")$")
}

const (
	protobuf         = `(google.golang.org|github.com/golang)/protobuf/`
	mapOrderProblem  = "visits a map in random order; use slices.Sorted(maps.Keys(m))"
	schedulerProblem = "depends on the scheduler; do the work in the handler, or add a job"
	fatalFunctions   = `log\.(Logger\.)?Fatal\w*`
	mapRangeMethod   = protobuf + `reflect/protoreflect\.Map\.Range`
)

// The first rule that matches applies. An empty problem makes an exception from the later rules.
var rules = []rule{
	newRule(`time\.(Now|Since|Until)|`+protobuf+`(types/known/timestamppb.Now|ptypes.TimestampNow)`,
		"reads this host's clock; use the Now method of the transaction or view"),
	newRule(`time\.(Sleep|After|AfterFunc|Tick|NewTimer|NewTicker)|context\.With(Timeout|Deadline)(Cause)?`,
		"waits for this host's clock; use SetTimer"),
	newRule(`time\.LoadLocation`,
		"reads this host's time zones; embed a zone, and use time.LoadLocationFromTZData"),

	// A generator with a seed from the state or the request is deterministic.
	newRule(`math/rand(/v2)?\.(New\w*|\w+\.\w+)`, ""),
	newRule(`(math/rand(/v2)?|crypto/rand)\.\w+|hash/maphash\.(MakeSeed|Hash\.Sum\w*)|`+
		`github.com/google/uuid\.New(String|Random|UUID|V[67])?`,
		"differs on each replica; use a counter, or let the client send the value"),

	// Most of these ignore the caller's source of randomness, or deliberately read a varying amount from it.
	newRule(`(golang.org/x/)?crypto/.*\.(Generate(\w*Key\w*|Parameters|FromPassword)|Encapsulate)|`+
		`crypto/(ecdsa\.Sign(ASN1)?|rsa\.(Encrypt\w+|SignPSS)|cipher\.NewGCMWithRandomNonce|hpke\.(Seal|NewSender))`,
		"draws random numbers, which differ on each replica; let the client or a job's worker do that"),

	newRule(fatalFunctions+`|os\.Exit`, "ends the process on every replica; return an error, or panic"),
	newRule(`os\.(Err\w+|Is\w+|Expand|Stdout|Stderr|File\.Write\w*|\w+Error\.\w+)|syscall\.Errno\.\w+`, ""),
	newRule(`(os|os/exec|os/signal|os/user|syscall|golang.org/x/sys/unix)\..*|`+
		`io/ioutil\.(ReadFile|WriteFile|ReadDir|Temp\w+)|path/filepath\.(Abs|EvalSymlinks|Glob|Walk\w*)|`+
		`runtime\.(Num\w+|GOMAXPROCS|ReadMemStats|Stack)|runtime/debug\.Stack`,
		"depends on this host; keep the data in the state, or add a job"),
	newRule(`net\.((Dial|Listen|Lookup|Resolve|Interface)\w*|(Dialer|ListenConfig|Resolver)\.\w+)|`+
		`net/http\.((Client\.)?(Do|Get|Head|Post\w*)|(Server\.)?ListenAndServe\w*)|database/sql\.Open\w*|`+
		`google.golang.org/grpc\.(Dial\w*|NewClient)`,
		"uses the network; add a job, and let a worker make the call"),

	newRule(`sync\.WaitGroup\.Go|golang.org/x/sync/errgroup\.Group\.\w*Go`, schedulerProblem),
	newRule(`(golang.org/x/exp/)?maps\.(All|Keys|Values)|reflect\.Value\.Map(Keys|Range)|sync\.Map\.Range`,
		mapOrderProblem),
	newRule(mapRangeMethod,
		"visits a map in random order; let it only append each key to a slice, and call slices.Sort next"),
	newRule(protobuf+`(types/dynamicpb\.Message\.Range|proto\.RangeExtensions|`+
		`reflect/protoregistry\.(Files|Types)\.Range\w+)`,
		"visits a map in random order; sort what it finds, and end the line with //lockstep:allow REASON"),
	newRule(protobuf+`reflect/protorange\.Range|`+traversalMethods,
		"visits fields and maps in random order; use protorange.Options, and set Stable in this function"),
	newRule(`encoding/gob\.Encoder\.Encode\w*`,
		"writes maps in random order, and numbers types by their first use in the process; use protobuf or JSON"),

	newRule(protobuf+`(proto\.Marshal|encoding/protodelim\.MarshalTo)`,
		"writes map fields in random order; use lockstep.Marshal"),
	newRule(marshalMethods+`|`+marshalFunctions,
		"writes map fields in random order; set the option Deterministic in this function"),
	newRule(protobuf+`(types/known/anypb\.(New|Any\.MarshalFrom)|ptypes\.MarshalAny)`,
		"writes map fields in random order; use anypb.MarshalFrom with the option Deterministic"),

	newRule(`math\.(Exp\w*|Log|Log10|Log1p|Log2|Pow|Cbrt|Hypot|A?(?i:sin|cos|tan)h?|Atan2|Sincos|Erf\w*|Gamma|Lgamma|[JY][01n])`,
		"rounds differently on different CPUs; use integers or math/big"),
}

// problemOf returns "" if the name is harmless.
func problemOf(name string) string {
	for _, rule := range rules {
		if rule.names.MatchString(name) {
			return rule.problem
		}
	}
	return ""
}
