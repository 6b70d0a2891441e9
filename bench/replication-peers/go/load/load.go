// Package load runs the proposers. bench/replication.py describes its input and its output.
package load

import (
	"fmt"
	"slices"
	"sync"
	"time"
)

// SnapshotEntries is Althing's default distance between snapshots.
const SnapshotEntries = 100_000

// Node is one member of a replicated counter.
type Node interface {
	Leads() bool
	Add(amount byte) uint64
	Read() uint64
}

// Serve answers the script until the input ends.
func Serve(node Node) {
	for {
		var proposers int
		var seconds float64
		if _, err := fmt.Scanln(&proposers, &seconds); err != nil {
			return
		}
		if node.Leads() {
			measure(node, proposers, time.Duration(seconds*float64(time.Second)))
		} else {
			fmt.Println("follower")
		}
	}
}

func measure(node Node, proposers int, length time.Duration) {
	times := make([][]time.Duration, proposers)
	var group sync.WaitGroup
	start := time.Now()
	for proposer := range times {
		group.Go(func() {
			var last uint64
			for sent := time.Now(); sent.Sub(start) < length; sent = time.Now() {
				output := node.Add(1)
				times[proposer] = append(times[proposer], time.Since(sent))
				if output <= last {
					panic("the output has not grown")
				}
				last = output
			}
		})
	}
	group.Wait()
	elapsed := time.Since(start)
	if !node.Leads() {
		panic("the leader has changed")
	}
	all := slices.Concat(times...)
	slices.Sort(all)
	fmt.Println(len(all), elapsed.Seconds(), all[len(all)/2].Seconds(), node.Read())
}

// Check ends the process after an error, which would spoil the figures.
func Check(err error) {
	if err != nil {
		panic(err)
	}
}

// Must is Check for a call with a result.
func Must[T any](value T, err error) T {
	Check(err)
	return value
}
