// A topic subscription, a work queue with a retry, and a request with its reply, on amqplib's defaults.
"use strict";
const amqp = require("amqplib");

async function main(url) {
  const connection = await amqp.connect(url);
  const channel = await connection.createConfirmChannel();
  await channel.assertExchange("node.events", "topic");
  const { queue: own } = await channel.assertQueue("", { exclusive: true });
  await channel.bindQueue(own, "node.events", "orders.#");
  await channel.assertQueue("node.work");
  await channel.prefetch(1);
  await channel.consume("node.work", (message) => {
    if (!message.fields.redelivered) return channel.nack(message);
    channel.publish("node.events", message.properties.replyTo, Buffer.from(`${message.content}!`));
    channel.ack(message);
  });
  const reply = new Promise((resolve) => channel.consume(own, resolve, { noAck: true }));
  channel.sendToQueue("node.work", Buffer.from("task"), { persistent: true, replyTo: "orders.done" });
  console.log(`Received ${(await reply).content}`);
  await channel.waitForConfirms();
  await connection.close();
}

main(process.argv[2]);
