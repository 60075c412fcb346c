import java.util.ArrayList;
import java.util.List;

/** Latency samples of several threads. */
final class Latencies {
    private final List<Long> nanos = new ArrayList<>();

    /** Adds the time since a value of {@link System#nanoTime}. */
    synchronized void addSince(long start) {
        nanos.add(System.nanoTime() - start);
    }

    synchronized int count() {
        return nanos.size();
    }

    /** Returns the median and the 99th percentile, in milliseconds. */
    synchronized String summary() {
        nanos.sort(null);
        return percentile(50) + " " + percentile(99);
    }

    private double percentile(int percent) {
        return nanos.get((nanos.size() * percent + 99) / 100 - 1) / 1e6;
    }
}
