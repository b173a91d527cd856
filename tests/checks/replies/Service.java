package replies;

import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.messaging.handler.annotation.SendTo;

/** A Spring Boot service that knows nothing of Sluice. */
@SpringBootApplication
public class Service {
    @KafkaListener(id = "spring", topics = "spring")
    @SendTo
    public String accept(String order) {
        return "{\"accepted\":" + order + "}";
    }

    public static void main(String[] arguments) {
        SpringApplication.run(Service.class, arguments);
    }
}
