// The contenders' goroutines need a loop variable per iteration, as of Go 1.22.
//go:build go1.22

// The benchmark of the Mutex in etcd's Go client. Each contender has its own client and session.
// tests/tools/bench/src/peers/program.rs describes the line protocol.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

type contest struct {
	endpoint string
	sessions []*concurrency.Session
}

func fail(err error) {
	fmt.Fprintln(os.Stderr, "go-mutex:", err)
	os.Exit(1)
}

func main() {
	if len(os.Args) != 2 {
		fail(errors.New("usage: go-mutex ENDPOINT"))
	}
	c := &contest{endpoint: os.Args[1]}
	c.prepare(1)
	fmt.Println("ready", version())
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		words := strings.Fields(lines.Text())
		switch {
		case len(words) == 2 && words[0] == "uncontended":
			fmt.Println("done", numbers(c.uncontended(count(words[1]))))
		case len(words) == 2 && words[0] == "at-once":
			fmt.Println("done", numbers(c.atOnce(count(words[1]))))
		case len(words) == 3 && words[0] == "hold":
			mutex := concurrency.NewMutex(c.connect(count(words[2])), "/go/killed-"+words[1])
			if err := mutex.Lock(context.Background()); err != nil {
				fail(err)
			}
			fmt.Println("done")
		case len(words) == 2 && words[0] == "prepare":
			c.prepare(count(words[1]))
			fmt.Println("done")
		case len(words) == 3 && words[0] == "contend":
			seconds, err := strconv.ParseFloat(words[2], 64)
			if err != nil {
				fail(err)
			}
			fmt.Println("done", numbers(c.contend(count(words[1]), time.Duration(seconds*float64(time.Second)))))
		default:
			fail(fmt.Errorf("unknown command: %q", words))
		}
	}
}

func version() string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return ""
	}
	for _, module := range info.Deps {
		if module.Path == "go.etcd.io/etcd/client/v3" {
			return module.Version
		}
	}
	return ""
}

func count(word string) int {
	number, err := strconv.Atoi(word)
	if err != nil {
		fail(err)
	}
	return number
}

func numbers(values []int64) string {
	texts := make([]string, len(values))
	for i, value := range values {
		texts[i] = strconv.FormatInt(value, 10)
	}
	return strings.Join(texts, " ")
}

func wakeUps() int64 {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		fail(err)
	}
	return int64(usage.Nvcsw)
}

func (c *contest) prepare(contenders int) {
	for len(c.sessions) < contenders {
		c.sessions = append(c.sessions, c.connect(15))
	}
}

func (c *contest) connect(ttlSeconds int) *concurrency.Session {
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{c.endpoint}, DialTimeout: 5 * time.Second})
	if err != nil {
		fail(err)
	}
	session, err := concurrency.NewSession(client, concurrency.WithTTL(ttlSeconds))
	if err != nil {
		fail(err)
	}
	return session
}

func (c *contest) once(mutex *concurrency.Mutex, inside func()) {
	if err := mutex.Lock(context.Background()); err != nil {
		fail(err)
	}
	inside()
	if err := mutex.Unlock(context.Background()); err != nil {
		fail(err)
	}
}

func (c *contest) uncontended(rounds int) []int64 {
	alone := concurrency.NewMutex(c.sessions[0], "/go/alone")
	before, began := wakeUps(), time.Now()
	for i := 0; i < rounds; i++ {
		c.once(alone, func() {})
	}
	return []int64{int64(time.Since(began)), wakeUps() - before}
}

func (c *contest) atOnce(locks int) []int64 {
	var done sync.WaitGroup
	done.Add(locks)
	before, began := wakeUps(), time.Now()
	for number := 0; number < locks; number++ {
		go func() {
			defer done.Done()
			c.once(concurrency.NewMutex(c.sessions[0], fmt.Sprintf("/go/%06d", number)), func() {})
		}()
	}
	done.Wait()
	return []int64{int64(time.Since(began)), wakeUps() - before}
}

func (c *contest) contend(contenders int, span time.Duration) []int64 {
	var ready, done sync.WaitGroup
	var counts, stop atomic.Bool
	// The measured lock protects these variables.
	var changes, acquisitions int64
	last, grants, waits := -1, make([]int64, contenders), []int64{}
	start, before := make(chan struct{}), wakeUps()
	ready.Add(contenders)
	done.Add(contenders)
	for number := 0; number < contenders; number++ {
		mutex := concurrency.NewMutex(c.sessions[number], fmt.Sprintf("/go/of-%d", contenders))
		go func() {
			defer done.Done()
			once := func() {
				asked := time.Now()
				c.once(mutex, func() {
					acquisitions++
					if counts.Load() {
						grants[number]++
						waits = append(waits, int64(time.Since(asked)))
						if last >= 0 && last != number {
							changes++
						}
						last = number
					}
				})
			}
			once()
			ready.Done()
			<-start
			for !stop.Load() {
				once()
			}
		}()
	}
	ready.Wait()
	began := time.Now()
	counts.Store(true)
	close(start)
	time.Sleep(span)
	counts.Store(false)
	took := time.Since(began)
	stop.Store(true)
	done.Wait()
	slices.Sort(waits)
	rank := func(hundredths int) int64 {
		if len(waits) == 0 {
			return 0
		}
		return waits[len(waits)*hundredths/100]
	}
	told := []int64{int64(took), changes, acquisitions, wakeUps() - before, rank(50), rank(99)}
	return append(told, grants...)
}
