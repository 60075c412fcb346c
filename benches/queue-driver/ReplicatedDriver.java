import java.util.Map;
import java.util.Random;
import java.util.Scanner;
import java.util.concurrent.Executors;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;

/**
 * Produces to clusters of three nodes for `end_to_end/replicated/comparison.rs`. Answers each input line with one line:
 *
 * <pre>
 * open CLIENT FIRST_PORT RATE [KEY=VALUE]   creates a topic; a rate of 0 is as fast as possible
 * run SECONDS                               prints records, records/s, and p50 and p99 in milliseconds
 * close                                     deletes the topic
 * </pre>
 */
final class ReplicatedDriver {
    private static final int NODES = 3;
    private static final int PARTITIONS = 6;
    private static final long SECOND = 1_000_000_000;
    private static final int REQUEST_SECONDS_MAX = 120;
    /** A bulk run ends early after this many records for each of its seconds, which bounds the disk space. */
    private static final int BULK_RECORDS_MAX = 400_000;
    /** In bulk, a partition receives about one batch of records in a row, as with `tidelog bench`. */
    private static final int BATCH_RECORDS = 250;

    private final byte[][] values = new byte[1000][1024];
    private ReplicatedTopic topic;
    private int rate;

    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> QueueDriver.failOn(error));
        var driver = new ReplicatedDriver();
        var random = new Random(1);
        for (byte[] value : driver.values) {
            random.nextBytes(value);
        }
        var sender = Executors.newSingleThreadExecutor();
        for (var input = new Scanner(System.in); input.hasNextLine(); ) {
            String[] words = input.nextLine().split("[ =]");
            System.out.println(sender.submit(() -> driver.answer(words)).get(REQUEST_SECONDS_MAX, TimeUnit.SECONDS));
        }
        System.exit(0);
    }

    private String answer(String[] words) throws Exception {
        switch (words[0]) {
            case "open" -> open(words);
            case "close" -> topic.close();
            default -> {
                return run(Integer.parseInt(words[1]));
            }
        }
        return "done";
    }

    /** Creates the topic, and waits until each partition has acknowledged a record. */
    private void open(String[] words) throws Exception {
        var shape = new ReplicatedTopic.Shape(Integer.parseInt(words[2]), NODES, PARTITIONS);
        rate = Integer.parseInt(words[3]);
        Map<String, String> configs = words.length > 4 ? Map.of(words[4], words[5]) : Map.of();
        topic = ReplicatedTopic.create(words[1], shape, configs, rate == 0 ? 5 : 0);
        var acks = new Semaphore(0);
        for (int partition = 0; partition < PARTITIONS; partition++) {
            topic.send(partition, values[0], acks::release);
        }
        acks.acquire(PARTITIONS);
    }

    /** Produces, and waits for all acks. A latency counts from the time at which the record was due. */
    private String run(int seconds) throws Exception {
        var window = new Semaphore(topic.inFlightMax());
        var latencies = new Latencies();
        long start = System.nanoTime();
        int sent = 0;
        for (; sent < rate * seconds; sent++) {
            long due = start + sent * SECOND / rate;
            while (System.nanoTime() < due) {
                LockSupport.parkNanos(due - System.nanoTime());
            }
            window.acquire();
            topic.send(sent % PARTITIONS, values[sent % values.length], () -> {
                latencies.addSince(due);
                window.release();
            });
        }
        while (rate == 0 && sent < seconds * BULK_RECORDS_MAX && System.nanoTime() - start < seconds * SECOND) {
            sendBatch(sent, window);
            sent += BATCH_RECORDS;
        }
        window.acquire(topic.inFlightMax());
        double perSecond = (double) sent * SECOND / (System.nanoTime() - start);
        return sent + " " + perSecond + " " + (rate == 0 ? "NaN NaN" : latencies.summary());
    }

    /** Frees the window once for the whole batch, so that single acks do not wake the sender. */
    private void sendBatch(int first, Semaphore window) throws Exception {
        window.acquire(BATCH_RECORDS);
        var acks = new AtomicInteger();
        Runnable acked = () -> {
            if (acks.incrementAndGet() == BATCH_RECORDS) {
                window.release(BATCH_RECORDS);
            }
        };
        for (int number = first; number < first + BATCH_RECORDS; number++) {
            topic.send(first / BATCH_RECORDS % PARTITIONS, values[number % values.length], acked);
        }
    }
}
