import java.util.List;
import java.util.Map;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.Protocol.Command;
import redis.clients.jedis.params.XAddParams;

/** A Redis stream with a consumer group. A worker sends one XACK for all its records together with its next read. */
final class RedisPeer implements Peer {
    private static final String GROUP = "g";
    private static final byte[] FIELD = {'v'};

    private final int port;
    private final String name;
    private final Jedis producer;

    RedisPeer(int port, String name) {
        this.port = port;
        this.name = name;
        producer = connect();
        producer.sendCommand(Command.XGROUP, "CREATE", name, GROUP, "0", "MKSTREAM");
    }

    @Override
    public void send(List<byte[]> values) {
        store(values);
    }

    @Override
    public void store(List<byte[]> values) {
        try (var pipeline = producer.pipelined()) {
            values.forEach(value -> pipeline.xadd(name.getBytes(), XAddParams.xAddParams(), Map.of(FIELD, value)));
        }
    }

    @Override
    public void work(Workers workers) {
        try (Jedis jedis = connect()) {
            byte[][] ids = {};
            String[] read = readArguments(PREFETCH);
            while (!workers.stopped.isDone()) {
                var pipeline = jedis.pipelined();
                var acked = ids.length == 0 ? null : pipeline.xack(name.getBytes(), GROUP.getBytes(), ids);
                var reply = pipeline.sendCommand(Command.XREADGROUP, read);
                pipeline.sync();
                workers.acked.addAndGet(acked == null ? 0 : acked.get());
                List<?> entries = entries(reply.get());
                entries.forEach(entry -> workers.handle((byte[]) item(item(entry, 1), 1)));
                ids = entries.stream().map(entry -> (byte[]) item(entry, 0)).toArray(byte[][]::new);
            }
        }
    }

    @Override
    public void ackSingly(Latencies latencies, int records) {
        while (latencies.count() < records) {
            Object entry = entries(producer.sendCommand(Command.XREADGROUP, readArguments(1))).get(0);
            long start = System.nanoTime();
            producer.xack(name.getBytes(), GROUP.getBytes(), (byte[]) item(entry, 0));
            latencies.addSince(start);
        }
    }

    @Override
    public void close() {
        producer.del(name);
        producer.close();
    }

    private Jedis connect() {
        return new Jedis("127.0.0.1", port, 30_000);
    }

    private String[] readArguments(int count) {
        String consumer = Thread.currentThread().getName();
        return "GROUP %s %s COUNT %d BLOCK %d STREAMS %s >".formatted(GROUP, consumer, count, POLL_MS, name).split(" ");
    }

    /** Returns the entries of a reply, each as [id, [field, value]]. Typed replies would cost the client more CPU. */
    private static List<?> entries(Object reply) {
        return reply == null ? List.of() : (List<?>) item(item(reply, 0), 1);
    }

    private static Object item(Object list, int index) {
        return ((List<?>) list).get(index);
    }
}
