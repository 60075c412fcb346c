import java.nio.ByteBuffer;
import java.util.List;
import java.util.Scanner;
import java.util.UUID;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;

/**
 * Runs the loads of `end_to_end/replicated/everyday.rs`. Answers each input line with one line:
 *
 * <pre>
 * open Kafka ADDRESSES PARTITIONS   creates a topic, its producer and its consumer
 * open AMQP ADDRESSES QUEUES        creates a fanout exchange with queues, a publisher and consumers
 * run RATE SECONDS RECORDS_MAX      prints records, records/s, and p50 and p99 in milliseconds
 * close                             deletes the topic or the queues
 * </pre>
 *
 * A rate of 0 is as fast as possible. Rates and counts are those of the consumers: each copy of a fan-out is a record.
 */
final class EverydayDriver {
    private static final int VALUE_BYTES = 1000;
    private static final long SECOND = 1_000_000_000;
    private static final long MILLISECOND = 1_000_000;
    /** The limit for a request, apart from the duration of its load. */
    private static final int PATIENCE_SECONDS = 300;

    private EverydayRoute route;
    /** The consumers' threads add to these. Each run replaces them. */
    private volatile Latencies latencies;

    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> QueueDriver.failOn(error));
        var driver = new EverydayDriver();
        var sender = Executors.newSingleThreadExecutor();
        for (var input = new Scanner(System.in); input.hasNextLine(); ) {
            String[] words = input.nextLine().split(" ");
            int seconds = PATIENCE_SECONDS + (words[0].equals("run") ? Integer.parseInt(words[2]) : 0);
            System.out.println(sender.submit(() -> driver.answer(words)).get(seconds, TimeUnit.SECONDS));
        }
        System.exit(0);
    }

    private String answer(String[] words) throws Exception {
        switch (words[0]) {
            case "open" -> open(words[1], List.of(words[2].split(",")), Integer.parseInt(words[3]));
            case "run" -> {
                return run(Integer.parseInt(words[1]), Integer.parseInt(words[2]), Integer.parseInt(words[3]));
            }
            case "close" -> route.close();
            default -> throw new IllegalArgumentException("unknown request " + words[0]);
        }
        return "done";
    }

    /** Creates the route, and waits until a record has arrived from each partition or queue. */
    private void open(String client, List<String> addresses, int width) throws Exception {
        String name = "e" + UUID.randomUUID().toString().substring(0, 8);
        latencies = new Latencies();
        route = switch (client) {
            case "Kafka" -> new KeyedTopic(addresses, name, width, this::receive);
            case "AMQP" -> new FanOut(addresses, name, width, this::receive);
            default -> throw new IllegalArgumentException("unknown client " + client);
        };
        route.sendToEach(value(System.nanoTime()));
        awaitRecords(width);
    }

    /** Sends, and waits until all records have arrived. A latency counts from the time at which the record was due. */
    private String run(int rate, int seconds, int recordsMax) throws Exception {
        latencies = new Latencies();
        long start = System.nanoTime();
        int records = 0;
        for (; records < recordsMax; records += route.copies()) {
            long due = rate == 0 ? System.nanoTime() : start + records * SECOND / rate;
            if (Math.max(due - start, System.nanoTime() - start) >= seconds * SECOND) {
                break;
            }
            while (System.nanoTime() < due) {
                LockSupport.parkNanos(due - System.nanoTime());
            }
            route.send(value(due));
        }
        awaitRecords(records);
        double perSecond = (double) records * SECOND / (System.nanoTime() - start);
        return records + " " + perSecond + " " + latencies.summary();
    }

    private static byte[] value(long due) {
        return ByteBuffer.allocate(VALUE_BYTES).putLong(due).array();
    }

    private void receive(byte[] value) {
        latencies.addSince(ByteBuffer.wrap(value).getLong());
    }

    private void awaitRecords(int records) {
        while (latencies.count() < records) {
            LockSupport.parkNanos(MILLISECOND);
        }
    }
}
