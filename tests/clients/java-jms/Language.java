import com.datastax.oss.pulsar.jms.selectors.SelectorSupport;
import jakarta.jms.DeliveryMode;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.Session;
import java.util.ArrayList;
import java.util.List;

/** Compares the broker's evaluation of selectors with the client's own. */
public final class Language {
    private static final List<Object> VALUES = List.of(7, 7L, (short) -7, (byte) 15, 7.0, 1.1f, 1.1, "7", "10", "it's", "true", true, false);
    private static final List<String> CONDITIONS = List.of(
            "v = 7", "v = '7'", "v <> 7", "v >= 7", "v <= 7", "v > 1.1", "v = 1.1", "v = -7", "v = TRUE", "v IS NULL", "v = n",
            "v = 7L", "v = 0xF", "v = 017", "v = 7E0", "v BETWEEN 1 AND 7", "v NOT BETWEEN 1 AND 7", "v IN ('7', 'it''s')",
            "v LIKE '_'", "v NOT LIKE 't%'", "n / 2 = 1.5", "n % 4 = 1", "-n * 2 + 1 < -6", "missing = 1 OR n = 2", "flag",
            "JMSPriority = 4", "JMSPriority > 6", "JMSDeliveryMode = 'PERSISTENT'", "JMSDeliveryMode = 'NON_PERSISTENT'",
            "JMSType = 'type-3'", "JMSCorrelationID = 'request-5'", "JMSCorrelationID IS NULL", "JMSTimestamp > 1000000000000",
            "JMSExpiration = 0", "JMSXGroupID = 'group-1'");

    private Language() {}

    public static void brokerAgreesWithTheClient(Client client) throws Exception {
        var session = client.session();
        var all = session.createConsumer(client.topic);
        List<MessageConsumer> consumers = new ArrayList<>();
        for (String condition : CONDITIONS) {
            consumers.add(session.createConsumer(client.topic, "n = -1 OR (" + condition + ")"));
            consumers.add(session.createConsumer(client.topic, "n = -1 OR NOT (" + condition + ")"));
        }
        List<Message> messages = new ArrayList<>();
        for (int n = 0; n <= VALUES.size(); n++) {
            send(client, session, n);
            messages.add(Check.next(all));
        }
        Client.send(session, client.topic, -1);
        List<String> differences = new ArrayList<>();
        for (MessageConsumer consumer : consumers) {
            var selector = SelectorSupport.build(consumer.getMessageSelector(), true);
            List<Integer> expected = new ArrayList<>();
            List<Integer> actual = new ArrayList<>();
            for (Message message : messages) {
                if (selector.matches(message)) {
                    expected.add(message.getIntProperty("n"));
                }
            }
            for (int n = Check.next(consumer).getIntProperty("n"); n >= 0; n = Check.next(consumer).getIntProperty("n")) {
                actual.add(n);
            }
            if (!expected.equals(actual)) {
                differences.add(selector.getSelector() + ": client " + expected + ", broker " + actual);
            }
        }
        Check.equal(List.of(), differences);
    }

    private static void send(Client client, Session session, int n) throws Exception {
        Message message = Client.numbered(session, n);
        if (n < VALUES.size()) {
            message.setObjectProperty("v", VALUES.get(n));
            message.setBooleanProperty("flag", n % 2 == 0);
            message.setStringProperty("JMSXGroupID", "group-" + n % 3);
            message.setJMSType("type-" + n);
            message.setJMSCorrelationID("request-" + n);
        }
        var producer = session.createProducer(client.topic);
        producer.setDisableMessageTimestamp(n == 1);
        producer.send(message, n % 2 == 0 ? DeliveryMode.PERSISTENT : DeliveryMode.NON_PERSISTENT, n % 10, n % 3 * 3_600_000L);
    }
}
