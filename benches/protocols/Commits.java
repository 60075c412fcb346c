// The load of kafka_commits.py. For each line `BOOTSTRAP TOPIC PRODUCERS SECONDS` of its input, it prints `ready`, commits
// for that time, prints `COMMITS SECONDS`, reads the topic, and prints `verified`.
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import java.util.concurrent.Executors;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

public class Commits {
    static final int PARTITIONS = 3;
    static final String VALUE = "x".repeat(100);

    public static void main(String[] arguments) {
        try (var input = new Scanner(System.in)) {
            while (input.hasNext()) {
                turn(input.next(), input.next(), input.nextInt(), input.nextInt());
            }
        } catch (Exception failure) {
            failure.printStackTrace();
            System.exit(1);
        }
    }

    static void turn(String bootstrap, String topic, int count, int seconds) throws Exception {
        try (var admin = Admin.create(Map.<String, Object>of("bootstrap.servers", bootstrap))) {
            admin.createTopics(List.of(new NewTopic(topic, PARTITIONS, (short) 3))).all().get();
            var writers = new ArrayList<Writer>();
            while (writers.size() < count) {
                writers.add(new Writer(bootstrap, topic, writers.size()));
            }
            // The first transaction of each producer finds the brokers, and is not counted.
            commit(writers, System.nanoTime());
            System.out.println("ready");
            long start = System.nanoTime();
            int[] commits = commit(writers, start + seconds * 1_000_000_000L);
            System.out.println((Arrays.stream(commits).sum() - count) + " " + (System.nanoTime() - start) / 1e9);
            writers.forEach(writer -> writer.producer.close());
            for (int partition = 0; partition < PARTITIONS; partition++) {
                verify(bootstrap, new TopicPartition(topic, partition), commits);
            }
            admin.deleteTopics(List.of(topic)).all().get();
        }
        System.out.println("verified");
    }

    static int[] commit(List<Writer> writers, long deadline) throws Exception {
        var threads = Executors.newCachedThreadPool();
        for (var done : writers.stream().map(writer -> threads.submit(() -> writer.commitUntil(deadline))).toList()) {
            done.get();
        }
        threads.shutdown();
        return writers.stream().mapToInt(writer -> writer.commits).toArray();
    }

    // Checks that a committed reader gets the record of each transaction once, and in order.
    static void verify(String bootstrap, TopicPartition partition, int[] commits) {
        Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap, "isolation.level", "read_committed",
            "auto.offset.reset", "earliest", "fetch.max.wait.ms", 20);
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.assign(List.of(partition));
            int[] read = new int[commits.length];
            for (long start = System.nanoTime(); !Arrays.equals(read, commits); ) {
                if (System.nanoTime() - start > 30e9) {
                    throw new IllegalStateException(Arrays.toString(read) + " read of " + Arrays.toString(commits));
                }
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    int writer = Integer.parseInt(record.key().split(" ")[0]);
                    if (!record.key().equals(writer + " " + read[writer]++) || !record.value().equals(VALUE)) {
                        throw new IllegalStateException("unexpected " + record);
                    }
                }
            }
        }
    }

    static class Writer {
        final KafkaProducer<String, String> producer;
        final String topic;
        final int number;
        int commits;

        Writer(String bootstrap, String topic, int number) {
            Map<String, Object> settings =
                Map.of("bootstrap.servers", bootstrap, "transactional.id", topic + "-" + number, "acks", "all");
            this.producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
            this.topic = topic;
            this.number = number;
        }

        void commitUntil(long deadline) {
            if (commits == 0) {
                producer.initTransactions();
            }
            do {
                producer.beginTransaction();
                for (int partition = 0; partition < PARTITIONS; partition++) {
                    producer.send(new ProducerRecord<>(topic, partition, number + " " + commits, VALUE));
                }
                producer.commitTransaction();
                commits++;
            } while (System.nanoTime() - deadline < 0);
        }
    }
}
