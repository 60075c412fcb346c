// For transactions.py: java FlinkCopier BOOTSTRAP FOLDER INCREMENTING|POOLING [CHECKPOINT]
// Copies the topic `in` to `out` in a mini cluster. Once the file FOLDER/hold exists, it takes one more checkpoint,
// prints its number and its last record, and never commits its transaction.
import java.io.File;
import java.util.Map;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.sink.TransactionNamingStrategy;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.operators.AbstractStreamOperator;
import org.apache.flink.streaming.api.operators.OneInputStreamOperator;
import org.apache.flink.streaming.runtime.streamrecord.StreamRecord;

public class FlinkCopier {
    public static void main(String[] arguments) throws Exception {
        var settings = Configuration.fromMap(Map.of("execution.checkpointing.interval", "500 ms",
            "execution.checkpointing.dir", "file://" + arguments[1] + "/checkpoints",
            "execution.checkpointing.externalized-checkpoint-retention", "RETAIN_ON_CANCELLATION",
            "restart-strategy.type", "none", "io.tmp.dirs", arguments[1],
            "rest.bind-address", "127.0.0.1", "jobmanager.bind-host", "127.0.0.1"));
        if (arguments.length > 3) {
            settings.setString("execution.state-recovery.path", arguments[3]);
        }
        var text = new SimpleStringSchema();
        var source = KafkaSource.<String>builder().setBootstrapServers(arguments[0]).setTopics("in")
            .setValueOnlyDeserializer(text).build();
        var records = KafkaRecordSerializationSchema.<String>builder().setTopic("out")
            .setKeySerializationSchema(text).setValueSerializationSchema(text).build();
        var sink = KafkaSink.<String>builder().setBootstrapServers(arguments[0]).setRecordSerializer(records)
            .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE).setTransactionalIdPrefix("flink")
            .setTransactionNamingStrategy(TransactionNamingStrategy.valueOf(arguments[2])).build();
        var flink = StreamExecutionEnvironment.createLocalEnvironment(1, settings);
        flink.fromSource(source, WatermarkStrategy.noWatermarks(), "in")
            .transform("hold", Types.STRING, new Hold(new File(arguments[1], "hold"))).sinkTo(sink);
        flink.execute();
    }

    // Shares its thread with the sink. Other threads complete the checkpoint while this one is blocked.
    static class Hold extends AbstractStreamOperator<String> implements OneInputStreamOperator<String, String> {
        final File request;
        String last;

        Hold(File request) {
            this.request = request;
        }

        public void processElement(StreamRecord<String> record) {
            last = record.getValue();
            output.collect(record);
        }

        public void prepareSnapshotPreBarrier(long checkpoint) {
            if (last != null && request.delete()) {
                System.out.println(checkpoint + " " + last);
                var mailbox = getContainingTask().getMailboxExecutorFactory().createExecutor(-1);
                mailbox.execute(() -> Thread.currentThread().join(), "hold");
            }
            last = null;
        }
    }
}
