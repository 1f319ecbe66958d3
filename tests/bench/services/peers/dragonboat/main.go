// A map on dragonboat: `dragonboat member NUMBER DIRECTORY`, with SNAPSHOT_COMMANDS in the
// environment. TAN selects the Tan log store, and TLS names a directory of certificates.
package main

import (
	"bytes"
	"errors"
	"io"
	"os"
	"strconv"
	"time"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/client"
	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/logger"
	"github.com/lni/dragonboat/v4/plugin/tan"
	sm "github.com/lni/dragonboat/v4/statemachine"

	"peers/load"
)

const (
	shard   = 1
	timeout = 15 * time.Second
)

var errIncomplete = errors.New("the request has not completed")

type machine struct{ load.Map }

func (m machine) Update(entry sm.Entry) (sm.Result, error) {
	m.Apply(entry.Cmd)
	return sm.Result{}, nil
}

func (m machine) Lookup(key any) (any, error) { return bytes.Clone(m.Map[key.(uint64)]), nil }

func (m machine) SaveSnapshot(to io.Writer, _ sm.ISnapshotFileCollection, _ <-chan struct{}) error {
	return m.Save(to)
}

func (m machine) RecoverFromSnapshot(from io.Reader, _ []sm.SnapshotFile, _ <-chan struct{}) error {
	return m.Restore(from)
}

func (machine) Close() error { return nil }

type member struct {
	host   *dragonboat.NodeHost
	number uint64
	noOp   *client.Session
}

func (m *member) Leads() bool {
	leader, _, known, err := m.host.GetLeaderID(shard)
	return err == nil && known && leader == m.number
}

// Write and Read use the calls without a context, which save a timer for each request.
func (m *member) Write(command []byte) error {
	request, err := m.host.Propose(m.noOp, command, timeout)
	if err != nil {
		return err
	}
	defer request.Release()

	if result := <-request.AppliedC(); !result.Completed() {
		return errIncomplete
	}
	return nil
}

func (m *member) Read(key uint64) ([]byte, error) {
	request, err := m.host.ReadIndex(shard, timeout)
	if err != nil {
		return nil, err
	}
	defer request.Release()

	if result := <-request.AppliedC(); !result.Completed() {
		return nil, errIncomplete
	}
	value, err := m.host.ReadLocalNode(request, key)
	if err != nil {
		return nil, err
	}
	return value.([]byte), nil
}

func main() {
	number, dir := load.Must(strconv.ParseUint(os.Args[2], 10, 64)), os.Args[3]
	interval := load.Must(strconv.ParseUint(os.Getenv("SNAPSHOT_COMMANDS"), 10, 64))

	for _, name := range []string{"config", "dragonboat", "logdb", "raft", "rsm", "tan", "transport"} {
		logger.GetLogger(name).SetLevel(logger.ERROR)
	}

	hostConfig := config.NodeHostConfig{NodeHostDir: dir, RTTMillisecond: 100, RaftAddress: load.Address(number)}
	if os.Getenv("TAN") != "" {
		hostConfig.Expert.LogDBFactory = tan.Factory
	}
	if tls := os.Getenv("TLS"); tls != "" {
		hostConfig.MutualTLS = true
		hostConfig.CAFile, hostConfig.CertFile, hostConfig.KeyFile = tls+"/ca.pem", tls+"/cert.pem", tls+"/key.pem"
	}
	host := load.Must(dragonboat.NewNodeHost(hostConfig))

	members := map[uint64]string{1: load.Address(1), 2: load.Address(2), 3: load.Address(3)}
	create := func(uint64, uint64) sm.IStateMachine { return machine{load.Map{}} }
	load.Check(host.StartReplica(members, false, create, config.Config{
		ShardID:            shard,
		ReplicaID:          number,
		CheckQuorum:        true,
		PreVote:            true,
		HeartbeatRTT:       1,
		ElectionRTT:        10,
		SnapshotEntries:    interval,
		CompactionOverhead: interval / 2,
	}))

	own := &member{host: host, number: number, noOp: host.GetNoOPSession(shard)}
	load.Serve(own)
}
