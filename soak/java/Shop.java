import java.time.Duration;
import java.util.*;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.serialization.*;

/** The application that ../applications.py describes, with Java's client. Arguments: SERVERS GROUP PREFIX. */
class Shop {
    static final int PARTITIONS = 3;
    static final AtomicInteger names = new AtomicInteger();
    static String servers, group, prefix;

    interface Job {
        void run(String name) throws Exception;
    }

    public static void main(String[] args) throws Exception {
        servers = args[0];
        group = args[1];
        prefix = args[2];
        repeat("steady", Shop::steady);
        repeat("billing", Shop::billing);
        var slots = new Semaphore(5);
        while (true) {
            slots.acquire();
            new Thread(() -> {
                attempt("brief", Shop::brief);
                slots.release();
            }).start();
            Thread.sleep(5000);
        }
    }

    static void repeat(String role, Job job) {
        new Thread(() -> {
            while (true) attempt(role, job);
        }).start();
    }

    static void attempt(String role, Job job) {
        try {
            Thread.sleep(500);
            job.run(prefix + "-" + role + "-" + names.incrementAndGet());
        } catch (Exception error) {
            report(error);
        }
    }

    static void report(Exception error) {
        System.out.println(("error " + error + (error.getCause() == null ? "" : ": " + error.getCause())).replace('\n', ' '));
    }

    static Map<String, Object> settings(Map<String, Object> own) {
        var all = new HashMap<>(own);
        all.putAll(Map.of("bootstrap.servers", servers, "request.timeout.ms", 15_000, "security.protocol", "SSL"));
        all.putAll(Map.of("ssl.truststore.type", "PEM", "ssl.truststore.location", "certs/ca.pem"));
        return all;
    }

    static Producer<String, String> producer(Map<String, Object> own) {
        return new KafkaProducer<>(settings(own), new StringSerializer(), new StringSerializer());
    }

    static ProducerRecord<String, String> record(String topic, int partition, String key) {
        return new ProducerRecord<>(topic, partition, key, "{\"id\":\"" + key + "\"}");
    }

    static void send(Producer<String, String> producer, String topic, String name, int number) {
        String key = name + "." + number;
        producer.send(record(topic, number % PARTITIONS, key), (stored, error) -> {
            if (error != null) report(error);
            else System.out.println("acked " + key + " " + topic + " " + stored.partition() + " " + stored.offset());
        });
    }

    static void steady(String name) throws Exception {
        try (var producer = producer(Map.of())) {
            for (int number = 0; ; number++) {
                send(producer, "orders", name, number);
                Thread.sleep(300);
            }
        }
    }

    static void brief(String name) throws Exception {
        try (var producer = producer(Map.of("metadata.max.age.ms", 8000))) {
            producer.partitionsFor("orders");
            for (int number = 0; number < 36; number++) {
                send(producer, number < PARTITIONS ? "ledger" : "orders", name, number);
                Thread.sleep(number == PARTITIONS - 1 ? 6000 : 300);
            }
        }
    }

    static void billing(String name) throws Exception {
        var reading = settings(Map.of("group.id", group, "isolation.level", "read_committed", "enable.auto.commit", false,
                "auto.offset.reset", "earliest", "session.timeout.ms", 10_000));
        var producer = producer(Map.of("transactional.id", group, "transaction.timeout.ms", 30_000));
        try (var consumer = new KafkaConsumer<>(reading, new StringDeserializer(), new StringDeserializer())) {
            producer.initTransactions();
            consumer.subscribe(List.of("orders"));
            for (int number = 1; ; number++) {
                Thread.sleep(500);
                var orders = consumer.poll(Duration.ofSeconds(1));
                if (orders.isEmpty()) continue;
                String transaction = name + "." + number;
                System.out.println("begin " + transaction + " " + (orders.count() + 1));
                producer.beginTransaction();
                producer.send(record("ledger", number % PARTITIONS, transaction + "/"));
                for (var order : orders) {
                    System.out.println("read " + order.key() + " orders " + order.partition() + " " + order.offset());
                    producer.send(record("invoices", order.partition(), transaction + "/" + order.key()));
                }
                producer.sendOffsetsToTransaction(orders.nextOffsets(), consumer.groupMetadata());
                if (number % 5 == 0) {
                    producer.flush();
                    producer.abortTransaction();
                    System.out.println("aborted " + transaction);
                    for (var partition : orders.partitions()) consumer.seek(partition, orders.records(partition).get(0).offset());
                } else {
                    producer.commitTransaction();
                    System.out.println("committed " + transaction);
                }
            }
        } finally {
            producer.close(Duration.ZERO);
        }
    }
}
