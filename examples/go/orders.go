// An example application with franz-go. docs/applications.md explains it.
package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

const payment = `{"title": "Payment", "type": "object", "properties": {"cents": {"type": "integer"}}}`

var (
	brokers  = strings.Split(cmp.Or(os.Getenv("BROKERS"), "127.0.0.1:8400"), ",")
	caFile   = os.Getenv("CA_FILE")
	user     = os.Getenv("SASL_USER")
	password = os.Getenv("SASL_PASSWORD")
)

func main() {
	commands := map[string]func(context.Context) error{
		"produce": produce, "consume": consume, "transact": transact, "schema": schema,
	}
	if len(os.Args) != 2 || commands[os.Args[1]] == nil {
		log.Fatal("usage: orders produce|consume|transact|schema")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	if err := commands[os.Args[1]](ctx); err != nil && !errors.Is(err, context.Canceled) {
		log.Fatal(err)
	}
}

func connect(options ...kgo.Opt) *kgo.Client {
	options = append(options, kgo.SeedBrokers(brokers...))
	if caFile != "" {
		login := scram.Auth{User: user, Pass: password}
		options = append(options, kgo.DialTLSConfig(trustCA()), kgo.SASL(login.AsSha256Mechanism()))
	}
	client, err := kgo.NewClient(options...)
	if err != nil {
		log.Fatal(err)
	}
	return client
}

func trustCA() *tls.Config {
	pem, err := os.ReadFile(caFile)
	if err != nil {
		log.Fatal(err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(pem) {
		log.Fatalf("%s has no certificate", caFile)
	}
	return &tls.Config{RootCAs: roots}
}

func produce(ctx context.Context) error {
	client := connect()
	defer client.Close()
	order := &kgo.Record{Topic: "orders", Key: []byte("ada"), Value: []byte("2 books")}
	return client.ProduceSync(ctx, order).FirstErr()
}

// consume relies on franz-go to commit the records of a poll once the next poll has begun.
func consume(ctx context.Context) error {
	client := connect(kgo.ConsumerGroup("billing"), kgo.ConsumeTopics("orders"),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	defer client.Close()
	for {
		fetches := client.PollFetches(ctx)
		fetches.EachRecord(func(record *kgo.Record) { fmt.Println(string(record.Value)) })
		if err := fetches.Err(); err != nil {
			return err
		}
	}
}

func transact(ctx context.Context) error {
	client := connect(kgo.TransactionalID("checkout-1"))
	defer client.Close()
	if err := client.BeginTransaction(); err != nil {
		return err
	}
	order := &kgo.Record{Topic: "orders", Key: []byte("grace"), Value: []byte("1 lamp")}
	invoice := &kgo.Record{Topic: "invoices", Key: []byte("grace"), Value: []byte("40 EUR")}
	if err := client.ProduceSync(ctx, order, invoice).FirstErr(); err != nil {
		return errors.Join(err, client.EndTransaction(ctx, kgo.TryAbort))
	}
	return client.EndTransaction(ctx, kgo.TryCommit)
}

// schema writes a value as a zero byte, the schema id and the JSON.
func schema(ctx context.Context) error {
	id, err := register(ctx, "payments-value", payment)
	if err != nil {
		return err
	}
	value := append(binary.BigEndian.AppendUint32([]byte{0}, id), `{"cents": 4000}`...)
	client := connect()
	defer client.Close()
	return client.ProduceSync(ctx, &kgo.Record{Topic: "payments", Value: value}).FirstErr()
}

// register returns the id of a JSON schema, which is the same if it was registered before.
func register(ctx context.Context, subject, schema string) (uint32, error) {
	body, err := json.Marshal(map[string]string{"schemaType": "JSON", "schema": schema})
	if err != nil {
		return 0, err
	}
	url := "http://" + brokers[0] + "/v1/registry/subjects/" + subject + "/versions"
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		return 0, err
	}
	request.Header.Set("Content-Type", "application/json")
	client := http.Client{Timeout: 30 * time.Second}
	if caFile != "" {
		request.URL.Scheme = "https"
		request.SetBasicAuth(user, password)
		client.Transport = &http.Transport{TLSClientConfig: trustCA()}
	}
	response, err := client.Do(request)
	if err != nil {
		return 0, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		reason, _ := io.ReadAll(response.Body)
		return 0, fmt.Errorf("the registry answered %s: %s", response.Status, reason)
	}
	var registered struct{ ID uint32 }
	err = json.NewDecoder(response.Body).Decode(&registered)
	return registered.ID, err
}
