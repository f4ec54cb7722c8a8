// Worker: load by the Go client of etcd. Argument: URL of the leader.
//
// It answers requests like a worker in Python (see operations.py), and its load is that of load.py:
// the same keys and values, and callers that wait for a reply before they send the next request.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"sort"
	"strconv"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
)

// The callers share this number of connections. With 256 callers, 1 to 8 connections take about the
// same processor time for each request. More connections take more.
const connections = 4

const keys = 1000

// The deadline of a call is never reached, but a server has to parse it and keep track of it.
const deadline = 30 * time.Second

var value = strings.Repeat("v", 100)

type request struct {
	Operation string // see newCaller; reads are linearizable
	Callers   int
	Seconds   float64
}

type summary struct {
	PerSecond float64 `json:"per_second"`
	P50       float64 `json:"p50_ms"`
	P99       float64 `json:"p99_ms"`
}

func main() {
	clients := make([]*clientv3.Client, connections)
	for i := range clients {
		client, err := clientv3.New(clientv3.Config{Endpoints: os.Args[1:]})
		if err != nil {
			log.Fatal(err)
		}
		clients[i] = client
	}
	requests, results := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var next request
		if requests.Decode(&next) != nil {
			return // the parent process closed the pipe
		}
		if err := results.Encode(run(clients, next)); err != nil {
			log.Fatal(err)
		}
	}
}

// run sends requests from concurrent callers for some seconds.
func run(clients []*clientv3.Client, load request) summary {
	latencies := make([][]time.Duration, load.Callers)
	calls := make([]call, load.Callers)
	for i := range calls {
		var release func()
		calls[i], release = newCaller(clients[i%len(clients)], load.Operation, i)
		defer release()
	}
	begin := time.Now()
	end := begin.Add(time.Duration(load.Seconds * float64(time.Second)))
	var callers sync.WaitGroup
	for first := range latencies {
		callers.Add(1)
		go func(first int) {
			defer callers.Done()
			for index := first; index == first || time.Now().Before(end); index += load.Callers {
				sent := time.Now()
				check(calls[first](context.Background(), fmt.Sprintf("key%d", index%keys)))
				latencies[first] = append(latencies[first], time.Since(sent))
			}
		}(first)
	}
	callers.Wait()
	return summarize(latencies, time.Since(begin))
}

type call func(ctx context.Context, key string) error

// newCaller returns the call that one caller repeats, and a function to run after the measurement.
func newCaller(client *clientv3.Client, operation string, number int) (call, func()) {
	if operation == "lock" {
		return newLocker(client)
	}
	write := func(ctx context.Context, key string) error {
		_, err := client.Put(ctx, key, value)
		return err
	}
	read := func(ctx context.Context, key string) error {
		_, err := client.Get(ctx, key)
		return err
	}
	chosen, isKnown := map[string]call{
		"write":               write,
		"read":                read,
		"write_with_deadline": withDeadline(write),
		"read_with_deadline":  withDeadline(read),
		"transact":            newIncrementer(client, number),
		"transact_hot":        newIncrementer(client, 0),
	}[operation]
	if !isKnown {
		log.Fatalf("unknown operation %q", operation)
	}
	return chosen, func() {}
}

func withDeadline(send call) call {
	return func(ctx context.Context, key string) error {
		ctx, cancel := context.WithTimeout(ctx, deadline)
		defer cancel()
		return send(ctx, key)
	}
}

// newIncrementer returns a call that adds 1 to a counter, in a transaction that the client repeats
// after each conflict.
func newIncrementer(client *clientv3.Client, counter int) call {
	key := fmt.Sprintf("counter%d", counter)
	return func(context.Context, string) error {
		_, err := concurrency.NewSTM(client, func(stm concurrency.STM) error {
			count, _ := strconv.Atoi(stm.Get(key)) // 0 for a missing key
			stm.Put(key, strconv.Itoa(count+1))
			return nil
		})
		return err
	}
}

// newLocker returns a call that acquires and releases the lock that all callers share. Each caller
// needs a session of its own, because the callers of one session do not exclude each other.
func newLocker(client *clientv3.Client) (call, func()) {
	session, err := concurrency.NewSession(client, concurrency.WithTTL(10))
	check(err)
	mutex := concurrency.NewMutex(session, "lock")
	takeTurn := func(ctx context.Context, _ string) error {
		if err := mutex.Lock(ctx); err != nil {
			return err
		}
		return mutex.Unlock(ctx)
	}
	return takeTurn, func() { check(session.Close()) }
}

// check ends the process after an error, so that no figures are computed from failed calls.
func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func summarize(latencies [][]time.Duration, elapsed time.Duration) summary {
	var all []time.Duration
	for _, each := range latencies {
		all = append(all, each...)
	}
	sort.Slice(all, func(i, j int) bool { return all[i] < all[j] })
	return summary{
		PerSecond: float64(len(all)) / elapsed.Seconds(),
		P50:       1e3 * all[len(all)/2].Seconds(),
		P99:       1e3 * all[len(all)*99/100].Seconds(),
	}
}
