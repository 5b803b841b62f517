package main

import (
	"context"
	"slices"
	"time"

	"github.com/IBM/sarama"
)

var saramaChecks = map[string]func(context.Context){
	"check_produce_with_each_compression":  saramaCompression,
	"check_group_resumes_at_its_offsets":   saramaGroup,
	"check_administration":                 saramaAdministration,
	"check_transaction_aborts_and_commits": saramaTransaction,
}

func saramaConfig() *sarama.Config {
	config := sarama.NewConfig()
	config.Net.TLS.Enable = tlsConfig != nil
	config.Net.TLS.Config = tlsConfig
	config.Producer.Return.Successes = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	return config
}

func saramaTopic(partitions int32) (string, sarama.ClusterAdmin) {
	topic, admin := fresh("sarama"), must(sarama.NewClusterAdmin([]string{bootstrap}, saramaConfig()))
	check(admin.CreateTopic(topic, &sarama.TopicDetail{NumPartitions: partitions, ReplicationFactor: -1}, false))
	return topic, admin
}

func saramaProduce(topic string, values []string, config *sarama.Config) {
	producer := must(sarama.NewSyncProducer([]string{bootstrap}, config))
	defer producer.Close()
	var messages []*sarama.ProducerMessage
	for _, value := range values {
		messages = append(messages, &sarama.ProducerMessage{Topic: topic, Value: sarama.StringEncoder(value)})
	}
	check(producer.SendMessages(messages))
}

func saramaRead(topic string, count int) []string {
	config := saramaConfig()
	config.Consumer.IsolationLevel = sarama.ReadCommitted
	consumer := must(sarama.NewConsumer([]string{bootstrap}, config))
	defer consumer.Close()
	partition := must(consumer.ConsumePartition(topic, 0, sarama.OffsetOldest))
	defer partition.Close()
	var values []string
	for len(values) < count {
		select {
		case message := <-partition.Messages():
			values = append(values, string(message.Value))
		case <-time.After(20 * time.Second):
			fail("%d of %d records after 20 s", len(values), count)
		}
	}
	return values
}

func saramaCompression(context.Context) {
	for codec := sarama.CompressionNone; codec <= sarama.CompressionZSTD; codec++ {
		for _, idempotent := range []bool{false, true} {
			topic, _ := saramaTopic(1)
			config := saramaConfig()
			config.Producer.Compression = codec
			config.Producer.Idempotent = idempotent
			if idempotent {
				config.Net.MaxOpenRequests = 1
			}
			saramaProduce(topic, numbers(1, 1000), config)
			expectValues("records, "+codec.String(), numbers(1, 1000), saramaRead(topic, 1000))
		}
	}
}

type saramaMember struct {
	count  int
	values []string
	leave  context.CancelFunc
}

func (*saramaMember) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (*saramaMember) Cleanup(sarama.ConsumerGroupSession) error { return nil }
func (m *saramaMember) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for message := range claim.Messages() {
		m.values = append(m.values, string(message.Value))
		session.MarkMessage(message, "")
		if len(m.values) == m.count {
			m.leave()
		}
	}
	return nil
}

func saramaGroup(ctx context.Context) {
	topic, _ := saramaTopic(1)
	name := fresh("sarama-group")
	for _, wanted := range [][]string{numbers(1, 5), numbers(6, 9)} {
		saramaProduce(topic, wanted, saramaConfig())
		group := must(sarama.NewConsumerGroup([]string{bootstrap}, name, saramaConfig()))
		session, leave := context.WithCancel(ctx)
		member := &saramaMember{count: len(wanted), leave: leave}
		check(group.Consume(session, []string{topic}, member))
		check(group.Close())
		expectValues("records", wanted, member.values)
	}
}

func saramaAdministration(ctx context.Context) {
	topic, admin := saramaTopic(1)
	saramaProduce(topic, numbers(1, 5), saramaConfig())
	check(admin.DeleteRecords(topic, map[int32]int64{0: 2}))
	expectValues("records", numbers(3, 5), saramaRead(topic, 3))
	check(admin.CreatePartitions(topic, 3, nil, false))
	value := "60000"
	check(admin.AlterConfig(sarama.TopicResource, topic, map[string]*string{"retention.ms": &value}, false))
	resource := sarama.ConfigResource{Type: sarama.TopicResource, Name: topic}
	eventually(ctx, "retention.ms is set", func() bool {
		return slices.ContainsFunc(must(admin.DescribeConfig(resource)), func(entry sarama.ConfigEntry) bool {
			return entry.Name == "retention.ms" && entry.Value == value
		})
	})
	check(admin.DeleteTopic(topic))
}

func saramaTransaction(context.Context) {
	topic, _ := saramaTopic(1)
	config := saramaConfig()
	config.Producer.Idempotent = true
	config.Producer.Transaction.ID = fresh("sarama")
	config.Net.MaxOpenRequests = 1
	producer := must(sarama.NewSyncProducer([]string{bootstrap}, config))
	send := func(value string) {
		check(producer.BeginTxn())
		_, _, err := producer.SendMessage(&sarama.ProducerMessage{Topic: topic, Value: sarama.StringEncoder(value)})
		check(err)
	}
	send("aborted")
	check(producer.AbortTxn())
	send("committed")
	check(producer.CommitTxn())
	expectValues("records", []string{"committed"}, saramaRead(topic, 1))
}
