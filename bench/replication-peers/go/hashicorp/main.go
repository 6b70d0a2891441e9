// A counter on hashicorp/raft: hashicorp OWN_ADDRESS ADDRESS...
package main

import (
	"fmt"
	"io"
	"os"
	"sync/atomic"
	"time"

	"counters/load"

	"github.com/hashicorp/raft"
	boltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
)

func main() {
	own := os.Args[1]
	config := raft.DefaultConfig()
	config.LocalID = raft.ServerID(own)
	config.LogLevel = "error"
	config.SnapshotThreshold = load.SnapshotEntries
	// All waiting proposals share one commit. The default is 64 at most.
	config.BatchApplyCh = true
	config.MaxAppendEntries = 1024
	// Bolt can rebuild its list of free pages, so this costs no durability.
	options := &bbolt.Options{NoFreelistSync: true, FreelistType: bbolt.FreelistMapType}
	// Otherwise it maps the file anew as it grows.
	options.InitialMmapSize = 1 << 30
	store := load.Must(boltdb.New(boltdb.Options{Path: "raft.db", BoltOptions: options}))
	log := load.Must(raft.NewLogCache(8192, store))
	snapshots := load.Must(raft.NewFileSnapshotStore(".", 1, os.Stderr))
	network := load.Must(raft.NewTCPTransport(own, nil, 3, 10*time.Second, os.Stderr))
	var members raft.Configuration
	for _, address := range os.Args[2:] {
		server := raft.Server{ID: raft.ServerID(address), Address: raft.ServerAddress(address)}
		members.Servers = append(members.Servers, server)
	}
	load.Check(raft.BootstrapCluster(config, log, store, snapshots, network, members))
	state := &counter{}
	load.Serve(node{load.Must(raft.NewRaft(config, state, log, store, snapshots, network)), state})
}

type node struct {
	raft  *raft.Raft
	state *counter
}

func (n node) Leads() bool { return n.raft.State() == raft.Leader }

func (n node) Add(amount byte) uint64 {
	future := n.raft.Apply([]byte{amount}, 0)
	load.Check(future.Error())
	return future.Response().(uint64)
}

func (n node) Read() uint64 {
	load.Check(n.raft.Barrier(0).Error())
	return n.state.Load()
}

type counter struct{ atomic.Uint64 }

func (c *counter) Apply(entry *raft.Log) any { return c.Add(uint64(entry.Data[0])) }

// ApplyBatch spares the library its metrics for each entry.
func (c *counter) ApplyBatch(entries []*raft.Log) []any {
	outputs := make([]any, len(entries))
	for index, entry := range entries {
		if entry.Type == raft.LogCommand {
			outputs[index] = c.Apply(entry)
		}
	}
	return outputs
}

func (c *counter) Snapshot() (raft.FSMSnapshot, error) { return snapshot(c.Load()), nil }

func (c *counter) Restore(source io.ReadCloser) error {
	var value uint64
	_, err := fmt.Fscan(source, &value)
	c.Store(value)
	return err
}

type snapshot uint64

func (s snapshot) Persist(sink raft.SnapshotSink) error {
	load.Must(fmt.Fprintln(sink, s))
	return sink.Close()
}

func (snapshot) Release() {}
