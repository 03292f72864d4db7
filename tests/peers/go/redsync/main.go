// A peer that uses redsync. Reads one command per line and prints one reply per line.
//
//	redsync ADDRESS KEY
package main

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
)

func main() {
	pool := goredis.NewPool(redis.NewClient(&redis.Options{Addr: os.Args[1]}))
	mutex := redsync.New(pool).NewMutex(os.Args[2], redsync.WithExpiry(time.Minute), redsync.WithTries(1))
	commands := map[string]func() (bool, error){
		"acquire": func() (bool, error) { err := mutex.Lock(); return err == nil, err },
		"extend":  mutex.Extend,
		"release": mutex.Unlock,
	}
	fmt.Println("ready")
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var taken *redsync.ErrTaken
		if ok, err := commands[lines.Text()](); ok {
			fmt.Println("ok")
		} else if errors.As(err, &taken) {
			fmt.Println("refused")
		} else {
			fmt.Println(err)
		}
	}
}
