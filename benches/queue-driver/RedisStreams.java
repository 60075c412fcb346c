import java.io.BufferedOutputStream;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.OutputStream;
import java.net.Socket;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import redis.clients.jedis.Jedis;

/**
 * A stream of one Redis server for each partition. Writes the protocol itself, because Jedis cannot send a command while
 * it waits for the reply to another.
 */
final class RedisStreams implements ReplicatedTopic {
    private final Shape shape;
    private final String name;
    private final Socket socket;
    private final OutputStream commands;
    /** Redis replies in the order of the commands. */
    private final Queue<Runnable> unacknowledged = new ConcurrentLinkedQueue<>();

    RedisStreams(Shape shape, String name) throws IOException {
        this.shape = shape;
        this.name = name;
        socket = new Socket("127.0.0.1", shape.port());
        socket.setTcpNoDelay(true);
        commands = new BufferedOutputStream(socket.getOutputStream());
        new Thread(this::readReplies).start();
    }

    @Override
    public void send(int partition, byte[] value, Runnable acked) throws IOException {
        unacknowledged.add(acked);
        byte[][] words = {"XADD".getBytes(), (name + partition).getBytes(), {'*'}, {'v'}, value};
        commands.write(("*" + words.length + "\r\n").getBytes());
        for (byte[] word : words) {
            commands.write(("$" + word.length + "\r\n").getBytes());
            commands.write(word);
            commands.write("\r\n".getBytes());
        }
        commands.flush();
    }

    @Override
    public int inFlightMax() {
        return 4000;
    }

    @Override
    public void close() throws IOException {
        socket.shutdownOutput();
        try (var jedis = new Jedis("127.0.0.1", shape.port())) {
            for (int partition = 0; partition < shape.partitions(); partition++) {
                jedis.del(name + partition);
            }
        }
    }

    /** A reply has two lines: the length of the entry's ID, and the ID. */
    private void readReplies() {
        try (var replies = new BufferedReader(new InputStreamReader(socket.getInputStream()))) {
            for (String line = replies.readLine(); line != null; line = replies.readLine()) {
                if (!line.startsWith("$")) {
                    throw new IOException("Redis replied " + line);
                }
                replies.readLine();
                unacknowledged.remove().run();
            }
        } catch (IOException error) {
            QueueDriver.failOn(error);
        }
    }
}
