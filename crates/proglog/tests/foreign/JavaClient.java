import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.*;

/** The client that most programs use: Apache Kafka's own. */
public class JavaClient {
    static void check(boolean condition, String what) {
        if (!condition) throw new AssertionError(what);
    }

    public static void main(String[] arguments) throws Exception {
        Map<String, Object> server = Map.of("bootstrap.servers", arguments[0]);
        try (Admin admin = Admin.create(server)) {
            NewTopic topic = new NewTopic("java", 3, (short) 1).configs(Map.of("cleanup.policy", "compact,delete"));
            admin.createTopics(List.of(topic)).all().get();
            check(admin.describeCluster().nodes().get().size() == 1, "one node");
        }

        for (String compression : List.of("none", "gzip", "snappy", "lz4", "zstd")) {
            Map<String, Object> settings = new HashMap<>(server);
            settings.put("compression.type", compression);
            settings.put("linger.ms", 5);
            try (Producer<String, String> producer =
                    new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
                for (int n = 0; n < 1000; n++) producer.send(new ProducerRecord<>("java", "key " + n, compression + n));
                producer.flush();
            }
        }

        Map<String, Object> settings = new HashMap<>(server);
        settings.put("group.id", "java");
        settings.put("auto.offset.reset", "earliest");
        settings.put("group.instance.id", "one");
        Set<String> seen = new HashSet<>();
        for (int life = 0; life < 2; life++) {
            try (KafkaConsumer<String, String> consumer =
                    new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
                consumer.subscribe(List.of("java"));
                long deadline = System.currentTimeMillis() + 30_000;
                while (seen.size() < 5000 && System.currentTimeMillis() < deadline) {
                    for (ConsumerRecord<String, String> record : consumer.poll(Duration.ofMillis(200))) {
                        check(seen.add(record.value()), record.value() + " came twice");
                    }
                }
                check(seen.size() == 5000, "only " + seen.size() + " records");
                consumer.commitSync();
                while (consumer.assignment().size() < 3) consumer.poll(Duration.ofMillis(50));
                for (TopicPartition partition : consumer.assignment()) {
                    long end = consumer.endOffsets(List.of(partition)).get(partition);
                    check(consumer.position(partition) == end, partition + " is read to its end");
                }
            }
        }

        try (Admin admin = Admin.create(server)) {
            var offsets = admin.listConsumerGroupOffsets("java").partitionsToOffsetAndMetadata().get();
            check(offsets.values().stream().mapToLong(OffsetAndMetadata::offset).sum() == 5000, "committed " + offsets);
            ConfigResource resource = new ConfigResource(ConfigResource.Type.TOPIC, "java");
            var change = new AlterConfigOp(new ConfigEntry("retention.bytes", "5000000"), AlterConfigOp.OpType.SET);
            admin.incrementalAlterConfigs(Map.of(resource, List.of(change))).all().get();
            Config config = admin.describeConfigs(List.of(resource)).all().get().get(resource);
            check(config.get("retention.bytes").value().equals("5000000"), "the setting is there");
            TopicPartition partition = new TopicPartition("java", 0);
            var deleted = admin.deleteRecords(Map.of(partition, RecordsToDelete.beforeOffset(10))).all().get();
            check(deleted == null, "records are deleted");
            var first = admin.listOffsets(Map.of(partition, OffsetSpec.earliest())).all().get().get(partition);
            check(first.offset() == 10, "the partition begins at " + first.offset());
            admin.deleteTopics(List.of("java")).all().get();
            check(!admin.listTopics().names().get().contains("java"), "the topic is gone");
        }
        System.out.println("done");
    }
}
