// A map on hashicorp/raft with raft-wal: `hashicorp member NUMBER DIRECTORY`, with
// SNAPSHOT_COMMANDS in the environment.
package main

import (
	"bytes"
	"io"
	"maps"
	"os"
	"strconv"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"

	"peers/load"
)

const timeout = 15 * time.Second

type member struct {
	node  *raft.Raft
	lock  sync.RWMutex
	state load.Map
}

func (m *member) Apply(entry *raft.Log) any { return m.ApplyBatch([]*raft.Log{entry})[0] }

func (m *member) ApplyBatch(entries []*raft.Log) []any {
	m.lock.Lock()
	defer m.lock.Unlock()

	for _, entry := range entries {
		if entry.Type == raft.LogCommand {
			m.state.Apply(entry.Data)
		}
	}
	return make([]any, len(entries))
}

type snapshot struct{ load.Map }

// Values are never changed in place, so a shallow copy is enough.
func (m *member) Snapshot() (raft.FSMSnapshot, error) { return snapshot{maps.Clone(m.state)}, nil }

func (s snapshot) Persist(sink raft.SnapshotSink) error {
	load.Check(s.Save(sink))
	return sink.Close()
}

func (snapshot) Release() {}

func (m *member) Restore(from io.ReadCloser) error {
	m.lock.Lock()
	defer m.lock.Unlock()

	return m.state.Restore(from)
}

func (m *member) Leads() bool { return m.node.State() == raft.Leader }

func (m *member) Write(command []byte) error { return m.node.Apply(command, timeout).Error() }

// Read relies on the fill, which this leader has applied in its own term.
func (m *member) Read(key uint64) ([]byte, error) {
	if err := m.node.VerifyLeader().Error(); err != nil {
		return nil, err
	}
	m.lock.RLock()
	defer m.lock.RUnlock()

	return bytes.Clone(m.state[key]), nil
}

func main() {
	number, dir := load.Must(strconv.ParseUint(os.Args[2], 10, 64)), os.Args[3]
	interval := load.Must(strconv.ParseUint(os.Getenv("SNAPSHOT_COMMANDS"), 10, 64))

	settings := raft.DefaultConfig()
	settings.LocalID = raft.ServerID(load.Address(number))
	settings.LogLevel = "OFF"
	settings.NoLegacyTelemetry = true
	settings.BatchApplyCh = true
	settings.MaxAppendEntries = 1024
	settings.LeaderLeaseTimeout = time.Second
	settings.SnapshotInterval = 100 * time.Millisecond
	settings.SnapshotThreshold = interval
	settings.TrailingLogs = interval / 2

	load.Check(os.MkdirAll(dir, 0o700))
	store := load.Must(wal.Open(dir))
	cache := load.Must(raft.NewLogCache(int(min(interval/2, 16384)), store))
	files := load.Must(raft.NewFileSnapshotStore(dir, 1, io.Discard))
	transport := load.Must(raft.NewTCPTransport(load.Address(number), nil, 3, timeout, io.Discard))

	var group raft.Configuration
	for other := range uint64(3) {
		address := load.Address(other + 1)
		group.Servers = append(group.Servers, raft.Server{ID: raft.ServerID(address), Address: raft.ServerAddress(address)})
	}
	load.Check(raft.BootstrapCluster(settings, cache, store, files, transport, group))

	own := &member{state: load.Map{}}
	own.node = load.Must(raft.NewRaft(settings, own, cache, store, files, transport))
	load.Serve(own)
}
