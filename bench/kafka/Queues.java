import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** The load of queues.py. Its arguments are the brokers, the workers, the records of the backlog, the steady rate, and the seconds. */
public final class Queues {
    static final long SECOND = 1_000_000_000;
    static final long WARM_UP = 3 * SECOND;

    /** What workers do with records whose acceptance was confirmed. */
    interface Sink {
        void accepted(ConsumerRecords<byte[], byte[]> records, long now);
    }

    static String brokers;
    static int workers;
    static volatile boolean isOver;

    public static void main(String[] args) throws Exception {
        brokers = args[0];
        workers = Integer.parseInt(args[1]);
        long time = Long.parseLong(args[4]) * SECOND;
        double rate = drain(Long.parseLong(args[2]), time);
        System.out.println(rate + " " + follow(Integer.parseInt(args[3]), time));
    }

    /** Accepted records a second, until the backlog or the time ends. The first tenth does not count: workers join meanwhile. */
    static double drain(long backlog, long time) throws Exception {
        var count = new AtomicLong();
        return work("backlog", "earliest", (records, now) -> count.addAndGet(records.count()), () -> {
            while (count.get() < backlog / 10) {
                Thread.sleep(1);
            }
            long before = count.get();
            long begun = System.nanoTime();
            while (count.get() < backlog && System.nanoTime() - begun < time) {
                Thread.sleep(1);
            }
            return (count.get() - before) * (double) SECOND / (System.nanoTime() - begun);
        });
    }

    /** The p50 and the p99 from a record's send to its confirmed acceptance, in milliseconds. */
    static String follow(int rate, long time) throws Exception {
        var times = Collections.synchronizedList(new ArrayList<Long>());
        var from = new AtomicLong(Long.MAX_VALUE);
        var seen = new AtomicLong();
        Sink sink = (records, now) -> records.forEach(record -> {
            long sent = ByteBuffer.wrap(record.value()).getLong();
            seen.incrementAndGet();
            if (sent >= from.get()) {
                times.add(now - sent);
            }
        });
        work("steady", "latest", sink, () -> {
            Map<String, Object> settings = Map.of("bootstrap.servers", brokers, "linger.ms", 0);
            long measured = 0;
            try (var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer())) {
                for (long due = System.nanoTime(); due - time < from.get(); due += SECOND / rate) {
                    LockSupport.parkNanos(due - System.nanoTime());
                    if (seen.get() > 0) {
                        from.compareAndSet(Long.MAX_VALUE, due + WARM_UP);
                    }
                    measured += due >= from.get() ? 1 : 0;
                    producer.send(new ProducerRecord<>("steady", ByteBuffer.allocate(256).putLong(due).array()));
                }
            }
            while (times.size() < measured) {
                Thread.sleep(10);
            }
            return null;
        });
        Collections.sort(times);
        return times.get(times.size() / 2) / 1e6 + " " + times.get(times.size() * 99 / 100) / 1e6;
    }

    /** Runs the workers of a new group for as long as the measurement takes. */
    static <T> T work(String topic, String reset, Sink sink, Callable<T> measurement) throws Exception {
        String group = topic + System.nanoTime();
        try (var admin = Admin.create(Map.of("bootstrap.servers", brokers))) {
            var setting = new AlterConfigOp(new ConfigEntry("share.auto.offset.reset", reset), AlterConfigOp.OpType.SET);
            admin.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.GROUP, group), List.of(setting))).all().get();
        }
        isOver = false;
        Callable<Void> worker = () -> {
            Map<String, Object> settings = Map.of("bootstrap.servers", brokers, "group.id", group);
            try (var consumer = new KafkaShareConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
                consumer.subscribe(List.of(topic));
                while (!isOver) {
                    var records = consumer.poll(Duration.ofMillis(500));
                    if (!records.isEmpty() && consumer.commitSync().values().stream().allMatch(Optional::isEmpty)) {
                        sink.accepted(records, System.nanoTime());
                    }
                }
            }
            return null;
        };
        var threads = Executors.newCachedThreadPool();
        var running = Collections.nCopies(workers, worker).stream().map(threads::submit).toList();
        T result = measurement.call();
        isOver = true;
        threads.shutdown();
        for (var one : running) {
            one.get();
        }
        return result;
    }
}
