// Uses etcd's Go client, and the Lock, Election and health services: client URL,URL,...
package main

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
	electionpb "go.etcd.io/etcd/etcdserver/api/v3election/v3electionpb"
	lockpb "go.etcd.io/etcd/etcdserver/api/v3lock/v3lockpb"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
)

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func equal[T comparable](actual, expected T) {
	if actual != expected {
		panic(fmt.Sprintf("got %v, expected %v", actual, expected))
	}
}

type addition func(*concurrency.Session)

// Four workers each add one to a counter ten times. A lost update shows in the total.
func count(ctx context.Context, client *clientv3.Client, key string, add addition) {
	var workers sync.WaitGroup
	for worker := 0; worker < 4; worker++ {
		workers.Add(1)
		go func() {
			defer workers.Done()
			session := must(concurrency.NewSession(client))
			for round := 0; round < 10; round++ {
				add(session)
			}
			check(session.Close())
		}()
	}
	workers.Wait()
	equal(string(must(client.Get(ctx, key)).Kvs[0].Value), "40")
}

func next(number string) string {
	value, _ := strconv.Atoi(number)
	return strconv.Itoa(value + 1)
}

func mutualExclusion(ctx context.Context, client *clientv3.Client) {
	increment := func(key string) {
		value := ""
		for _, stored := range must(client.Get(ctx, key)).Kvs {
			value = string(stored.Value)
		}
		must(client.Put(ctx, key, next(value)))
	}
	count(ctx, client, "go/stm", func(*concurrency.Session) {
		must(concurrency.NewSTM(client, func(stm concurrency.STM) error {
			stm.Put("go/stm", next(stm.Get("go/stm")))
			return nil
		}))
	})
	count(ctx, client, "go/mutex", func(session *concurrency.Session) {
		mutex := concurrency.NewMutex(session, "go/lock")
		check(mutex.Lock(ctx))
		increment("go/mutex")
		check(mutex.Unlock(ctx))
	})
	locks := lockpb.NewLockClient(client.ActiveConnection())
	count(ctx, client, "go/service", func(session *concurrency.Session) {
		request := &lockpb.LockRequest{Name: []byte("go/lock"), Lease: int64(session.Lease())}
		held := must(locks.Lock(ctx, request))
		increment("go/service")
		must(locks.Unlock(ctx, &lockpb.UnlockRequest{Key: held.Key}))
	})
}

func electionService(ctx context.Context, client *clientv3.Client) {
	service := electionpb.NewElectionClient(client.ActiveConnection())
	vote := &electionpb.LeaderRequest{Name: []byte("go/vote")}
	campaign := func(value string) *electionpb.LeaderKey {
		lease := int64(must(client.Grant(ctx, 3600)).ID)
		request := &electionpb.CampaignRequest{Name: vote.Name, Lease: lease, Value: []byte(value)}
		return must(service.Campaign(ctx, request)).Leader
	}
	_, err := service.Leader(ctx, vote)
	equal(fmt.Sprint(err), "rpc error: code = Unknown desc = election: no leader")

	first := campaign("one")
	observer := must(service.Observe(ctx, vote))
	equal(string(must(observer.Recv()).Kv.Value), "one")
	second := make(chan *electionpb.LeaderKey)
	go func() { second <- campaign("two") }()
	must(service.Proclaim(ctx, &electionpb.ProclaimRequest{Leader: first, Value: []byte("still")}))
	equal(string(must(observer.Recv()).Kv.Value), "still")
	must(service.Resign(ctx, &electionpb.ResignRequest{Leader: first}))
	winner := <-second
	equal(string(must(observer.Recv()).Kv.Value), "two")
	equal(string(must(service.Leader(ctx, vote)).Kv.Key), string(winner.Key))

	_, err = service.Proclaim(ctx, &electionpb.ProclaimRequest{Leader: first})
	equal(fmt.Sprint(err), "rpc error: code = Unknown desc = election: not leader")
}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	client := must(clientv3.New(clientv3.Config{Endpoints: strings.Split(os.Args[1], ",")}))
	// From here on, it uses the addresses that the cluster reports.
	check(client.Sync(ctx))
	health := healthpb.NewHealthClient(client.ActiveConnection())
	equal(must(health.Check(ctx, &healthpb.HealthCheckRequest{})).Status.String(), "SERVING")
	mutualExclusion(ctx, client)
	electionService(ctx, client)
	fmt.Println("done")
}
