// Command golang exercises the official Go client against the given endpoints, as an application
// would. It exits with status 0 if every response was correct. To request a fault from its parent
// process, it prints "please WHAT" on standard output and waits for a line on standard input.
// `please crash` kills a member (the leader, if there are three), and `please revive` restarts it.
// `please stall` pauses two of three members until `please go on`.
//
// The second argument selects another mode. `load` writes until it is told to stop. `once` only
// checks for writes that were applied twice. With `through`, the single endpoint is a proxy for a
// cluster, and no member is contacted directly. `driver` runs the commands on standard input.
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// suite is the state shared by all test cases.
type suite struct {
	endpoints []string
	through   bool
	sync      time.Duration
	client    *clientv3.Client
	ctx       context.Context
	answers   *bufio.Reader
}

func main() {
	endpoints := strings.Split(os.Args[1], ",")
	ctx, cancel := context.WithTimeout(context.Background(), 160*time.Second)
	defer cancel()
	s := &suite{endpoints: endpoints, ctx: ctx, answers: bufio.NewReader(os.Stdin)}
	if len(os.Args) > 2 && os.Args[2] == "load" {
		s.sync = 100 * time.Millisecond
	}
	s.client = s.dial()
	defer s.client.Close()
	type part struct {
		name string
		run  func(*suite)
	}
	parts := []part{
		{"maintenance", maintenance},
		{"keys", keys},
		{"transactions", transactions},
		{"wrappers", wrappers},
		{"watches", watches},
		{"fragments", fragments},
		{"leases", leases},
		{"mutex", mutex},
		{"election", election},
		{"software transactional memory", stm},
		{"mirror", mirrored},
		{"a crash", crash},
	}
	if len(os.Args) > 2 {
		switch os.Args[2] {
		case "once":
			parts = []part{{"once", once}}
		case "load":
			parts = []part{{"load", load}}
		case "driver":
			parts = []part{{"driver", driver}}
		case "through":
			s.through = true
			parts = parts[1:]
		}
	}
	for _, part := range parts {
		part.run(s)
		fmt.Println("passed:", part.name)
	}
}

func (s *suite) dial() *clientv3.Client {
	client, err := clientv3.New(clientv3.Config{
		Endpoints:   s.endpoints,
		DialTimeout: 5 * time.Second,
		// Members may be replaced.
		AutoSyncInterval: s.sync,
		Logger:           zap.NewNop(),
	})
	must("dial", err)
	return client
}

// please requests a fault, and returns once it has been injected.
func (s *suite) please(what string) {
	fmt.Println("please", what)
	_, err := s.answers.ReadString('\n')
	must("the response to "+what, err)
}

func must(what string, err error) {
	if err != nil {
		fail("%s: %v", what, err)
	}
}

// equal compares two values by their formatted strings.
func equal(what string, got, want any) {
	if g, w := fmt.Sprint(got), fmt.Sprint(want); g != w {
		fail("%s: got %s, want %s", what, g, w)
	}
}

func check(what string, ok bool) {
	if !ok {
		fail("%s", what)
	}
}

func fail(format string, args ...any) {
	fmt.Fprintf(os.Stderr, format+"\n", args...)
	os.Exit(1)
}
