// River's side of `althing-bench queue-peers`, with the settings of its own benchmark.
package main

import (
	"context"
	"encoding/json"
	"log"
	"log/slog"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/rivermigrate"
)

const batch = 500

type message struct {
	Body string `json:"body"`
}

func (message) Kind() string { return "message" }

var (
	ctx     = context.Background()
	payload = message{strings.Repeat("x", 100)}
	quiet   = slog.New(slog.DiscardHandler)
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func connect(url string) *pgxpool.Pool {
	return must(pgxpool.New(ctx, url+"?pool_max_conns=50"))
}

// start returns a function that stops the workers after their outcomes are stored.
func start(url string, workers int, config river.Config, handle func()) func() {
	config.Logger, config.Workers = quiet, river.NewWorkers()
	config.Queues = map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: workers}}
	river.AddWorker(config.Workers, river.WorkFunc(func(context.Context, *river.Job[message]) error {
		handle()
		return nil
	}))
	client := must(river.NewClient(riverpgxv5.New(connect(url)), &config))
	must(0, client.Start(ctx))
	return func() { must(0, client.Stop(ctx)) }
}

// latency returns the milliseconds from each send to its handler.
func latency(url string, sender *river.Client[pgx.Tx], count int, gap time.Duration) []float64 {
	arrivals := make(chan time.Time, 1)
	config := river.Config{FetchCooldown: river.FetchCooldownMin}
	defer start(url, 1, config, func() { arrivals <- time.Now() })()
	var samples []float64
	for range count {
		time.Sleep(gap)
		begin := time.Now()
		must(sender.Insert(ctx, payload, nil))
		samples = append(samples, (<-arrivals).Sub(begin).Seconds()*1000)
	}
	return samples
}

// throughput returns the seconds for sending, and for consuming until all outcomes are stored.
func throughput(url string, sender *river.Client[pgx.Tx], count int) []float64 {
	begin := time.Now()
	for sent := 0; sent < count; sent += batch {
		messages := make([]river.InsertManyParams, min(batch, count-sent))
		for index := range messages {
			messages[index].Args = payload
		}
		must(sender.InsertManyFast(ctx, messages))
	}
	sending := time.Since(begin)
	must(connect(url).Exec(ctx, "VACUUM ANALYZE"))
	var handled atomic.Int64
	finished, middle := make(chan struct{}), time.Now()
	config := river.Config{FetchCooldown: 2 * time.Millisecond, FetchPollInterval: 20 * time.Millisecond}
	stop := start(url, 2000, config, func() {
		if handled.Add(1) == int64(count) {
			close(finished)
		}
	})
	<-finished
	stop()
	return []float64{sending.Seconds(), time.Since(middle).Seconds()}
}

func main() {
	mode, url := os.Args[1], os.Args[2]
	count, gap := must(strconv.Atoi(os.Args[3])), must(strconv.Atoi(os.Args[4]))
	driver := riverpgxv5.New(connect(url))
	migrator := must(rivermigrate.New(driver, &rivermigrate.Config{Logger: quiet}))
	must(migrator.Migrate(ctx, rivermigrate.DirectionUp, nil))
	// The cooldown also limits how often a sender notifies.
	sender := must(river.NewClient(driver, &river.Config{Logger: quiet, FetchCooldown: river.FetchCooldownMin}))
	var figures []float64
	if mode == "latency" {
		figures = latency(url, sender, count, time.Duration(gap)*time.Millisecond)
	} else {
		figures = throughput(url, sender, count)
	}
	must(0, json.NewEncoder(os.Stdout).Encode(figures))
}
