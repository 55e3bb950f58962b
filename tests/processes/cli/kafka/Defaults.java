// Apache's client with its defaults: Defaults.java GATEWAY publish VALUE..., GATEWAY earliest|latest COUNT, or GATEWAY create|delete.

import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

public class Defaults {
    public static void main(String[] arguments) throws Exception {
        Map<String, Object> settings = new HashMap<>(Map.of("bootstrap.servers", arguments[0]));
        if (arguments.length == 2) {
            try (var admin = Admin.create(settings)) {
                if (arguments[1].equals("create")) {
                    var topic = new NewTopic("new", 1, (short) 1).configs(Map.of("cleanup.policy", "compact"));
                    admin.createTopics(List.of(topic)).all().get();
                } else {
                    admin.deleteTopics(List.of("new")).all().get();
                }
            }
            return;
        }
        if (arguments[1].equals("publish")) {
            try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
                for (String value : List.of(arguments).subList(2, arguments.length)) {
                    producer.send(new ProducerRecord<>("new", value)).get();
                }
            }
            return;
        }
        settings.putAll(Map.of("group.id", "readers", "auto.offset.reset", arguments[1]));
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of("new"));
            for (int left = Integer.parseInt(arguments[2]); left > 0; ) {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    System.out.println(record.value());
                    left--;
                }
            }
        }
    }
}
