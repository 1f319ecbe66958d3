package main

import (
	"fmt"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// load writes new keys sequentially and watches them, until it reads a line on standard input.
// Members may be replaced meanwhile: the client periodically syncs its endpoints. Every event must
// be delivered exactly once. For each put that had to be retried, it prints a line with the put's
// start time (Unix time in milliseconds).
func load(s *suite) {
	over := make(chan struct{})
	go func() {
		_, err := s.answers.ReadString('\n')
		must("the end", err)
		close(over)
	}()
	ctx := clientv3.WithRequireLeader(s.ctx)
	channel := s.client.Watch(ctx, "load/", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	check("created notification", (<-channel).Created)
	var want []string
	for running := true; running; {
		key := fmt.Sprintf("load/%06d", len(want))
		for {
			began := time.Now()
			_, err := s.client.Put(s.ctx, key, "x")
			if err == nil {
				break
			}
			must("in time", s.ctx.Err())
			fmt.Printf("%d failed at first, after %v: %v\n", began.UnixMilli(), time.Since(began), err)
			// The put may have been applied, in which case it must not be retried.
			answer, err := s.client.Get(s.ctx, key)
			if err == nil && answer.Count == 1 {
				break
			}
		}
		want = append(want, key)
		select {
		case <-over:
			running = false
		default:
		}
	}
	var got []string
	last := int64(0)
	for len(got) < len(want) {
		answer, open := <-channel
		check("the watch is open", open)
		must("the watch", answer.Err())
		for _, event := range answer.Events {
			check("revisions rise", event.Kv.ModRevision > last)
			last = event.Kv.ModRevision
			got = append(got, string(event.Kv.Key))
		}
	}
	equal("every event, once", strings.Join(got, " "), strings.Join(want, " "))
	fmt.Printf("puts: %d\n", len(want))
}
