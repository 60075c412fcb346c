import com.rabbitmq.stream.Address;
import com.rabbitmq.stream.ConsumerFlowStrategy;
import com.rabbitmq.stream.Environment;
import com.rabbitmq.stream.OffsetSpecification;
import com.rabbitmq.stream.Producer;
import com.rabbitmq.stream.codec.SimpleCodec;
import java.util.concurrent.atomic.LongAdder;

/**
 * Loads RabbitMQ streams through their own protocol, with one stream for each partition. Prints the records per second
 * of the fastest half second, and the number of records.
 *
 * <p>Arguments: produce PORT TOPIC PARTITIONS SECONDS SIZE, or consume PORT TOPIC PARTITIONS RECORDS.
 */
public final class RabbitStreams {
    /** Records are sent in sub-entries of this size, which the server stores and delivers as one. */
    private static final int SUB_ENTRY_BYTES = 16 * 1024;

    private static final int IN_FLIGHT_BYTES = 8 * 1024 * 1024;

    /** A consumer that has not finished after this many seconds has lost records. */
    private static final int CONSUME_SECONDS_MAX = 120;

    private static final LongAdder done = new LongAdder();

    public static void main(String[] arguments) throws InterruptedException {
        Address address = new Address("127.0.0.1", Integer.parseInt(arguments[1]));
        Environment environment = Environment.builder().host(address.host()).port(address.port())
                .addressResolver(advertised -> address).codec(new SimpleCodec()).build();
        boolean produces = arguments[0].equals("produce");
        for (int partition = 0; partition < Integer.parseInt(arguments[3]); partition++) {
            String stream = arguments[2] + "-" + partition;
            if (produces) {
                produce(environment, stream, new byte[Integer.parseInt(arguments[5])]);
            } else {
                environment.consumerBuilder().stream(stream).offset(OffsetSpecification.first())
                        .flow().strategy(ConsumerFlowStrategy.creditOnChunkArrival(10)).builder()
                        .messageHandler((context, message) -> done.increment()).build();
            }
        }
        long length = Long.parseLong(arguments[4]);
        long records = produces ? Long.MAX_VALUE : length;
        double best = 0;
        for (long steps = 2 * (produces ? length : CONSUME_SECONDS_MAX); steps > 0 && done.sum() < records; steps--) {
            long before = done.sum();
            long start = System.nanoTime();
            while (System.nanoTime() - start < 500_000_000 && done.sum() < records) {
                Thread.sleep(10);
            }
            best = Math.max(best, (done.sum() - before) * 1e9 / (System.nanoTime() - start));
        }
        System.out.println(Math.round(best) + " " + done.sum());
        Runtime.getRuntime().halt(produces || done.sum() >= records ? 0 : 1);
    }

    private static void produce(Environment environment, String stream, byte[] value) {
        environment.streamCreator().stream(stream).create();
        Producer producer = environment.producerBuilder().stream(stream)
                .subEntrySize(Math.max(1, SUB_ENTRY_BYTES / value.length)).batchSize(16)
                .maxUnconfirmedMessages(IN_FLIGHT_BYTES / value.length).build();
        new Thread(() -> {
            while (true) {
                producer.send(producer.messageBuilder().addData(value).build(), status -> {
                    if (status.isConfirmed()) {
                        done.increment();
                    }
                });
            }
        }).start();
    }
}
