package main

import (
	"encoding/json"
	"log"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/IBM/sarama"
)

func runSarama(name string, brokers []string) {
	sarama.Logger = log.Default()
	config := sarama.NewConfig()
	config.Producer.Return.Successes = true
	config.Producer.Partitioner = sarama.NewManualPartitioner
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	producer := must(sarama.NewSyncProducer(brokers, config))
	repeat("acked", pace, func(partition int, number []byte) error {
		message := sarama.ProducerMessage{Topic: name, Partition: int32(partition), Value: sarama.ByteEncoder(number)}
		_, _, err := producer.SendMessage(&message)
		return err
	})
	group := must(sarama.NewConsumerGroup(brokers, name, config))
	for {
		log.Print("the session ended: ", group.Consume(ctx, []string{name}, member{}))
		time.Sleep(pace)
	}
}

type member struct{}

func (member) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (member) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (member) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for message := range claim.Messages() {
		report("consumed", int(message.Partition), message.Value)
		session.MarkMessage(message, "")
	}
	return nil
}

// runSaramaDefaults sends up to 1,000 records a second until SIGTERM, and then prints what became of them.
func runSaramaDefaults(name string, brokers []string) {
	sending, stop := signal.NotifyContext(ctx, syscall.SIGTERM)
	defer stop()
	sarama.Logger = log.Default()
	config := sarama.NewConfig()
	config.Producer.Return.Successes = true
	producer := must(sarama.NewAsyncProducer(brokers, config))
	sent, acked, errors := 0, 0, map[string]int{}
	var results sync.WaitGroup
	results.Go(func() {
		for range producer.Successes() {
			acked++
		}
	})
	results.Go(func() {
		for failure := range producer.Errors() {
			errors[failure.Err.Error()]++
		}
	})
	for tick := time.Tick(10 * time.Millisecond); sending.Err() == nil; <-tick {
		for range 10 {
			producer.Input() <- &sarama.ProducerMessage{Topic: name, Value: make(sarama.ByteEncoder, 100)}
			sent++
		}
	}
	producer.AsyncClose()
	results.Wait()
	json.NewEncoder(os.Stdout).Encode(map[string]any{"sent": sent, "acked": acked, "errors": errors})
}
