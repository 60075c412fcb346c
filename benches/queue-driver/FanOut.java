import com.rabbitmq.client.Address;
import com.rabbitmq.client.BuiltinExchangeType;
import com.rabbitmq.client.Channel;
import com.rabbitmq.client.Connection;
import com.rabbitmq.client.ConnectionFactory;
import com.rabbitmq.client.MessageProperties;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentSkipListSet;
import java.util.concurrent.Semaphore;
import java.util.function.Consumer;

/**
 * A fanout exchange with quorum queues. One publisher sends persistent messages with confirms. Each queue has a
 * consumer that acknowledges every message. The queues are declared and consumed at the nodes in turn, because RabbitMQ
 * makes the declaring node the leader.
 */
final class FanOut implements EverydayRoute {
    /** The limit of messages that are unconfirmed, and of those that have not reached all consumers. */
    private static final int IN_FLIGHT_MAX = 100;
    private static final int PREFETCH = 100;

    private final String name;
    private final int queues;
    private final List<Connection> consumers = new ArrayList<>();
    private final Channel publisher;
    private final Semaphore window = new Semaphore(IN_FLIGHT_MAX);
    /** A permit for each copy. Without this limit, a fast publisher would build a backlog of minutes. */
    private final Semaphore copiesWindow;
    private final ConcurrentSkipListSet<Long> unconfirmed = new ConcurrentSkipListSet<>();

    FanOut(List<String> addresses, String name, int queues, Consumer<byte[]> receiver) throws Exception {
        this.name = name;
        this.queues = queues;
        copiesWindow = new Semaphore(IN_FLIGHT_MAX * queues);
        publisher = connect(addresses.get(0)).createChannel();
        publisher.exchangeDeclare(name, BuiltinExchangeType.FANOUT, true);
        publisher.confirmSelect();
        publisher.addConfirmListener(
            this::confirm, (tag, isMultiple) -> QueueDriver.failOn(new IllegalStateException("a message was nacked")));
        for (String address : addresses) {
            Connection connection = connect(address);
            // This fails on a node that has not joined the cluster, which would get no replicas.
            ReplicatedTopic.onceFormed(() -> connection.createChannel().exchangeDeclarePassive(name));
            consumers.add(connection);
        }
        for (int number = 0; number < queues; number++) {
            consume(consumers.get(number % consumers.size()).createChannel(), queue(number), receiver);
        }
    }

    @Override
    public void send(byte[] value) throws Exception {
        window.acquire();
        copiesWindow.acquire(queues);
        unconfirmed.add(publisher.getNextPublishSeqNo());
        publisher.basicPublish(name, "", MessageProperties.MINIMAL_PERSISTENT_BASIC, value);
    }

    @Override
    public void sendToEach(byte[] value) throws Exception {
        send(value);
    }

    @Override
    public int copies() {
        return queues;
    }

    @Override
    public void close() throws Exception {
        window.acquire(IN_FLIGHT_MAX);
        for (Connection connection : consumers) {
            connection.close();
        }
        for (int number = 0; number < queues; number++) {
            publisher.queueDelete(queue(number));
        }
        publisher.exchangeDelete(name);
        publisher.getConnection().close();
    }

    private static Connection connect(String address) throws Exception {
        var factory = new ConnectionFactory();
        factory.setAutomaticRecoveryEnabled(false);
        return ReplicatedTopic.onceFormed(() -> factory.newConnection(List.of(Address.parseAddress(address))));
    }

    private String queue(int number) {
        return name + "-" + number;
    }

    private void consume(Channel channel, String queue, Consumer<byte[]> receiver) throws Exception {
        channel.queueDeclare(queue, true, false, false, Map.of("x-queue-type", "quorum"));
        channel.queueBind(queue, name, "");
        channel.basicQos(PREFETCH);
        channel.basicConsume(queue, false, (consumer, delivery) -> {
            // The ack comes first, so that none is left to send when the last message has been counted.
            channel.basicAck(delivery.getEnvelope().getDeliveryTag(), false);
            receiver.accept(delivery.getBody());
            copiesWindow.release();
        }, consumer -> QueueDriver.failOn(new IllegalStateException("the consumer of " + queue + " was cancelled")));
    }

    private void confirm(long tag, boolean isMultiple) {
        for (Long confirmed : unconfirmed.subSet(isMultiple ? 0 : tag, tag + 1)) {
            unconfirmed.remove(confirmed);
            window.release();
        }
    }
}
