package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// errorPause follows a failed call, so that a server which rejects calls is not flooded.
const errorPause = 50 * time.Millisecond

// job is one workload of `nornbench availability --matrix`. Its module `load` describes the
// arguments and the output.
type job struct {
	Kind       string
	Seconds    float64
	Timeout    float64
	Calls      int
	Keys       int
	Streams    int
	Watchers   int
	ValueBytes int `json:"value_bytes"`
	LargeEvery int `json:"large_every"`

	client    *clientv3.Client
	began     time.Time
	completed atomic.Int64
	lock      sync.Mutex
	errors    map[string]int
}

func matrix(s *suite) {
	j := &job{client: s.client, errors: map[string]int{}}
	must("the job", json.Unmarshal([]byte(os.Args[3]), j))
	_, err := s.client.Get(s.ctx, "absent")
	must("the first call", err)
	value, events := strings.Repeat("v", j.ValueBytes), []int64{}
	switch j.Kind {
	case "puts":
		j.repeat(func(number int) { j.put(fmt.Sprint("bulk/", number), value) })
	case "lists":
		j.repeat(func(int) { j.list() })
	case "bursts":
		j.bursts(value)
	case "watches":
		events = j.watches()
	default:
		fail("unknown job %q", j.Kind)
	}
	j.lock.Lock()
	defer j.lock.Unlock()
	must("the results", json.NewEncoder(os.Stdout).Encode(map[string]any{
		"completed": j.completed.Load(),
		"seconds":   time.Since(j.began).Seconds(),
		"errors":    j.errors,
		"events":    events,
	}))
}

func seconds(count float64) time.Duration {
	return time.Duration(count * float64(time.Second))
}

func (j *job) begin() {
	fmt.Println("ready")
	j.began = time.Now()
}

func (j *job) isRunning() bool {
	return time.Since(j.began) < seconds(j.Seconds)
}

func (j *job) countError(text string) {
	j.lock.Lock()
	defer j.lock.Unlock()
	j.errors[text]++
}

func (j *job) call(send func(context.Context) error) {
	ctx, cancel := context.WithTimeout(context.Background(), seconds(j.Timeout))
	defer cancel()
	if err := send(ctx); err != nil {
		j.countError(err.Error())
		time.Sleep(errorPause)
		return
	}
	j.completed.Add(1)
}

func (j *job) put(key, value string) {
	j.call(func(ctx context.Context) error {
		_, err := j.client.Put(ctx, key, value)
		return err
	})
}

func (j *job) list() {
	j.call(func(ctx context.Context) error {
		response, err := j.client.Get(ctx, "data/", clientv3.WithPrefix())
		if err == nil && len(response.Kvs) != j.Keys {
			return errors.New("a list is incomplete")
		}
		return err
	})
}

// together runs the job's number of calls concurrently, and waits for them.
func (j *job) together(call func(number int)) {
	var calls sync.WaitGroup
	for number := range j.Calls {
		calls.Go(func() { call(number) })
	}
	calls.Wait()
}

// repeat keeps the job's number of calls in flight until the time is up.
func (j *job) repeat(call func(number int)) {
	j.begin()
	j.together(func(number int) {
		for j.isRunning() {
			call(number)
		}
	})
}

func (j *job) bursts(large string) {
	for j.begin(); j.isRunning(); {
		j.together(func(number int) {
			value := "v"
			if number%j.LargeEvery == 0 {
				value = large
			}
			j.put(fmt.Sprint("burst/", number), value)
		})
	}
}

// watcher counts the events of one watch.
type watcher struct {
	isCreated atomic.Bool
	hasFailed atomic.Bool
	events    atomic.Int64
}

// watches returns the number of events of each watcher that has not failed.
func (j *job) watches() []int64 {
	watchers := make([]watcher, j.Streams*j.Watchers)
	var creating sync.WaitGroup
	for stream := range j.Streams {
		creating.Go(func() {
			// Each Watcher has a stream of its own.
			own := clientv3.NewWatcher(j.client)
			for number := range j.Watchers {
				w := &watchers[stream*j.Watchers+number]
				// Watch returns when the server has confirmed the watch.
				responses := own.Watch(context.Background(), "watched")
				w.isCreated.Store(true)
				go j.consume(w, responses)
			}
		})
	}
	created := make(chan struct{})
	go func() {
		creating.Wait()
		close(created)
	}()
	select {
	case <-created:
	case <-time.After(seconds(j.Timeout)):
		for i := range watchers {
			if !watchers[i].isCreated.Load() {
				watchers[i].hasFailed.Store(true)
				j.countError("a watcher was not created in time")
			}
		}
	}
	j.begin()
	time.Sleep(seconds(j.Seconds))
	events := []int64{}
	for i := range watchers {
		if !watchers[i].hasFailed.Load() {
			events = append(events, watchers[i].events.Load())
		}
	}
	return events
}

func (j *job) consume(w *watcher, responses clientv3.WatchChan) {
	reason := "the channel was closed"
	for response := range responses {
		if err := response.Err(); err != nil {
			reason = err.Error()
			break
		}
		w.events.Add(int64(len(response.Events)))
		j.completed.Add(int64(len(response.Events)))
	}
	w.hasFailed.Store(true)
	j.countError("watcher: " + reason)
}
