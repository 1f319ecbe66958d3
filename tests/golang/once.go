package main

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// once writes each key once, with a timeout that is too short, because two of three members are
// paused repeatedly. The client retries a write if the error says that it was not applied. A key
// with two versions was written twice by one call.
func once(s *suite) {
	const (
		writers  = 16
		lateMin  = 600
		patience = 150 * time.Millisecond
		stall    = 400 * time.Millisecond
		breath   = 150 * time.Millisecond
	)
	var late atomic.Int64
	done := make(chan struct{})
	var wg sync.WaitGroup
	for writer := range writers {
		client := s.dial()
		defer client.Close()
		wg.Add(1)
		go func() {
			defer wg.Done()
			for i := 0; ; i++ {
				select {
				case <-done:
					return
				default:
				}
				ctx, cancel := context.WithTimeout(s.ctx, patience)
				if _, err := client.Put(ctx, fmt.Sprintf("once/%d/%d", writer, i), "x"); err != nil {
					late.Add(1)
				}
				cancel()
			}
		}()
	}
	for late.Load() < lateMin && s.ctx.Err() == nil {
		s.please("stall")
		time.Sleep(stall)
		s.please("go on")
		time.Sleep(breath)
	}
	close(done)
	wg.Wait()
	check("enough puts were late", late.Load() >= lateMin)
	all, err := s.client.Get(s.ctx, "once/", clientv3.WithPrefix(), clientv3.WithKeysOnly())
	must("get", err)
	twice := 0
	for _, kv := range all.Kvs {
		if kv.Version > 1 {
			twice++
		}
	}
	equal(fmt.Sprintf("written twice, of %d late puts", late.Load()), twice, 0)
}
