import com.rabbitmq.client.Channel;
import com.rabbitmq.client.ConnectionFactory;
import com.rabbitmq.client.MessageProperties;
import io.nats.client.Connection;
import io.nats.client.JetStream;
import io.nats.client.Nats;
import io.nats.client.api.StreamConfiguration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentSkipListMap;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** Partitions with a replica on each node of a cluster. Closing deletes them. */
interface ReplicatedTopic extends AutoCloseable {
    /** The nodes listen at consecutive ports, from {@code port} on. */
    record Shape(int port, int nodes, int partitions) {}

    /** Creates a topic with a new name. Only Kafka's client uses the configs and the linger. */
    static ReplicatedTopic create(String client, Shape shape, Map<String, String> configs, int lingerMs)
            throws Exception {
        String name = "t" + UUID.randomUUID().toString().substring(0, 8);
        return switch (client) {
            case "Kafka" -> new Kafka(shape, name, configs, lingerMs);
            case "NATS" -> new Streams(shape, name);
            case "RabbitMQ" -> new QuorumQueues(shape, name);
            case "Redis" -> new RedisStreams(shape, name);
            default -> throw new IllegalArgumentException("unknown client " + client);
        };
    }

    /** Sends a record to the leader of a partition. A failure ends the program. */
    void send(int partition, byte[] value, Runnable acked) throws Exception;

    /** Returns the limit of unacknowledged records. */
    int inFlightMax();

    /** Repeats a request that fails until a new cluster has formed. */
    static <T> T onceFormed(Callable<T> request) throws Exception {
        for (int attempt = 0; attempt < 30; attempt++) {
            try {
                return request.call();
            } catch (Exception error) {
                Thread.sleep(1000);
            }
        }
        return request.call();
    }

    /** A topic of Kafka, or of Tidelog through Kafka's protocol. */
    final class Kafka implements ReplicatedTopic {
        private final String name;
        private final Admin admin;
        private final KafkaProducer<byte[], byte[]> producer;

        Kafka(Shape shape, String name, Map<String, String> configs, int lingerMs) throws Exception {
            this.name = name;
            String address = "127.0.0.1:" + shape.port();
            admin = Admin.create(Map.of("bootstrap.servers", address));
            var topic = new NewTopic(name, shape.partitions(), (short) shape.nodes()).configs(configs);
            onceFormed(() -> admin.createTopics(List.of(topic)).all().get());
            Map<String, Object> settings =
                Map.of("bootstrap.servers", address, "acks", "all", "linger.ms", lingerMs, "batch.size", 256 * 1024);
            producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
        }

        @Override
        public void send(int partition, byte[] value, Runnable acked) {
            producer.send(new ProducerRecord<>(name, partition, null, value), (metadata, error) -> {
                QueueDriver.failOn(error);
                acked.run();
            });
        }

        /** Nearly fills the producer's default buffer. */
        @Override
        public int inFlightMax() {
            return 30_000;
        }

        @Override
        public void close() throws Exception {
            producer.close();
            admin.deleteTopics(List.of(name)).all().get();
            admin.close();
        }
    }

    /** A JetStream stream for each partition. The name of a server is its port. */
    final class Streams implements ReplicatedTopic {
        private final String name;
        private final List<Connection> nodes = new ArrayList<>();
        private final List<JetStream> leaders = new ArrayList<>();

        Streams(Shape shape, String name) throws Exception {
            this.name = name;
            for (int node = 0; node < shape.nodes(); node++) {
                nodes.add(Nats.connect("nats://127.0.0.1:" + (shape.port() + node)));
            }
            for (int partition = 0; partition < shape.partitions(); partition++) {
                var stream = StreamConfiguration.builder().name(name + partition).replicas(shape.nodes()).build();
                var created = onceFormed(() -> nodes.get(0).jetStreamManagement().addStream(stream));
                int port = shape.nodes() == 1 ? shape.port() : Integer.parseInt(created.getClusterInfo().getLeader());
                leaders.add(nodes.get(port - shape.port()).jetStream());
            }
        }

        @Override
        public void send(int partition, byte[] value, Runnable acked) {
            leaders.get(partition).publishAsync(name + partition, value).whenComplete((ack, error) -> {
                QueueDriver.failOn(error);
                acked.run();
            });
        }

        /** Stays below the capacity of a connection's outgoing queue. */
        @Override
        public int inFlightMax() {
            return 4000;
        }

        @Override
        public void close() throws Exception {
            for (int partition = 0; partition < leaders.size(); partition++) {
                nodes.get(0).jetStreamManagement().deleteStream(name + partition);
            }
            for (Connection node : nodes) {
                node.close();
            }
        }
    }

    /** A quorum queue of RabbitMQ for each partition. The node at which a queue is declared leads it. */
    final class QuorumQueues implements ReplicatedTopic {
        private record Queue(String name, Channel channel, Map<Long, Runnable> unconfirmed) {}

        private final List<Queue> queues = new ArrayList<>();

        QuorumQueues(Shape shape, String name) throws Exception {
            for (int partition = 0; partition < shape.partitions(); partition++) {
                var factory = new ConnectionFactory();
                factory.setHost("127.0.0.1");
                factory.setPort(shape.port() + partition % shape.nodes());
                Channel channel = factory.newConnection().createChannel();
                channel.queueDeclare(name + partition, true, false, false, Map.of("x-queue-type", "quorum"));
                // This fails on a node that has not joined the cluster.
                channel.queueDeclarePassive(name + 0);
                channel.confirmSelect();
                var unconfirmed = new ConcurrentSkipListMap<Long, Runnable>();
                channel.addConfirmListener((tag, isMultiple) -> {
                    var confirmed = unconfirmed.subMap(isMultiple ? 0 : tag, tag + 1);
                    confirmed.values().forEach(Runnable::run);
                    confirmed.clear();
                }, (tag, isMultiple) -> QueueDriver.failOn(new IllegalStateException("a record was rejected")));
                queues.add(new Queue(name + partition, channel, unconfirmed));
            }
        }

        @Override
        public void send(int partition, byte[] value, Runnable acked) throws Exception {
            Queue queue = queues.get(partition);
            queue.unconfirmed.put(queue.channel.getNextPublishSeqNo(), acked);
            queue.channel.basicPublish("", queue.name, MessageProperties.MINIMAL_PERSISTENT_BASIC, value);
        }

        @Override
        public int inFlightMax() {
            return 4000;
        }

        @Override
        public void close() throws Exception {
            for (Queue queue : queues) {
                queue.channel.queueDelete(queue.name);
                queue.channel.getConnection().close();
            }
        }
    }
}
