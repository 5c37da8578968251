package main

import (
	"fmt"
	"io"
	"log"
	"slices"
	"time"

	"github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kgo"
)

const maxWait = 500 * time.Millisecond

func runKafkaGo(name string, brokers []string) {
	writer := &kafka.Writer{
		Addr: kafka.TCP(brokers...), Topic: name, RequiredAcks: kafka.RequireAll, BatchSize: 1,
		Balancer: kafka.BalancerFunc(func(message kafka.Message, _ ...int) int { return message.Partition }),
	}
	repeat("acked", pace, func(partition int, number []byte) error {
		return writer.WriteMessages(ctx, kafka.Message{Partition: partition, Value: number})
	})
	for partition := range partitions {
		go follow(name, partition, brokers)
	}
	go rereadCompacted(name+"-compacted", brokers)
	reader := kafka.NewReader(kafka.ReaderConfig{
		Brokers: brokers, Topic: name, GroupID: name, MaxWait: maxWait, CommitInterval: time.Second,
		ErrorLogger: log.Default(),
		// If it cannot leave the group, it returns under a new id, and waits for its old session to end, also with Kafka.
		// This one ends within HeartbeatInterval and JoinGroupBackoff; the default takes 30 s.
		SessionTimeout: 6 * time.Second,
	})
	for {
		if message, err := reader.ReadMessage(ctx); err != nil {
			log.Print("ReadMessage: ", err)
			time.Sleep(pace)
		} else {
			report("consumed", message.Partition, message.Value)
		}
	}
}

// follow reads a partition with Client.Fetch, which shares no code with the Reader.
func follow(topic string, partition int, brokers []string) {
	for offset := int64(0); ; time.Sleep(pace) {
		err := fetch(topic, partition, offset, brokers, func(record *kafka.Record) {
			report("fetched", partition, must(kafka.ReadAll(record.Value)))
			offset = record.Offset + 1
		})
		if err != nil {
			log.Print("Client.Fetch: ", err)
		}
	}
}

func fetch(topic string, partition int, offset int64, brokers []string, each func(*kafka.Record)) error {
	client := kafka.Client{Addr: kafka.TCP(brokers...)}
	response, err := client.Fetch(ctx, &kafka.FetchRequest{
		Topic: topic, Partition: partition, Offset: offset, MinBytes: 1, MaxBytes: 1 << 20, MaxWait: maxWait,
	})
	if err != nil {
		return err
	}
	for response.Error == nil {
		record, err := response.Records.ReadRecord()
		if err == io.EOF {
			break
		}
		each(must(record, err))
	}
	return response.Error
}

// rereadCompacted fills a topic, and reads it again and again in both ways. A pass counts if just the last values come.
func rereadCompacted(topic string, brokers []string) {
	// Compaction empties only the batches of an idempotent producer, and kafka-go has none.
	producer := must(kgo.NewClient(kgo.SeedBrokers(brokers...), kgo.RecordPartitioner(kgo.ManualPartitioner())))
	write := func(values ...string) {
		for _, value := range values {
			for partition := range int32(partitions) {
				record := kgo.Record{Topic: topic, Partition: partition, Key: []byte(value[:1]), Value: []byte(value)}
				must(producer.ProduceSync(ctx, &record).First())
			}
		}
	}
	write("a1", "b1", "b2", "b3", "b4", "b5", "b6", "b7", "b8")
	// A record that comes more than segment.ms later seals the segment.
	time.Sleep(1500 * time.Millisecond)
	write("c1")
	producer.Close()

	repeat("reread", maxWait, func(partition int, _ []byte) error {
		reader := kafka.NewReader(kafka.ReaderConfig{Brokers: brokers, Topic: topic, Partition: partition, MaxWait: pace})
		defer reader.Close()
		var read, fetched []string
		for !slices.Contains(read, "c1") {
			message, err := reader.ReadMessage(ctx)
			if err != nil {
				return err
			}
			read = append(read, string(message.Value))
		}
		for offset := int64(0); !slices.Contains(fetched, "c1"); {
			err := fetch(topic, partition, offset, brokers, func(record *kafka.Record) {
				fetched, offset = append(fetched, string(must(kafka.ReadAll(record.Value)))), record.Offset+1
			})
			if err != nil {
				return err
			}
		}
		if last := []string{"a1", "b8", "c1"}; !slices.Equal(read, last) || !slices.Equal(fetched, last) {
			return fmt.Errorf("the Reader gave %v and Client.Fetch %v instead of %v", read, fetched, last)
		}
		return nil
	})
}
