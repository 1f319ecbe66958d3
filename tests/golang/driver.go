package main

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// driver runs the commands that tests/it/clients/client_scenario.rs describes.
func driver(s *suite) {
	var lease clientv3.LeaseID
	for {
		line, err := s.answers.ReadString('\n')
		if err != nil {
			return
		}
		words, response := strings.Fields(line), "done"
		number, _ := strconv.ParseInt(words[len(words)-1], 10, 64)
		switch words[0] {
		case "put":
			_, err = s.client.Put(s.ctx, words[1], strings.Repeat("v", int(number)))
		case "get":
			found, err := s.client.Get(s.ctx, words[1])
			must(line, err)
			response = fmt.Sprint(len(found.Kvs[0].Value))
		case "delete":
			_, err = s.client.Delete(s.ctx, words[1], clientv3.WithPrefix())
		case "compact":
			_, err = s.client.Compact(s.ctx, number)
		case "lease":
			lease = keptLease(s, number)
			_, err = s.client.Put(s.ctx, words[1], "", clientv3.WithLease(lease))
		case "revoke":
			_, err = s.client.Revoke(s.ctx, lease)
		case "watch":
			go printEvents(s.client.Watch(s.ctx, words[1], clientv3.WithPrefix(), clientv3.WithRev(number)))
			continue
		}
		must(line, err)
		fmt.Println(response)
	}
}

func keptLease(s *suite, ttl int64) clientv3.LeaseID {
	granted, err := s.client.Grant(s.ctx, ttl)
	must("grant", err)
	_, err = s.client.KeepAlive(context.Background(), granted.ID)
	must("keep alive", err)
	return granted.ID
}

func printEvents(responses clientv3.WatchChan) {
	for response := range responses {
		if response.CompactRevision > 0 {
			fmt.Println("compacted")
		}
		for _, event := range response.Events {
			fmt.Println(event.Kv.ModRevision, event.Type, string(event.Kv.Key), len(event.Kv.Value))
		}
	}
}
