// The driver of clients.py for kafkajs: node driver.js produce|consume BOOTSTRAP TOPIC
const { CompressionTypes, Kafka, logLevel } = require("kafkajs");

const [command, bootstrap, topic] = process.argv.slice(2);
const logCreator = () => ({ log }) => console.error(log.timestamp, log.message, log.error ?? "");
const brokers = bootstrap.split(",");
const kafka = new Kafka({ brokers, logLevel: logLevel.WARN, logCreator, retry: { maxRetryTime: 2000 } });

const fail = (error) => console.error(`application error: ${error}`) ?? [];

async function consume() {
  const sessionTimeout = Number(process.env.DRIVER_SESSION_MS ?? 6000);
  const timeouts = { sessionTimeout, heartbeatInterval: 1000, maxWaitTimeInMs: 500 };
  const consumer = kafka.consumer({ groupId: topic, ...timeouts });
  consumer.on(consumer.events.CRASH, ({ payload }) => payload.restart || fail(payload.error));
  await consumer.subscribe({ topics: [topic], fromBeginning: true });
  await consumer.run({ eachMessage: async ({ message }) => console.log(message.value.toString()) });
}

async function produce() {
  const producer = kafka.producer();
  await producer.connect();
  for (let first = 0; ; first += 6) {
    const messages = [0, 1, 2, 3, 4, 5].map((place) => ({ value: `${first + place}`, partition: place % 3 }));
    const sent = producer.send({ topic, messages, compression: CompressionTypes.GZIP });
    // A retry of kafkajs skips the brokers that have answered, even if one of them has become the leader of a failed
    // partition. So only the partitions in the result are acknowledged.
    for (const { partition } of await sent.catch(fail)) {
      messages.filter((message) => message.partition === partition).forEach(({ value }) => console.log(value));
    }
    await new Promise((done) => setTimeout(done, 5 * (process.env.DRIVER_PAUSE_MS ?? 3)));
  }
}

({ consume, produce })[command]();
