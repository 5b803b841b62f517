"""Checks with aiokafka: `python aio.py CHECK`."""

import asyncio
import contextlib
import ssl

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
from aiokafka.admin import AIOKafkaAdminClient, NewPartitions, NewTopic
from aiokafka.errors import OffsetOutOfRangeError
from common import BOOTSTRAP, TLS_DIR, expect, fresh, selected_check, tls_file

CONFIG = {"bootstrap_servers": BOOTSTRAP}
if TLS_DIR:
    context = ssl.create_default_context(cafile=tls_file("ca.pem"))
    context.load_cert_chain(tls_file("client.pem"), tls_file("client-key.pem"))
    CONFIG |= {"security_protocol": "SSL", "ssl_context": context}


@contextlib.asynccontextmanager
async def admin_client():
    admin = AIOKafkaAdminClient(**CONFIG)
    await admin.start()
    try:
        yield admin
    finally:
        await admin.close()


async def new_topic(partitions=1):
    topic = fresh("aiokafka")
    async with admin_client() as admin:
        response = await admin.create_topics([NewTopic(topic, partitions, 1)])
        expect("error", 0, response.topic_errors[0][1])
    return topic


async def produce(topic, values, partition=0, **config):
    async with AIOKafkaProducer(**CONFIG, **config) as producer:
        sent = [await producer.send(topic, value, partition=partition) for value in values]
        await asyncio.gather(*sent)


def consumer(*topics, **config):
    return AIOKafkaConsumer(*topics, **({"auto_offset_reset": "earliest"} | CONFIG | config))


async def read(source, count):
    messages = []
    async with asyncio.timeout(30):
        while len(messages) < count:
            for batch in (await source.getmany(timeout_ms=500)).values():
                messages += batch
    return messages


async def read_partition(topic, count, offset=0, **config):
    async with consumer(**config) as source:
        source.assign([TopicPartition(topic, 0)])
        source.seek(TopicPartition(topic, 0), offset)
        return await read(source, count)


def values(messages):
    return [message.value for message in messages]


def numbers(first, last):
    return [b"%d" % number for number in range(first, last + 1)]


async def check_produce_with_each_compression():
    records = [b"%d some text that can be compressed" % number for number in range(1000)]
    for idempotence in (False, True):
        for codec in (None, "gzip", "snappy", "lz4", "zstd"):
            topic = await new_topic()
            await produce(topic, records, compression_type=codec, enable_idempotence=idempotence)
            expect(f"records, {codec}", records, values(await read_partition(topic, len(records))))


async def check_keys_headers_and_timestamps():
    topic = await new_topic()
    headers = [("colour", b"blue"), ("size", b"")]
    async with AIOKafkaProducer(**CONFIG) as producer:
        await producer.send_and_wait(topic, b"value", b"key", timestamp_ms=1_600_000_000_123, headers=headers)
        await producer.send_and_wait(topic, None, b"key")
    first, second = await read_partition(topic, 2)
    expect("first", (b"key", b"value", 1_600_000_000_123), (first.key, first.value, first.timestamp))
    expect("headers", headers, list(first.headers))
    expect("second", None, second.value)


async def check_read_by_offset_and_time():
    topic = await new_topic()
    partition = TopicPartition(topic, 0)
    async with AIOKafkaProducer(**CONFIG) as producer:
        for number in range(10):
            await producer.send_and_wait(topic, b"%d" % number, timestamp_ms=1_700_000_000_000 + number * 1000)
    expect("from offset 7", numbers(7, 9), values(await read_partition(topic, 3, 7)))
    async with consumer() as source:
        found = (await source.offsets_for_times({partition: 1_700_000_003_500}))[partition]
        expect("by time", (4, 1_700_000_004_000), (found.offset, found.timestamp))
        expect("after the end", {partition: None}, await source.offsets_for_times({partition: 1_800_000_000_000}))
        expect("end", {partition: 10}, await source.end_offsets([partition]))


async def check_offset_out_of_range():
    topic = await new_topic()
    await produce(topic, numbers(0, 4))
    expect("reset to the first record", numbers(0, 4), values(await read_partition(topic, 5, 1000)))
    try:
        await read_partition(topic, 1, 1000, auto_offset_reset="none")
    except OffsetOutOfRangeError:
        return
    raise AssertionError("no error")


async def check_group_hands_over():
    topic, group = await new_topic(4), fresh("aiokafka-group")
    first, second = consumer(topic, group_id=group), consumer(topic, group_id=group)
    await first.start()
    await second.start()
    async with asyncio.timeout(30):
        while not len(first.assignment()) == len(second.assignment()) == 2:
            await asyncio.sleep(0.1)
    for partition in range(4):
        await produce(topic, [b"%d" % partition] * 5, partition)
    messages = await read(first, 10) + await read(second, 10)
    expect("records of both", sorted(numbers(0, 3) * 5), sorted(values(messages)))
    await first.stop()
    for partition in range(4):
        await produce(topic, [b"late %d" % partition], partition)
    expect("records after the hand-over", [b"late %d" % p for p in range(4)], sorted(values(await read(second, 4))))
    await second.stop()


async def check_group_resumes_at_its_offsets():
    topic, group = await new_topic(), fresh("aiokafka-group")
    await produce(topic, numbers(1, 5))
    for wanted in (numbers(1, 5), numbers(6, 9)):
        async with consumer(topic, group_id=group, group_instance_id="one") as member:
            expect("records", wanted, values(await read(member, len(wanted))))
        await produce(topic, numbers(6, 9))


async def check_administration():
    topic, group = await new_topic(), fresh("aiokafka-group")
    async with admin_client() as admin:
        await admin.create_partitions({topic: NewPartitions(3)})
        expect("partitions", 3, len((await admin.describe_topics([topic]))[0]["partitions"]))
        await produce(topic, numbers(1, 5))
        async with consumer(topic, group_id=group) as member:
            await read(member, 5)
        assert group in [listed[0] for listed in await admin.list_consumer_groups()], "group not listed"
        offsets = await admin.list_consumer_group_offsets(group)
        expect("committed", 5, offsets[TopicPartition(topic, 0)].offset)
        await admin.delete_topics([topic])


async def check_transaction_aborts_and_commits():
    topic = await new_topic()
    producer = AIOKafkaProducer(**CONFIG, transactional_id=fresh("aiokafka-txn"))
    await producer.start()
    for value, end in [(b"aborted", producer.abort_transaction), (b"committed", producer.commit_transaction)]:
        await producer.begin_transaction()
        await producer.send_and_wait(topic, value)
        await end()
    await producer.stop()
    expect("records", [b"committed"], values(await read_partition(topic, 1, isolation_level="read_committed")))


asyncio.run(selected_check(globals())())
