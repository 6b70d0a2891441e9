// This program uses etcd's Go client and its recipes while a test kills the servers.
//
// For each line on standard input, it waits until every workload has made progress, and prints
// "progress". At the end of the input it runs the final checks, and prints "ok".
package main

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/namespace"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

var (
	endpoints    = flag.String("endpoints", "", "the servers, as HOST:PORT,..")
	onlyHistory  = flag.Bool("only-history", false, "run none of the recipes")
	serializable = flag.Bool("serializable", false, "allow stale reads, which the checker must find")
)

// A workload repeats its steps concurrently. A step returns an error if the cluster was
// unavailable, and ends the program if a guarantee is broken.
type workload struct {
	name  string
	steps []step
	// check runs after the last step. It may be nil.
	check func(context.Context)
	done  atomic.Int64
}

type step func(context.Context) error

const stepTimeout = 3 * time.Second

func main() {
	flag.Parse()
	workloads := []*workload{history()}
	if !*onlyHistory {
		workloads = append(workloads, mutex(), election(), bank(), cache(), discovery())
	}
	running, stop := context.WithCancel(context.Background())
	var steps sync.WaitGroup
	for _, each := range workloads {
		for _, step := range each.steps {
			steps.Go(func() { each.repeat(running, step) })
		}
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); fmt.Println("progress") {
		for _, each := range workloads {
			log.Println("waiting for", each.name)
			// The steps that are under way may have succeeded before the line was sent.
			for goal := each.done.Load() + int64(len(each.steps)) + 1; each.done.Load() < goal; {
				time.Sleep(10 * time.Millisecond)
			}
		}
	}
	stop()
	steps.Wait()
	for _, each := range workloads {
		log.Println(each.name, "made", each.done.Load(), "steps")
		if each.check != nil {
			each.check(context.Background())
		}
	}
	fmt.Println("ok")
}

func (w *workload) repeat(running context.Context, step step) {
	for running.Err() == nil {
		ctx, cancel := context.WithTimeout(context.Background(), stepTimeout)
		err := step(ctx)
		cancel()
		pause := 5 * time.Millisecond
		if err == nil {
			w.done.Add(1)
		} else {
			pause = 100 * time.Millisecond
		}
		time.Sleep(pause)
	}
}

func servers() []string {
	return strings.Split(*endpoints, ",")
}

// connect returns a client that sees only the keys below the prefix.
func connect(prefix string, endpoints ...string) *clientv3.Client {
	soon := backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 1, MaxDelay: time.Second}
	redial := grpc.ConnectParams{Backoff: soon, MinConnectTimeout: stepTimeout}
	client := must(clientv3.New(clientv3.Config{
		Endpoints:        endpoints,
		RejectOldCluster: true,
		DialOptions:      []grpc.DialOption{grpc.WithConnectParams(redial)},
		Logger:           zap.NewNop(),
	}))
	client.KV = namespace.NewKV(client.KV, prefix)
	client.Watcher = namespace.NewWatcher(client.Watcher, prefix)
	client.Lease = namespace.NewLease(client.Lease, prefix)
	return client
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}

func require(holds bool, format string, values ...any) {
	if !holds {
		log.Fatalf(format, values...)
	}
}
