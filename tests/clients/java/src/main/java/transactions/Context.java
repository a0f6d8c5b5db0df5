package transactions;

import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.Scanner;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import org.apache.pulsar.client.admin.PulsarAdmin;
import org.apache.pulsar.client.api.Consumer;
import org.apache.pulsar.client.api.Message;
import org.apache.pulsar.client.api.MessageId;
import org.apache.pulsar.client.api.Producer;
import org.apache.pulsar.client.api.ProducerBuilder;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.client.api.Reader;
import org.apache.pulsar.client.api.Schema;
import org.apache.pulsar.client.api.SubscriptionInitialPosition;
import org.apache.pulsar.client.api.SubscriptionType;
import org.apache.pulsar.client.api.transaction.Transaction;

/** A topic for one transaction test, with clients of two ordinary roles and of a super user. */
record Context(PulsarClient client, PulsarClient otherRole, PulsarAdmin admin, String topic) {
    /** The limit for anything that must happen. Only a failing test waits this long. */
    static final int TIMEOUT_S = Math.max(60, Integer.parseInt(System.getenv().getOrDefault("GEMINGA_TEST_TIMEOUT_S", "0")));
    static final String SUBSCRIPTION = "sub";
    private static final Scanner DRIVER = new Scanner(System.in);

    interface Task {
        void run() throws Exception;
    }

    /** Ends the process when any thread fails. The client's threads would otherwise keep it alive. */
    static void exitOnFailure() {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            System.exit(1);
        });
    }

    /** Prints a request for test_transactions.py, and waits until it has been carried out. */
    static void askDriver(String request) {
        System.out.println(request);
        DRIVER.nextLine();
    }

    static Thread start(Task task) {
        Thread thread = new Thread(() -> {
            try {
                task.run();
            } catch (Exception error) {
                throw new AssertionError(error);
            }
        });
        thread.start();
        return thread;
    }

    static <T> T await(Future<T> future) throws Exception {
        return future.get(TIMEOUT_S, TimeUnit.SECONDS);
    }

    static void expect(Object observed, Object expected, String what) {
        if (!Objects.equals(observed, expected)) {
            throw new AssertionError(what + ": expected " + expected + ", got " + observed);
        }
    }

    static void eventually(Callable<?> observe, Object expected, String what) throws Exception {
        long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(TIMEOUT_S);
        while (!expected.equals(observe.call()) && System.nanoTime() < deadline) {
            Thread.sleep(100);
        }
        expect(observe.call(), expected, what);
    }

    static boolean causedBy(Throwable error, Class<?> type) {
        return error != null && (type.isInstance(error) || causedBy(error.getCause(), type));
    }

    static void refused(Future<?> request, Class<?>... errors) throws Exception {
        try {
            await(request);
        } catch (Exception error) {
            if (List.of(errors).stream().anyMatch(type -> causedBy(error, type))) {
                return;
            }
            throw error;
        }
        throw new AssertionError("the request succeeded; expected " + List.of(errors));
    }

    /** Receives exactly these values in this order, and returns their ids. */
    static List<MessageId> receive(Consumer<String> consumer, String... values) throws Exception {
        List<MessageId> ids = new ArrayList<>();
        for (String value : values) {
            Message<String> message = consumer.receive(TIMEOUT_S, TimeUnit.SECONDS);
            expect(message == null ? null : message.getValue(), value, "the next message");
            ids.add(message.getMessageId());
        }
        return ids;
    }

    /** A slow machine can hide a wrong delivery from this check, but cannot fail it. */
    static void receiveNothing(Consumer<String> consumer) throws Exception {
        Message<String> message = consumer.receive(500, TimeUnit.MILLISECONDS);
        expect(message == null ? null : message.getValue(), null, "the next message");
    }

    Context sibling(String suffix) {
        return new Context(client, otherRole, admin, topic + suffix);
    }

    Transaction begin() throws Exception {
        return await(client.newTransaction().withTransactionTimeout(10, TimeUnit.MINUTES).build());
    }

    ProducerBuilder<String> producer() {
        return client.newProducer(Schema.STRING).topic(topic).sendTimeout(0, TimeUnit.SECONDS).enableBatching(false);
    }

    /** Sends one entry per value, whose first letter is its key. The transaction may be null. */
    MessageId send(Transaction transaction, String... values) throws Exception {
        return send(producer(), transaction, values);
    }

    MessageId sendBatch(Transaction transaction, String... values) throws Exception {
        var builder = producer().enableBatching(true).batchingMaxMessages(values.length);
        return send(builder.batchingMaxPublishDelay(1, TimeUnit.HOURS), transaction, values);
    }

    private MessageId send(ProducerBuilder<String> builder, Transaction transaction, String... values) throws Exception {
        try (Producer<String> producer = builder.create()) {
            CompletableFuture<MessageId> last = null;
            for (String value : values) {
                var message = transaction == null ? producer.newMessage() : producer.newMessage(transaction);
                last = message.key(value.substring(0, 1)).value(value).sendAsync();
            }
            return await(last);
        }
    }

    void commit(String... values) throws Exception {
        Transaction transaction = begin();
        send(transaction, values);
        await(transaction.commit());
    }

    void abort(String... values) throws Exception {
        Transaction transaction = begin();
        send(transaction, values);
        await(transaction.abort());
    }

    Consumer<String> subscribe(SubscriptionType type) throws Exception {
        return client.newConsumer(Schema.STRING).topic(topic).subscriptionName(SUBSCRIPTION).subscriptionType(type)
                .subscriptionInitialPosition(SubscriptionInitialPosition.Earliest).enableBatchIndexAcknowledgment(true)
                .isAckReceiptEnabled(true).acknowledgmentGroupTime(0, TimeUnit.SECONDS).subscribe();
    }

    /** Reads while the broker reports more messages. Fails if it reports one that it does not deliver. */
    List<String> read(boolean compacted) throws Exception {
        List<String> values = new ArrayList<>();
        try (Reader<String> reader = client.newReader(Schema.STRING).topic(topic).startMessageId(MessageId.earliest)
                .readCompacted(compacted).create()) {
            while (reader.hasMessageAvailable()) {
                Message<String> message = reader.readNext(TIMEOUT_S, TimeUnit.SECONDS);
                expect(message != null, true, "the message that was reported after " + values + " arrives");
                values.add(message.getValue());
            }
        }
        return values;
    }

    void expectBacklog(long entries) throws Exception {
        eventually(() -> admin.topics().getStats(topic, true).getSubscriptions().get(SUBSCRIPTION).getMsgBacklog(),
                entries, "the backlog");
    }
}
