import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.net.InetSocketAddress;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.TreeMap;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.Callable;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.MessageQueueSelector;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.common.UtilAll;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/** One case of {@link Scenario}, with its topic and its results. Times, addresses and ids are checked and then replaced. */
final class Case {
    static final MessageQueueSelector BY_NUMBER = (queues, message, number) -> queues.get((int) number % queues.size());
    private static final BufferedReader INPUT = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
    private static final long TIMEOUT_S = 90;

    final Clients clients;
    final String topic;
    final List<String> results = new ArrayList<>();
    private final long startMs = System.currentTimeMillis();

    /** With 0 queues, the first message creates the topic. */
    Case(Clients clients, String topic, int queues) throws IOException {
        this.clients = clients;
        this.topic = topic;
        if (queues > 0) {
            System.out.println("topic " + topic + " " + queues);
            INPUT.readLine();
        }
    }

    DefaultMQProducer producer() throws Exception {
        return clients.producer(topic + "-producer");
    }

    Message message(String body) {
        return Clients.message(topic, body);
    }

    /** Returns a message with a tag, keys, a flag and a property. */
    Message labelled(String body) {
        Message message = new Message(topic, "t", "k1 k2", 7, body.getBytes(StandardCharsets.UTF_8), true);
        message.putUserProperty("city", "Z\u00fcrich");
        return message;
    }

    /** Starts a consumer that accepts every message, and returns those. */
    static BlockingQueue<MessageExt> start(DefaultMQPushConsumer consumer) throws Exception {
        BlockingQueue<MessageExt> received = new LinkedBlockingQueue<>();
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            received.addAll(messages);
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        return received;
    }

    DefaultMQPushConsumer subscriber(String group, String subscribed) throws Exception {
        var consumer = clients.pushConsumer(topic + "-" + group);
        consumer.subscribe(subscribed, "*");
        return consumer;
    }

    /** Takes {@code count} events, and then one unexpected event if that follows soon. */
    static <T> List<T> drain(BlockingQueue<T> events, int count) throws Exception {
        List<T> taken = new ArrayList<>();
        while (taken.size() < count) {
            taken.add(Objects.requireNonNull(events.poll(TIMEOUT_S, TimeUnit.SECONDS), "received only " + taken));
        }
        Optional.ofNullable(events.poll(1, TimeUnit.SECONDS)).ifPresent(taken::add);
        return taken;
    }

    static void await(String what, Callable<Boolean> condition) throws Exception {
        for (long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(TIMEOUT_S); !condition.call(); Thread.sleep(100)) {
            if (System.nanoTime() > deadline) {
                throw new TimeoutException(what);
            }
        }
    }

    static List<String> sortedBodies(List<MessageExt> messages) {
        return messages.stream().map(Clients::body).sorted().toList();
    }

    void report(String label, Object value) {
        results.add(label + ": " + value);
    }

    /** Reports an action's result, or else the type of its exception and the response code. */
    void reportOutcome(String label, Callable<Object> action) {
        try {
            report(label, action.call());
        } catch (Exception error) {
            Matcher code = Pattern.compile("CODE: (\\d+)").matcher(error + " " + error.getCause());
            report(label, error.getClass().getSimpleName() + (code.find() ? " " + code.group(1) : ""));
        }
    }

    /** RocketMQ rounds delivery times down to a second. */
    private String time(long ms) {
        return startMs - 1000 <= ms && ms <= System.currentTimeMillis() ? "TIME" : Long.toString(ms);
    }

    private static String host(Object address) {
        return address instanceof InetSocketAddress socket && socket.getPort() > 0 ? socket.getAddress().getHostAddress() : "none";
    }

    static String describe(SendResult result) {
        String transactionId = result.getMsgId().equals(result.getTransactionId()) ? "ID" : ids(result.getTransactionId());
        return String.format("status=%s ids=%s offsetIds=%s queue=%d offset=%d transaction=%s region=%s trace=%s",
                result.getSendStatus(), ids(result.getMsgId()), ids(result.getOffsetMsgId()), result.getMessageQueue().getQueueId(),
                result.getQueueOffset(), transactionId, result.getRegionId(), result.isTraceOn());
    }

    private static String ids(String text) {
        return String.valueOf(text).replaceAll("[0-9A-F]{32,}", "HEX");
    }

    /** Every field, except the record's size and its place in the server's files. */
    String describe(MessageExt message) {
        Map<String, String> properties = new TreeMap<>(message.getProperties());
        properties.replaceAll((name, value) -> value.equals(message.getMsgId()) ? "ID"
                : value.matches("\\d{13}") ? time(Long.parseLong(value)) : name.equals("CLUSTER") ? "NAME" : ids(value));
        String body = message.getBody().length > 100 ? message.getBody().length + " bytes" : Clients.body(message);
        return String.format("body=%s checksum=%s topic=%s queue=%d offset=%d flag=%d systemFlags=%d reconsumed=%d born=%s,%s "
                        + "stored=%s,%s transaction=%s properties=%s",
                body, message.getBodyCRC() == UtilAll.crc32(message.getBody()) ? "of the body" : "other", message.getTopic(),
                message.getQueueId(), message.getQueueOffset(), message.getFlag(), message.getSysFlag(), message.getReconsumeTimes(),
                time(message.getBornTimestamp()), host(message.getBornHost()), time(message.getStoreTimestamp()),
                host(message.getStoreHost()), ids(message.getTransactionId()), properties);
    }
}
