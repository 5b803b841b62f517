"""Compares Varve with Apache Kafka: three servers each, three replicas, acks=all, and the same Kafka clients.

    benchmark.py PROGRAM [--rounds N] [--quick] [--transactions]

KAFKA_CLASSPATH must contain Kafka's server and tools. The systems take turns, and only one of them runs at a time: the
servers of the other are stopped with SIGSTOP.
"""

import argparse
import contextlib
import json
import os
import re
import signal
import statistics
import subprocess
import sys
import tempfile
import time

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

VARVE_PORT = 18600
KAFKA_PORT = 18700
PARTITIONS = 3
RECORD_BYTES = 1024
TOPIC = "benchmark"

# Columns of the result.
VARVE = "Varve"
KAFKA_SYNC = "Kafka, synced"
KAFKA = "Kafka"
VARVE_CLIENT = "Varve's own client"

# Rows that Varve's own client measures, too, and the memory.
SINGLE = "librdkafka, one record at a time, median, µs"
PIPELINED = "librdkafka, batches, records/s"
READ = "librdkafka, reading, records/s"
IDLE_MEMORY = "memory of the three servers after the load, MB"
MOST_MEMORY = "most memory of the three servers, MB"

# The servers are idle for this time before their memory is measured.
IDLE_SECONDS = 5

# The options of kafka-server-start.sh.
SERVER_JVM = ["-Xms1G", "-Xmx1G", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35"]

# A server that was stopped for a while must not be removed from the cluster, or elect a new controller.
KAFKA_SERVER = """
process.roles=broker,controller
node.id={node}
controller.quorum.voters={voters}
controller.listener.names=CONTROLLER
listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller_port}
log.dirs={data}
log.segment.delete.delay.ms=1000
broker.session.timeout.ms=3600000
controller.quorum.fetch.timeout.ms=3600000
replica.lag.time.max.ms=3600000
"""


class Cluster:
    """Three servers. Subclasses set `bootstrap`, and `pids` of the servers."""

    def signal(self, number):
        for pid in self.pids:
            os.kill(pid, number)

    def memory(self):
        """The resident memory of all servers after the load, and the most that each has used since its start, in MB."""
        self.signal(signal.SIGCONT)
        time.sleep(IDLE_SECONDS)
        statuses = []
        for pid in self.pids:
            with open(f"/proc/{pid}/status") as status:
                statuses.append(status.read())

        def megabytes(field):
            return sum(int(re.search(rf"{field}:\s*(\d+)", status)[1]) for status in statuses) / 1000

        return {IDLE_MEMORY: [megabytes("VmRSS")], MOST_MEMORY: [megabytes("VmHWM")]}

    @contextlib.contextmanager
    def topic(self, config):
        """Creates the topic, and deletes it at the end. The servers only run meanwhile."""
        self.signal(signal.SIGCONT)
        admin = AdminClient({"bootstrap.servers": self.bootstrap, "log_level": 0})

        # A request that timed out may still have succeeded, so look at the topics before each attempt.
        def created():
            topic = admin.list_topics(timeout=10).topics.get(TOPIC)
            if topic is None:
                admin.create_topics([NewTopic(TOPIC, PARTITIONS, 3, config=config)])[TOPIC].result(10)
                return False
            partitions = topic.partitions.values()
            return len(partitions) == PARTITIONS and all(len(partition.isrs) == 3 for partition in partitions)

        def deleted():
            if TOPIC not in admin.list_topics(timeout=10).topics:
                return True
            admin.delete_topics([TOPIC])[TOPIC].result(10)
            return False

        wait(created)
        yield
        wait(deleted)
        self.signal(signal.SIGSTOP)
        # What Kafka has not synced yet would otherwise disturb the next measurement.
        os.sync()


class Varve(Cluster):
    def __init__(self, program, directory):
        os.mkdir(directory)
        self.bootstrap = ",".join(f"127.0.0.1:{VARVE_PORT + 10 * node}" for node in range(3))
        self.log, self.pids = os.path.join(directory, "log"), []
        data = ["--data-dir", os.path.join(directory, "data")]
        self.process = start([program, "dev", "--insecure", "--nodes", "3", "--port", str(VARVE_PORT), *data], directory)

    def ready(self):
        """Whether the cluster has started. Then the processes of the servers are known."""
        with open(self.log) as log:
            output = log.read()
        self.pids = [int(pid) for pid in re.findall(r"^ *\d+  node-\d+ .*  (\d+)\n", output, re.MULTILINE)]
        return len(self.pids) == 3

    def stop(self):
        self.signal(signal.SIGCONT)
        self.process.send_signal(signal.SIGINT)
        self.process.wait(60)


class Kafka(Cluster):
    def __init__(self, directory, settings=""):
        os.mkdir(directory)
        ports = {node: KAFKA_PORT + 10 * node for node in (1, 2, 3)}
        self.bootstrap = ",".join(f"127.0.0.1:{port}" for port in ports.values())
        voters = ",".join(f"{node}@127.0.0.1:{port + 1}" for node, port in ports.items())
        configs = []
        for node, port in ports.items():
            data = os.path.join(directory, f"node-{node}")
            configs.append(data + ".properties")
            with open(configs[-1], "w") as file:
                file.write(KAFKA_SERVER.format(node=node, voters=voters, port=port, controller_port=port + 1, data=data))
                file.write(settings)
        format_data = ["kafka.tools.StorageTool", "format", "--cluster-id", "AAAAAAAAAAAAAAAAAAAAAQ", "--config"]
        for process in [start(java_command(*format_data, config), directory) for config in configs]:
            assert process.wait(60) == 0
        self.servers = [start(java_command("kafka.Kafka", config, options=SERVER_JVM), directory) for config in configs]
        self.pids = [server.pid for server in self.servers]

    def stop(self):
        for server in self.servers:
            server.kill()
            server.wait()


def start(command, directory):
    """Starts a program that writes its output to `log` in the directory, and has its home there."""
    environment = {**os.environ, "HOME": directory, "XDG_CONFIG_HOME": directory}
    with open(os.path.join(directory, "log"), "a") as log:
        return subprocess.Popen(command, stdout=log, stderr=log, env=environment)


def wait(condition, seconds=60):
    """Waits until a condition holds. Errors of Kafka clients count as `False`."""
    deadline = time.monotonic() + seconds
    while True:
        error = None
        try:
            if condition():
                return
        except (KafkaException, TimeoutError) as exception:
            error = exception
        assert time.monotonic() < deadline, f"no result after {seconds} s: {error}"
        time.sleep(0.1)


def java_command(program, *arguments, options=("-Xmx512M",)):
    log_level = "-Dorg.slf4j.simpleLogger.defaultLogLevel=error"
    return ["java", *options, log_level, "-cp", os.environ["KAFKA_CLASSPATH"], program, *arguments]


def java(*command):
    return subprocess.run(java_command(*command), check=True, timeout=120, stdout=subprocess.PIPE, text=True).stdout


class Measurements:
    """Runs the clients against one cluster. `scale` multiplies the number of records."""

    def __init__(self, cluster, payload, scale):
        self.cluster, self.payload, self.scale = cluster, payload, scale
        self.config = {"bootstrap.servers": cluster.bootstrap, "log_level": 0}

    def run(self):
        """The results by name. Requires the topic."""
        results = {}
        for name, batch_bytes in [("64 KiB", 64 << 10), ("1 MiB", 1 << 20)]:
            rate, _, _ = self.java_producer(300_000, -1, 5, batch_bytes)
            results[f"Java producer, `batch.size` {name}, records/s"] = rate
        _, median, p99 = self.java_producer(7_500, 1000, 0, 16 << 10)
        results["Java producer at 1,000 records/s, median, ms"] = median
        results["Java producer at 1,000 records/s, 99th percentile, ms"] = p99
        results[SINGLE] = self.librdkafka_latency(1_000)
        results[PIPELINED] = self.librdkafka_producer(300_000)
        results["Java consumer, records/s"] = self.java_consumer(600_000)
        results[READ] = self.librdkafka_consumer(600_000)
        return results

    def java_producer(self, records, rate, linger_ms, batch_bytes):
        """Returns records per second, and the median and 99th percentile of the latency in ms."""
        records = int(records * self.scale)
        output = java(
            "org.apache.kafka.tools.ProducerPerformance", "--bootstrap-server", self.cluster.bootstrap, "--topic", TOPIC,
            "--payload-file", self.payload, "--num-records", str(records), "--throughput", str(rate),
            # The JVM compiles the client while it sends these.
            "--warmup-records", str(records // 3),
            "--command-property", "acks=all", f"linger.ms={linger_ms}", f"batch.size={batch_bytes}",
        )  # fmt: skip
        pattern = r"steady state records sent, ([\d.]+) records/sec.* (\d+) ms 50th,.* (\d+) ms 99th"
        return [float(number) for number in re.search(pattern, output).groups()]

    def java_consumer(self, records):
        """Returns records per second, without the time to join the group."""
        output = java(
            "org.apache.kafka.tools.ConsumerPerformance", "--bootstrap-server", self.cluster.bootstrap, "--topic", TOPIC,
            "--num-records", str(int(records * self.scale)), "--hide-header",
        )  # fmt: skip
        return float(output.split(",")[-1])

    def librdkafka_latency(self, records):
        """Sends each record after the acknowledgement of the one before. Returns the median latency in µs."""
        producer = Producer({**self.config, "linger.ms": 0})
        latencies = []
        for _ in range(int(records * self.scale)):
            start = time.perf_counter()
            producer.produce(TOPIC, bytes(RECORD_BYTES), on_delivery=delivered)
            # Returns after the delivery report.
            assert producer.poll(30) == 1
            latencies.append(time.perf_counter() - start)
        return statistics.median(latencies) * 1e6

    def librdkafka_producer(self, records):
        """Returns records per second, with the default configuration: `acks=all`, `linger.ms=5`, batches up to 1 MB."""
        producer = Producer({**self.config, "delivery.report.only.error": True})
        record, start = bytes(RECORD_BYTES), time.perf_counter()
        records = int(records * self.scale)
        for _ in range(records):
            while True:
                try:
                    producer.produce(TOPIC, record, on_delivery=delivered)
                    break
                except BufferError:
                    producer.poll(0.001)
        assert producer.flush(60) == 0
        return records / (time.perf_counter() - start)

    def librdkafka_consumer(self, records):
        """Returns records per second."""
        # By default, librdkafka stops fetching for a second when its queue is full. A faster server would get a worse result.
        consumer = Consumer({**self.config, "group.id": "benchmark", "fetch.queue.backoff.ms": 10})
        start, count = time.perf_counter(), 0
        consumer.assign([TopicPartition(TOPIC, partition, OFFSET_BEGINNING) for partition in range(PARTITIONS)])
        while count < int(records * self.scale):
            messages = consumer.consume(1000, 10)
            assert messages and not messages[0].error(), "no records"
            count += len(messages)
        seconds = time.perf_counter() - start
        consumer.close()
        return count / seconds


def delivered(error, _message):
    assert error is None, error


def varve_client(program, scale):
    """Measures Varve with its own client."""
    command = [program, "bench", "--no-context", "--server", f"varve://127.0.0.1:{VARVE_PORT}", "--output", "json"]
    command += ["--partitions", str(PARTITIONS), "--size", str(RECORD_BYTES)]
    command += ["--records", str(int(300_000 * scale)), "--singles", str(int(1000 * scale))]
    output = subprocess.run(command, check=True, timeout=120, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL).stdout
    single, pipelined, read = json.loads(output)
    return {
        SINGLE: single["latency"]["median_us"],
        PIPELINED: pipelined["records_per_second"],
        READ: read["records_per_second"],
    }


def transactions(cluster, scale):
    """Measures transactions with the Java client. Returns the results by name."""
    with cluster.topic({}):
        output = java("TransactionBenchmark", cluster.bootstrap, TOPIC, str(6 * scale))
    results = {}
    for line in output.splitlines():
        producers, records, rate, median, p99 = line.split()
        load = f"producers: {producers}, records: {records}"
        results[f"{load}, transactions/s"] = [float(rate)]
        results[f"{load}, from begin to read, median, µs"] = [float(median)]
        results[f"{load}, from begin to read, 99th percentile, µs"] = [float(p99)]
    return results


def print_table(results):
    """Prints medians, and in brackets how many times better Varve is."""
    print("| | " + " | ".join(results) + " |")
    print("|---|" + "---:|" * len(results))
    medians = {name: {row: statistics.median(values) for row, values in rows.items()} for name, rows in results.items()}
    for row, varve in medians[VARVE].items():
        cells = [row]
        for name, rows in medians.items():
            if row not in rows:
                cells.append("")
                continue
            value = rows[row]
            better = varve / max(value, 1e-9) if row.endswith("/s") else value / max(varve, 1e-9)
            cells.append(f"{value:,.0f}" + ("" if name == VARVE else f" ({better:.2g})"))
        print("| " + " | ".join(cells) + " |")


def main():
    parser = argparse.ArgumentParser(usage="benchmark PROGRAM [--rounds N] [--quick] [--transactions]")
    parser.add_argument("program", help="the program varve")
    parser.add_argument("--rounds", type=int, default=3, help="number of measurements of each system (default: 3)")
    parser.add_argument("--quick", action="store_true", help="do a tenth of the work")
    parser.add_argument("--transactions", action="store_true", help="measure only transactions, once")
    arguments = parser.parse_args()
    scale = 0.1 if arguments.quick else 1
    results = {name: {} for name in [VARVE, KAFKA_SYNC, KAFKA, VARVE_CLIENT]}

    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as cleanup:
        payload = os.path.join(directory, "payload")
        with open(payload, "w") as file:
            file.write("x" * RECORD_BYTES)
        varve = Varve(arguments.program, os.path.join(directory, "varve"))
        cleanup.callback(varve.stop)
        wait(varve.ready)
        varve.signal(signal.SIGSTOP)
        # A setting of the servers, so that the log of the transaction coordinator is synced too.
        settings = "log.flush.interval.messages=1\n" if arguments.transactions else ""
        kafka = Kafka(os.path.join(directory, "kafka"), settings)
        cleanup.callback(kafka.stop)
        if arguments.transactions:
            # Kafka is first, because its servers are running.
            synced = transactions(kafka, scale)
            print_table({VARVE: transactions(varve, scale), KAFKA_SYNC: synced})
            return
        # With `flush.messages=1`, every replica syncs a batch before it acknowledges it, as Varve does.
        systems = {VARVE: (varve, {}), KAFKA_SYNC: (kafka, {"flush.messages": "1"}), KAFKA: (kafka, {})}
        for number in range(arguments.rounds + 1):
            # The first round warms up the servers, and does not count.
            is_warm_up = number == 0
            round_scale = scale / 5 if is_warm_up else scale
            for name, (cluster, config) in systems.items():
                print(f"round {number}: {name}", file=sys.stderr)
                measured = {}
                with cluster.topic(config):
                    measured[name] = Measurements(cluster, payload, round_scale).run()
                    if cluster is varve:
                        measured[VARVE_CLIENT] = varve_client(arguments.program, round_scale)
                if is_warm_up:
                    continue
                for column, rows in measured.items():
                    for row, value in rows.items():
                        results[column].setdefault(row, []).append(value)
        for name, (cluster, _) in systems.items():
            results[name].update(cluster.memory())
    print_table(results)


if __name__ == "__main__":
    main()
