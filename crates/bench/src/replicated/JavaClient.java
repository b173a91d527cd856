import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.common.serialization.IntegerSerializer;

/**
 * Runs the cases of the benchmark with Kafka's Java client. It reads a task from each line of its
 * input, and prints one number for each. java.rs describes both.
 */
public class JavaClient {
    /** The number of requests of each client that are not measured, as in common/writer.rs. */
    static final int WARM_UP = 3;
    static final int DEFAULT_BATCH_BYTES = 16_384;

    static final ObjectMapper JSON = new ObjectMapper();
    /** Its threads are daemons, so that an exception in the main thread ends the JVM. */
    static final ExecutorService THREADS = Executors.newCachedThreadPool(work -> {
        Thread thread = new Thread(work);
        thread.setDaemon(true);
        return thread;
    });

    /** See load.rs. */
    record Load(List<String> topics, int clients, int records, int valueBytes) {}

    record Result(double requestsPerSecond, double medianMillis) {}

    interface Work {
        void run() throws Exception;
    }

    public static void main(String[] arguments) throws Exception {
        // Kafka logs to standard output.
        PrintStream results = System.out;
        System.setOut(System.err);
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            JsonNode order = JSON.readTree(line);
            results.println(run(order.get("bootstrap").asText(), order.get("task")));
        }
    }

    static double run(String bootstrap, JsonNode task) throws Exception {
        Map<String, Object> settings = new HashMap<>();
        settings.put("bootstrap.servers", bootstrap);
        Load load = JSON.convertValue(task.get("load"), Load.class);
        Load beside = JSON.convertValue(task.get("beside"), Load.class);
        double seconds = task.path("seconds").asDouble();
        return switch (task.get("kind").asText()) {
            case "write" -> write(settings, load, seconds);
            case "latency" -> latency(settings, load, beside, seconds);
            case "transactions" -> transactions(settings, load, seconds);
            case "read" -> read(settings, task.get("topic").asText(), task.get("records").asLong());
            default -> throw new IllegalArgumentException(task.toString());
        };
    }

    static double write(Map<String, Object> settings, Load load, double seconds) throws Exception {
        // With the default, each large record would be a batch of its own.
        settings.put("batch.size", Math.max(DEFAULT_BATCH_BYTES, load.records * load.valueBytes));
        try (var producer = producer(settings)) {
            Result result = measure(load.clients, seconds, () -> send(producer, load));
            return result.requestsPerSecond * load.records;
        }
    }

    static double latency(Map<String, Object> settings, Load load, Load beside, double seconds)
            throws Exception {
        try (var producer = producer(settings)) {
            Work request = () -> send(producer, load);
            if (beside == null) {
                return measure(load.clients, seconds, request).medianMillis;
            }
            var isMeasured = new AtomicBoolean();
            Future<?> others = THREADS.submit(() -> inParallel(beside.clients, () -> {
                while (!isMeasured.get()) {
                    send(producer, beside);
                }
            }));
            Result result = measure(load.clients, seconds, request);
            isMeasured.set(true);
            others.get();
            return result.medianMillis;
        }
    }

    static double transactions(Map<String, Object> settings, Load load, double seconds)
            throws Exception {
        settings.put("transactional.id", UUID.randomUUID().toString());
        try (var producer = producer(settings)) {
            producer.initTransactions();
            Result result = measure(load.clients, seconds, () -> {
                producer.beginTransaction();
                enqueue(producer, load);
                producer.commitTransaction();
            });
            return result.requestsPerSecond;
        }
    }

    static double read(Map<String, Object> settings, String topic, long records) {
        var bytes = new ByteArrayDeserializer();
        try (var consumer = new KafkaConsumer<>(settings, bytes, bytes)) {
            List<TopicPartition> partitions = consumer.partitionsFor(topic).stream()
                    .map(partition -> new TopicPartition(topic, partition.partition()))
                    .toList();
            consumer.assign(partitions);
            consumer.seekToBeginning(partitions);
            // This connects and looks the offsets up. The first fetch is measured, because it
            // returns up to 50 MB.
            partitions.forEach(consumer::position);
            long began = System.nanoTime();
            long received = 0;
            while (received < records) {
                int count = consumer.poll(Duration.ofMinutes(1)).count();
                if (count == 0) {
                    throw new IllegalStateException("no more records of " + topic);
                }
                received += count;
            }
            return received / secondsSince(began);
        }
    }

    static KafkaProducer<Integer, byte[]> producer(Map<String, Object> settings) {
        return new KafkaProducer<>(settings, new IntegerSerializer(), new ByteArraySerializer());
    }

    /** Hands the records of one request to the producer, and returns their acknowledgements. */
    static List<Future<?>> enqueue(KafkaProducer<Integer, byte[]> producer, Load load) {
        var random = ThreadLocalRandom.current();
        String topic = load.topics.get(random.nextInt(load.topics.size()));
        byte[] value = new byte[load.valueBytes];
        List<Future<?>> acknowledgements = new ArrayList<>();
        for (int record = 0; record < load.records; record++) {
            acknowledgements.add(producer.send(new ProducerRecord<>(topic, random.nextInt(), value)));
        }
        return acknowledgements;
    }

    static void send(KafkaProducer<Integer, byte[]> producer, Load load) throws Exception {
        for (Future<?> acknowledgement : enqueue(producer, load)) {
            acknowledgement.get();
        }
    }

    /** Lets each client send one request after another. */
    static Result measure(int clients, double seconds, Work request) throws Exception {
        inParallel(clients, () -> {
            for (int sent = 0; sent < WARM_UP; sent++) {
                request.run();
            }
        });
        List<Double> millis = Collections.synchronizedList(new ArrayList<>());
        long began = System.nanoTime();
        inParallel(clients, () -> {
            while (secondsSince(began) < seconds) {
                long sent = System.nanoTime();
                request.run();
                millis.add(1000 * secondsSince(sent));
            }
        });
        double rate = millis.size() / secondsSince(began);
        Collections.sort(millis);
        return new Result(rate, millis.get((millis.size() - 1) / 2));
    }

    /** Runs the work on this number of threads, and waits for all of them. */
    static Void inParallel(int threads, Work work) throws Exception {
        Callable<Void> task = () -> {
            work.run();
            return null;
        };
        for (Future<Void> thread : THREADS.invokeAll(Collections.nCopies(threads, task))) {
            thread.get();
        }
        return null;
    }

    static double secondsSince(long nanoTime) {
        return (System.nanoTime() - nanoTime) / 1e9;
    }
}
