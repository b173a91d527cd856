// Runs franz-go's kfake, which imitates many Kafka brokers in one small process.
//
// It prints "broker HOST:PORT" for each broker. SIGUSR1 adds one. Partition p of each topic is
// led by broker p modulo the number of brokers.
package main

import (
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func main() {
	brokers := flag.Int("brokers", 3, "the number of brokers at the start")
	partitions := flag.Int("partitions", 1, "the number of partitions of each topic")
	delay := flag.Duration("produce-delay", 0, "how long a produce request takes")
	flag.Parse()
	topics := flag.Args()

	grow := make(chan os.Signal, 1)
	signal.Notify(grow, syscall.SIGUSR1)
	cluster, err := kfake.NewCluster(kfake.NumBrokers(*brokers), kfake.SeedTopics(int32(*partitions), topics...))
	check(err)
	if *delay > 0 {
		cluster.ControlKey(kmsg.Produce.Int16(), func(kmsg.Request) (kmsg.Response, error, bool) {
			cluster.SleepControl(func() { time.Sleep(*delay) })
			return nil, nil, false
		})
	}
	for announced := 0; ; {
		addresses := cluster.ListenAddrs()
		for _, topic := range topics {
			for p := range *partitions {
				check(cluster.MoveTopicPartition(topic, int32(p), int32(p%len(addresses))))
			}
		}
		for ; announced < len(addresses); announced++ {
			fmt.Println("broker", addresses[announced])
		}
		<-grow
		_, _, err := cluster.AddNode(-1, 0)
		check(err)
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
