import io.nats.client.Connection;
import io.nats.client.ConsumeOptions;
import io.nats.client.JetStream;
import io.nats.client.Message;
import io.nats.client.Nats;
import io.nats.client.api.AckPolicy;
import io.nats.client.api.ConsumerConfiguration;
import io.nats.client.api.RetentionPolicy;
import io.nats.client.api.StreamConfiguration;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;

/**
 * A JetStream work queue with a pull consumer. Workers request a confirmation of each ack, but do not wait for it.
 *
 * <p>The server writes the state of a consumer in the background. An ack is durable because a work queue also removes
 * the record from the stream.
 */
final class NatsPeer implements Peer {
    private static final byte[] ACK = "+ACK".getBytes();
    private static final Duration TIMEOUT = Duration.ofSeconds(30);

    private final String url;
    private final String name;
    private final Connection connection;
    private final JetStream producer;

    NatsPeer(int port, String name) throws Exception {
        this.name = name;
        url = "nats://127.0.0.1:" + port;
        connection = Nats.connect(url);
        producer = connection.jetStream();
        var stream = StreamConfiguration.builder().name(name).subjects(name).retentionPolicy(RetentionPolicy.WorkQueue);
        connection.jetStreamManagement().addStream(stream.build());
        var consumer = ConsumerConfiguration.builder().durable(name).ackPolicy(AckPolicy.Explicit);
        connection.jetStreamManagement().createConsumer(name, consumer.maxAckPending(2 * WORKERS * PREFETCH).build());
    }

    @Override
    public void send(List<byte[]> values) {
        values.forEach(value -> producer.publishAsync(name, value));
    }

    @Override
    public void store(List<byte[]> values) {
        values.stream().map(value -> producer.publishAsync(name, value)).toList().forEach(CompletableFuture::join);
    }

    @Override
    public void work(Workers workers) throws Exception {
        try (Connection own = Nats.connect(url)) {
            String inbox = own.createInbox();
            own.createDispatcher(confirmation -> workers.acked.incrementAndGet()).subscribe(inbox);
            var options = ConsumeOptions.builder().batchSize(PREFETCH).build();
            try (var messages = own.getConsumerContext(name, name).iterate(options)) {
                while (!workers.stopped.isDone()) {
                    Message message = messages.nextMessage(POLL_MS);
                    if (message != null) {
                        workers.handle(message.getData());
                        own.publish(message.getReplyTo(), inbox, ACK);
                    }
                }
            }
        }
    }

    @Override
    public void ackSingly(Latencies latencies, int records) throws Exception {
        var consumer = connection.getConsumerContext(name, name);
        while (latencies.count() < records) {
            Message message = consumer.next(TIMEOUT);
            long start = System.nanoTime();
            message.ackSync(TIMEOUT);
            latencies.addSince(start);
        }
    }

    @Override
    public void close() throws Exception {
        connection.jetStreamManagement().deleteStream(name);
        connection.close();
    }
}
