import java.util.Map;
import java.util.Random;
import java.util.concurrent.Semaphore;
import java.util.concurrent.locks.LockSupport;

/**
 * Measures the acks of one node by the method of `tidelog bench`: `AckDriver CLIENT PORT PARTITIONS SIZE SECONDS`.
 *
 * <p>Records leave at a fixed rate, without waiting for earlier acks, and a latency counts from the time at which its
 * record was due. So a pause of the server delays as many samples in every system. Prints p50 and p99 in milliseconds.
 */
record AckDriver(ReplicatedTopic topic, int partitions, byte[] value) {
    private static final long SECOND = 1_000_000_000;
    private static final int RATE = 2000;
    /** The JVM has compiled the client after about this many records. */
    private static final int WARM_UP_RECORDS = 30_000;
    private static final int WARM_UP_IN_FLIGHT = 100;

    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> QueueDriver.failOn(error));
        var shape = new ReplicatedTopic.Shape(Integer.parseInt(arguments[1]), 1, Integer.parseInt(arguments[2]));
        var value = new byte[Integer.parseInt(arguments[3])];
        new Random(1).nextBytes(value);
        try (var topic = ReplicatedTopic.create(arguments[0], shape, Map.of(), 0)) {
            var driver = new AckDriver(topic, shape.partitions(), value);
            driver.send(WARM_UP_RECORDS, 0, WARM_UP_IN_FLIGHT);
            driver.send(RATE, SECOND / RATE, topic.inFlightMax());
            int records = RATE * Integer.parseInt(arguments[4]);
            System.out.println(driver.send(records, SECOND / RATE, topic.inFlightMax()).summary());
        }
        System.exit(0);
    }

    /** Sends a record every {@code intervalNanos}, and waits for all acks. */
    private Latencies send(int records, long intervalNanos, int inFlightMax) throws Exception {
        var window = new Semaphore(inFlightMax);
        var latencies = new Latencies();
        long start = System.nanoTime();
        for (int sent = 0; sent < records; sent++) {
            long due = start + sent * intervalNanos;
            while (System.nanoTime() < due) {
                LockSupport.parkNanos(due - System.nanoTime());
            }
            window.acquire();
            topic.send(sent % partitions, value, () -> {
                latencies.addSince(due);
                window.release();
            });
        }
        window.acquire(inFlightMax);
        return latencies;
    }
}
