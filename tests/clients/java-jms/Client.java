import com.datastax.oss.pulsar.jms.PulsarConnectionFactory;
import com.datastax.oss.pulsar.jms.PulsarQueue;
import com.datastax.oss.pulsar.jms.PulsarTopic;
import com.datastax.oss.pulsar.jms.shaded.org.apache.pulsar.client.admin.Topics;
import jakarta.jms.CompletionListener;
import jakarta.jms.Connection;
import jakarta.jms.Destination;
import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.Queue;
import jakarta.jms.Session;
import jakarta.jms.Topic;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;

/** The connections and destinations of one case. Cases share connection factories, which start slowly. */
public final class Client implements AutoCloseable {
    static final int BATCH = 6;
    private static final Map<Map<String, Object>, PulsarConnectionFactory> FACTORIES = new ConcurrentHashMap<>();

    final Queue queue = new PulsarQueue(unique());
    final Topic topic = new PulsarTopic(unique());
    final Map<String, Object> settings = new HashMap<>(Map.of("enableTransaction", true, "jms.useServerSideFiltering", true));
    /** For the messages of batches that have even numbers; 0 is unlimited. */
    long evenTimeToLiveMs;
    private final List<Connection> connections = new ArrayList<>();

    Client(Map<String, Object> overrides) {
        settings.putAll(overrides);
    }

    static String unique() {
        return "jms-" + UUID.randomUUID();
    }

    PulsarConnectionFactory factory() {
        return FACTORIES.computeIfAbsent(Map.copyOf(settings), PulsarConnectionFactory::new);
    }

    Topics admin() throws JMSException {
        connect();
        return factory().getPulsarAdmin().topics();
    }

    Connection connect() throws JMSException {
        Connection connection = factory().createConnection();
        connections.add(connection);
        connection.setClientID(unique());
        connection.start();
        return connection;
    }

    Session session(int mode) throws JMSException {
        return connect().createSession(mode);
    }

    Session session() throws JMSException {
        return session(Session.AUTO_ACKNOWLEDGE);
    }

    /** A message with the number as its text and as its property {@code n}. */
    static Message numbered(Session session, int number) throws JMSException {
        Message message = session.createTextMessage(Integer.toString(number));
        message.setIntProperty("n", number);
        return message;
    }

    static void send(Session session, Destination to, int... numbers) throws JMSException {
        for (int number : numbers) {
            session.createProducer(to).send(numbered(session, number));
        }
    }

    static void sendAsync(Session session, Destination to, int... numbers) throws JMSException {
        sendAsync(session, to, 0, numbers);
    }

    private static void sendAsync(Session session, Destination to, long evenTimeToLiveMs, int[] numbers) throws JMSException {
        List<CompletableFuture<Message>> receipts = new ArrayList<>();
        for (int number : numbers) {
            var receipt = new CompletableFuture<Message>();
            receipts.add(receipt);
            long timeToLiveMs = number % 2 == 0 ? evenTimeToLiveMs : 0;
            session.createProducer(to).send(numbered(session, number), Message.DEFAULT_DELIVERY_MODE, Message.DEFAULT_PRIORITY,
                    timeToLiveMs, new CompletionListener() {
                @Override
                public void onCompletion(Message message) {
                    receipt.complete(message);
                }

                @Override
                public void onException(Message message, Exception error) {
                    receipt.completeExceptionally(error);
                }
            });
        }
        receipts.forEach(CompletableFuture::join);
    }

    /** Sends compressed batches of {@link #BATCH} messages. */
    void sendBatches(Destination to, int... numbers) throws JMSException {
        try (var batching = new Client(settings)) {
            batching.settings.remove("consumerConfig");
            batching.settings.put("producerConfig", Map.of("batchingEnabled", true, "batchingMaxMessages", BATCH,
                    "batchingMaxPublishDelayMicros", 1_000_000, "compressionType", "ZLIB"));
            sendAsync(batching.session(), to, evenTimeToLiveMs, numbers);
        }
    }

    /** Waits until every subscription of the destination has this many unacknowledged entries. */
    void awaitBacklog(Destination destination, long entries) throws Exception {
        Topics admin = admin();
        String name = factory().getPulsarTopicName(destination);
        Check.eventually("the backlog is " + entries, () -> admin.getStats(name, true).getSubscriptions().values().stream()
                .allMatch(subscription -> subscription.getMsgBacklog() == entries));
    }

    @Override
    public void close() throws JMSException {
        for (Connection connection : connections) {
            connection.close();
        }
    }
}
