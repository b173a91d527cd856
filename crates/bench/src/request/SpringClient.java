import java.time.Duration;
import java.util.ArrayList;
import java.util.Map;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.springframework.kafka.core.DefaultKafkaConsumerFactory;
import org.springframework.kafka.core.DefaultKafkaProducerFactory;
import org.springframework.kafka.listener.ContainerProperties;
import org.springframework.kafka.listener.KafkaMessageListenerContainer;
import org.springframework.kafka.requestreply.ReplyingKafkaTemplate;

/**
 * Sends requests with Spring's ReplyingKafkaTemplate, with its default settings. The arguments are the
 * brokers, the topic, the reply topic and the value. For each number on its input, it sends that many
 * requests, one after another, and prints their median duration in milliseconds.
 */
void main(String[] arguments) throws Exception {
    var logger = org.slf4j.LoggerFactory.getLogger(org.slf4j.Logger.ROOT_LOGGER_NAME);
    // Its lines would be among the results.
    ((ch.qos.logback.classic.Logger) logger).detachAndStopAllAppenders();

    var brokers = arguments[0];
    var topic = arguments[1];
    var replyTopic = arguments[2];
    var value = arguments[3];
    var producers = new DefaultKafkaProducerFactory<>(
            Map.of("bootstrap.servers", brokers), new StringSerializer(), new StringSerializer());
    var consumers = new DefaultKafkaConsumerFactory<>(
            Map.of("bootstrap.servers", brokers, "group.id", replyTopic, "auto.offset.reset", "earliest"),
            new StringDeserializer(),
            new StringDeserializer());
    var replies = new KafkaMessageListenerContainer<>(consumers, new ContainerProperties(replyTopic));
    var template = new ReplyingKafkaTemplate<String, String, String>(producers, replies);
    template.start();
    template.waitForAssignment(Duration.ofMinutes(1));

    try {
        measure(template, topic, value);
    } finally {
        // Their threads would keep the JVM running.
        template.stop();
        template.destroy();
    }
}

void measure(ReplyingKafkaTemplate<String, String, String> template, String topic, String value) throws Exception {
    for (var line = IO.readln(); line != null; line = IO.readln()) {
        var durations = new ArrayList<Double>();
        for (int left = Integer.parseInt(line); left > 0; left--) {
            long start = System.nanoTime();
            template.sendAndReceive(new ProducerRecord<>(topic, value)).get();
            durations.add((System.nanoTime() - start) / 1e6);
        }
        durations.sort(null);
        IO.println(durations.get(durations.size() / 2));
    }
}
