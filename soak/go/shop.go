// The application that ../applications.py describes, with franz-go. Arguments: SERVERS GROUP PREFIX.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

const partitions = 3

var (
	servers, group, prefix = os.Args[1], os.Args[2], os.Args[3]
	ctx                    = context.Background()
	names                  atomic.Int64
	stale                  sync.Map
)

func main() {
	os.Setenv("SSL_CERT_FILE", "certs/ca.pem")
	go repeat("steady", steady)
	go repeat("billing", billing)
	slots := make(chan struct{}, 5)
	for {
		slots <- struct{}{}
		go func() {
			attempt("brief", brief)
			<-slots
		}()
		time.Sleep(5 * time.Second)
	}
}

func repeat(role string, job func(name string) error) {
	for {
		attempt(role, job)
	}
}

func attempt(role string, job func(name string) error) {
	time.Sleep(500 * time.Millisecond)
	if err := job(fmt.Sprintf("%s-%s-%d", prefix, role, names.Add(1))); err != nil {
		report(err)
	}
}

func report(err error) {
	fmt.Println("error", strings.ReplaceAll(err.Error(), "\n", " "))
}

func settings(own ...kgo.Opt) []kgo.Opt {
	now := func() string { return time.Now().Format("15:04:05.000 ") }
	return append(own, kgo.SeedBrokers(strings.Split(servers, ",")...), kgo.DialTLS(),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelWarn, now)))
}

func record(topic string, partition int32, key string) *kgo.Record {
	return &kgo.Record{Topic: topic, Partition: partition, Key: []byte(key), Value: []byte(`{"id":"` + key + `"}`)}
}

func send(producer *kgo.Client, topic, name string, number int32) {
	key := fmt.Sprintf("%s.%d", name, number)
	producer.Produce(ctx, record(topic, number%partitions, key), func(stored *kgo.Record, err error) {
		if err != nil {
			report(err)
			// A rescued cluster has new topic ids, which franz-go does not adopt.
			if errors.Is(err, kerr.UnknownTopicID) {
				stale.Store(producer, true)
			}
		} else {
			fmt.Println("acked", key, topic, stored.Partition, stored.Offset)
		}
	})
	time.Sleep(300 * time.Millisecond)
}

func steady(name string) error {
	producer, err := kgo.NewClient(settings()...)
	if err != nil {
		return err
	}
	defer producer.Close()
	for number := int32(0); ; number++ {
		if _, found := stale.Load(producer); found {
			return kerr.UnknownTopicID
		}
		send(producer, "orders", name, number)
	}
}

func brief(name string) error {
	producer, err := kgo.NewClient(settings(kgo.MetadataMaxAge(8 * time.Second))...)
	if err != nil {
		return err
	}
	defer producer.Close()
	for number := range int32(partitions) {
		send(producer, "ledger", name, number)
	}
	time.Sleep(6 * time.Second)
	for number := int32(partitions); number < 36; number++ {
		send(producer, "orders", name, number)
	}
	return producer.Flush(ctx)
}

func billing(name string) error {
	session, err := kgo.NewGroupTransactSession(settings(kgo.TransactionalID(group), kgo.TransactionTimeout(30*time.Second),
		kgo.ConsumerGroup(group), kgo.ConsumeTopics("orders"), kgo.SessionTimeout(10*time.Second),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()))...)
	if err != nil {
		return err
	}
	defer session.Close()
	// Ends the transaction that the previous session may have left open.
	if _, _, err := session.Client().ProducerID(ctx); err != nil {
		return err
	}
	for number := int32(1); ; number++ {
		time.Sleep(500 * time.Millisecond)
		orders := session.PollRecords(ctx, 500)
		if err := orders.Err(); err != nil {
			return err
		}
		transaction := fmt.Sprintf("%s.%d", name, number)
		fmt.Println("begin", transaction, orders.NumRecords()+1)
		if err := session.Begin(); err != nil {
			return err
		}
		records := []*kgo.Record{record("ledger", number%partitions, transaction+"/")}
		for _, order := range orders.Records() {
			fmt.Println("read", string(order.Key), "orders", order.Partition, order.Offset)
			records = append(records, record("invoices", order.Partition, transaction+"/"+string(order.Key)))
		}
		if err := session.ProduceSync(ctx, records...).FirstErr(); err != nil {
			return err
		}
		committed, err := session.End(ctx, number%5 != 0)
		if err != nil {
			return err
		}
		if committed {
			fmt.Println("committed", transaction)
		} else {
			fmt.Println("aborted", transaction)
		}
	}
}
