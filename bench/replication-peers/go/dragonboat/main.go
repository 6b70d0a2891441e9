// A counter on Dragonboat: dragonboat OWN_ADDRESS ADDRESS...
package main

import (
	"context"
	"encoding/binary"
	"io"
	"os"
	"slices"
	"time"

	"counters/load"

	"github.com/lni/dragonboat/v3"
	"github.com/lni/dragonboat/v3/client"
	"github.com/lni/dragonboat/v3/config"
	sm "github.com/lni/dragonboat/v3/statemachine"
)

const (
	group   = 1
	timeout = 10 * time.Second
)

func main() {
	own, addresses := os.Args[1], os.Args[2:]
	members := map[uint64]string{}
	for index, address := range addresses {
		members[uint64(index+1)] = address
	}
	ofHost := config.NodeHostConfig{NodeHostDir: "data", RaftAddress: own, RTTMillisecond: 100}
	// One group uses one shard. The others would only take memory and disk.
	ofHost.Expert.LogDB = config.GetDefaultLogDBConfig()
	ofHost.Expert.LogDB.Shards = 1
	ofHost.Expert.Engine = config.GetDefaultEngineConfig()
	ofHost.Expert.Engine.ExecShards = 1
	ofNode := config.Config{
		ClusterID:       group,
		NodeID:          uint64(slices.Index(addresses, own) + 1),
		HeartbeatRTT:    1,
		ElectionRTT:     10,
		CheckQuorum:     true,
		SnapshotEntries: load.SnapshotEntries,
		// A follower that lags must not need a snapshot.
		CompactionOverhead: load.SnapshotEntries,
	}
	host := load.Must(dragonboat.NewNodeHost(ofHost))
	create := func(_, _ uint64) sm.IStateMachine { return &counter{} }
	load.Check(host.StartCluster(members, false, create, ofNode))
	load.Serve(node{host, host.GetNoOPSession(group), ofNode.NodeID})
}

type node struct {
	host    *dragonboat.NodeHost
	session *client.Session
	id      uint64
}

func (n node) Leads() bool {
	leader, isKnown, err := n.host.GetLeaderID(group)
	return err == nil && isKnown && leader == n.id
}

// Add avoids SyncPropose, which needs a context with a timer for each call.
func (n node) Add(amount byte) uint64 {
	request := load.Must(n.host.Propose(n.session, []byte{amount}, timeout))
	defer request.Release()
	outcome := <-request.AppliedC()
	if !outcome.Completed() {
		panic("a proposal has failed")
	}
	return outcome.GetResult().Value
}

func (n node) Read() uint64 {
	limit, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return load.Must(n.host.SyncRead(limit, group, nil)).(uint64)
}

type counter struct{ value uint64 }

func (c *counter) Update(command []byte) (sm.Result, error) {
	c.value += uint64(command[0])
	return sm.Result{Value: c.value}, nil
}

func (c *counter) Lookup(any) (any, error) { return c.value, nil }

func (c *counter) SaveSnapshot(w io.Writer, _ sm.ISnapshotFileCollection, _ <-chan struct{}) error {
	return binary.Write(w, binary.LittleEndian, c.value)
}

func (c *counter) RecoverFromSnapshot(r io.Reader, _ []sm.SnapshotFile, _ <-chan struct{}) error {
	return binary.Read(r, binary.LittleEndian, &c.value)
}

func (*counter) Close() error { return nil }
