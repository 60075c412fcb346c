import com.rabbitmq.client.Channel;
import com.rabbitmq.client.ConnectionFactory;
import com.rabbitmq.client.MessageProperties;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicLong;

/**
 * A quorum queue. AMQP has no confirmation of an ack, so an ack counts when it is sent. The queue frees a prefetch slot
 * only when it has committed the ack, so the count is ahead by the prefetch at most.
 */
final class RabbitPeer implements Peer {
    private final ConnectionFactory factory = new ConnectionFactory();
    private final String name;
    private final Channel producer;

    RabbitPeer(int port, String name) throws Exception {
        this.name = name;
        factory.setHost("127.0.0.1");
        factory.setPort(port);
        producer = factory.newConnection().createChannel();
        producer.queueDeclare(name, true, false, false, Map.of("x-queue-type", "quorum"));
        producer.confirmSelect();
    }

    @Override
    public void send(List<byte[]> values) throws Exception {
        for (byte[] value : values) {
            producer.basicPublish("", name, MessageProperties.MINIMAL_PERSISTENT_BASIC, value);
        }
    }

    @Override
    public void store(List<byte[]> values) throws Exception {
        send(values);
        producer.waitForConfirmsOrDie();
    }

    @Override
    public void work(Workers workers) throws Exception {
        try (var connection = factory.newConnection()) {
            Channel channel = connection.createChannel();
            channel.basicQos(PREFETCH);
            int recordsPerAck = workers.hasBacklog ? PREFETCH / 2 : 1;
            channel.basicConsume(name, false, (consumer, delivery) -> {
                workers.handle(delivery.getBody());
                long tag = delivery.getEnvelope().getDeliveryTag();
                if (tag % recordsPerAck == 0 && !workers.stopped.isDone()) {
                    channel.basicAck(tag, true);
                    workers.acked.addAndGet(recordsPerAck);
                }
            }, consumer -> {});
            workers.stopped.join();
        }
    }

    /** AMQP does not confirm acks. With a prefetch of 1, the next delivery shows that the last ack is committed. */
    @Override
    public void ackSingly(Latencies latencies, int records) throws Exception {
        var start = new AtomicLong();
        var done = new CompletableFuture<Void>();
        producer.basicQos(1);
        producer.basicConsume(name, false, (consumer, delivery) -> {
            long tag = delivery.getEnvelope().getDeliveryTag();
            if (tag > 1) {
                latencies.addSince(start.get());
            }
            if (tag > records) {
                done.complete(null);
            } else {
                start.set(System.nanoTime());
                producer.basicAck(tag, false);
            }
        }, consumer -> {});
        done.join();
    }

    @Override
    public void close() throws Exception {
        producer.queueDelete(name);
        producer.getConnection().close();
    }
}
