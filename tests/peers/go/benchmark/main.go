// The benchmark of the Mutex in etcd's Go client. Each contender has its own client and session.
// tests/tools/bench/src/peers/program.rs describes the line protocol.
//
// This folder is a module of its own, because the current client needs a newer Go than Debian's.
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

var sessions []*concurrency.Session

// The number of new names so far.
var usedNames int

func main() {
	build, _ := debug.ReadBuildInfo()
	for _, module := range build.Deps {
		if module.Path == "go.etcd.io/etcd/client/v3" {
			fmt.Printf("ready %s, %s\n", strings.TrimPrefix(module.Version, "v"), runtime.Version())
		}
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		fmt.Println("done", strings.Trim(fmt.Sprint(obey(strings.Fields(lines.Text()))), "[]"))
	}
}

func obey(words []string) []int64 {
	number := func(at int) int {
		value, err := strconv.Atoi(words[at])
		check(err)
		return value
	}
	switch words[0] {
	case "connect":
		resize(number(1), number(2))
	case "hold":
		resize(1, number(2))
		acquire(concurrency.NewMutex(sessions[0], "/go/killed-"+words[1]))
	case "free":
		return free(number(1))
	case "new-names":
		return newNames(number(1))
	case "at-once":
		return atOnce(number(1), number(2))
	case "contend":
		return contend(time.Duration(number(2))*time.Millisecond, time.Duration(number(3))*time.Millisecond)
	default:
		panic(words[0])
	}
	return nil
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func acquire(mutex *concurrency.Mutex) { check(mutex.Lock(context.Background())) }

func release(mutex *concurrency.Mutex) { check(mutex.Unlock(context.Background())) }

func resize(clients, ttlSeconds int) {
	for len(sessions) < clients {
		client, err := clientv3.New(clientv3.Config{Endpoints: os.Args[1:], DialTimeout: 5 * time.Second})
		check(err)
		session, err := concurrency.NewSession(client, concurrency.WithTTL(ttlSeconds))
		check(err)
		sessions = append(sessions, session)
	}
	for _, session := range sessions[clients:] {
		check(session.Close())
		check(session.Client().Close())
	}
	sessions = sessions[:clients]
}

func free(rounds int) []int64 {
	mutex, began := concurrency.NewMutex(sessions[0], "/go/free"), time.Now()
	for range rounds {
		acquire(mutex)
		release(mutex)
	}
	return []int64{int64(time.Since(began))}
}

func newNames(rounds int) []int64 {
	began := time.Now()
	for range rounds {
		usedNames++
		mutex := concurrency.NewMutex(sessions[0], fmt.Sprintf("/go/new-%d", usedNames))
		acquire(mutex)
		release(mutex)
	}
	return []int64{int64(time.Since(began))}
}

func atOnce(locks, newPercent int) []int64 {
	var tasks sync.WaitGroup
	began := time.Now()
	for lock := range locks {
		name := fmt.Sprintf("/go/%06d", lock)
		if lock*newPercent%100 < newPercent {
			usedNames++
			name = fmt.Sprintf("/go/new-%d", usedNames)
		}
		tasks.Go(func() {
			mutex := concurrency.NewMutex(sessions[0], name)
			acquire(mutex)
			release(mutex)
		})
	}
	tasks.Wait()
	return []int64{int64(time.Since(began))}
}

func contend(work, span time.Duration) []int64 {
	var tasks sync.WaitGroup
	grants, began := make([][]int64, len(sessions)), time.Now()
	now := func() int64 { return int64(time.Since(began)) }
	for client, session := range sessions {
		tasks.Go(func() {
			mutex := concurrency.NewMutex(session, "/go/contended")
			for asked := now(); asked < int64(span) || grants[client] == nil; asked = now() {
				acquire(mutex)
				granted := now()
				sleep(work)
				grants[client] = append(grants[client], int64(client), asked, granted, now())
				release(mutex)
			}
		})
	}
	tasks.Wait()
	return slices.Concat(grants...)
}

// time.Sleep can be up to a millisecond late, because the runtime polls in whole milliseconds.
func sleep(span time.Duration) {
	left := syscall.NsecToTimespec(int64(span))
	for span > 0 && syscall.Nanosleep(&left, &left) == syscall.EINTR {
	}
}
