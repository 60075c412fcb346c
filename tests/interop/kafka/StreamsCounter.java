// For transactions.py: java StreamsCounter BOOTSTRAP STATE_DIR
// Copies each number of the topic `in` to `out`, with a running count of the numbers that have the same last digit.
// Prints how many records it restores from the changelog.
import java.util.HashMap;
import java.util.Map;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.processor.StateRestoreListener;

public class StreamsCounter implements StateRestoreListener {
    public static void main(String[] arguments) {
        var builder = new StreamsBuilder();
        builder.<String, String>stream("in").groupBy((key, number) -> number.substring(number.length() - 1))
            .aggregate(() -> "- 0", (digit, number, last) -> number + " " + (Long.parseLong(last.split(" ")[1]) + 1))
            .toStream().to("out");
        var settings = new HashMap<String, Object>(Map.of("application.id", "count", "bootstrap.servers", arguments[0],
            "state.dir", arguments[1], "processing.guarantee", "exactly_once_v2", "commit.interval.ms", 300,
            "default.key.serde", Serdes.StringSerde.class, "default.value.serde", Serdes.StringSerde.class,
            "session.timeout.ms", 6000, "heartbeat.interval.ms", 1000));
        // The cache would merge outputs.
        settings.put("statestore.cache.max.bytes", 0);
        // The changelog is compacted during the run.
        settings.put("topic.max.compaction.lag.ms", 3000);
        var streams = new KafkaStreams(builder.build(), new StreamsConfig(settings));
        streams.setGlobalStateRestoreListener(new StreamsCounter());
        Runtime.getRuntime().addShutdownHook(new Thread(streams::close));
        streams.start();
    }

    public void onRestoreStart(TopicPartition partition, String store, long start, long end) {}

    public void onBatchRestored(TopicPartition partition, String store, long end, long records) {}

    public void onRestoreEnd(TopicPartition partition, String store, long records) {
        System.out.println(records);
    }
}
