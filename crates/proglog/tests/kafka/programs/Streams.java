import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import java.util.stream.Stream;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.Serde;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.Repartitioned;
import org.apache.kafka.streams.state.Stores;

/** Counts records by key with Kafka Streams, and reads the counts from the changelog. See failover.py. */
public final class Streams {
    static final Serde<Integer> KEY = Serdes.Integer();
    static final Serde<Long> NUMBER = Serdes.Long();
    /** The key of each partition of the input. Its hash moves it to the next partition, so that all are in use. */
    static final List<Integer> KEYS = Stream.of(1, 2, 0).map(Streams::keyThatHashesTo).toList();

    public static void main(String[] args) {
        Report.watchForTheEnd();
        produce(args[0]);
        count(args[0]);
        readChangelog(args[0]);
    }

    static int keyThatHashesTo(int partition) {
        int key = 0;
        while (Utils.toPositive(Utils.murmur2(KEY.serializer().serialize("", key))) % 3 != partition) {
            key++;
        }
        return key;
    }

    static void report(String activity, int key, long number) {
        Report.line(activity, KEYS.indexOf(key), number);
    }

    static void produce(String brokers) {
        Map<String, Object> settings = Map.of("bootstrap.servers", brokers);
        var producer = new KafkaProducer<>(settings, KEY.serializer(), NUMBER.serializer());
        var last = new AtomicLong();
        Executors.newSingleThreadScheduledExecutor().scheduleWithFixedDelay(() -> {
            long number = last.incrementAndGet();
            for (int key : KEYS) {
                producer.send(new ProducerRecord<>("streams", KEYS.indexOf(key), key, number), (stored, error) -> {
                    if (error != null) {
                        Report.fail(error);
                    }
                    report("acked", key, number);
                });
            }
        }, 0, Report.PACE_MS, TimeUnit.MILLISECONDS);
    }

    static void count(String brokers) {
        var builder = new StreamsBuilder();
        builder.stream("streams", Consumed.with(KEY, NUMBER))
            .repartition(Repartitioned.with(KEY, NUMBER))
            .peek((key, number) -> report("consumed", key, number))
            .groupByKey()
            // Without the cache, every count reaches the changelog.
            .count(Materialized.<Integer, Long>as(Stores.inMemoryKeyValueStore("counts")).withCachingDisabled());
        var settings = Map.of(
            "bootstrap.servers", brokers, "application.id", "streams", "state.dir", "state", "commit.interval.ms", "1000");
        new KafkaStreams(builder.build(), new StreamsConfig(settings)).start();
    }

    static void readChangelog(String brokers) {
        Map<String, Object> settings = Map.of(
            "bootstrap.servers", brokers, "auto.offset.reset", "earliest", "allow.auto.create.topics", "false");
        var consumer = new KafkaConsumer<>(settings, KEY.deserializer(), NUMBER.deserializer());
        consumer.assign(Stream.of(0, 1, 2).map(each -> new TopicPartition("streams-counts-changelog", each)).toList());
        while (true) {
            consumer.poll(Duration.ofSeconds(1)).forEach(count -> report("counted", count.key(), count.value()));
        }
    }
}
