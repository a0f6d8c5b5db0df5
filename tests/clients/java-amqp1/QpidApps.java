import jakarta.jms.JMSConsumer;
import jakarta.jms.JMSContext;
import jakarta.jms.JMSRuntimeException;
import jakarta.jms.Queue;
import jakarta.jms.TemporaryQueue;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import org.apache.qpid.jms.JmsConnectionFactory;
import org.apache.qpid.protonj2.client.Client;
import org.apache.qpid.protonj2.client.Connection;
import org.apache.qpid.protonj2.client.Message;
import org.apache.qpid.protonj2.client.Receiver;

/** Apache Qpid's ProtonJ2 and JMS clients, on queues that are named without a prefix. */
final class QpidApps {
    private static final long TIMEOUT_MS = Clients.TIMEOUT_S * 1000;

    private QpidApps() {}

    static void runProton(String host, int port, String name) throws Exception {
        try (Client client = Client.create(); Connection connection = client.connect(host, port)) {
            Receiver receiver = connection.openReceiver(name);
            connection.openSender(name).send(Message.create("hello").property("n", 1)).awaitAccepted();
            Message<String> received = receiver.receive(Clients.TIMEOUT_S, TimeUnit.SECONDS).message();
            Clients.expect("hello 1", received.body() + " " + received.property("n"));
            receiver.drain().get(Clients.TIMEOUT_S, TimeUnit.SECONDS);
        }
    }

    static void runJms(String host, int port, String name) throws Exception {
        JmsConnectionFactory factory = new JmsConnectionFactory("amqp://" + host + ":" + port);
        try (JMSContext context = factory.createContext()) {
            Queue queue = context.createQueue("/queues/" + name);
            context.createConsumer(context.createQueue(name)).close();
            JMSConsumer consumer = context.createConsumer(queue);
            Clients.expect(null, consumer.receiveNoWait());
            TemporaryQueue replies = context.createTemporaryQueue();
            context.createProducer().setJMSReplyTo(replies).setProperty("n", 1).send(queue, Map.of("k", 2L));
            jakarta.jms.Message request = consumer.receive(TIMEOUT_MS);
            Clients.expect(Map.of("k", 2L), request.getBody(Map.class));
            Clients.expect(1, request.getObjectProperty("n"));
            context.createProducer().send(request.getJMSReplyTo(), "reply");
            Clients.expect("reply", context.createConsumer(replies).receiveBody(String.class, TIMEOUT_MS));
        }
        try (JMSContext context = factory.createContext(JMSContext.SESSION_TRANSACTED)) {
            context.createProducer().send(context.createQueue(name), "in a transaction");
            throw new AssertionError("a transaction has begun");
        } catch (JMSRuntimeException expected) {
            Clients.expect(true, expected.getMessage().contains("Transactions not supported"));
        }
    }
}
