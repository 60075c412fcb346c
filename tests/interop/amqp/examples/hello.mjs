// npm install amqplib
import amqp from "amqplib";

const connection = await amqp.connect(process.env.AMQP_URL ?? "amqp://127.0.0.1:7420");
const channel = await connection.createConfirmChannel();
await channel.assertQueue("hello", { durable: true });

channel.sendToQueue("hello", Buffer.from("Hello from Node"), { persistent: true });
await channel.waitForConfirms(); // the message is stored

const message = await new Promise((resolve) => channel.consume("hello", resolve));
console.log(message.content.toString());
channel.ack(message);

await channel.close();
await connection.close();
