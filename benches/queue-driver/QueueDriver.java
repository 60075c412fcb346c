import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Scanner;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BooleanSupplier;

/**
 * Runs the loads of `end_to_end/queues/loads.rs` against another system: `QueueDriver SYSTEM PORT`.
 *
 * <p>Each input line is a duration in seconds, and starts one measurement. Its results are printed as one line. One
 * process runs all measurements, so that the later ones benefit from JIT compilation.
 */
record QueueDriver(String system, int port, int seconds) {
    private static final int VALUE_BYTES = 100;
    private static final int BACKLOG_MAX = 1_000_000;
    private static final int RECORDS_PER_STORE = 2000;
    private static final int SINGLE_ACKS_PER_SECOND = 500;
    private static final int RATE = 2000;
    private static final int WARM_UP_RECORDS = 1000;
    private static final int TURN_SECONDS_MAX = 180;
    private static final long SECOND = 1_000_000_000;

    public static void main(String[] arguments) {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> failOn(error));
        for (var input = new Scanner(System.in); input.hasNextInt(); ) {
            var driver = new QueueDriver(arguments[0], Integer.parseInt(arguments[1]), input.nextInt());
            var turn = CompletableFuture.supplyAsync(driver::turn);
            System.out.println(turn.orTimeout(TURN_SECONDS_MAX, TimeUnit.SECONDS).join());
        }
        System.exit(0);
    }

    /** Ends the program unless the error is null. A failed call makes the measurement invalid. */
    static void failOn(Throwable error) {
        if (error != null) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    private String turn() {
        try {
            return backlog() + " " + singleAcks() + " " + fixedRate();
        } catch (Exception error) {
            throw new IllegalStateException(error);
        }
    }

    private Peer createQueue() throws Exception {
        String name = "q" + UUID.randomUUID().toString().substring(0, 8);
        return switch (system) {
            case "Kafka" -> new KafkaPeer(port, name);
            case "NATS" -> new NatsPeer(port, name);
            case "RabbitMQ" -> new RabbitPeer(port, name);
            case "Redis" -> new RedisPeer(port, name);
            default -> throw new IllegalArgumentException("unknown system " + system);
        };
    }

    /** Returns acks per second, and the CPU use of this process in percent of a core. */
    private String backlog() throws Exception {
        try (Peer peer = createQueue()) {
            int stored = 0;
            for (long start = System.nanoTime(); stored < BACKLOG_MAX && !isOver(start); stored += RECORDS_PER_STORE) {
                peer.store(Collections.nCopies(RECORDS_PER_STORE, value(0)));
            }
            // Stop measuring after 90 % of the backlog, because workers run out of records near the end.
            int counted = stored / 10 * 9;
            try (var workers = new Workers(peer, true)) {
                workers.joined.join();
                long before = workers.acked.get(), start = System.nanoTime(), cpu = cpuNanos();
                await(() -> workers.acked.get() >= counted || isOver(start));
                double nanos = System.nanoTime() - start;
                return (workers.acked.get() - before) * SECOND / nanos + " " + 100 * (cpuNanos() - cpu) / nanos;
            }
        }
    }

    /** Returns the latency of one ack. */
    private String singleAcks() throws Exception {
        try (Peer peer = createQueue()) {
            int records = seconds * SINGLE_ACKS_PER_SECOND;
            // Store one extra record: with RabbitMQ, only the next delivery shows that an ack is committed.
            peer.store(Collections.nCopies(records + 1, value(0)));
            var latencies = new Latencies();
            peer.ackSingly(latencies, records);
            return latencies.summary();
        }
    }

    /** Returns the latency from the time at which a record is due to be sent until its handler runs. */
    private String fixedRate() throws Exception {
        try (Peer peer = createQueue(); var workers = new Workers(peer, false)) {
            while (!workers.joined.isDone()) {
                peer.store(List.of(value(0)));
                LockSupport.parkNanos(SECOND / RATE);
            }
            int records = seconds * RATE;
            long due = System.nanoTime();
            for (int number = -WARM_UP_RECORDS; number < records; ) {
                LockSupport.parkNanos(due - System.nanoTime());
                var values = new ArrayList<byte[]>();
                for (; number < records && due <= System.nanoTime(); number++, due += SECOND / RATE) {
                    values.add(value(number < 0 ? 0 : due));
                }
                peer.send(values);
            }
            await(() -> workers.latencies.count() >= records);
            return workers.latencies.summary();
        }
    }

    private boolean isOver(long start) {
        return System.nanoTime() - start >= seconds * SECOND;
    }

    private static byte[] value(long due) {
        return ByteBuffer.allocate(VALUE_BYTES).putLong(due).array();
    }

    private static long cpuNanos() {
        return ProcessHandle.current().info().totalCpuDuration().orElseThrow().toNanos();
    }

    private static void await(BooleanSupplier condition) throws InterruptedException {
        while (!condition.getAsBoolean()) {
            Thread.sleep(5);
        }
    }
}
