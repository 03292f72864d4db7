// client-go's leader election, for the benchmark. The argument is a kubeconfig.
//
// `hold LOCK TTL` campaigns, and `again` resigns or campaigns again. Each prints `done` at its end.
// This folder is a module of its own, because client-go needs a newer Go than Debian's.
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"runtime/debug"
	"time"

	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	coordination "k8s.io/client-go/kubernetes/typed/coordination/v1"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/client-go/tools/leaderelection"
	"k8s.io/client-go/tools/leaderelection/resourcelock"
	"k8s.io/klog/v2"
)

func main() {
	klog.SetLogger(klog.Logger{})
	config, err := clientcmd.BuildConfigFromFlags("", os.Args[1])
	if err != nil {
		panic(err)
	}
	client := coordination.NewForConfigOrDie(config)
	build, _ := debug.ReadBuildInfo()
	for _, module := range build.Deps {
		if module.Path == "k8s.io/client-go" {
			fmt.Println("ready", module.Version[1:])
		}
	}
	commands := bufio.NewScanner(os.Stdin)
	var lock, seconds int64
	for commands.Scan() {
		// `again` keeps the earlier values.
		fmt.Sscanf(commands.Text(), "hold %d %d", &lock, &seconds)
		ttl := time.Duration(seconds) * time.Second
		campaign, resign := context.WithCancel(context.Background())
		leaderelection.RunOrDie(campaign, leaderelection.LeaderElectionConfig{
			Lock: &resourcelock.LeaseLock{
				LeaseMeta:  meta.ObjectMeta{Namespace: "bench", Name: fmt.Sprint("go-", lock)},
				Client:     client,
				LockConfig: resourcelock.ResourceLockConfig{Identity: fmt.Sprint(os.Getpid())},
			},
			// With a TTL of 15 s, these are the defaults of Kubernetes' own controllers.
			LeaseDuration:   ttl,
			RenewDeadline:   ttl * 10 / 15,
			RetryPeriod:     ttl * 2 / 15,
			ReleaseOnCancel: true,
			Callbacks: leaderelection.LeaderCallbacks{
				OnStartedLeading: func(context.Context) {
					fmt.Println("done")
					commands.Scan()
					resign()
				},
				OnStoppedLeading: func() {},
			},
		})
		fmt.Println("done")
	}
}
