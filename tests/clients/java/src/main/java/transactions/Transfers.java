package transactions;

import static transactions.Context.await;
import static transactions.Context.causedBy;
import static transactions.Context.eventually;
import static transactions.Context.exitOnFailure;
import static transactions.Context.expect;
import static transactions.Context.start;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.Collections;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.Scanner;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import org.apache.pulsar.client.api.Consumer;
import org.apache.pulsar.client.api.Message;
import org.apache.pulsar.client.api.MessageId;
import org.apache.pulsar.client.api.Producer;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.client.api.PulsarClientException.TransactionConflictException;
import org.apache.pulsar.client.api.Schema;
import org.apache.pulsar.client.api.SubscriptionType;
import org.apache.pulsar.client.api.transaction.Transaction;

/**
 * Turns each message of the topic transfers into a debit and a credit on the topic bookings, in one transaction, while
 * test_transactions.py kills servers. The argument is the service URL. It answers the line "progress" once new transfers were
 * booked, and any other line with the result of the audit.
 */
public final class Transfers {
    private static final int ACCOUNTS = 32;
    private static final int WORKERS = 8;
    /** The most transfers that are published but not yet booked. */
    private static final int WINDOW = 60;

    /** A transaction is UNKNOWN if its commit was requested but not confirmed. */
    private enum Outcome { ABORTED, UNKNOWN, COMMITTED }

    private record Booking(int transfer, int account, int amount, String transaction) {
        static List<Booking> of(int transfer, String transaction) {
            Random random = new Random(transfer);
            int amount = 1 + random.nextInt(1000);
            return List.of(new Booking(transfer, random.nextInt(ACCOUNTS), -amount, transaction),
                    new Booking(transfer, random.nextInt(ACCOUNTS), amount, transaction));
        }

        static Booking parse(String text) {
            String[] words = text.split(" ");
            return new Booking(Integer.parseInt(words[0]), Integer.parseInt(words[1]), Integer.parseInt(words[2]), words[3]);
        }

        String format() {
            return transfer + " " + account + " " + amount + " " + transaction;
        }
    }

    private final PulsarClient client;
    private final Map<String, Outcome> outcomes = new ConcurrentHashMap<>();
    /** The bookings that a consumer received during the run. A redelivery has the same id; a duplicate has another. */
    private final Map<MessageId, Booking> received = new ConcurrentHashMap<>();
    private final AtomicInteger published = new AtomicInteger();
    private volatile boolean publishing = true;
    private volatile boolean working = true;

    private Transfers(String url) throws Exception {
        client = PulsarClient.builder().serviceUrl(url).enableTransaction(true).maxBackoffInterval(1, TimeUnit.SECONDS).build();
    }

    private Context topic(String name) {
        return new Context(client, null, null, name);
    }

    private void publish(Producer<String> producer) throws Exception {
        while (publishing) {
            for (int batch = 0; batch < 3 && published.get() - received.size() / 2 < WINDOW; batch++) {
                producer.sendAsync(Integer.toString(published.getAndIncrement()));
            }
            Thread.sleep(10);
        }
        await(producer.flushAsync());
    }

    private void work(Consumer<String> consumer, Producer<String> producer) throws Exception {
        while (working) {
            Message<String> message = consumer.receive(100, TimeUnit.MILLISECONDS);
            if (message == null) {
                continue;
            }
            Transaction transaction = null;
            try {
                transaction = await(client.newTransaction().withTransactionTimeout(20, TimeUnit.SECONDS).build());
                book(transaction, message, consumer, producer);
            } catch (ExecutionException | TimeoutException error) {
                if (transaction != null) {
                    // If the abort fails too, the timeout ends the transaction.
                    transaction.abort();
                }
                // After a conflict, the other transaction either books the message or causes its redelivery.
                if (!causedBy(error, TransactionConflictException.class)) {
                    System.err.println("transfer " + message.getValue() + " is retried: " + error.getMessage());
                    consumer.negativeAcknowledge(message);
                }
            }
        }
    }

    private void book(Transaction transaction, Message<String> message, Consumer<String> consumer, Producer<String> producer)
            throws Exception {
        String id = transaction.getTxnID().toString();
        expect(outcomes.put(id, Outcome.ABORTED), null, "an earlier transaction with the id " + id);
        for (Booking booking : Booking.of(Integer.parseInt(message.getValue()), id)) {
            await(producer.newMessage(transaction).key("account-" + booking.account).value(booking.format()).sendAsync());
        }
        await(consumer.acknowledgeAsync(message.getMessageId(), transaction));
        if (ThreadLocalRandom.current().nextInt(5) == 0) {
            await(transaction.abort());
            return;
        }
        outcomes.put(id, Outcome.UNKNOWN);
        await(transaction.commit());
        outcomes.put(id, Outcome.COMMITTED);
    }

    /** Waits until a transfer that is not yet published has been booked. */
    private void awaitProgress() throws Exception {
        int target = 2 * (published.get() + WINDOW);
        eventually(() -> Math.min(received.size(), target), target, "bookings");
    }

    private List<Integer> unbooked() {
        int[] bookings = new int[published.get()];
        received.values().forEach(booking -> bookings[booking.transfer]++);
        return IntStream.range(0, bookings.length).filter(transfer -> bookings[transfer] < 2).boxed().toList();
    }

    private void audit(Collection<Booking> bookings) {
        long[] balances = new long[ACCOUNTS];
        Set<String> visible = new HashSet<>();
        for (Booking booking : bookings) {
            expect(outcomes.get(booking.transaction) == Outcome.ABORTED, false, booking + " is of an aborted transaction");
            visible.add(booking.transaction);
            balances[booking.account] += booking.amount;
        }
        expect(Arrays.stream(balances).sum(), 0L, "the sum of all balances");
        var byTransfer = bookings.stream().collect(Collectors.groupingBy(Booking::transfer));
        for (int transfer = 0; transfer < published.get(); transfer++) {
            List<Booking> pair = byTransfer.getOrDefault(transfer, List.of());
            expect(pair.size(), 2, "bookings of transfer " + transfer + " " + pair);
            expect(Set.copyOf(pair), Set.copyOf(Booking.of(transfer, pair.get(0).transaction)), "the debit and the credit");
        }
        outcomes.forEach((id, outcome) -> expect(outcome != Outcome.COMMITTED || visible.contains(id), true, id + " is visible"));
    }

    private void run() throws Exception {
        var auditor = client.newConsumer(Schema.STRING).topic("bookings").subscriptionName("audit").messageListener((consumer, message) -> {
            received.put(message.getMessageId(), Booking.parse(message.getValue()));
            consumer.acknowledgeAsync(message);
        }).subscribe();
        List<Thread> workers = new ArrayList<>();
        for (int worker = 0; worker < WORKERS; worker++) {
            var consumer = client.newConsumer(Schema.STRING).topic("transfers").subscriptionName("bank").receiverQueueSize(4)
                    .subscriptionType(SubscriptionType.Shared).enableBatchIndexAcknowledgment(true)
                    .negativeAckRedeliveryDelay(200, TimeUnit.MILLISECONDS).subscribe();
            var producer = topic("bookings").producer().enableBatching(worker % 2 == 0).create();
            workers.add(start(() -> work(consumer, producer)));
        }
        var input = topic("transfers").producer().enableBatching(true).batchingMaxMessages(3).create();
        Thread publisher = start(() -> publish(input));
        for (Scanner driver = new Scanner(System.in); driver.nextLine().equals("progress");) {
            awaitProgress();
            System.out.println(received.size() / 2 + " transfers are booked");
        }
        publishing = false;
        publisher.join();
        eventually(this::unbooked, List.of(), "transfers that are not booked");
        working = false;
        for (Thread worker : workers) {
            worker.join();
        }
        auditor.close();
        audit(received.values());
        audit(readAgain());
        System.out.printf("%d transfers, each booked once; %d transactions aborted, %d commits unconfirmed%n", published.get(),
                Collections.frequency(outcomes.values(), Outcome.ABORTED), Collections.frequency(outcomes.values(), Outcome.UNKNOWN));
    }

    /** Reads each partition up to a new last message, which arrives only after all transactions before it have ended. */
    private List<Booking> readAgain() throws Exception {
        List<Booking> stored = new ArrayList<>();
        for (String partition : await(client.getPartitionsForTopic("bookings", false))) {
            topic(partition).send(null, "end");
            try (var reader = client.newReader(Schema.STRING).topic(partition).startMessageId(MessageId.earliest).create()) {
                for (String text; !(text = await(reader.readNextAsync()).getValue()).equals("end");) {
                    stored.add(Booking.parse(text));
                }
            }
        }
        return stored;
    }

    public static void main(String[] args) throws Exception {
        exitOnFailure();
        new Transfers(args[0]).run();
        System.exit(0);
    }
}
