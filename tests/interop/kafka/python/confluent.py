"""Checks with confluent-kafka, whose engine is librdkafka: `python confluent.py CHECK`."""

import functools
import time

from common import BOOTSTRAP, TLS_DIR, eventually, expect, fresh, selected_check, tls_file
from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    ConsumerGroupTopicPartitions,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewPartitions,
    NewTopic,
    OffsetSpec,
    ResourceType,
)

CONFIG = {"bootstrap.servers": BOOTSTRAP}
if TLS_DIR:
    CONFIG |= {
        "security.protocol": "ssl",
        "ssl.ca.location": tls_file("ca.pem"),
        "ssl.certificate.location": tls_file("client.pem"),
        "ssl.key.location": tls_file("client-key.pem"),
    }


@functools.cache
def admin():
    return AdminClient(CONFIG)


def done(futures):
    """Wait for the results of an admin call on several objects."""
    return {key: future.result(30) for key, future in futures.items()}


def new_topic(partitions=1, **config):
    topic = fresh("confluent")
    done(admin().create_topics([NewTopic(topic, partitions, config=config)], operation_timeout=20))
    return topic


def produce(topic, values, partition=0, **config):
    errors = []
    producer = Producer(CONFIG | {"linger.ms": 5} | config)
    for value in values:
        while True:
            try:
                producer.produce(topic, value, partition=partition, on_delivery=lambda e, _: e and errors.append(e))
                break
            except BufferError:
                producer.poll(0.1)
    expect("records not sent", 0, producer.flush(60))
    expect("errors", [], errors)


def consumer(group=None, **config):
    return Consumer(
        CONFIG | {"group.id": group or fresh("confluent-group"), "auto.offset.reset": "earliest"} | config
    )


def read(source, count, seconds=30):
    """Poll until `count` records have arrived, and return them."""
    messages, deadline = [], time.monotonic() + seconds
    while len(messages) < count:
        assert time.monotonic() < deadline, f"{len(messages)} of {count} records after {seconds} s"
        for message in source.consume(count - len(messages), 0.5):
            if message.error():
                raise KafkaException(message.error())
            messages.append(message)
    return messages


def read_partition(topic, count, offset=OFFSET_BEGINNING, **config):
    source = consumer(**config)
    source.assign([TopicPartition(topic, 0, offset)])
    messages = read(source, count)
    source.close()
    return messages


def values(messages):
    return [message.value() for message in messages]


def numbers(first, last):
    return [b"%d" % number for number in range(first, last + 1)]


def expect_error(code, call):
    try:
        call()
    except KafkaException as error:
        expect("error", code, error.args[0].code())
    else:
        raise AssertionError(f"no error, expected {code}")


def check_produce_with_each_compression():
    records = [b"%d some text that can be compressed" % number for number in range(3000)]
    for idempotence in (False, True):
        for codec in ("none", "gzip", "snappy", "lz4", "zstd"):
            topic = new_topic()
            produce(topic, records, **{"compression.type": codec, "enable.idempotence": idempotence})
            expect(f"records, {codec}", records, values(read_partition(topic, len(records))))


def check_produce_with_each_acks():
    for acks in ("0", "1", "all"):
        topic = new_topic()
        produce(topic, numbers(1, 100), acks=acks)
        expect(f"records, acks={acks}", numbers(1, 100), values(read_partition(topic, 100)))


def check_keys_headers_and_timestamps():
    topic = new_topic()
    headers = [("colour", b"blue"), ("colour", b""), ("none", None)]
    producer = Producer(CONFIG)
    producer.produce(topic, key=b"key", value=b"value", headers=headers, timestamp=1_600_000_000_123)
    producer.produce(topic, key=b"key", value=None)
    expect("records not sent", 0, producer.flush(30))
    first, second = read_partition(topic, 2)
    expect("first", (b"key", b"value", headers), (first.key(), first.value(), first.headers()))
    expect("timestamp", 1_600_000_000_123, first.timestamp()[1])
    expect("second", (b"key", None, None), (second.key(), second.value(), second.headers()))


def check_large_batches():
    topic = new_topic()
    records = [bytes([number]) * 900_000 for number in range(20)]
    produce(topic, records, **{"linger.ms": 200})
    expect("records", records, values(read_partition(topic, 20)))
    small_fetches = {"fetch.message.max.bytes": 1000, "fetch.max.bytes": 1000, "message.max.bytes": 1000}
    expect("records, small fetches", records[:5], values(read_partition(topic, 5, **small_fetches)))


def check_record_too_large():
    topic = new_topic(**{"max.message.bytes": "10000"})
    errors = []
    producer = Producer(CONFIG)
    producer.produce(topic, b"x" * 500_000, on_delivery=lambda error, _: errors.append(error.code()))
    producer.flush(30)
    expect("errors", [KafkaError.MSG_SIZE_TOO_LARGE], errors)


def check_read_by_offset_and_time():
    topic = new_topic()
    producer = Producer(CONFIG)
    for number in range(10):
        producer.produce(topic, b"%d" % number, timestamp=1_700_000_000_000 + number * 1000)
    producer.flush(30)
    expect("from offset 7", [b"7", b"8", b"9"], values(read_partition(topic, 3, 7)))
    source = consumer()
    expect("offsets", (0, 10), source.get_watermark_offsets(TopicPartition(topic, 0), timeout=10))
    for time_ms, offset in ((0, 0), (1_700_000_003_500, 4), (1_700_000_004_000, 4), (1_800_000_000_000, -1)):
        found = source.offsets_for_times([TopicPartition(topic, 0, time_ms)], timeout=10)
        expect(f"offset for time {time_ms}", offset, found[0].offset)
    source.close()


def check_end_of_partition_and_later_records():
    topic = new_topic()
    source = consumer(**{"enable.partition.eof": True})
    source.assign([TopicPartition(topic, 0, 0)])
    message = eventually("end of partition", lambda: source.poll(0.5))
    expect("event", KafkaError._PARTITION_EOF, message.error().code())
    produce(topic, [b"late"])
    expect("record", b"late", eventually("record", lambda: source.poll(0.5)).value())
    source.close()


def check_offset_out_of_range():
    topic = new_topic()
    produce(topic, numbers(0, 4))
    expect("reset to the first record", numbers(0, 4), values(read_partition(topic, 5, 1000)))
    source = consumer(**{"auto.offset.reset": "error"})
    source.assign([TopicPartition(topic, 0, 1000)])
    message = eventually("error", lambda: source.poll(0.5))
    expect("error", KafkaError._AUTO_OFFSET_RESET, message.error().code())
    source.close()


def check_unknown_topic():
    source = consumer(**{"allow.auto.create.topics": False})
    source.subscribe([fresh("confluent")])
    message = eventually("error", lambda: source.poll(0.5))
    expect("error", KafkaError.UNKNOWN_TOPIC_OR_PART, message.error().code())
    source.close()


def hand_over(**config):
    """Two members share a topic; one leaves, and the other reads everything that follows."""
    topic, group = new_topic(4), fresh("confluent-group")
    first, second = consumer(group, **config), consumer(group, **config)

    def assigned(one, other):
        for member in (first, second):
            message = member.poll(0.05)
            assert message is None, message.error() or "unexpected record"
        return len(first.assignment()) == one and len(second.assignment()) == other

    first.subscribe([topic])
    eventually("first member alone", lambda: assigned(4, 0))
    second.subscribe([topic])
    eventually("two partitions each", lambda: assigned(2, 2), 45)
    for partition in range(4):
        produce(topic, [b"%d" % partition] * 10, partition)
    messages = read(first, 20) + read(second, 20)
    expect("records of both", sorted(numbers(0, 3) * 10), sorted(values(messages)))
    first.close()
    for partition in range(4):
        produce(topic, [b"late %d" % partition], partition)
    expect("records after the hand-over", [b"late %d" % p for p in range(4)], sorted(values(read(second, 4))))
    second.close()


def check_group_hands_over():
    for strategy in ("range", "roundrobin", "cooperative-sticky"):
        hand_over(**{"partition.assignment.strategy": strategy})


def check_consumer_protocol_hands_over():
    hand_over(**{"group.protocol": "consumer"})


def resume(**config):
    topic, group = new_topic(), fresh("confluent-group")
    produce(topic, numbers(1, 5))
    for wanted in (numbers(1, 5), numbers(6, 9)):
        member = consumer(group, **config)
        member.subscribe([topic])
        expect("records", wanted, values(read(member, len(wanted))))
        member.close()
        produce(topic, numbers(6, 9))


def check_group_resumes_at_its_offsets():
    resume()


def check_consumer_protocol_resumes_at_its_offsets():
    resume(**{"group.protocol": "consumer"})


def check_consumer_protocol_continues_after_its_topic_is_created_again():
    topic = new_topic()
    produce(topic, numbers(1, 5))
    member = consumer(fresh("confluent-group"), **{"group.protocol": "consumer"})
    member.subscribe([topic])
    expect("records", numbers(1, 5), values(read(member, 5)))
    done(admin().delete_topics([topic], operation_timeout=20))
    done(admin().create_topics([NewTopic(topic, 2)], operation_timeout=20))
    produce(topic, numbers(6, 9), partition=1)
    expect("records of the new topic", numbers(6, 9), values(read(member, 4)))
    member.close()


def check_commit_by_hand():
    topic, group = new_topic(2), fresh("confluent-group")
    produce(topic, numbers(1, 5))
    member = consumer(group, **{"enable.auto.commit": False})
    member.assign([TopicPartition(topic, 0, 0)])
    message = read(member, 3)[2]
    expect("offset", 3, member.commit(message, asynchronous=False)[0].offset)
    member.commit(offsets=[TopicPartition(topic, 1, 7, metadata="note")], asynchronous=False)
    committed = member.committed([TopicPartition(topic, 0), TopicPartition(topic, 1)], timeout=10)
    expect("committed", [(3, None), (7, "note")], [(c.offset, c.metadata or None) for c in committed])
    member.close()
    expect("never committed", -1001, consumer().committed([TopicPartition(topic, 0)], timeout=10)[0].offset)


def static_membership(**config):
    """A member that restarts within its session timeout gets its partitions back without a rebalance."""
    topic, group = new_topic(2), fresh("confluent-group")
    config |= {"group.instance.id": "one"}
    first = consumer(group, **config)
    second = consumer(group, **(config | {"group.instance.id": "two"}))
    first.subscribe([topic])
    changes = []
    second.subscribe([topic], on_assign=lambda *_: changes.append("assign"), on_revoke=lambda *_: changes.append("revoke"))

    def balanced():
        first.poll(0.05), second.poll(0.05)
        return len(first.assignment()) == len(second.assignment()) == 1

    eventually("one partition each", balanced)
    before, changes[:] = first.assignment(), []
    first.close()
    first = consumer(group, **config)
    first.subscribe([topic])
    eventually("the same partition again", lambda: (second.poll(0.05), first.poll(0.05), first.assignment())[2])
    expect("assignment", before, first.assignment())
    expect("changes of the other member", [], changes)
    first.close()
    second.close()


def check_static_member_keeps_its_partitions():
    static_membership()


def check_consumer_protocol_static_member_keeps_its_partitions():
    static_membership(**{"group.protocol": "consumer"})


def check_subscribe_by_pattern():
    """A topic that appears after the subscription is read as well."""
    prefix = fresh("confluent")

    def create(topic):
        done(admin().create_topics([NewTopic(topic, 1)], operation_timeout=20))
        produce(topic, [topic.encode()])

    member = consumer(**{"topic.metadata.refresh.interval.ms": 1000})
    create(f"{prefix}.a")
    member.subscribe([f"^{prefix}.*"])
    expect("first topic", f"{prefix}.a", read(member, 1)[0].topic())
    create(f"{prefix}.b")
    expect("second topic", f"{prefix}.b", read(member, 1)[0].topic())
    member.close()


def check_topic_administration():
    client = admin()
    topic = new_topic(2, **{"retention.ms": "3600000"})
    expect("partitions", [0, 1], sorted(client.list_topics(topic, timeout=10).topics[topic].partitions))
    expect_error(KafkaError.TOPIC_ALREADY_EXISTS, lambda: done(client.create_topics([NewTopic(topic, 1)])))
    expect_error(KafkaError.TOPIC_EXCEPTION, lambda: done(client.create_topics([NewTopic("not valid!", 1)])))
    done(client.create_partitions([NewPartitions(topic, 5)]))
    eventually("five partitions", lambda: len(client.list_topics(topic, timeout=10).topics[topic].partitions) == 5)
    expect_error(KafkaError.INVALID_PARTITIONS, lambda: done(client.create_partitions([NewPartitions(topic, 2)])))

    resource = ConfigResource(ResourceType.TOPIC, topic)

    def retention():
        return next(iter(done(client.describe_configs([resource])).values()))["retention.ms"].value

    expect("retention.ms", "3600000", retention())
    change = ConfigEntry("retention.ms", "60000", incremental_operation=AlterConfigOpType.SET)
    done(client.incremental_alter_configs([ConfigResource(ResourceType.TOPIC, topic, incremental_configs=[change])]))
    eventually("retention.ms is 60000", lambda: retention() == "60000")

    done(client.delete_topics([topic], operation_timeout=20))
    eventually("deletion", lambda: topic not in client.list_topics(timeout=10).topics)
    expect_error(KafkaError.UNKNOWN_TOPIC_OR_PART, lambda: done(client.delete_topics([topic])))


def check_record_administration():
    client, topic = admin(), new_topic()
    partition = TopicPartition(topic, 0)
    produce(topic, numbers(0, 9))
    expect("first offset", 4, done(client.delete_records([TopicPartition(topic, 0, 4)]))[partition].low_watermark)
    for name, spec, offset in (("earliest", OffsetSpec.earliest(), 4), ("latest", OffsetSpec.latest(), 10)):
        expect(name, offset, done(client.list_offsets({partition: spec}))[partition].offset)
    expect("records", numbers(4, 9), values(read_partition(topic, 6)))


def check_cluster_administration():
    cluster = admin().describe_cluster().result(20)
    assert cluster.cluster_id and cluster.nodes and cluster.controller, cluster


def check_group_administration():
    client, topic, group = admin(), new_topic(), fresh("confluent-group")
    produce(topic, numbers(1, 5))
    member = consumer(group)
    member.subscribe([topic])
    read(member, 5)
    description = done(client.describe_consumer_groups([group]))[group]
    expect("state", "STABLE", description.state.name)
    expect("members", 1, len(description.members))
    expect("assignment", [topic], [p.topic for p in description.members[0].assignment.topic_partitions])
    expect_error(KafkaError.NON_EMPTY_GROUP, lambda: done(client.delete_consumer_groups([group])))
    member.close()
    assert group in [listed.group_id for listed in client.list_consumer_groups().result(20).valid]

    def offsets(request, call):
        return done(call([ConsumerGroupTopicPartitions(group, request)]))[group].topic_partitions[0].offset

    expect("committed", 5, offsets(None, client.list_consumer_group_offsets))
    offsets([TopicPartition(topic, 0, 2)], client.alter_consumer_group_offsets)
    expect("altered", 2, offsets([TopicPartition(topic, 0)], client.list_consumer_group_offsets))
    done(client.delete_consumer_groups([group]))
    assert group not in [listed.group_id for listed in client.list_consumer_groups().result(20).valid]


def check_compacted_topic_is_read_to_its_end():
    """Compaction leaves gaps at the start, in the middle and at the end of compressed batches."""
    topic = new_topic(**{"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0.01"})
    written = []
    for codec in ["none", "gzip", "snappy", "lz4", "zstd"]:
        updates = [(f"{codec}-{number % 10}".encode(), b"some text %d" % number) for number in range(100)]
        updates += [(f"{codec}-5".encode(), None), (b"shared", codec.encode())]
        producer = Producer(CONFIG | {"linger.ms": 100, "compression.type": codec})
        for key, value in updates:
            producer.produce(topic, value, key)
        expect("records not sent", 0, producer.flush(60))
        written += updates
    newest = {key: (offset, key, value) for offset, (key, value) in enumerate(written)}

    def is_compacted():
        time.sleep(0.5)
        producer.produce(topic, b"", b"end")  # Kafka needs a later record to complete a segment
        expect("records not sent", 0, producer.flush(60))
        source, messages = consumer(), []
        source.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
        while (message := read(source, 1)[0]).key() != b"end":
            messages.append((message.offset(), message.key(), message.value()))
        source.close()
        return messages == sorted(newest.values())

    eventually("only the newest record of each key is left", is_compacted, 60)
    errors = []
    producer.produce(topic, b"no key", on_delivery=lambda error, _: errors.append(error and error.code()))
    producer.flush(60)
    expect("record without a key", [KafkaError.INVALID_RECORD], errors)


def transactional_producer(name=None, **config):
    producer = Producer(CONFIG | {"transactional.id": name or fresh("confluent-txn")} | config)
    producer.init_transactions(90)
    return producer


def begin(producer, topic, records, partitions=(0,)):
    """Begin a transaction, and write the records to each of the partitions."""
    producer.begin_transaction()
    for partition in partitions:
        for record in records:
            producer.produce(topic, record, partition=partition)
    expect("records not sent", 0, producer.flush(60))


def expect_fenced(producer):
    try:
        producer.commit_transaction(60)
    except KafkaException as exception:
        expect("error", KafkaError._FENCED, exception.args[0].code())
    else:
        raise AssertionError("a fenced producer has committed")


def check_transaction_aborts_and_commits():
    topic, producer = new_topic(2), transactional_producer()
    for value in numbers(1, 4):
        begin(producer, topic, [value], partitions=(0, 1))
        (producer.abort_transaction if int(value) % 2 else producer.commit_transaction)(60)
    for isolation, wanted in [("read_committed", [b"2", b"4"]), ("read_uncommitted", numbers(1, 4))]:
        for partition in (0, 1):
            source = consumer(**{"isolation.level": isolation})
            source.assign([TopicPartition(topic, partition, OFFSET_BEGINNING)])
            expect(f"{isolation}, partition {partition}", wanted, values(read(source, len(wanted))))
            source.close()


def check_transaction_holds_back_later_records():
    topic, producer = new_topic(), transactional_producer(**{"transaction.timeout.ms": 300_000})
    produce(topic, [b"before"])
    begin(producer, topic, [b"open"])
    produce(topic, [b"after"])
    source = consumer(**{"isolation.level": "read_committed"})
    source.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
    expect("stable records", [b"before"], values(read(source, 1)))
    expect("stable end", 1, source.get_watermark_offsets(TopicPartition(topic, 0), 30)[1])
    expect("records behind the open transaction", [], source.consume(1, 0.5))
    producer.commit_transaction(60)
    expect("records after the commit", [b"open", b"after"], values(read(source, 2)))
    source.close()


def check_transaction_of_a_former_instance_is_aborted():
    topic, name = new_topic(), fresh("confluent-txn")
    former = transactional_producer(name)
    begin(former, topic, [b"former"])
    producer = transactional_producer(name)
    begin(producer, topic, [b"new"])
    expect_fenced(former)
    producer.commit_transaction(60)
    expect("records", [b"new"], values(read_partition(topic, 1)))


def check_transaction_commits_offsets():
    topic, output, producer = new_topic(), new_topic(), transactional_producer()
    produce(topic, numbers(1, 3))
    source = consumer(**{"enable.auto.commit": False})
    source.subscribe([topic])
    read(source, 3, 90)
    # The offset of the aborted transaction must not replace that of the committed one.
    for offset, end in [(2, producer.commit_transaction), (3, producer.abort_transaction)]:
        begin(producer, output, [b"%d" % offset])
        producer.send_offsets_to_transaction([TopicPartition(topic, 0, offset)], source.consumer_group_metadata(), 60)
        end(60)
        expect("committed offset", 2, source.committed([TopicPartition(topic, 0)], 60)[0].offset)
    source.close()


selected_check(globals())()
