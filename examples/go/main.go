// Appends a record to the topic "orders", and reads it as a member of the consumer group "billing".
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

const greeting = "hello from Go"

func main() {
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	ca, err := os.ReadFile(os.Getenv("KAFKA_CA_FILE"))
	if err != nil {
		return fmt.Errorf("read KAFKA_CA_FILE: %w", err)
	}
	authorities := x509.NewCertPool()
	if !authorities.AppendCertsFromPEM(ca) {
		return errors.New("KAFKA_CA_FILE contains no certificate")
	}
	login := scram.Auth{User: os.Getenv("KAFKA_USER"), Pass: os.Getenv("KAFKA_PASSWORD")}
	client, err := kgo.NewClient(
		kgo.SeedBrokers(strings.Split(os.Getenv("KAFKA_SERVERS"), ",")...),
		kgo.DialTLSConfig(&tls.Config{RootCAs: authorities}),
		kgo.SASL(login.AsSha512Mechanism()),
		kgo.ConsumerGroup("billing"),
		kgo.ConsumeTopics("orders"),
	)
	if err != nil {
		return err
	}
	defer client.Close()

	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	// Reports a wrong address or password at once.
	if err := client.Ping(ctx); err != nil {
		return fmt.Errorf("connect: %w", err)
	}
	order := &kgo.Record{Topic: "orders", Value: []byte(greeting)}
	if err := client.ProduceSync(ctx, order).FirstErr(); err != nil {
		return fmt.Errorf("produce: %w", err)
	}

	for done := false; !done; {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return fmt.Errorf("consume: %w", err)
		}
		for _, record := range fetches.Records() {
			fmt.Printf("received: %s\n", record.Value)
			done = done || string(record.Value) == greeting
		}
	}
	return client.CommitUncommittedOffsets(ctx)
}
