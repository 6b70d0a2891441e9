// A node of hashicorp/memberlist with its LAN settings, which prints events as `althing gossip
// join` does. SIGUSR1 changes its tag.
//
//	memberlist NAME IP SEED
package main

import (
	"fmt"
	"io"
	"log"
	"os"
	"os/signal"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/memberlist"
)

type node struct{ version atomic.Int64 }

func (n *node) NodeMeta(int) []byte           { return fmt.Appendf(nil, "role=%d", n.version.Load()) }
func (*node) NotifyMsg([]byte)                {}
func (*node) GetBroadcasts(int, int) [][]byte { return nil }
func (*node) LocalState(bool) []byte          { return nil }
func (*node) MergeRemoteState([]byte, bool)   {}
func (*node) NotifyJoin(it *memberlist.Node)  { report(it, "joined") }
func (*node) NotifyLeave(it *memberlist.Node) { report(it, "failed") }

func (*node) NotifyUpdate(it *memberlist.Node) { report(it, "changed") }

func report(it *memberlist.Node, change string) {
	fmt.Fprintf(os.Stderr, "%s at %s has %s\n", it.Name, it.Address(), change)
}

func main() {
	own, seed, config := &node{}, os.Args[3], memberlist.DefaultLANConfig()
	config.Name, config.BindAddr, config.SecretKey = os.Args[1], os.Args[2], make([]byte, 32)
	config.Delegate, config.Events, config.LogOutput = own, own, io.Discard
	list, err := memberlist.Create(config)
	if err != nil {
		log.Fatal(err)
	}
	// The library leaves it to its user to end a partition. This calls the seed as Althing does.
	go func() {
		isSeed := func(it *memberlist.Node) bool { return it.Address() == seed }
		for ; ; time.Sleep(5 * time.Second) {
			if !slices.ContainsFunc(list.Members(), isSeed) {
				_, _ = list.Join([]string{seed})
			}
		}
	}()
	changes := make(chan os.Signal, 1)
	signal.Notify(changes, syscall.SIGUSR1)
	for range changes {
		own.version.Add(1)
		_ = list.UpdateNode(time.Second)
	}
}
