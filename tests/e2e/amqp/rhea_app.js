// Sends a message to a queue with rhea, receives it, and prints it. The arguments are the host, the port and the queue.
'use strict';
const container = require('rhea');

const [host, port, queue] = process.argv.slice(2);
container.once('sendable', ({ sender }) => sender.send({ body: { greeting: 'hello' }, application_properties: { n: 1 } }));
container.on('message', ({ message, connection }) => {
  console.log(message.body.greeting, message.application_properties.n);
  connection.close();
});
const connection = container.connect({ host, port });
connection.open_receiver(queue);
connection.open_sender(queue);
