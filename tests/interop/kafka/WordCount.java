// Counts the words of the topic `text` into `counts`, for tools.py: java WordCount.java BOOTSTRAP STATE_DIR
import java.util.List;
import java.util.Map;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;

public class WordCount {
    public static void main(String[] arguments) {
        var builder = new StreamsBuilder();
        builder.<String, String>stream("text").flatMapValues(line -> List.of(line.split(" ")))
            .groupBy((key, word) -> word).count().toStream().mapValues(count -> "" + count).to("counts");
        var settings = Map.of("application.id", "count", "bootstrap.servers", arguments[0], "state.dir", arguments[1],
            "commit.interval.ms", 500, "default.key.serde", Serdes.StringSerde.class,
            "default.value.serde", Serdes.StringSerde.class);
        new KafkaStreams(builder.build(), new StreamsConfig(settings)).start();
    }
}
