import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;

/** The threads that consume a queue, and their results. */
final class Workers implements AutoCloseable {
    final AtomicLong acked = new AtomicLong();
    final Latencies latencies = new Latencies();
    /** Completes when every worker has received a record. */
    final CompletableFuture<Void> joined = new CompletableFuture<>();
    final CompletableFuture<Void> stopped = new CompletableFuture<>();
    /** Whether more records are always available, so that a worker may collect acks. */
    final boolean hasBacklog;
    private final AtomicInteger missing = new AtomicInteger(Peer.WORKERS);
    private final List<Thread> threads = new ArrayList<>();

    Workers(Peer peer, boolean hasBacklog) {
        this.hasBacklog = hasBacklog;
        for (int number = 0; number < Peer.WORKERS; number++) {
            threads.add(new Thread(() -> {
                try {
                    peer.work(this);
                } catch (Exception error) {
                    QueueDriver.failOn(error);
                }
            }));
        }
        threads.forEach(Thread::start);
    }

    /**
     * Handles a record. Its value starts with the time at which it was due, or 0 if its latency does not count. The
     * first call of each worker waits for all others, so that no measurement includes the time to join.
     */
    void handle(byte[] value) {
        if (!joined.isDone() && missing.decrementAndGet() == 0) {
            joined.complete(null);
        }
        joined.join();
        long due = ByteBuffer.wrap(value).getLong();
        if (due != 0) {
            latencies.addSince(due);
        }
    }

    @Override
    public void close() throws InterruptedException {
        stopped.complete(null);
        joined.complete(null);
        for (Thread thread : threads) {
            thread.join();
        }
    }
}
