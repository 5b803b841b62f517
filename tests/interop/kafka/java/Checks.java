import java.io.FileInputStream;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Collections;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Properties;
import java.util.Set;
import java.util.TreeSet;
import java.util.UUID;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.BooleanSupplier;
import java.util.regex.Pattern;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.admin.RecordsToDelete;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.NoOffsetForPartitionException;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.consumer.OffsetOutOfRangeException;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.InvalidRecordException;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.GroupNotEmptyException;
import org.apache.kafka.common.errors.TopicExistsException;
import org.apache.kafka.common.errors.UnknownTopicOrPartitionException;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.Produced;
import org.apache.kafka.streams.processor.StateRestoreListener;

/** Checks with Kafka's Java client and with Kafka Streams. Arguments: the file with the client configuration, a check. */
public final class Checks {
    private interface Check {
        void run() throws Exception;
    }

    private static final Map<String, Check> CHECKS = Map.ofEntries(
        Map.entry("check_produce_with_each_compression", Checks::produceWithEachCompression),
        Map.entry("check_keys_headers_and_timestamps", Checks::keysHeadersAndTimestamps),
        Map.entry("check_large_records", Checks::largeRecords),
        Map.entry("check_read_by_offset_and_time", Checks::readByOffsetAndTime),
        Map.entry("check_offset_out_of_range", Checks::offsetOutOfRange),
        Map.entry("check_unknown_topic", Checks::unknownTopic),
        Map.entry("check_compacted_topic_is_read_to_its_end", Checks::compactedTopic),
        Map.entry("check_classic_group_hands_over", () -> groupHandsOver("classic")),
        Map.entry("check_consumer_group_hands_over", () -> groupHandsOver("consumer")),
        Map.entry("check_classic_group_resumes_at_its_offsets", () -> groupResumes("classic")),
        Map.entry("check_consumer_group_resumes_at_its_offsets", () -> groupResumes("consumer")),
        Map.entry("check_classic_static_member_keeps_its_partitions", () -> staticMember("classic")),
        Map.entry("check_consumer_static_member_keeps_its_partitions", () -> staticMember("consumer")),
        Map.entry("check_group_moves_from_classic_to_consumer_protocol", Checks::groupChangesProtocol),
        Map.entry("check_subscribe_by_pattern", Checks::subscribeByPattern),
        Map.entry("check_topic_administration", Checks::topicAdministration),
        Map.entry("check_group_administration", Checks::groupAdministration),
        Map.entry("check_transaction_aborts_and_commits", Checks::transaction),
        Map.entry("check_streams_word_count", Checks::streamsWordCount),
        Map.entry("check_streams_restores_from_a_compacted_changelog", Checks::streamsRestore));

    private static final Properties CONFIG = new Properties();
    private static final List<String> CODECS = List.of("none", "gzip", "snappy", "lz4", "zstd");
    private static final Map<String, String> COMPACT_SOON =
        Map.of("cleanup.policy", "compact", "segment.ms", "100", "min.cleanable.dirty.ratio", "0.01");
    private static Admin admin;

    public static void main(String[] arguments) throws Exception {
        try (FileInputStream file = new FileInputStream(arguments[0])) {
            CONFIG.load(file);
        }
        admin = Admin.create(CONFIG);
        int status = 0;
        try {
            CHECKS.get("check_" + arguments[1]).run();
        } catch (Throwable error) {
            error.printStackTrace();
            status = 1;
        }
        Runtime.getRuntime().halt(status); // do not wait for clients that a failed check left open
    }

    // ---- produce and fetch ----

    private static void produceWithEachCompression() throws Exception {
        List<String> values = numbered("some text that can be compressed ", 3000);
        for (String idempotence : List.of("false", "true")) {
            for (String codec : CODECS) {
                String topic = newTopic(1);
                produce(topic, 0, values, "compression.type", codec, "enable.idempotence", idempotence);
                expect("records, " + codec, values, values(readPartition(topic, 0, values.size())));
            }
        }
    }

    private static void keysHeadersAndTimestamps() throws Exception {
        String topic = newTopic(1);
        try (KafkaProducer<String, String> producer = producer()) {
            ProducerRecord<String, String> record = new ProducerRecord<>(topic, 0, 1_600_000_000_123L, "key", "value");
            record.headers().add("colour", "blue".getBytes()).add("none", null);
            RecordMetadata sent = get(producer.send(record));
            expect("offset", 0L, sent.offset());
            get(producer.send(new ProducerRecord<>(topic, "key", null)));
        }
        List<ConsumerRecord<String, String>> records = readPartition(topic, 0, 2);
        ConsumerRecord<String, String> first = records.get(0);
        expect("first", "key value 1600000000123", first.key() + " " + first.value() + " " + first.timestamp());
        expect("header", "blue", new String(first.headers().lastHeader("colour").value()));
        expect("header without a value", null, first.headers().lastHeader("none").value());
        expect("null value", null, records.get(1).value());
    }

    private static void largeRecords() throws Exception {
        String topic = newTopic(1);
        List<String> values = new ArrayList<>();
        for (int number = 0; number < 8; number++) {
            values.add(String.valueOf(number).repeat(900_000));
        }
        produce(topic, 0, values, "max.request.size", "1000000");
        expect("same records", true, values.equals(values(readPartition(topic, 0, 8))));
        expect("same records, small fetches", true,
            values.equals(values(readPartition(topic, 0, 8, "fetch.max.bytes", "1000", "max.partition.fetch.bytes", "1000"))));
    }

    private static void readByOffsetAndTime() throws Exception {
        String topic = newTopic(1);
        TopicPartition partition = new TopicPartition(topic, 0);
        try (KafkaProducer<String, String> producer = producer()) {
            for (int number = 0; number < 10; number++) {
                producer.send(new ProducerRecord<>(topic, 0, 1_700_000_000_000L + number * 1000, null, "" + number));
            }
        }
        expect("from offset 7", List.of("7", "8", "9"), values(readPartition(topic, 7, 3)));
        try (KafkaConsumer<String, String> consumer = consumer(null)) {
            expect("first", Map.of(partition, 0L), consumer.beginningOffsets(List.of(partition)));
            expect("end", Map.of(partition, 10L), consumer.endOffsets(List.of(partition)));
            var found = consumer.offsetsForTimes(Map.of(partition, 1_700_000_003_500L)).get(partition);
            expect("by time", "4 1700000004000", found.offset() + " " + found.timestamp());
            expect("after the end", null, consumer.offsetsForTimes(Map.of(partition, 1_800_000_000_000L)).get(partition));
        }
        var greatest = get(admin.listOffsets(Map.of(partition, OffsetSpec.maxTimestamp())).partitionResult(partition));
        expect("greatest time", "9 1700000009000", greatest.offset() + " " + greatest.timestamp());
    }

    private static void offsetOutOfRange() throws Exception {
        String topic = newTopic(1);
        produce(topic, 0, numbered("", 5));
        expect("reset to the first record", numbered("", 5), values(readPartition(topic, 1000, 5)));
        expectError(OffsetOutOfRangeException.class, () -> readPartition(topic, 1000, 1, "auto.offset.reset", "none"));
        expectError(NoOffsetForPartitionException.class, () -> {
            try (KafkaConsumer<String, String> consumer = consumer(fresh("group"), "auto.offset.reset", "none")) {
                consumer.assign(List.of(new TopicPartition(topic, 0)));
                read(consumer, 1);
            }
        });
    }

    private static void unknownTopic() throws Exception {
        String topic = fresh("java");
        expectError(UnknownTopicOrPartitionException.class, () -> get(admin.describeTopics(List.of(topic)).allTopicNames()));
        expectError(UnknownTopicOrPartitionException.class, () -> get(admin.deleteTopics(List.of(topic)).all()));
        try (KafkaConsumer<String, String> consumer = consumer(null, "allow.auto.create.topics", "false")) {
            expect("partitions", List.of(), Objects.requireNonNullElse(consumer.partitionsFor(topic), List.of()));
        }
    }

    /** Compaction leaves gaps at the start, in the middle and at the end of compressed batches. */
    private static void compactedTopic() throws Exception {
        String topic = fresh("java");
        get(admin.createTopics(List.of(new NewTopic(topic, Optional.of(1), Optional.empty()).configs(COMPACT_SOON))).all());
        Map<String, String> newest = new LinkedHashMap<>();
        long offset = 0;
        for (String codec : CODECS) {
            List<ProducerRecord<String, String>> records = new ArrayList<>();
            for (int number = 0; number < 100; number++) {
                records.add(new ProducerRecord<>(topic, codec + "-" + number % 10, "some text " + number));
            }
            records.add(new ProducerRecord<>(topic, codec + "-5", null));
            records.add(new ProducerRecord<>(topic, "shared", codec));
            try (KafkaProducer<String, String> producer = producer("compression.type", codec, "linger.ms", "100")) {
                for (ProducerRecord<String, String> record : records) {
                    producer.send(record);
                    newest.remove(record.key());
                    newest.put(record.key(), offset++ + " " + record.key() + " " + record.value());
                }
            }
        }
        List<String> wanted = List.copyOf(newest.values());
        try (KafkaProducer<String, String> producer = producer("linger.ms", "500")) {
            eventually("only the newest record of each key is left", () -> {
                get(producer.send(new ProducerRecord<>(topic, "end", ""))); // Kafka needs a later record to complete a segment
                return wanted.equals(readToEnd(topic).stream()
                    .filter(record -> !record.key().equals("end"))
                    .map(record -> record.offset() + " " + record.key() + " " + record.value())
                    .toList());
            });
            expectError(InvalidRecordException.class, () -> get(producer.send(new ProducerRecord<>(topic, "no key"))));
        }
    }

    // ---- groups ----

    /** Two members share a topic; one leaves, and the other reads everything that follows. */
    private static void groupHandsOver(String protocol) throws Exception {
        String topic = newTopic(4);
        String group = fresh("java-" + protocol);
        KafkaConsumer<String, String> first = consumer(group, "group.protocol", protocol);
        KafkaConsumer<String, String> second = consumer(group, "group.protocol", protocol);
        first.subscribe(List.of(topic));
        second.subscribe(List.of(topic));
        eventually("two partitions each", () -> {
            first.poll(Duration.ofMillis(100));
            second.poll(Duration.ofMillis(100));
            return first.assignment().size() == 2 && second.assignment().size() == 2;
        });
        for (int partition = 0; partition < 4; partition++) {
            produce(topic, partition, numbered(partition + "-", 10));
        }
        List<String> values = values(read(first, 20));
        values.addAll(values(read(second, 20)));
        expect("different records", 40, new TreeSet<>(values).size());
        first.close();
        for (int partition = 0; partition < 4; partition++) {
            produce(topic, partition, List.of("late " + partition));
        }
        values = values(read(second, 4));
        Collections.sort(values);
        expect("records after the hand-over", List.of("late 0", "late 1", "late 2", "late 3"), values);
        second.close();
    }

    private static void groupResumes(String protocol) throws Exception {
        String topic = newTopic(1);
        String group = fresh("java-" + protocol);
        for (String round : List.of("first ", "second ")) {
            produce(topic, 0, numbered(round, 5));
            try (KafkaConsumer<String, String> member = consumer(group, "group.protocol", protocol)) {
                member.subscribe(List.of(topic));
                expect("records", numbered(round, 5), values(read(member, 5)));
                member.commitSync();
            }
        }
    }

    /** A member that restarts within its session timeout gets its partitions back, and the others keep theirs. */
    private static void staticMember(String protocol) throws Exception {
        String topic = newTopic(2);
        String group = fresh("java-" + protocol);
        KafkaConsumer<String, String> first = consumer(group, "group.protocol", protocol, "group.instance.id", "one");
        KafkaConsumer<String, String> second = consumer(group, "group.protocol", protocol, "group.instance.id", "two");
        List<String> changes = new ArrayList<>();
        first.subscribe(List.of(topic));
        second.subscribe(List.of(topic), new ConsumerRebalanceListener() {
            @Override
            public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
                changes.add("revoked " + partitions);
            }

            @Override
            public void onPartitionsAssigned(Collection<TopicPartition> partitions) {}
        });
        eventually("one partition each", () -> {
            first.poll(Duration.ofMillis(100));
            second.poll(Duration.ofMillis(100));
            return first.assignment().size() == 1 && second.assignment().size() == 1;
        });
        Set<TopicPartition> before = Set.copyOf(first.assignment());
        changes.clear();
        first.close();
        KafkaConsumer<String, String> again = consumer(group, "group.protocol", protocol, "group.instance.id", "one");
        again.subscribe(List.of(topic));
        eventually("an assignment after the restart", () -> {
            second.poll(Duration.ofMillis(50));
            again.poll(Duration.ofMillis(50));
            return !again.assignment().isEmpty();
        });
        expect("assignment", before, again.assignment());
        expect("changes of the other member", List.of(), changes);
        again.close();
        second.close();
    }

    private static void groupChangesProtocol() throws Exception {
        String topic = newTopic(1);
        String group = fresh("java-group");
        for (String protocol : List.of("classic", "consumer", "classic")) {
            produce(topic, 0, numbered(protocol, 3));
            try (KafkaConsumer<String, String> member = consumer(group, "group.protocol", protocol)) {
                member.subscribe(List.of(topic));
                expect("records", numbered(protocol, 3), values(read(member, 3)));
                member.commitSync();
            }
        }
    }

    private static void subscribeByPattern() throws Exception {
        String prefix = fresh("java");
        try (KafkaConsumer<String, String> member = consumer(fresh("group"), "metadata.max.age.ms", "1000")) {
            member.subscribe(Pattern.compile(prefix + ".*"));
            for (String topic : List.of(prefix + ".a", prefix + ".b")) {
                get(admin.createTopics(List.of(new NewTopic(topic, Optional.of(1), Optional.empty()))).all());
                produce(topic, 0, List.of("one"));
            }
            expect("records", List.of("one", "one"), values(read(member, 2)));
        }
    }

    // ---- administration ----

    private static void topicAdministration() throws Exception {
        String topic = newTopic(2);
        NewTopic same = new NewTopic(topic, Optional.of(2), Optional.empty());
        expectError(TopicExistsException.class, () -> get(admin.createTopics(List.of(same)).all()));
        get(admin.createPartitions(Map.of(topic, NewPartitions.increaseTo(3))).all());
        eventually("three partitions",
            () -> get(admin.describeTopics(List.of(topic)).allTopicNames()).get(topic).partitions().size() == 3);

        ConfigResource resource = new ConfigResource(ConfigResource.Type.TOPIC, topic);
        var operation = new AlterConfigOp(new ConfigEntry("retention.ms", "60000"), AlterConfigOp.OpType.SET);
        get(admin.incrementalAlterConfigs(Map.of(resource, List.of(operation))).all());
        eventually("retention.ms",
            () -> get(admin.describeConfigs(List.of(resource)).all()).get(resource).get("retention.ms").value().equals("60000"));

        TopicPartition partition = new TopicPartition(topic, 0);
        produce(topic, 0, numbered("", 10));
        var deleted = admin.deleteRecords(Map.of(partition, RecordsToDelete.beforeOffset(4)));
        expect("first offset", 4L, get(deleted.lowWatermarks().get(partition)).lowWatermark());
        expect("records", numbered("", 10).subList(4, 10), values(readPartition(topic, 4, 6)));

        get(admin.deleteTopics(List.of(topic)).all());
        eventually("deletion", () -> !get(admin.listTopics().names()).contains(topic));
    }

    private static void groupAdministration() throws Exception {
        String topic = newTopic(1);
        String group = fresh("java-group");
        TopicPartition partition = new TopicPartition(topic, 0);
        produce(topic, 0, numbered("", 5));
        KafkaConsumer<String, String> member = consumer(group);
        member.subscribe(List.of(topic));
        read(member, 5);
        member.commitSync();
        var description = get(admin.describeConsumerGroups(List.of(group)).all()).get(group);
        expect("members", 1, description.members().size());
        expect("assignment", Set.of(partition), description.members().iterator().next().assignment().topicPartitions());
        expectError(GroupNotEmptyException.class, () -> get(admin.deleteConsumerGroups(List.of(group)).all()));
        member.close();
        get(admin.alterConsumerGroupOffsets(group, Map.of(partition, new OffsetAndMetadata(2, "note"))).all());
        var offsets = get(admin.listConsumerGroupOffsets(group).partitionsToOffsetAndMetadata());
        expect("offset", "2 note", offsets.get(partition).offset() + " " + offsets.get(partition).metadata());
        expect("listed", true, get(admin.listGroups().all()).stream().anyMatch(listed -> listed.groupId().equals(group)));
        get(admin.deleteConsumerGroups(List.of(group)).all());
        expect("listed", false, get(admin.listGroups().all()).stream().anyMatch(listed -> listed.groupId().equals(group)));
    }

    // ---- transactions and streams ----

    private static void transaction() throws Exception {
        String topic = newTopic(1);
        try (KafkaProducer<String, String> producer = producer("transactional.id", fresh("java"))) {
            producer.initTransactions();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>(topic, "aborted")).get();
            producer.abortTransaction();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>(topic, "committed"));
            producer.commitTransaction();
        }
        expect("records", List.of("committed"), values(readPartition(topic, 0, 1, "isolation.level", "read_committed")));
    }

    private static void streamsWordCount() throws Exception {
        String application = fresh("java-streams");
        String input = newTopic(2);
        String output = newTopic(1);
        StreamsBuilder builder = new StreamsBuilder();
        builder.<String, String>stream(input)
            .flatMapValues(line -> List.of(line.toLowerCase(Locale.ROOT).split(" ")))
            .groupBy((key, word) -> word, Grouped.with(Serdes.String(), Serdes.String()))
            .count()
            .toStream()
            .mapValues(String::valueOf)
            .to(output, Produced.with(Serdes.String(), Serdes.String()));
        Properties config = streamsConfig(application);
        Map<String, String> wanted = new HashMap<>(Map.of("the", "2", "quick", "1", "fox", "1", "lazy", "1", "dog", "1"));
        produce(input, 0, List.of("the quick fox", "The lazy dog"));
        countWords(builder, config, output, wanted);

        // Without its local files, the next instance restores the counts from the changelog topic.
        config.put("state.dir", config.get("state.dir") + "-next");
        wanted.putAll(Map.of("the", "3", "end", "1"));
        produce(input, 1, List.of("the end"));
        countWords(builder, config, output, wanted);
    }

    /** An instance without local files reads about one record for each key, not one for each update. */
    private static void streamsRestore() throws Exception {
        String application = fresh("java-streams");
        String input = newTopic(1);
        String output = newTopic(1);
        String changelog = application + "-counts-changelog";
        StreamsBuilder builder = new StreamsBuilder();
        builder.<String, String>stream(input)
            .groupBy((key, word) -> word, Grouped.with(Serdes.String(), Serdes.String()))
            .count(Materialized.as("counts"))
            .toStream()
            .mapValues(String::valueOf)
            .to(output, Produced.with(Serdes.String(), Serdes.String()));
        Properties config = streamsConfig(application);
        config.put("statestore.cache.max.bytes", "0"); // each update is written to the changelog
        config.put("topic.segment.ms", COMPACT_SOON.get("segment.ms"));
        config.put("topic.min.cleanable.dirty.ratio", COMPACT_SOON.get("min.cleanable.dirty.ratio"));
        List<String> words = numbered("word", 20);
        Map<String, String> wanted = new HashMap<>();
        words.forEach(word -> wanted.put(word, "500"));
        produce(input, 0, Collections.nCopies(500, words).stream().flatMap(List::stream).toList());
        countWords(builder, config, output, wanted);
        try (KafkaProducer<String, String> producer = producer("linger.ms", "500")) {
            eventually("the changelog is compacted", () -> {
                get(producer.send(new ProducerRecord<>(changelog, "end", null))); // completes a segment of Kafka
                return readToEnd(changelog).size() < 200;
            });
        }

        config.put("state.dir", config.get("state.dir") + "-next");
        words.forEach(word -> wanted.put(word, "501"));
        produce(input, 0, words);
        long restored = countWords(builder, config, output, wanted);
        expect(restored + " records are enough to restore 10,000 updates", true, restored >= 20 && restored < 200);
    }

    private static Properties streamsConfig(String application) {
        Properties config = new Properties();
        config.putAll(CONFIG);
        config.put("application.id", application);
        config.put("state.dir", System.getenv("KAFKA_WORK_DIR") + "/" + application);
        config.put("commit.interval.ms", "500");
        config.put("auto.offset.reset", "earliest");
        config.put("default.key.serde", Serdes.StringSerde.class);
        config.put("default.value.serde", Serdes.StringSerde.class);
        config.put("session.timeout.ms", "6000"); // an instance that stops does not leave its group
        return config;
    }

    /** Runs an instance until it has written the wanted counts. Returns the number of records that it has restored. */
    private static long countWords(StreamsBuilder builder, Properties config, String output, Map<String, String> wanted) {
        AtomicLong restored = new AtomicLong();
        try (KafkaStreams streams = new KafkaStreams(builder.build(), config);
            KafkaConsumer<String, String> consumer = consumer(null)) {
            streams.setGlobalStateRestoreListener(new StateRestoreListener() {
                @Override
                public void onRestoreStart(TopicPartition partition, String store, long start, long end) {}

                @Override
                public void onBatchRestored(TopicPartition partition, String store, long end, long records) {
                    restored.addAndGet(records);
                }

                @Override
                public void onRestoreEnd(TopicPartition partition, String store, long records) {}
            });
            streams.start();
            consumer.assign(List.of(new TopicPartition(output, 0)));
            Map<String, String> counts = new HashMap<>();
            eventually("counts " + wanted, () -> {
                consumer.poll(Duration.ofMillis(200)).forEach(record -> counts.put(record.key(), record.value()));
                return wanted.equals(counts);
            });
        }
        return restored.get();
    }

    // ---- helpers ----

    private static String fresh(String prefix) {
        return prefix + "-" + UUID.randomUUID().toString().substring(0, 13);
    }

    private static <T> T get(Future<T> future) {
        try {
            return future.get(30, TimeUnit.SECONDS);
        } catch (ExecutionException error) {
            throw error.getCause() instanceof RuntimeException cause ? cause : new KafkaException(error.getCause());
        } catch (InterruptedException | java.util.concurrent.TimeoutException error) {
            throw new KafkaException(error);
        }
    }

    private static String newTopic(int partitions) {
        String topic = fresh("java");
        get(admin.createTopics(List.of(new NewTopic(topic, Optional.of(partitions), Optional.empty()))).all());
        return topic;
    }

    private static List<String> numbered(String prefix, int count) {
        List<String> values = new ArrayList<>();
        for (int number = 0; number < count; number++) {
            values.add(prefix + number);
        }
        return values;
    }

    private static Properties config(String... settings) {
        Properties config = new Properties();
        config.putAll(CONFIG);
        for (int index = 0; index < settings.length; index += 2) {
            config.put(settings[index], settings[index + 1]);
        }
        return config;
    }

    private static KafkaProducer<String, String> producer(String... settings) {
        return new KafkaProducer<>(config(settings), new StringSerializer(), new StringSerializer());
    }

    private static KafkaConsumer<String, String> consumer(String group, String... settings) {
        Properties config = config("auto.offset.reset", "earliest");
        config.putAll(config(settings));
        if (group != null) {
            config.put("group.id", group);
        }
        return new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
    }

    private static void produce(String topic, int partition, List<String> values, String... settings) {
        try (KafkaProducer<String, String> producer = producer(settings)) {
            List<Future<RecordMetadata>> sent = new ArrayList<>();
            for (String value : values) {
                sent.add(producer.send(new ProducerRecord<>(topic, partition, null, value)));
            }
            sent.forEach(Checks::get);
        }
    }

    private static List<ConsumerRecord<String, String>> readPartition(String topic, long offset, int count, String... settings) {
        try (KafkaConsumer<String, String> consumer = consumer(null, settings)) {
            TopicPartition partition = new TopicPartition(topic, 0);
            consumer.assign(List.of(partition));
            consumer.seek(partition, offset);
            return read(consumer, count);
        }
    }

    private static List<ConsumerRecord<String, String>> readToEnd(String topic) {
        try (KafkaConsumer<String, String> consumer = consumer(null)) {
            TopicPartition partition = new TopicPartition(topic, 0);
            consumer.assign(List.of(partition));
            long end = consumer.endOffsets(List.of(partition)).get(partition);
            List<ConsumerRecord<String, String>> records = new ArrayList<>();
            eventually("offset " + end, () -> {
                consumer.poll(Duration.ofMillis(200)).forEach(records::add);
                return consumer.position(partition) >= end;
            });
            return records;
        }
    }

    private static List<ConsumerRecord<String, String>> read(KafkaConsumer<String, String> consumer, int count) {
        List<ConsumerRecord<String, String>> records = new ArrayList<>();
        eventually(count + " records", () -> {
            consumer.poll(Duration.ofMillis(200)).forEach(records::add);
            return records.size() >= count;
        });
        return records;
    }

    private static List<String> values(List<ConsumerRecord<String, String>> records) {
        List<String> values = new ArrayList<>();
        records.forEach(record -> values.add(record.value()));
        return values;
    }

    private static void eventually(String what, BooleanSupplier condition) {
        long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(40);
        while (!condition.getAsBoolean()) {
            if (System.nanoTime() > deadline) {
                throw new AssertionError("not reached after 40 s: " + what);
            }
        }
    }

    private static void expect(String what, Object wanted, Object got) {
        if (!Objects.equals(wanted, got)) {
            throw new AssertionError(what + ": expected " + wanted + ", got " + got);
        }
    }

    private static void expectError(Class<? extends Exception> wanted, Check call) throws Exception {
        try {
            call.run();
        } catch (Exception error) {
            if (wanted.isInstance(error)) {
                return;
            }
            throw error;
        }
        throw new AssertionError("no error, expected " + wanted.getSimpleName());
    }
}
