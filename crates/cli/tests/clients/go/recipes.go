package main

import (
	"context"
	"net"
	"strconv"
	"time"

	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/client/v3/leasing"
	naming "go.etcd.io/etcd/client/v3/naming/endpoints"
	"go.etcd.io/etcd/client/v3/naming/resolver"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
)

// cache checks that a write revokes the copy that another client holds under a lease.
func cache() *workload {
	reader, _, err := leasing.NewKV(connect("cache/", servers()...), "owner/", concurrency.WithTTL(5))
	require(err == nil, "no reader: %v", err)
	writer, _, err := leasing.NewKV(connect("cache/", servers()...), "owner/", concurrency.WithTTL(5))
	require(err == nil, "no writer: %v", err)
	count := 0
	use := func(ctx context.Context) error {
		// The recipe can keep a key leased after an error, so each step has its own.
		count++
		key := strconv.Itoa(count)
		for _, value := range []string{"old", "new"} {
			if _, err := writer.Put(ctx, key, value); err != nil {
				return err
			}
			read, err := reader.Get(ctx, key)
			if err != nil {
				return err
			}
			require(string(first(read.Kvs).GetValue()) == value, "the cache is stale: %v", read.Kvs)
		}
		return nil
	}
	return &workload{name: "cache", steps: []step{use}}
}

// discovery moves a gRPC service between two servers. The name resolver must follow it.
func discovery() *workload {
	client := connect("discovery/", servers()...)
	manager := must(naming.NewManager(client, "service"))
	var addresses [2]string
	for index := range addresses {
		listener, server := must(net.Listen("tcp", "127.0.0.1:0")), grpc.NewServer()
		addresses[index] = listener.Addr().String()
		status := health.NewServer()
		status.SetServingStatus(addresses[index], healthpb.HealthCheckResponse_SERVING)
		healthpb.RegisterHealthServer(server, status)
		go server.Serve(listener)
	}
	stub := healthpb.NewHealthClient(must(grpc.NewClient("etcd:///service",
		grpc.WithResolvers(must(resolver.NewBuilder(client))),
		grpc.WithTransportCredentials(insecure.NewCredentials()))))
	count := 0
	use := func(ctx context.Context) error {
		count++
		address := addresses[count%2]
		if err := manager.AddEndpoint(ctx, "service/1", naming.Endpoint{Addr: address}); err != nil {
			return err
		}
		// Each server knows only its own address as a service.
		for ; ctx.Err() == nil; time.Sleep(5 * time.Millisecond) {
			if _, err := stub.Check(ctx, &healthpb.HealthCheckRequest{Service: address}); err == nil {
				return nil
			}
		}
		return ctx.Err()
	}
	return &workload{name: "discovery", steps: []step{use}}
}
