"""Checks with kafka-python: `python pure.py CHECK`."""

import time

from common import BOOTSTRAP, TLS_DIR, eventually, expect, fresh, selected_check, tls_file
from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer, TopicPartition
from kafka.admin import NewTopic
from kafka.errors import OffsetOutOfRangeError

CONFIG = {"bootstrap_servers": BOOTSTRAP}
if TLS_DIR:
    CONFIG |= {
        "security_protocol": "SSL",
        "ssl_cafile": tls_file("ca.pem"),
        "ssl_certfile": tls_file("client.pem"),
        "ssl_keyfile": tls_file("client-key.pem"),
    }


def new_topic(partitions=1):
    topic = fresh("kafka-python")
    admin = KafkaAdminClient(**CONFIG)
    admin.create_topics([NewTopic(topic, num_partitions=partitions, replication_factor=-1)])
    admin.close()
    return topic


def produce(topic, values, partition=0, **config):
    producer = KafkaProducer(**CONFIG, **config)
    sent = [producer.send(topic, value, partition=partition) for value in values]
    for future in sent:
        future.get(30)
    producer.close()


def consumer(*topics, **config):
    return KafkaConsumer(*topics, **({"auto_offset_reset": "earliest"} | CONFIG | config))


def read(source, count):
    messages, deadline = [], time.monotonic() + 30
    while len(messages) < count:
        assert time.monotonic() < deadline, f"{len(messages)} of {count} records after 30 s"
        for batch in source.poll(timeout_ms=500).values():
            messages += batch
    return messages


def read_partition(topic, count, offset=0, **config):
    source = consumer(**config)
    source.assign([TopicPartition(topic, 0)])
    source.seek(TopicPartition(topic, 0), offset)
    messages = read(source, count)
    source.close()
    return messages


def values(messages):
    return [message.value for message in messages]


def numbers(first, last):
    return [b"%d" % number for number in range(first, last + 1)]


def check_produce_with_each_compression():
    records = [b"%d some text that can be compressed" % number for number in range(1000)]
    for idempotence in (False, True):
        for codec in (None, "gzip", "snappy", "lz4", "zstd"):
            topic = new_topic()
            produce(topic, records, compression_type=codec, enable_idempotence=idempotence)
            expect(f"records, {codec}", records, values(read_partition(topic, len(records))))


def check_keys_headers_and_timestamps():
    topic = new_topic()
    headers = [("colour", b"blue"), ("size", b"")]
    producer = KafkaProducer(**CONFIG)
    producer.send(topic, b"value", b"key", headers, timestamp_ms=1_600_000_000_123).get(30)
    producer.send(topic, None, b"key").get(30)
    producer.close()
    first, second = read_partition(topic, 2)
    expect("first", (b"key", b"value", 1_600_000_000_123), (first.key, first.value, first.timestamp))
    expect("headers", headers, [tuple(header) for header in first.headers])
    expect("second", None, second.value)


def check_read_by_offset_and_time():
    topic = new_topic()
    partition = TopicPartition(topic, 0)
    producer = KafkaProducer(**CONFIG)
    for number in range(10):
        producer.send(topic, b"%d" % number, timestamp_ms=1_700_000_000_000 + number * 1000)
    producer.close()
    expect("from offset 7", numbers(7, 9), values(read_partition(topic, 3, 7)))
    source = consumer()
    expect("by time", 4, source.offsets_for_times({partition: 1_700_000_003_500})[partition].offset)
    expect("after the end", {partition: None}, source.offsets_for_times({partition: 1_800_000_000_000}))
    expect("first and end", ({partition: 0}, {partition: 10}), (source.beginning_offsets([partition]), source.end_offsets([partition])))
    source.close()


def check_offset_out_of_range():
    topic = new_topic()
    produce(topic, numbers(0, 4))
    expect("reset to the first record", numbers(0, 4), values(read_partition(topic, 5, 1000)))
    try:
        read_partition(topic, 1, 1000, auto_offset_reset="none")
    except OffsetOutOfRangeError:
        return
    raise AssertionError("no error")


def check_group_hands_over():
    topic, group = new_topic(4), fresh("kafka-python-group")
    first, second = consumer(topic, group_id=group), consumer(topic, group_id=group)

    def balanced():
        first.poll(100), second.poll(100)
        return len(first.assignment()) == len(second.assignment()) == 2

    eventually("two partitions each", balanced)
    for partition in range(4):
        produce(topic, [b"%d" % partition] * 5, partition)
    messages = read(first, 10) + read(second, 10)
    expect("records of both", sorted(numbers(0, 3) * 5), sorted(values(messages)))
    first.close()
    for partition in range(4):
        produce(topic, [b"late %d" % partition], partition)
    expect("records after the hand-over", [b"late %d" % p for p in range(4)], sorted(values(read(second, 4))))
    second.close()


def check_group_resumes_at_its_offsets():
    topic, group = new_topic(), fresh("kafka-python-group")
    produce(topic, numbers(1, 5))
    for wanted in (numbers(1, 5), numbers(6, 9)):
        member = consumer(topic, group_id=group)
        expect("records", wanted, values(read(member, len(wanted))))
        member.close()
        produce(topic, numbers(6, 9))


def check_transaction_aborts_and_commits():
    topic = new_topic()
    producer = KafkaProducer(**CONFIG, transactional_id=fresh("kafka-python-txn"))
    producer.init_transactions()
    for value, end in [(b"aborted", producer.abort_transaction), (b"committed", producer.commit_transaction)]:
        producer.begin_transaction()
        producer.send(topic, value).get(60)
        end()
    producer.close()
    expect("records", [b"committed"], values(read_partition(topic, 1, isolation_level="read_committed")))


selected_check(globals())()
