package main

import (
	"context"
	"log"
	"math"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/anishathalye/porcupine"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// A call reads a key, writes it, or writes it if it has the expected value. Written values are
// unique, and the empty value stands for a missing key.
type call struct {
	key             string
	writes, compare bool
	value, expected string
}

// An answer has the value that the key had before the call.
type answer struct {
	known  bool
	before string
}

var registers = porcupine.Model{
	Partition: func(history []porcupine.Operation) (parts [][]porcupine.Operation) {
		byKey := map[string][]porcupine.Operation{}
		for _, operation := range history {
			key := operation.Input.(call).key
			byKey[key] = append(byKey[key], operation)
		}
		for _, part := range byKey {
			parts = append(parts, part)
		}
		return parts
	},
	Init: func() any { return "" },
	Step: func(state, input, output any) (bool, any) {
		call, answer := input.(call), output.(answer)
		possible := !answer.known || answer.before == state
		if call.writes && (!call.compare || call.expected == state) {
			return possible, call.value
		}
		return possible, state
	},
}

// history records the calls of two clients for each server, and lets Porcupine judge them.
func history() *workload {
	var (
		guard      sync.Mutex
		operations []porcupine.Operation
		values     atomic.Int64
		start      = time.Now()
		w          = &workload{name: "history"}
	)
	for id := range 2 * len(servers()) {
		client, seen := connect("history/", servers()[id/2]), map[string]string{}
		w.steps = append(w.steps, func(ctx context.Context) error {
			c := call{key: strconv.Itoa(rand.N(2)), writes: id%2 == 0 && rand.N(4) > 0}
			c.value, c.expected = strconv.FormatInt(values.Add(1), 10), seen[c.key]
			c.compare = c.expected != "" && rand.N(2) == 0
			sent := time.Since(start).Nanoseconds()
			before, err := c.send(ctx, client)
			ended := time.Since(start).Nanoseconds()
			if err != nil {
				ended = math.MaxInt64
			}
			seen[c.key] = before
			guard.Lock()
			defer guard.Unlock()
			operations = append(operations, porcupine.Operation{
				ClientId: id, Input: c, Call: sent, Output: answer{err == nil, before}, Return: ended,
			})
			return err
		})
	}
	w.check = func(context.Context) {
		judged := withoutInvisible(operations)
		result := porcupine.CheckOperationsTimeout(registers, judged, time.Minute)
		log.Println("Porcupine says", result, "to", len(judged), "calls")
		require(result == porcupine.Ok, "the history is not linearizable")
	}
	return w
}

// send returns the value before the call.
func (c call) send(ctx context.Context, client *clientv3.Client) (string, error) {
	var read *clientv3.GetResponse
	switch {
	case !c.writes:
		var options []clientv3.OpOption
		if *serializable {
			options = append(options, clientv3.WithSerializable())
		}
		response, err := client.Get(ctx, c.key, options...)
		if err != nil {
			return "", err
		}
		read = response
	case c.compare:
		response, err := client.Txn(ctx).If(clientv3.Compare(clientv3.Value(c.key), "=", c.expected)).
			Then(clientv3.OpGet(c.key), clientv3.OpPut(c.key, c.value)).
			Else(clientv3.OpGet(c.key)).Commit()
		if err != nil {
			return "", err
		}
		read = (*clientv3.GetResponse)(response.Responses[0].GetResponseRange())
	default:
		response, err := client.Put(ctx, c.key, c.value, clientv3.WithPrevKV())
		if err != nil {
			return "", err
		}
		return string(response.PrevKv.GetValue()), nil
	}
	if len(read.Kvs) == 0 {
		return "", nil
	}
	return string(read.Kvs[0].Value), nil
}

// withoutInvisible drops each call without an answer whose value no other call has seen. It can
// come last in any order of the rest, and would multiply the search.
func withoutInvisible(operations []porcupine.Operation) (kept []porcupine.Operation) {
	seen := map[string]bool{}
	for _, operation := range operations {
		seen[operation.Output.(answer).before] = true
	}
	for _, operation := range operations {
		if operation.Output.(answer).known || seen[operation.Input.(call).value] {
			kept = append(kept, operation)
		}
	}
	return kept
}
