import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.TreeMap;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.apache.rocketmq.client.apis.ClientException;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.message.Message;
import org.apache.rocketmq.client.apis.message.MessageBuilder;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.Producer;
import org.apache.rocketmq.client.apis.producer.TransactionResolution;

/** One case of {@link Scenario}, with its topic and its results. */
final class Case {
    private static final BufferedReader INPUT = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
    private static final Duration TIMEOUT = Duration.ofSeconds(60);

    final Clients clients;
    final String topic;
    final List<String> results = new ArrayList<>();
    private final String type;

    /** A piece of code that may fail. */
    interface Action {
        void run() throws Exception;
    }

    Case(Clients clients, String topic, String type) throws IOException {
        this.clients = clients;
        this.topic = topic;
        this.type = type;
        request("topic", topic, type);
    }

    /** The protocol cannot create topics and groups, so the parent process does that and answers with a line. */
    private static synchronized void request(String... words) throws IOException {
        System.out.println(String.join(" ", words));
        INPUT.readLine();
    }

    /** Creates a group with three attempts per message. The groups of a FIFO topic consume in order. */
    String group(String suffix) throws IOException {
        String group = topic + "-" + suffix;
        request("group", group, topic, type, "3");
        return group;
    }

    SimpleConsumer consumer() throws Exception {
        return clients.simpleConsumer(topic, group("group"), FilterExpression.SUB_ALL);
    }

    SimpleConsumer deadLetters(String group) throws Exception {
        request("topic", "%DLQ%" + group, "NORMAL");
        // In RocketMQ a dead letter keeps its attempt count, so its group needs a higher limit.
        request("group", group + "-dead", "%DLQ%" + group, "NORMAL", "17");
        return clients.simpleConsumer("%DLQ%" + group, group + "-dead", FilterExpression.SUB_ALL);
    }

    Producer producer() throws ClientException {
        return clients.producer(topic).setTransactionChecker(half -> TransactionResolution.UNKNOWN).build();
    }

    MessageBuilder message(String body) {
        return Clients.message(topic, body);
    }

    /** Returns a message with a tag, a key and a property. */
    Message labelled(String body) {
        return message(body).setTag("t").setKeys("k").addProperty("shop", "7").build();
    }

    void report(String label, Object value) {
        results.add(label + ": " + value);
    }

    /** Reports whether an action succeeds, or else the type of its exception and the response code. */
    void reportOutcome(String label, Action action) {
        try {
            action.run();
            report(label, "ok");
        } catch (Exception error) {
            Matcher code = Pattern.compile("response-code=(\\d+)").matcher(String.valueOf(error.getMessage()));
            report(label, error.getClass().getSimpleName() + (code.find() ? " " + code.group(1) : ""));
        }
    }

    static MessageView next(SimpleConsumer consumer, Duration invisible) throws Exception {
        for (Instant deadline = Instant.now().plus(TIMEOUT); Instant.now().isBefore(deadline); ) {
            List<MessageView> messages = consumer.receive(1, invisible);
            if (!messages.isEmpty()) {
                return messages.get(0);
            }
        }
        throw new TimeoutException("no message for " + consumer.getConsumerGroup());
    }

    /** Receives and acknowledges {@code count} messages. One more request then collects any unexpected ones. */
    static List<MessageView> drain(SimpleConsumer consumer, int count) throws Exception {
        List<MessageView> messages = new ArrayList<>();
        while (messages.size() < count) {
            MessageView message = next(consumer, Clients.LONG);
            consumer.ack(message);
            messages.add(message);
        }
        messages.addAll(consumer.receive(32, Clients.LONG));
        return messages;
    }

    /** The same for the events of a listener. */
    static List<String> drain(BlockingQueue<String> events, int count) throws Exception {
        List<String> taken = new ArrayList<>();
        while (taken.size() < count) {
            taken.add(Objects.requireNonNull(events.poll(TIMEOUT.toSeconds(), TimeUnit.SECONDS), "received only " + taken));
        }
        Optional.ofNullable(events.poll(1, TimeUnit.SECONDS)).ifPresent(taken::add);
        return taken;
    }

    static List<String> sortedBodies(List<MessageView> messages) {
        return messages.stream().map(Clients::body).sorted().toList();
    }

    static String attempt(MessageView message) {
        return Clients.body(message) + "#" + message.getDeliveryAttempt();
    }

    static String describe(MessageView message) {
        Map<String, String> properties = new TreeMap<>(message.getProperties());
        properties.replaceAll((name, value) -> value.equals(message.getMessageId().toString()) ? "ID" : value);
        return String.format("body=%s topic=%s tag=%s keys=%s group=%s properties=%s",
                Clients.body(message), message.getTopic(), message.getTag().orElse("-"), message.getKeys(),
                message.getMessageGroup().orElse("-"), properties);
    }
}
