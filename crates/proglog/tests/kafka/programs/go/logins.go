package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"log"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

// runFranzLogins produces and consumes with each way to authenticate. See ../logins.py.
func runFranzLogins(_ string, brokers []string) {
	for _, login := range strings.Fields(os.Getenv("LOGINS")) {
		go produceAndConsume("franz-"+login, login, brokers)
	}
	select {}
}

func produceAndConsume(name, login string, brokers []string) {
	client := must(kgo.NewClient(append(credentials(name, login),
		kgo.SeedBrokers(brokers...),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ConsumerGroup(name),
		kgo.ConsumeTopics(name),
		kgo.WithLogger(reauthLogger(name)),
	)...))
	show := func(activity string, record *kgo.Record) {
		fmt.Println(name, activity, record.Partition, record.Offset, string(record.Value))
	}
	go func() {
		for n := 1; ; n++ {
			record := &kgo.Record{Topic: name, Partition: int32(n % partitions), Value: []byte(strconv.Itoa(n))}
			show("acked", must(client.ProduceSync(ctx, record).First()))
			time.Sleep(pace)
		}
	}()
	for {
		fetches := client.PollFetches(ctx)
		fetches.EachError(func(_ string, partition int32, err error) { log.Println(name, partition, err) })
		fetches.EachRecord(func(record *kgo.Record) { show("consumed", record) })
	}
}

func credentials(name, login string) []kgo.Opt {
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(must(os.ReadFile("ca.pem")))
	if login == "mtls" {
		config.Certificates = []tls.Certificate{must(tls.LoadX509KeyPair(name+".pem", name+".pem"))}
		return []kgo.Opt{kgo.DialTLSConfig(config)}
	}
	password := os.Getenv("PASSWORD")
	mechanisms := map[string]sasl.Mechanism{
		"scram-sha-256": scram.Auth{User: name, Pass: password}.AsSha256Mechanism(),
		"scram-sha-512": scram.Auth{User: name, Pass: password}.AsSha512Mechanism(),
		"plain":         plain.Auth{User: name, Pass: password}.AsMechanism(),
		"oauthbearer":   oauth.Oauth(func(context.Context) (oauth.Auth, error) { return fetchToken(name, password) }),
	}
	return []kgo.Opt{kgo.DialTLSConfig(config), kgo.SASL(mechanisms[login])}
}

func fetchToken(clientID, secret string) (oauth.Auth, error) {
	endpoint := must(url.Parse(os.Getenv("TOKEN_URL")))
	endpoint.User = url.UserPassword(clientID, secret)
	response := must(http.PostForm(endpoint.String(), url.Values{"grant_type": {"client_credentials"}}))
	defer response.Body.Close()
	var answer struct {
		Token string `json:"access_token"`
	}
	err := json.NewDecoder(response.Body).Decode(&answer)
	return oauth.Auth{Token: answer.Token}, err
}

// reauthLogger reports the re-authentications of the client with this name. Only the debug log tells of them.
type reauthLogger string

func (reauthLogger) Level() kgo.LogLevel { return kgo.LogLevelDebug }

func (name reauthLogger) Log(level kgo.LogLevel, message string, details ...any) {
	switch {
	case strings.HasSuffix(message, ", reauthenticating"):
		fmt.Println(name, "reauth")
	case strings.HasPrefix(message, "sasl reauth failed"):
		fmt.Println(name, "auth-failed")
	case level == kgo.LogLevelDebug:
		return
	}
	log.Println(name, message, details)
}
