import java.time.Duration;
import java.util.HashMap;
import java.util.List;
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
            // Each partition pauses by itself. If the consumer slept for the youngest, the others would fall ever further behind.
            var resumeAtMs = new HashMap<TopicPartition, Long>();
            for (long left = Long.parseLong(args[3]); left > 0;) {
                long nowMs = System.currentTimeMillis();
                consumer.resume(consumer.paused().stream().filter(partition -> resumeAtMs.get(partition) <= nowMs).toList());
                var records = consumer.poll(Duration.ofMillis(100));
                for (var partition : records.partitions()) {
                    var read = records.records(partition);
                    long dueMs = read.get(read.size() - 1).timestamp() + ageMs;
                    if (dueMs > System.currentTimeMillis()) {
                        resumeAtMs.put(partition, dueMs);
                        consumer.pause(List.of(partition));
                    }
                }
                left -= records.count();
            }
        }
    }
}
