"""Copies a topic with Kafka's TransactionalMessageCopier, one for each partition, and kills the copiers meanwhile.

They also abort transactions at random. A committed reader during the copy, and one afterwards, must both see each record
once, in the order of its input partition. KAFKA_CLASSPATH must contain Kafka's tools.
"""

import argparse
import json
import os
import random
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

from common import BOOTSTRAP, expect, fresh
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

CONFIG = {"bootstrap.servers": BOOTSTRAP}
PARTITIONS = 2
TRANSACTION_RECORDS = 100
# Limit for the whole copy.
SECONDS = 300


def copy(source, target, partition, records, kills):
    """Runs one copier after another until a partition with this many records is copied."""
    command = [
        "timeout", str(SECONDS), "java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx256m",
        "-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-cp", os.environ["KAFKA_CLASSPATH"],
        "org.apache.kafka.tools.TransactionalMessageCopier", "--broker-list", BOOTSTRAP,
        "--input-topic", source, "--input-partition", str(partition), "--output-topic", target,
        "--consumer-group", target, "--transactional-id", f"{target}-{partition}",
        "--transaction-size", str(TRANSACTION_RECORDS), "--enable-random-aborts",
        # A copier reads its offset before it fences the former one, so it waits until that transaction has timed out.
        "--transaction-timeout", "10000",
    ]  # fmt: skip
    for kill in range(1, kills + 1):
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, process_group=0) as copier:
            for line in copier.stdout:
                status = json.loads(line)
                if status["stage"] == "ProcessLoop" and status["remaining"] <= records * (1 - kill / (kills + 1)):
                    time.sleep(random.uniform(0, 0.02))
                    os.killpg(copier.pid, 9)
                    print(f"killed the copier of partition {partition} with {status['remaining']} records left")
                    break
    subprocess.run(command, stdout=subprocess.DEVNULL, check=True)


def read(topic):
    """Reads the committed numbers of a topic up to the record `end` in each partition."""
    consumer = Consumer(CONFIG | {"group.id": fresh("copier-reader"), "isolation.level": "read_committed"})
    consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in range(PARTITIONS)])
    numbers, ends, deadline = [[] for _ in range(PARTITIONS)], 0, time.monotonic() + SECONDS
    while ends < PARTITIONS:
        assert time.monotonic() < deadline, f"only {sum(map(len, numbers))} records after {SECONDS} s"
        for message in consumer.consume(1000, 0.2):
            assert not message.error(), message.error()
            if message.value() == b"end":
                ends += 1
            else:
                numbers[message.partition()].append(int(message.value()))
    consumer.close()
    return numbers


def main():
    parser = argparse.ArgumentParser(usage="copier HOST:PORT [--records N] [--kills N]")
    parser.add_argument("--records", type=int, default=20_000, help="records in each partition (default: 20000)")
    parser.add_argument("--kills", type=int, default=3, help="kills of each copier (default: 3)")
    arguments = parser.parse_args()
    source, target = fresh("copier-input"), fresh("copier-output")
    admin = AdminClient(CONFIG)
    for created in admin.create_topics([NewTopic(topic, PARTITIONS) for topic in (source, target)]).values():
        created.result(60)
    numbers = range(arguments.records * PARTITIONS)
    producer = Producer(CONFIG | {"enable.idempotence": True, "queue.buffering.max.messages": 0})
    for number in numbers:
        # The key spreads each transaction over all output partitions.
        producer.produce(source, b"%d" % number, b"%d" % number, partition=number % PARTITIONS)
    expect("records not sent", 0, producer.flush(60))

    with ThreadPoolExecutor(PARTITIONS + 1) as pool:
        during = pool.submit(read, target)
        try:
            sizes = (arguments.records, arguments.kills)
            for copied in [pool.submit(copy, source, target, partition, *sizes) for partition in range(PARTITIONS)]:
                copied.result()
        finally:
            for partition in range(PARTITIONS):
                producer.produce(target, b"end", partition=partition)
            producer.flush(60)
    output = read(target)
    expect("records that a reader saw during the copy", output, during.result())
    expect("records", list(numbers), sorted(number for partition in output for number in partition))
    for partition in output:
        for origin in range(PARTITIONS):
            copied = [number for number in partition if number % PARTITIONS == origin]
            expect("order", sorted(copied), copied)
    print(f"ok: {len(numbers)} records were copied once")


main()
