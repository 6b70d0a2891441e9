package main

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"strconv"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/client/v3/mirror"
)

var errLost = errors.New("the session has ended")

// inSession returns a step with a session. After an error it starts a new one, because the old
// one may still own a key.
func inSession(prefix string, use func(context.Context, *concurrency.Session) error) step {
	client := connect(prefix, servers()...)
	var session *concurrency.Session
	return func(ctx context.Context) error {
		if session == nil {
			lease, err := client.Grant(ctx, 4)
			if err != nil {
				return err
			}
			session = must(concurrency.NewSession(client,
				concurrency.WithLease(lease.ID), concurrency.WithTTL(4)))
		}
		err := use(ctx, session)
		if err != nil {
			// If this fails, the lease expires.
			_ = session.Close()
			session = nil
		}
		return err
	}
}

// mutex checks that no other client writes between a holder's read and its write.
func mutex() *workload {
	use := func(ctx context.Context, session *concurrency.Session) error {
		lock, client := concurrency.NewMutex(session, "lock"), session.Client()
		if err := lock.Lock(ctx); err != nil {
			return err
		}
		read, err := client.Get(ctx, "guarded")
		if err != nil {
			return err
		}
		put := clientv3.OpPut("guarded", lock.Key(), clientv3.WithPrevKV())
		written, err := client.Txn(ctx).If(lock.IsOwner()).Then(put).Commit()
		if err != nil || !written.Succeeded {
			return errors.Join(err, errLost)
		}
		replaced := written.Responses[0].GetResponsePut().PrevKv
		require(replaced.GetModRevision() == first(read.Kvs).GetModRevision(), "two hold the mutex")
		return lock.Unlock(ctx)
	}
	return &workload{name: "mutex", steps: []step{inSession("mutex/", use), inSession("mutex/", use)}}
}

// election checks that a winner is the leader, and that an observer sees what it proclaims.
func election() *workload {
	use := func(ctx context.Context, session *concurrency.Session) error {
		election := concurrency.NewElection(session, "leader")
		if err := election.Campaign(ctx, "elected"); err != nil {
			return err
		}
		leader, err := election.Leader(ctx)
		if err != nil {
			return err
		}
		observed := election.Observe(ctx)
		if err := election.Proclaim(ctx, "proclaimed"); err != nil {
			return err
		}
		// The proclamation shows that the session has lasted until now.
		require(string(leader.Kvs[0].Key) == election.Key(), "another candidate leads")
		for seen := range observed {
			require(seen.Kvs[0].CreateRevision >= election.Rev(), "an observer sees a former leader")
			if string(seen.Kvs[0].Value) == "proclaimed" {
				return election.Resign(ctx)
			}
		}
		return errLost
	}
	steps := []step{inSession("election/", use), inSession("election/", use)}
	return &workload{name: "election", steps: steps}
}

// bank moves money in software transactions. A mirror must show the same sum at each revision.
func bank() *workload {
	const accounts = 4
	client := connect("bank/", servers()...)
	transfer := func(ctx context.Context) error {
		_, err := concurrency.NewSTM(client, func(stm concurrency.STM) error {
			from := rand.N(accounts)
			for account, change := range map[int]int{from: -7, (from + 1) % accounts: 7} {
				key := strconv.Itoa(account)
				stm.Put(key, strconv.Itoa(number(stm.Get(key))+change))
			}
			return nil
		}, concurrency.WithAbortContext(ctx))
		return err
	}
	must(client.Put(context.Background(), "0", "0"))
	var copied atomic.Pointer[map[string]int]
	changed := make(chan struct{}, 1)
	syncer := mirror.NewSyncer(client, "", 0)
	balances := map[string]int{}
	pages, failed := syncer.SyncBase(context.Background())
	for page := range pages {
		maps.Copy(balances, balancesOf(page.Kvs))
	}
	require(<-failed == nil && len(balances) == 1, "the mirror has no base")
	go func() {
		for update := range syncer.SyncUpdates(context.Background()) {
			require(update.Err() == nil, "the mirror ends: %v", update.Err())
			balances = maps.Clone(balances)
			for _, event := range update.Events {
				balances[string(event.Kv.Key)] = number(string(event.Kv.Value))
			}
			sum := 0
			for _, balance := range balances {
				sum += balance
			}
			require(sum == 0, "money is lost in %v", balances)
			published := balances
			copied.Store(&published)
			select {
			case changed <- struct{}{}:
			default:
			}
		}
	}()
	check := func(ctx context.Context) {
		stored := func() map[string]int {
			return balancesOf(must(client.Get(ctx, "", clientv3.WithPrefix())).Kvs)
		}
		for last := copied.Load(); last == nil || !maps.Equal(*last, stored()); last = copied.Load() {
			<-changed
		}
	}
	return &workload{name: "bank", steps: []step{transfer, transfer}, check: check}
}

func balancesOf(pairs []*mvccpb.KeyValue) map[string]int {
	balances := map[string]int{}
	for _, pair := range pairs {
		balances[string(pair.Key)] = number(string(pair.Value))
	}
	return balances
}

func number(text string) int {
	if text == "" {
		return 0
	}
	return must(strconv.Atoi(text))
}

func first(pairs []*mvccpb.KeyValue) *mvccpb.KeyValue {
	if len(pairs) == 0 {
		return nil
	}
	return pairs[0]
}
