package example;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.springframework.boot.ApplicationRunner;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.core.KafkaTemplate;

/** Appends a record to the topic "orders", and reads it as a member of the consumer group "billing". */
@SpringBootApplication
public class Application {
    private static final String GREETING = "hello from Spring";

    private final CompletableFuture<Void> received = new CompletableFuture<>();

    public static void main(String[] args) {
        SpringApplication.run(Application.class, args).close();
    }

    @Bean
    ApplicationRunner produce(KafkaTemplate<String, String> kafka) {
        return args -> {
            kafka.send("orders", GREETING).get();
            received.get(1, TimeUnit.MINUTES);
        };
    }

    @KafkaListener(topics = "orders")
    void consume(String value) {
        System.out.println("received: " + value);
        if (GREETING.equals(value)) {
            received.complete(null);
        }
    }
}
