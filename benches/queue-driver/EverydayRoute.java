/** A producer and its consumers, with three replicas of everything between them. Closing deletes the records. */
interface EverydayRoute extends AutoCloseable {
    /** Sends a value. Blocks while too many are in flight. A failure ends the program. */
    void send(byte[] value) throws Exception;

    /** Sends a value so that it arrives once from each partition or queue. */
    void sendToEach(byte[] value) throws Exception;

    /** Returns how often a value of {@link #send} arrives. */
    int copies();
}
