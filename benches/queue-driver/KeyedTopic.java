import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.function.Consumer;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** A topic with Kafka's default producer, and a consumer of all partitions. Each record has a new key. */
final class KeyedTopic implements EverydayRoute {
    private static final Duration POLL_TIMEOUT = Duration.ofMillis(100);
    private static final short REPLICAS = 3;

    private final String name;
    private final int partitions;
    private final Admin admin;
    private final KafkaProducer<String, byte[]> producer;
    private final Thread reader;
    /** Tells the reader to stop. */
    private volatile boolean isClosed;
    private long nextKey;

    KeyedTopic(List<String> addresses, String name, int partitions, Consumer<byte[]> receiver) throws Exception {
        this.name = name;
        this.partitions = partitions;
        Map<String, Object> settings = Map.of("bootstrap.servers", addresses);
        admin = Admin.create(settings);
        var topic = new NewTopic(name, partitions, REPLICAS);
        ReplicatedTopic.onceFormed(() -> admin.createTopics(List.of(topic)).all().get());
        producer = new KafkaProducer<>(settings, new StringSerializer(), new ByteArraySerializer());
        reader = new Thread(() -> read(addresses, receiver));
        reader.start();
    }

    @Override
    public void send(byte[] value) {
        send(new ProducerRecord<>(name, "key-" + nextKey++, value));
    }

    @Override
    public void sendToEach(byte[] value) {
        for (int partition = 0; partition < partitions; partition++) {
            send(new ProducerRecord<>(name, partition, "", value));
        }
    }

    @Override
    public int copies() {
        return 1;
    }

    @Override
    public void close() throws Exception {
        isClosed = true;
        reader.join();
        producer.close();
        admin.deleteTopics(List.of(name)).all().get();
        admin.close();
    }

    private void send(ProducerRecord<String, byte[]> record) {
        producer.send(record, (metadata, error) -> QueueDriver.failOn(error));
    }

    private void read(List<String> addresses, Consumer<byte[]> receiver) {
        Map<String, Object> settings = Map.of("bootstrap.servers", addresses, "auto.offset.reset", "earliest");
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new ByteArrayDeserializer())) {
            consumer.assign(IntStream.range(0, partitions).mapToObj(it -> new TopicPartition(name, it)).toList());
            while (!isClosed) {
                consumer.poll(POLL_TIMEOUT).forEach(record -> receiver.accept(record.value()));
            }
        }
    }
}
