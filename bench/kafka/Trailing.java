import java.time.Duration;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/**
 * A consumer of sustained.py, which takes each record only at a certain age. Its arguments are the broker, the topic, that age in
 * seconds, and the number of records. It fails if retention overtakes it.
 */
public final class Trailing {
    public static void main(String[] args) throws InterruptedException {
        long ageMs = Long.parseLong(args[2]) * 1000;
        var settings = Map.<String, Object>of("bootstrap.servers", args[0], "auto.offset.reset", "none");
        try (var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            var partitions = consumer.partitionsFor(args[1]).stream().map(it -> new TopicPartition(args[1], it.partition())).toList();
            consumer.assign(partitions);
            partitions.forEach(partition -> consumer.seek(partition, 0));
            for (long left = Long.parseLong(args[3]); left > 0;) {
                var records = consumer.poll(Duration.ofSeconds(1));
                if (!records.isEmpty()) {
                    Thread.sleep(Math.max(0, records.iterator().next().timestamp() + ageMs - System.currentTimeMillis()));
                }
                left -= records.count();
            }
        }
    }
}
