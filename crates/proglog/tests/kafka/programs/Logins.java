import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule;
import org.apache.kafka.common.security.plain.PlainLoginModule;
import org.apache.kafka.common.security.scram.ScramLoginModule;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** A producer and a consumer for each way to authenticate. A refused login ends the program. See logins.py. */
public final class Logins {
    static final String PASSWORD = System.getenv("PASSWORD");
    static final String TOKEN_URL = System.getenv("TOKEN_URL");
    static final int PARTITIONS = 3;

    public static void main(String[] args) {
        Report.watchForTheEnd();
        System.setProperty("org.apache.kafka.sasl.oauthbearer.allowed.urls", TOKEN_URL);
        for (String login : System.getenv("LOGINS").split(" ")) {
            String name = "java-" + login;
            new Thread(() -> produce(name, settings(args[0], name, login))).start();
            new Thread(() -> consume(name, settings(args[0], name, login))).start();
        }
    }

    static Map<String, Object> settings(String brokers, String name, String login) {
        var settings = new HashMap<String, Object>(
            Map.of("bootstrap.servers", brokers, "ssl.truststore.type", "PEM", "ssl.truststore.location", "ca.pem"));
        if (login.equals("mtls")) {
            settings.put("security.protocol", "SSL");
            settings.putAll(Map.of("ssl.keystore.type", "PEM", "ssl.keystore.location", name + ".pem"));
            return settings;
        }
        settings.putAll(Map.of("security.protocol", "SASL_SSL", "sasl.mechanism", login.toUpperCase(Locale.ROOT)));
        if (login.equals("oauthbearer")) {
            settings.putAll(Map.of(
                "sasl.jaas.config", OAuthBearerLoginModule.class.getName() + " required;",
                "sasl.login.callback.handler.class", OAuthBearerLoginCallbackHandler.class,
                "sasl.oauthbearer.token.endpoint.url", TOKEN_URL,
                "sasl.oauthbearer.client.credentials.client.id", name,
                "sasl.oauthbearer.client.credentials.client.secret", PASSWORD,
                // The defaults are for tokens that last minutes.
                "sasl.login.refresh.window.factor", "0.5",
                "sasl.login.refresh.min.period.seconds", "0",
                "sasl.login.refresh.buffer.seconds", "0"));
        } else {
            String module = (login.equals("plain") ? PlainLoginModule.class : ScramLoginModule.class).getName();
            String jaas = "%s required username=\"%s\" password=\"%s\";";
            settings.put("sasl.jaas.config", jaas.formatted(module, name, PASSWORD));
        }
        return settings;
    }

    static void produce(String name, Map<String, Object> settings) {
        var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
        var renewals = producer.metrics().values().stream()
            .filter(metric -> metric.metricName().name().equals("successful-reauthentication-total"))
            .findAny()
            .orElseThrow();
        int reported = 0;
        try {
            for (int number = 1; ; number++) {
                var sent = producer.send(new ProducerRecord<>(name, number % PARTITIONS, null, "" + number)).get();
                Report.line(name + " acked", sent.partition(), sent.offset() + " " + number);
                for (; reported < (double) renewals.metricValue(); reported++) {
                    System.out.println(name + " reauth");
                }
                Thread.sleep(Report.PACE_MS);
            }
        } catch (ExecutionException | InterruptedException error) {
            Report.fail(error);
        }
    }

    static void consume(String name, Map<String, Object> settings) {
        settings.putAll(Map.of("group.id", name, "auto.offset.reset", "earliest"));
        var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(name));
        while (true) {
            for (var record : consumer.poll(Duration.ofSeconds(1))) {
                Report.line(name + " consumed", record.partition(), record.offset() + " " + record.value());
            }
        }
    }
}
