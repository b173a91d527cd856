import static java.nio.charset.StandardCharsets.UTF_8;

import module java.base;
import module java.net.http;

/**
 * Works on the messages of a queue in parallel, and on those of one key in order. Delivery is at least once.
 *
 * <p>It needs only Java 25: java KeyOrderWorker.java [URL [TOPIC [QUEUE]]]
 */
public class KeyOrderWorker {
    /** Put your code here. After an exception, the message comes again, and the later ones of its key wait. */
    static void handle(String value) {
        if (value == null || !value.startsWith("{")) throw new IllegalArgumentException("not a JSON object");
        System.out.println(value);
    }

    static final int CONCURRENCY = 16;
    static final HttpClient HTTP =
            HttpClient.newBuilder().connectTimeout(Duration.ofSeconds(3)).build();
    static final ScheduledExecutorService TIMER = Executors.newScheduledThreadPool(CONCURRENCY);
    static String url, topic;
    static volatile boolean stopping;

    void main(String[] arguments) {
        url = (arguments.length > 0 ? arguments[0] : "http://localhost:8080") + "/api/queues/"
                + (arguments.length > 2 ? arguments[2] : "example-java-jobs");
        topic = arguments.length > 1 ? arguments[1] : "events";
        var workers = new CompletableFuture<?>[CONCURRENCY];
        var threads = Executors.newCachedThreadPool();
        for (int i = 0; i < CONCURRENCY; i++) workers[i] = CompletableFuture.runAsync(KeyOrderWorker::work, threads);
        // After SIGTERM or Ctrl-C, the JVM ends when this hook returns.
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            stopping = true;
            System.err.println("stopping after the current work");
            CompletableFuture.allOf(workers).exceptionally(error -> null).completeOnTimeout(null, 25, TimeUnit.SECONDS).join();
        }));
        CompletableFuture.anyOf(workers).exceptionally(error -> {
            error.printStackTrace();
            System.exit(1);
            return null;
        });
    }

    static void work() {
        while (!stopping) {
            String response = post("receive", """
                    {"topics": ["%s"], "order": "key", "value_format": "binary", "timeout_ms": 5000}""".formatted(topic));
            String receipt = field(response, "receipt"), value = field(response, "value");
            if (receipt == null) continue;
            String receipts = "\"receipts\": [\"" + receipt + "\"]";
            // Keeps the message from other workers, however long the work takes.
            var renewal = TIMER.scheduleAtFixedRate(() -> post("extend", "{" + receipts + "}"), 10, 10, TimeUnit.SECONDS);
            try {
                handle(value == null ? null : new String(Base64.getDecoder().decode(value), UTF_8));
            } catch (RuntimeException error) {
                error.printStackTrace();
                post("release", "{%s, \"reason\": \"%s\"}".formatted(receipts, error.getClass().getName()));
                continue;
            } finally {
                renewal.cancel(false);
            }
            post("ack", "{" + receipts + "}");
        }
    }

    /** Repeats a request after temporary errors, and while its outcome is unknown. */
    static String post(String action, String body) {
        var request = HttpRequest.newBuilder(URI.create(url + "/" + action)).timeout(Duration.ofSeconds(20))
                .header("Content-Type", "application/json").POST(HttpRequest.BodyPublishers.ofString(body));
        String key = System.getenv("SLUICE_API_KEY"); // only needed if Sluice has access control
        if (key != null) request.header("Authorization", "Bearer " + key);
        for (; ; LockSupport.parkNanos(TimeUnit.SECONDS.toNanos(1))) {
            try {
                var response = HTTP.send(request.build(), HttpResponse.BodyHandlers.ofString());
                int status = response.statusCode();
                String text = response.body();
                if (status == 200 && (action.equals("receive") || !text.contains("not_confirmed"))) return text;
                if (status >= 300 && status < 500 && status != 408 && status != 429) throw new IllegalStateException(text);
                System.err.println("trying again: " + text);
            } catch (IOException | InterruptedException error) {
                System.err.println("trying again: " + error);
            }
        }
    }

    /** Returns the first member with this name, if it is a string. The JDK has no JSON parser: use your own. */
    static String field(String json, String name) {
        var found = Pattern.compile("\"" + name + "\":(?:null|\"([^\"]*)\")").matcher(json);
        return found.find() ? found.group(1) : null;
    }
}
