import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** A share group on a topic with one partition. A worker acknowledges all its records with its next fetch. */
final class KafkaPeer implements Peer {
    private static final Duration POLL = Duration.ofMillis(POLL_MS);

    /** Size of a batch of 100 records. Members acquire whole batches, which is cheaper than a strict record limit. */
    private static final int BATCH_BYTES = 11_050;

    private final String address;
    private final String name;
    private final Admin admin;
    private final KafkaProducer<byte[], byte[]> producer;
    /** The producer that builds the backlog. It lingers, so that its batches are full. */
    private final KafkaProducer<byte[], byte[]> backlogProducer;

    KafkaPeer(int port, String name) throws Exception {
        this.name = name;
        address = "127.0.0.1:" + port;
        admin = Admin.create(Map.of("bootstrap.servers", address));
        admin.createTopics(List.of(new NewTopic(name, 1, (short) 1))).all().get();
        var start = new AlterConfigOp(new ConfigEntry("share.auto.offset.reset", "earliest"), AlterConfigOp.OpType.SET);
        var group = new ConfigResource(ConfigResource.Type.GROUP, name);
        admin.incrementalAlterConfigs(Map.of(group, List.of(start))).all().get();
        producer = producer(0);
        backlogProducer = producer(1000);
    }

    @Override
    public void send(List<byte[]> values) {
        send(producer, values);
    }

    @Override
    public void store(List<byte[]> values) {
        send(backlogProducer, values);
        backlogProducer.flush();
    }

    @Override
    public void work(Workers workers) {
        try (var consumer = consumer("implicit")) {
            consumer.setAcknowledgementCommitCallback((partitions, error) -> {
                QueueDriver.failOn(workers.stopped.isDone() ? null : error);
                partitions.values().forEach(offsets -> workers.acked.addAndGet(offsets.size()));
            });
            while (!workers.stopped.isDone()) {
                consumer.poll(POLL).forEach(record -> workers.handle(record.value()));
            }
        }
    }

    @Override
    public void ackSingly(Latencies latencies, int records) {
        try (var consumer = consumer("explicit")) {
            while (latencies.count() < records) {
                for (var record : consumer.poll(POLL)) {
                    long start = System.nanoTime();
                    consumer.acknowledge(record);
                    consumer.commitSync().values().forEach(error -> error.ifPresent(QueueDriver::failOn));
                    latencies.addSince(start);
                }
            }
        }
    }

    @Override
    public void close() throws Exception {
        producer.close();
        backlogProducer.close();
        admin.deleteTopics(List.of(name)).all().get();
        admin.close();
    }

    private void send(KafkaProducer<byte[], byte[]> sender, List<byte[]> values) {
        for (byte[] value : values) {
            sender.send(new ProducerRecord<>(name, value), (metadata, error) -> QueueDriver.failOn(error));
        }
    }

    private KafkaProducer<byte[], byte[]> producer(int lingerMs) {
        Map<String, Object> configs =
            Map.of("bootstrap.servers", address, "linger.ms", lingerMs, "batch.size", BATCH_BYTES);
        return new KafkaProducer<>(configs, new ByteArraySerializer(), new ByteArraySerializer());
    }

    private KafkaShareConsumer<byte[], byte[]> consumer(String mode) {
        Map<String, Object> configs = Map.of(
            "bootstrap.servers", address,
            "group.id", name,
            "max.poll.records", PREFETCH,
            "fetch.max.wait.ms", POLL_MS,
            "share.acknowledgement.mode", mode);
        var consumer = new KafkaShareConsumer<>(configs, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        consumer.subscribe(List.of(name));
        return consumer;
    }
}
