package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// Its own integration tests (../franz-go) check produce, fetch and groups far more thoroughly.
var franzChecks = map[string]func(context.Context){
	"check_produce_with_each_compression":        franzCompression,
	"check_group_resumes_at_its_offsets":         franzGroup,
	"check_compacted_topic_is_read_to_its_end":   franzCompaction,
	"check_administration":                       franzAdministration,
	"check_transaction_aborts_and_commits":       franzTransaction,
	"check_errors_of_unknown_topics_and_offsets": franzErrors,
}

func franzClient(options ...kgo.Opt) *kgo.Client {
	options = append(options, kgo.SeedBrokers(bootstrap))
	if tlsConfig != nil {
		options = append(options, kgo.DialTLSConfig(tlsConfig))
	}
	return must(kgo.NewClient(options...))
}

func franzTopic(ctx context.Context, partitions int32) (string, *kadm.Client) {
	topic, admin := fresh("franz-go"), kadm.NewClient(franzClient())
	must(admin.CreateTopic(ctx, partitions, -1, nil, topic))
	return topic, admin
}

func franzProduce(ctx context.Context, topic string, values []string, options ...kgo.Opt) {
	client := franzClient(append(options, kgo.DefaultProduceTopic(topic))...)
	defer client.Close()
	var records []*kgo.Record
	for _, value := range values {
		records = append(records, kgo.StringRecord(value))
	}
	check(client.ProduceSync(ctx, records...).FirstErr())
}

func franzRead(ctx context.Context, client *kgo.Client, count int) []string {
	var values []string
	for len(values) < count {
		fetches := client.PollFetches(ctx)
		check(fetches.Err())
		fetches.EachRecord(func(record *kgo.Record) { values = append(values, string(record.Value)) })
	}
	return values
}

func franzCompression(ctx context.Context) {
	codecs := []kgo.CompressionCodec{
		kgo.NoCompression(), kgo.GzipCompression(), kgo.SnappyCompression(), kgo.Lz4Compression(), kgo.ZstdCompression(),
	}
	for _, codec := range codecs {
		for _, options := range [][]kgo.Opt{nil, {kgo.DisableIdempotentWrite()}} {
			topic, _ := franzTopic(ctx, 1)
			franzProduce(ctx, topic, numbers(1, 2000), append(options, kgo.ProducerBatchCompression(codec))...)
			client := franzClient(kgo.ConsumeTopics(topic))
			expectValues(fmt.Sprint("records, codec ", codec), numbers(1, 2000), franzRead(ctx, client, 2000))
			client.Close()
		}
	}
}

func franzGroup(ctx context.Context) {
	topic, admin := franzTopic(ctx, 1)
	group := fresh("franz-go-group")
	for _, wanted := range [][]string{numbers(1, 5), numbers(6, 9)} {
		franzProduce(ctx, topic, wanted)
		client := franzClient(kgo.ConsumerGroup(group), kgo.ConsumeTopics(topic))
		expectValues("records", wanted, franzRead(ctx, client, len(wanted)))
		check(client.CommitUncommittedOffsets(ctx))
		client.Close()
	}
	lag := must(admin.Lag(ctx, group))
	expect("lag", 0, lag[group].Lag.Total())
}

// Compaction leaves gaps at the start, in the middle and at the end of compressed batches.
func franzCompaction(ctx context.Context) {
	topic := fresh("franz-go")
	must(kadm.NewClient(franzClient()).CreateTopic(ctx, 1, -1, map[string]*string{
		"cleanup.policy":            kadm.StringPtr("compact"),
		"segment.ms":                kadm.StringPtr("100"),
		"min.cleanable.dirty.ratio": kadm.StringPtr("0.01"),
	}, topic))
	describe := func(record *kgo.Record) string {
		return fmt.Sprintf("%d %s %s %t", record.Offset, record.Key, record.Value, record.Value == nil)
	}
	var written []*kgo.Record
	var producer *kgo.Client
	codecs := []kgo.CompressionCodec{
		kgo.NoCompression(), kgo.GzipCompression(), kgo.SnappyCompression(), kgo.Lz4Compression(), kgo.ZstdCompression(),
	}
	for round, codec := range codecs {
		var records []*kgo.Record
		for number, value := range numbers(0, 99) {
			records = append(records, kgo.KeyStringRecord(fmt.Sprint(round, "-", number%10), "some text "+value))
		}
		records = append(records, &kgo.Record{Key: []byte(fmt.Sprint(round, "-", 5))}, kgo.KeyStringRecord("shared", "x"))
		producer = franzClient(kgo.DefaultProduceTopic(topic), kgo.ProducerBatchCompression(codec))
		check(producer.ProduceSync(ctx, records...).FirstErr())
		written = append(written, records...)
	}
	var wanted []string
	for index, record := range written {
		hasSameKey := func(later *kgo.Record) bool { return slices.Equal(later.Key, record.Key) }
		if !slices.ContainsFunc(written[index+1:], hasSameKey) {
			wanted = append(wanted, describe(record))
		}
	}
	eventually(ctx, "only the newest record of each key is left", func() bool {
		time.Sleep(500 * time.Millisecond)
		// Kafka needs a later record to complete a segment.
		check(producer.ProduceSync(ctx, kgo.KeyStringRecord("end", "x")).FirstErr())
		reader := franzClient(kgo.ConsumeTopics(topic))
		defer reader.Close()
		var got []string
		for {
			fetches := reader.PollFetches(ctx)
			check(fetches.Err())
			for _, record := range fetches.Records() {
				if string(record.Key) == "end" {
					return slices.Equal(wanted, got)
				}
				got = append(got, describe(record))
			}
		}
	})
}

func franzAdministration(ctx context.Context) {
	topic, admin := franzTopic(ctx, 1)
	must(admin.CreatePartitions(ctx, 2, topic))
	eventually(ctx, "three partitions with a leader", func() bool {
		partitions := must(admin.ListTopics(ctx, topic))[topic].Partitions
		return len(partitions) == 3 && !slices.ContainsFunc(partitions.Sorted(), func(partition kadm.PartitionDetail) bool {
			return partition.Leader < 0
		})
	})
	value := "60000"
	for _, response := range must(admin.AlterTopicConfigs(ctx, []kadm.AlterConfig{{Name: "retention.ms", Value: &value}}, topic)) {
		check(response.Err)
	}
	eventually(ctx, "retention.ms is set", func() bool {
		described := must(must(admin.DescribeTopicConfigs(ctx, topic)).On(topic, nil))
		return slices.ContainsFunc(described.Configs, func(config kadm.Config) bool {
			return config.Key == "retention.ms" && config.MaybeValue() == value
		})
	})
	franzProduce(ctx, topic, numbers(1, 5), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	offsets := kadm.Offsets{}
	offsets.AddOffset(topic, 0, 2, -1)
	deleted := must(admin.DeleteRecords(ctx, offsets))
	check(deleted.Error())
	first, _ := must(admin.ListStartOffsets(ctx, topic)).Lookup(topic, 0)
	expect("first offset", 2, first.Offset)

	group := fresh("franz-go-group")
	check(admin.CommitAllOffsets(ctx, group, offsets))
	committed, _ := must(admin.FetchOffsets(ctx, group)).Lookup(topic, 0)
	expect("committed", 2, committed.At)
	expect("state", "Empty", must(admin.DescribeGroups(ctx, group))[group].State)
	must(admin.DeleteGroup(ctx, group))
	must(admin.DeleteTopic(ctx, topic))
}

func franzErrors(ctx context.Context) {
	client := franzClient(kgo.UnknownTopicRetries(1))
	err := client.ProduceSync(ctx, &kgo.Record{Topic: fresh("franz-go")}).FirstErr()
	if !errors.Is(err, kerr.UnknownTopicOrPartition) {
		fail("expected an unknown topic, got %v", err)
	}
	topic, _ := franzTopic(ctx, 1)
	franzProduce(ctx, topic, numbers(1, 5))
	at := map[string]map[int32]kgo.Offset{topic: {0: kgo.NewOffset().At(1000)}}
	reader := franzClient(kgo.ConsumePartitions(at), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()))
	expectValues("reset to the first record", numbers(1, 5), franzRead(ctx, reader, 5))
	reader = franzClient(kgo.ConsumePartitions(at), kgo.ConsumeResetOffset(kgo.NoResetOffset()))
	if err := reader.PollFetches(ctx).Err(); !errors.Is(err, kerr.OffsetOutOfRange) {
		fail("expected an offset out of range, got %v", err)
	}
}

func franzTransaction(ctx context.Context) {
	topic, _ := franzTopic(ctx, 1)
	client := franzClient(kgo.TransactionalID(fresh("franz-go")), kgo.DefaultProduceTopic(topic))
	for _, value := range []string{"aborted", "committed"} {
		check(client.BeginTransaction())
		check(client.ProduceSync(ctx, kgo.StringRecord(value)).FirstErr())
		check(client.EndTransaction(ctx, value == "committed"))
	}
	reader := franzClient(kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	expectValues("records", []string{"committed"}, franzRead(ctx, reader, 1))
}
