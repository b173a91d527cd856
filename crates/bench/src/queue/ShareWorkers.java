// Receives messages with Kafka's own share consumers, works on them, and acknowledges them. The
// benchmark `queue` compiles and starts this program. It prints one line of JSON.

import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

public final class ShareWorkers {
    /** The consumers join their group within this time, also on a busy machine. */
    private static final long JOIN_SECONDS = 120;

    private static volatile boolean measuring;
    private static volatile boolean stopped;

    /** A thread with its own consumer, which works on up to `parallel` messages at the same time. */
    private static final class Worker extends Thread {
        private final KafkaShareConsumer<byte[], byte[]> consumer;
        private final long workMillis;
        private final CountDownLatch ready;
        private long messages;
        private long[] ackNanos = new long[1024];
        private int acks;

        Worker(String bootstrap, String topic, String group, int parallel, long workMillis,
                CountDownLatch ready) {
            this.workMillis = workMillis;
            this.ready = ready;
            consumer = new KafkaShareConsumer<>(Map.of(
                    "bootstrap.servers", bootstrap,
                    "group.id", group,
                    "share.acknowledgement.mode", "explicit",
                    "share.acquire.mode", parallel == 1 ? "record_limit" : "batch_optimized",
                    "max.poll.records", parallel,
                    "enable.metrics.push", false),
                    new ByteArrayDeserializer(), new ByteArrayDeserializer());
            consumer.subscribe(List.of(topic));
        }

        @Override
        public void run() {
            while (!stopped) {
                ConsumerRecords<byte[], byte[]> records = consumer.poll(Duration.ofMillis(500));
                if (records.isEmpty()) {
                    continue;
                }
                // All messages of a poll are worked on at the same time, so this takes the time of
                // one.
                sleepMillis(workMillis);
                records.forEach(consumer::acknowledge);
                long began = System.nanoTime();
                var results = consumer.commitSync();
                long took = System.nanoTime() - began;
                ready.countDown();
                if (measuring && results.values().stream().allMatch(error -> error.isEmpty())) {
                    messages += records.count();
                    if (acks == ackNanos.length) {
                        ackNanos = Arrays.copyOf(ackNanos, 2 * acks);
                    }
                    ackNanos[acks++] = took;
                }
            }
            consumer.close();
        }
    }

    public static void main(String[] args) throws Exception {
        String bootstrap = args[0];
        String topic = args[1];
        String group = args[2];
        int consumers = Integer.parseInt(args[3]);
        int parallel = Integer.parseInt(args[4]);
        long workMillis = Long.parseLong(args[5]);
        long seconds = Long.parseLong(args[6]);

        startAtOldest(bootstrap, group);
        var ready = new CountDownLatch(consumers);
        var workers = new ArrayList<Worker>();
        for (int number = 0; number < consumers; number++) {
            var worker = new Worker(bootstrap, topic, group, parallel, workMillis, ready);
            workers.add(worker);
            worker.start();
        }
        if (!ready.await(JOIN_SECONDS, TimeUnit.SECONDS)) {
            throw new IllegalStateException(ready.getCount() + " consumers got no message");
        }
        // The compiler of the JVM needs some time.
        sleepMillis(2000);
        long cpu = cpuMillis();
        long began = System.nanoTime();
        measuring = true;
        sleepMillis(1000 * seconds);
        measuring = false;
        double took = (System.nanoTime() - began) / 1e9;
        cpu = cpuMillis() - cpu;
        long memory = residentKib();
        stopped = true;
        for (Worker worker : workers) {
            worker.join();
        }
        long messages = workers.stream().mapToLong(worker -> worker.messages).sum();
        long[] acks = workers.stream()
                .flatMapToLong(worker -> Arrays.stream(worker.ackNanos, 0, worker.acks))
                .sorted().toArray();
        System.out.printf("{\"messages_per_second\":%f,\"ack_p50_ms\":%f,\"ack_p99_ms\":%f,"
                + "\"cpu_seconds\":%f,\"messages\":%d,\"memory_kib\":%d}%n",
                messages / took, percentile(acks, 0.5), percentile(acks, 0.99), cpu / 1e3, messages,
                memory);
    }

    /** Sets where the group begins. This is a setting of the group, not of its consumers. */
    private static void startAtOldest(String bootstrap, String group) throws Exception {
        var resource = new ConfigResource(ConfigResource.Type.GROUP, group);
        var start = new ConfigEntry("share.auto.offset.reset", "earliest");
        var change = List.of(new AlterConfigOp(start, AlterConfigOp.OpType.SET));
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", bootstrap))) {
            admin.incrementalAlterConfigs(Map.of(resource, change)).all().get();
        }
    }

    private static double percentile(long[] sorted, double fraction) {
        int rank = (int) Math.ceil(fraction * sorted.length);
        return sorted.length == 0 ? 0 : sorted[Math.max(rank, 1) - 1] / 1e6;
    }

    private static long cpuMillis() {
        return ProcessHandle.current().info().totalCpuDuration().orElseThrow().toMillis();
    }

    private static long residentKib() throws Exception {
        for (String line : Files.readAllLines(Path.of("/proc/self/status"))) {
            if (line.startsWith("VmRSS:")) {
                return Long.parseLong(line.replaceAll("\\D", ""));
            }
        }
        throw new IllegalStateException("the kernel reports no memory");
    }

    private static void sleepMillis(long millis) {
        try {
            Thread.sleep(millis);
        } catch (InterruptedException impossible) {
            throw new IllegalStateException(impossible);
        }
    }
}
