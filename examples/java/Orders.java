import static java.nio.charset.StandardCharsets.UTF_8;

import module java.base;
import module java.net.http;

import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.errors.WakeupException;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** An example application with Apache Kafka's client. docs/applications.md explains it. */
public final class Orders {
    static final String BROKERS = System.getenv().getOrDefault("BROKERS", "127.0.0.1:8400");
    static final String CA_FILE = System.getenv("CA_FILE");
    static final String USER = System.getenv("SASL_USER");
    static final String PASSWORD = System.getenv("SASL_PASSWORD");
    static final String PAYMENT = """
        {"title": "Payment", "type": "object", "properties": {"cents": {"type": "integer"}}}""";

    static void main(String[] args) throws Exception {
        System.setProperty("org.slf4j.simpleLogger.defaultLogLevel", "warn");
        switch (args.length == 1 ? args[0] : "") {
            case "produce" -> produce();
            case "consume" -> consume();
            case "transact" -> transact();
            case "schema" -> schema();
            default -> {
                System.err.println("usage: Orders.java produce|consume|transact|schema");
                System.exit(1);
            }
        }
    }

    static Properties connection() {
        var settings = new Properties();
        settings.put("bootstrap.servers", BROKERS);
        if (CA_FILE != null) {
            settings.put("security.protocol", "SASL_SSL");
            settings.put("ssl.truststore.type", "PEM");
            settings.put("ssl.truststore.location", CA_FILE);
            settings.put("sasl.mechanism", "SCRAM-SHA-256");
            settings.put("sasl.jaas.config", "org.apache.kafka.common.security.scram.ScramLoginModule required"
                + " username=" + quote(USER) + " password=" + quote(PASSWORD) + ";");
        }
        return settings;
    }

    static void produce() throws Exception {
        try (var producer = new KafkaProducer<>(connection(), new StringSerializer(), new StringSerializer())) {
            producer.send(new ProducerRecord<>("orders", "ada", "2 books")).get();
        }
    }

    static void consume() {
        var closed = new CompletableFuture<Void>();
        var settings = connection();
        settings.put("group.id", "billing");
        settings.put("auto.offset.reset", "earliest");
        settings.put("enable.auto.commit", "false");
        settings.put("isolation.level", "read_committed");
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            Runtime.getRuntime().addShutdownHook(new Thread(() -> {
                consumer.wakeup();
                closed.join();
            }));
            consumer.subscribe(List.of("orders"));
            while (true) {
                var records = consumer.poll(Duration.ofSeconds(1));
                records.forEach(record -> System.out.println(record.value()));
                if (!records.isEmpty()) consumer.commitSync();
            }
        } catch (WakeupException _) {
            // Ctrl-C: the consumer has been closed, and has left its group.
        } finally {
            closed.complete(null);
        }
    }

    static void transact() throws Exception {
        var settings = connection();
        settings.put("transactional.id", "checkout-1");
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            producer.initTransactions();
            producer.beginTransaction();
            try {
                producer.send(new ProducerRecord<>("orders", "grace", "1 lamp")).get();
                producer.send(new ProducerRecord<>("invoices", "grace", "40 EUR")).get();
            } catch (ExecutionException error) {
                producer.abortTransaction();
                throw error;
            }
            producer.commitTransaction();
        }
    }

    /** A value is a zero byte, the schema id and the JSON. */
    static void schema() throws Exception {
        int id = register("payments-value", PAYMENT);
        byte[] json = "{\"cents\": 4000}".getBytes(UTF_8);
        byte[] value = ByteBuffer.allocate(5 + json.length).put((byte) 0).putInt(id).put(json).array();
        try (var producer = new KafkaProducer<>(connection(), new StringSerializer(), new ByteArraySerializer())) {
            producer.send(new ProducerRecord<>("payments", value)).get();
        }
    }

    /** Returns the id of a JSON schema, which is the same if it was registered before. */
    static int register(String subject, String schema) throws Exception {
        var registry = (CA_FILE == null ? "http://" : "https://") + BROKERS.split(",")[0] + "/v1/registry";
        var client = HttpClient.newBuilder();
        var request = HttpRequest.newBuilder(URI.create(registry + "/subjects/" + subject + "/versions"))
            .timeout(Duration.ofSeconds(30))
            .header("Content-Type", "application/json")
            .POST(HttpRequest.BodyPublishers.ofString("{\"schemaType\": \"JSON\", \"schema\": " + quote(schema) + "}"));
        if (CA_FILE != null) {
            client.sslContext(trustCa());
            var login = Base64.getEncoder().encodeToString((USER + ":" + PASSWORD).getBytes(UTF_8));
            request.header("Authorization", "Basic " + login);
        }
        var response = client.build().send(request.build(), HttpResponse.BodyHandlers.ofString());
        var id = Pattern.compile("\"id\":\\s*(\\d+)").matcher(response.body());
        if (response.statusCode() != 200 || !id.find()) {
            throw new IOException("the registry answered " + response.statusCode() + ": " + response.body());
        }
        return Integer.parseInt(id.group(1));
    }

    static SSLContext trustCa() throws Exception {
        var store = KeyStore.getInstance(KeyStore.getDefaultType());
        store.load(null, null);
        try (var file = new FileInputStream(CA_FILE)) {
            for (var certificate : CertificateFactory.getInstance("X.509").generateCertificates(file)) {
                store.setCertificateEntry("ca-" + store.size(), certificate);
            }
        }
        var trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        trust.init(store);
        var context = SSLContext.getInstance("TLS");
        context.init(null, trust.getTrustManagers(), null);
        return context;
    }

    /** A string literal for JSON or JAAS. */
    static String quote(String text) {
        return '"' + text.replace("\\", "\\\\").replace("\"", "\\\"").replace("\n", "\\n") + '"';
    }
}
