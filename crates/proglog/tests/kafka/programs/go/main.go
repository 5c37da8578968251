// Clients runs one of Go's Kafka clients until its standard input closes:
//
//	clients NAME HOST:PORT,...
//
// NAME also names the topic and the group. ../failover.py and ../busy.py read the output.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"strconv"
	"strings"
	"time"
)

const (
	partitions = 3
	pace       = 100 * time.Millisecond
)

var ctx = context.Background()

func main() {
	programs := map[string]func(name string, brokers []string){
		"sarama": runSarama, "sarama-defaults": runSaramaDefaults, "franz-go": runFranz, "kafka-go": runKafkaGo,
		"franz-once": runFranzOnce, "franz-logins": runFranzLogins,
	}
	if len(os.Args) != 3 || programs[os.Args[1]] == nil {
		log.Fatal("usage: clients sarama|sarama-defaults|franz-go|franz-once|franz-logins|kafka-go HOST:PORT,...")
	}
	log.SetFlags(log.Lmicroseconds)
	go func() {
		io.Copy(io.Discard, os.Stdin)
		os.Exit(0)
	}()
	programs[os.Args[1]](os.Args[1], strings.Split(os.Args[2], ","))
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func report(activity string, partition int, number []byte) {
	fmt.Printf("%s %d %s\n", activity, partition, number)
}

// repeat calls step for each partition with 1, 2, 3 and so on, in the background, and reports each success.
func repeat(activity string, pause time.Duration, step func(partition int, number []byte) error) {
	for partition := range partitions {
		go func() {
			for n := 1; ; n++ {
				number := []byte(strconv.Itoa(n))
				if err := step(partition, number); err != nil {
					log.Printf("not %s: %d %d: %v", activity, partition, n, err)
				} else {
					report(activity, partition, number)
				}
				time.Sleep(pause)
			}
		}()
	}
}
