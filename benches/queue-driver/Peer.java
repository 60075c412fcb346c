import java.util.List;

/** A queue of another system, used through that system's official client. Closing it deletes the queue. */
interface Peer extends AutoCloseable {
    /** Number of workers. Each has its own connection. */
    int WORKERS = 8;

    /** Number of records that a worker requests at once. */
    int PREFETCH = 100;

    /** Timeout of a request for records, after which a worker checks whether it has to stop. */
    int POLL_MS = 200;

    /** Sends records without a linger. May return before they are durable. */
    void send(List<byte[]> values) throws Exception;

    /** Adds records to the backlog, and waits until they are durable. */
    void store(List<byte[]> values) throws Exception;

    /** Runs one worker until the workers are stopped. */
    void work(Workers workers) throws Exception;

    /** Acknowledges one record at a time, and adds the time until each confirmation to the latencies. */
    void ackSingly(Latencies latencies, int records) throws Exception;
}
