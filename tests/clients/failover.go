// Increments counters with go-redis while one of three nodes is killed.
//
// Usage: failover BINARY
//
// Each worker owns its counters, so the replies show whether a write was lost or applied twice.
// Every scenario starts a cluster of its own.
package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

const (
	workerCount = 8
	// Counters per worker. They are in different slots, so each worker needs every node.
	counterCount = 32
	// Writes in a row that each worker must complete before the kill, and again after it.
	streakLen = 200
	deadline  = time.Minute

	// The settings of docs/guide/connecting.md.
	readTimeout = 6 * time.Second
	maxRetries  = -1
)

var ctx = context.Background()

type node struct {
	process                   *exec.Cmd
	resp, cluster, http, peer string
}

type scenario struct {
	name string
	// Returns the client, and the node to kill.
	connect func(nodes []node) (redis.UniversalClient, node, error)
	// Whether a write may end with an error, and whether the client may apply one twice.
	mayFail, mayRepeat bool
}

var scenarios = []scenario{
	{name: "Client, another node is killed", connect: connectSingle},
	{name: "FailoverClient, its node is killed", connect: connectSentinel, mayFail: true},
	{name: "ClusterClient", connect: connectCluster, mayFail: true, mayRepeat: true},
}

func connectSingle(nodes []node) (redis.UniversalClient, node, error) {
	options := redis.Options{Addr: nodes[1].resp, ReadTimeout: readTimeout, MaxRetries: maxRetries}
	return redis.NewClient(&options), nodes[0], nil
}

func connectSentinel(nodes []node) (redis.UniversalClient, node, error) {
	client := redis.NewFailoverClient(&redis.FailoverOptions{
		MasterName:    "mymaster",
		SentinelAddrs: []string{nodes[0].resp, nodes[1].resp, nodes[2].resp},
		ReadTimeout:   readTimeout,
		MaxRetries:    maxRetries,
	})
	// ClientInfo rejects the field `capa`, which Valkey also sends.
	info, err := client.Do(ctx, "CLIENT", "INFO").Text()
	if err != nil {
		return nil, node{}, err
	}
	for _, node := range nodes {
		if strings.Contains(info, " laddr="+node.resp+" ") {
			return client, node, nil
		}
	}
	return nil, node{}, fmt.Errorf("no node has the address in %q", info)
}

func connectCluster(nodes []node) (redis.UniversalClient, node, error) {
	return redis.NewClusterClient(&redis.ClusterOptions{
		Addrs:       []string{nodes[0].cluster, nodes[1].cluster, nodes[2].cluster},
		ReadTimeout: readTimeout,
	}), nodes[0], nil
}

// The outcomes of all workers of one scenario.
type tally struct {
	acknowledged, failed, lost, repeated atomic.Int64
	isStopped                            atomic.Bool
	// The writes that each worker has completed since its last error.
	streaks [workerCount]atomic.Int64
}

func (t *tally) work(client redis.UniversalClient, worker int) {
	// A write that failed may have been applied, so the next reply can be that much higher.
	var values, inDoubt [counterCount]int64
	for idx := 0; !t.isStopped.Load(); idx = (idx + 1) % counterCount {
		value, err := client.Incr(ctx, fmt.Sprintf("counter:%d:%d", worker, idx)).Result()
		if err != nil {
			if t.failed.Add(1) == 1 {
				fmt.Println("first error:", err)
			}
			if cluster, isCluster := client.(*redis.ClusterClient); isCluster {
				// Otherwise the client dials the dead node until its map is ten seconds old.
				cluster.ReloadState(ctx)
			}
			inDoubt[idx]++
			t.streaks[worker].Store(0)
			time.Sleep(10 * time.Millisecond)
			continue
		}
		if value <= values[idx] {
			t.lost.Add(1)
		} else if value > values[idx]+1+inDoubt[idx] {
			t.repeated.Add(1)
		}
		values[idx], inDoubt[idx] = value, 0
		t.acknowledged.Add(1)
		t.streaks[worker].Add(1)
	}
}

// Waits until every worker has completed a new streak of writes.
func (t *tally) awaitStreaks() error {
	for worker := range t.streaks {
		t.streaks[worker].Store(0)
	}
	return eventually("every worker writes without errors", func() bool {
		for worker := range t.streaks {
			if t.streaks[worker].Load() < streakLen {
				return false
			}
		}
		return true
	})
}

func (s scenario) run(binary string) error {
	nodes, err := startCluster(binary)
	defer func() {
		for _, node := range nodes {
			node.kill()
		}
	}()
	if err != nil {
		return err
	}
	client, victim, err := s.connect(nodes)
	if err != nil {
		return err
	}
	defer client.Close()

	var t tally
	var workers sync.WaitGroup
	for worker := range t.streaks {
		workers.Add(1)
		go func(worker int) {
			defer workers.Done()
			t.work(client, worker)
		}(worker)
	}
	var recovery time.Duration
	if err = t.awaitStreaks(); err == nil {
		killedAt := time.Now()
		victim.kill()
		err = t.awaitStreaks()
		recovery = time.Since(killedAt).Round(time.Millisecond)
	}
	t.isStopped.Store(true)
	workers.Wait()

	failed, lost, repeated := t.failed.Load(), t.lost.Load(), t.repeated.Load()
	fmt.Printf("%s: %d acknowledged, %d failed, %d lost, %d repeated; recovered within %v\n",
		s.name, t.acknowledged.Load(), failed, lost, repeated, recovery)
	if lost > 0 || (failed > 0 && !s.mayFail) || (repeated > 0 && !s.mayRepeat) {
		return errors.New("the settings do not give what the guide says")
	}
	return err
}

// Starts three nodes, and waits until every slot has its replicas. The caller must kill the
// returned nodes, also after an error.
func startCluster(binary string) ([]node, error) {
	addresses, err := freeAddresses(12)
	if err != nil {
		return nil, err
	}
	var nodes []node
	for idx := 0; idx < 3; idx++ {
		own := addresses[4*idx:]
		next := node{resp: own[0], cluster: own[1], http: own[2], peer: own[3]}
		next.process = exec.Command(binary, "serve", "--node", "n"+strconv.Itoa(idx),
			"--memory", "64MiB", "--threads", "1", "--log-level", "error", "--resp", next.resp,
			"--resp-cluster", next.cluster, "--http", next.http, "--peer", next.peer,
			"--data-dir", "none")
		if idx > 0 {
			next.process.Args = append(next.process.Args, "--join", nodes[0].peer)
		}
		if err := next.process.Start(); err != nil {
			return nodes, err
		}
		nodes = append(nodes, next)
		if err := eventually("a node is ready", next.isReady); err != nil {
			return nodes, err
		}
	}
	return nodes, nil
}

func (n node) isReady() bool {
	client := http.Client{Timeout: readTimeout}
	response, err := client.Get("http://" + n.http + "/readyz")
	if err != nil {
		return false
	}
	response.Body.Close()
	return response.StatusCode == http.StatusOK
}

// Errors are ignored, because the node may have been killed before.
func (n node) kill() {
	_ = n.process.Process.Kill()
	_ = n.process.Wait()
}

func freeAddresses(count int) ([]string, error) {
	var addresses []string
	for len(addresses) < count {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		defer listener.Close()
		addresses = append(addresses, listener.Addr().String())
	}
	return addresses, nil
}

func eventually(what string, isTrue func() bool) error {
	for start := time.Now(); !isTrue(); time.Sleep(20 * time.Millisecond) {
		if time.Since(start) > deadline {
			return fmt.Errorf("timed out waiting until %s", what)
		}
	}
	return nil
}

func main() {
	fmt.Println("go-redis", redis.Version())
	for _, scenario := range scenarios {
		if err := scenario.run(os.Args[1]); err != nil {
			fmt.Printf("%s: %v\n", scenario.name, err)
			os.Exit(1)
		}
	}
}
