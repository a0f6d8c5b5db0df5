import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.apache.pulsar.client.admin.PulsarAdmin;
import org.apache.pulsar.client.api.v5.Message;
import org.apache.pulsar.client.api.v5.Producer;
import org.apache.pulsar.client.api.v5.PulsarClient;
import org.apache.pulsar.client.api.v5.PulsarClientException;
import org.apache.pulsar.client.api.v5.QueueConsumerBuilder;
import org.apache.pulsar.client.api.v5.StreamConsumerBuilder;
import org.apache.pulsar.client.api.v5.config.SubscriptionInitialPosition;
import org.apache.pulsar.client.api.v5.config.TransactionPolicy;
import org.apache.pulsar.client.api.v5.schema.Schema;

/** The clients that all cases share. A message's value is a number, and its key is that number modulo {@link #KEYS}. */
public final class Clients implements AutoCloseable {
    static final int KEYS = 10;
    static final Duration TIMEOUT = Duration.ofSeconds(30);

    final PulsarClient client;
    final PulsarAdmin admin;

    /** A consumer's method {@code receive}. */
    interface Source {
        Message<Integer> receive(Duration timeout) throws PulsarClientException;
    }

    Clients(String serviceUrl, String httpUrl) throws Exception {
        var transactions = TransactionPolicy.builder().timeout(TIMEOUT).build();
        client = PulsarClient.builder().serviceUrl(serviceUrl).transactionPolicy(transactions).build();
        admin = PulsarAdmin.builder().serviceHttpUrl(httpUrl).build();
    }

    Producer<Integer> producer(String topic) throws PulsarClientException {
        return client.newProducer(Schema.int32()).topic(topic).create();
    }

    QueueConsumerBuilder<Integer> queue() {
        return client.newQueueConsumer(Schema.int32())
                .subscriptionName("queue")
                .subscriptionInitialPosition(SubscriptionInitialPosition.EARLIEST);
    }

    StreamConsumerBuilder<Integer> stream(String name) {
        return client.newStreamConsumer(Schema.int32())
                .subscriptionName("stream")
                .consumerName(name)
                .subscriptionInitialPosition(SubscriptionInitialPosition.EARLIEST);
    }

    /** Sends the numbers from {@code start} to before {@code end}. */
    static void send(Producer<Integer> producer, int start, int end) {
        var receipts = new ArrayList<CompletableFuture<?>>();
        for (int number = start; number < end; number++) {
            receipts.add(producer.async().newMessage().key("key-" + number % KEYS).value(number).send());
        }
        receipts.forEach(CompletableFuture::join);
    }

    void send(String topic, int start, int end) throws PulsarClientException {
        try (var producer = producer(topic)) {
            send(producer, start, end);
        }
    }

    static List<Message<Integer>> receive(Source source, int count) throws PulsarClientException {
        var messages = new ArrayList<Message<Integer>>();
        while (messages.size() < count) {
            var message = source.receive(TIMEOUT);
            if (message == null) {
                throw new IllegalStateException("received only " + describe(messages));
            }
            messages.add(message);
        }
        return messages;
    }

    /** The range of the values, their number without duplicates, and whether each key is in order. */
    static String describe(List<Message<Integer>> messages) {
        int[] last = new int[KEYS];
        boolean isOrdered = true;
        for (var message : messages) {
            isOrdered &= message.value() >= last[message.value() % KEYS];
            last[message.value() % KEYS] = message.value();
        }
        var values = messages.stream().mapToInt(Message::value).distinct().summaryStatistics();
        return values.getCount() + " from " + values.getMin() + " to " + values.getMax() + (isOrdered ? "" : " out of order");
    }

    @Override
    public void close() throws PulsarClientException {
        admin.close();
        client.close();
    }
}
