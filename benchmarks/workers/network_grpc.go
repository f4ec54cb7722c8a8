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
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/clientv3"
)

// The callers share this number of connections. With 256 callers, 1 to 8 connections take about the
// same processor time for each request. More connections take more.
const connections = 4

const keys = 1000

var value = strings.Repeat("v", 100)

type request struct {
	Operation string // "write" or "read"; reads are linearizable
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
	begin := time.Now()
	end := begin.Add(time.Duration(load.Seconds * float64(time.Second)))
	var callers sync.WaitGroup
	for first := range latencies {
		callers.Add(1)
		go func(first int) {
			defer callers.Done()
			client := clients[first%len(clients)]
			for index := first; index == first || time.Now().Before(end); index += load.Callers {
				sent := time.Now()
				send(client, load.Operation, fmt.Sprintf("key%d", index%keys))
				latencies[first] = append(latencies[first], time.Since(sent))
			}
		}(first)
	}
	callers.Wait()
	return summarize(latencies, time.Since(begin))
}

// send ends the process if etcd returns an error, so that no figures are computed from errors.
func send(client *clientv3.Client, operation string, key string) {
	var err error
	switch operation {
	case "write":
		_, err = client.Put(context.Background(), key, value)
	case "read":
		_, err = client.Get(context.Background(), key)
	default:
		err = fmt.Errorf("unknown operation %q", operation)
	}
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
