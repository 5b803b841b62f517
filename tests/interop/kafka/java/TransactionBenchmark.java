import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Measures transactions: {@code TransactionBenchmark HOST:PORT TOPIC SECONDS}.
 *
 * <p>Each producer commits one transaction after another, and spreads the records over all partitions. For each load, a
 * line has the producers, the records in a transaction, the transactions per second, and the median and 99th percentile of
 * the time in µs from the start of a transaction until a committed reader has its last record.
 */
public class TransactionBenchmark {
    private static final int RECORD_BYTES = 1024;
    private static final int PRODUCERS_MAX = 50;

    private static final List<KafkaProducer<byte[], byte[]>> producers = new ArrayList<>();
    private static final ExecutorService threads = Executors.newCachedThreadPool(task -> {
        Thread thread = new Thread(task);
        thread.setDaemon(true);
        return thread;
    });
    private static KafkaConsumer<byte[], byte[]> reader;
    private static List<TopicPartition> partitions;

    public static void main(String[] arguments) throws Exception {
        String bootstrap = arguments[0];
        String topic = arguments[1];
        double seconds = Double.parseDouble(arguments[2]);
        Map<String, Object> config = Map.of("bootstrap.servers", bootstrap, "isolation.level", "read_committed");
        reader = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        partitions = reader.partitionsFor(topic).stream().map(found -> new TopicPartition(topic, found.partition())).toList();
        reader.assign(partitions);
        reader.seekToBeginning(partitions);
        for (int number = 0; number < PRODUCERS_MAX; number++) {
            // With the default pause of 100 ms before a retry, the client would mostly measure itself.
            config = Map.of(
                "bootstrap.servers", bootstrap, "transactional.id", topic + "-" + number, "batch.size", 64 << 10,
                "retry.backoff.ms", 5);
            producers.add(new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer()));
            producers.get(number).initTransactions();
        }
        // The JVMs compile their code meanwhile.
        measure(PRODUCERS_MAX, 10, 2 * seconds);
        for (int count : List.of(1, PRODUCERS_MAX)) {
            for (int records : List.of(1, 100)) {
                System.out.println(count + " " + records + " " + measure(count, records, seconds));
            }
        }
    }

    private static String measure(int count, int records, double seconds) throws Exception {
        long start = System.nanoTime();
        long end = start + (long) (seconds * 1e9);
        List<Callable<Integer>> loads = new ArrayList<>();
        for (var producer : producers.subList(0, count)) {
            loads.add(() -> commitUntil(producer, records, end));
        }
        record Committed(int transactions, double perSecond) {}
        Future<Committed> committed = threads.submit(() -> {
            int transactions = 0;
            for (Future<Integer> load : threads.invokeAll(loads)) {
                transactions += load.get();
            }
            return new Committed(transactions, transactions * 1e9 / (System.nanoTime() - start));
        });
        List<Long> delays = new ArrayList<>();
        while (!committed.isDone() || delays.size() < committed.get().transactions()) {
            for (var record : reader.poll(Duration.ofMillis(100))) {
                if (record.key() != null) {
                    delays.add((System.nanoTime() - ByteBuffer.wrap(record.key()).getLong()) / 1000);
                }
            }
        }
        Collections.sort(delays);
        return committed.get().perSecond() + " " + delays.get(delays.size() / 2) + " " + delays.get(delays.size() * 99 / 100);
    }

    /** Returns the number of transactions. The last record of each has the time of its start as the key. */
    private static int commitUntil(KafkaProducer<byte[], byte[]> producer, int records, long end) {
        byte[] value = new byte[RECORD_BYTES];
        int transactions = 0;
        do {
            byte[] start = ByteBuffer.allocate(Long.BYTES).putLong(System.nanoTime()).array();
            producer.beginTransaction();
            for (int number = 1; number <= records; number++) {
                TopicPartition to = partitions.get((transactions + number) % partitions.size());
                producer.send(new ProducerRecord<>(to.topic(), to.partition(), number == records ? start : null, value));
            }
            producer.commitTransaction();
            transactions++;
        } while (System.nanoTime() < end);
        return transactions;
    }
}
