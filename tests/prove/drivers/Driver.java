// Kafka's producer with its defaults and a login: java Driver BOOTSTRAP. driver.py describes the commands.
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.Map;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

public class Driver {
    private final KafkaProducer<String, String> producer;
    // A send can block on metadata, which must not delay the next producer.
    private final ExecutorService sender = Executors.newSingleThreadExecutor();
    private volatile boolean isClosing;

    private Driver(String bootstrap, String user, String password) {
        String login = "org.apache.kafka.common.security.scram.ScramLoginModule required username=\"" + user
            + "\" password=\"" + password + "\";";
        Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap, "security.protocol", "SASL_PLAINTEXT",
            "sasl.mechanism", "SCRAM-SHA-256", "sasl.jaas.config", login);
        producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
    }

    private void send(String topic, int partition, String key, String id) {
        sender.execute(() -> {
            try {
                if (isClosing) {
                    throw new IllegalStateException("the producer was replaced");
                }
                producer.send(new ProducerRecord<>(topic, partition, key, id), (stored, error) -> answer(id, error));
            } catch (RuntimeException error) {
                answer(id, error);
            }
        });
    }

    private void close() {
        isClosing = true;
        sender.execute(() -> producer.close(java.time.Duration.ofSeconds(10)));
        sender.shutdown();
    }

    private static void answer(String id, Exception error) {
        if (error != null) {
            System.err.println(id + ": " + error);
        }
        System.out.println((error == null ? "confirmed " : "failed ") + id);
    }

    public static void main(String[] arguments) throws Exception {
        var input = new BufferedReader(new InputStreamReader(System.in));
        Driver driver = null;
        for (String line; (line = input.readLine()) != null; ) {
            String[] words = line.split(" ");
            if (words[0].equals("send")) {
                driver.send(words[1], Integer.parseInt(words[2]), words[3], words[4]);
                continue;
            }
            if (driver != null) {
                driver.close();
            }
            driver = new Driver(arguments[0], words[1], words[2]);
        }
        System.exit(0);
    }
}
