package transactions;

import static transactions.Context.await;
import static transactions.Context.exitOnFailure;
import static transactions.Context.start;

import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Scanner;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.pulsar.client.api.Consumer;
import org.apache.pulsar.client.api.Producer;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.client.api.SubscriptionType;
import org.apache.pulsar.client.api.transaction.Transaction;

/**
 * The load of benchmarks/transactions.py. Messages of 1 KiB circulate between two topics, and each transaction moves one. The
 * arguments are the service URL, a namespace and the number of concurrent transactions. It reads a number of seconds from
 * each line, runs that long, and prints the number of commits.
 */
public final class Load {
    /** Messages per thread: enough that open transactions do not hold all of them back. */
    private static final int MESSAGES = 20;

    private static void move(Context context, Consumer<String> from, Producer<String> to) throws Exception {
        var message = await(from.receiveAsync());
        Transaction transaction = context.begin();
        var sent = to.newMessage(transaction).value(message.getValue()).sendAsync();
        await(from.acknowledgeAsync(message.getMessageId(), transaction));
        await(sent);
        await(transaction.commit());
    }

    public static void main(String[] args) throws Exception {
        exitOnFailure();
        PulsarClient client = PulsarClient.builder().serviceUrl(args[0]).enableTransaction(true).build();
        var context = new Context(client, null, null, args[1] + "/");
        int concurrency = Integer.parseInt(args[2]);
        List<Consumer<String>> consumers = new ArrayList<>();
        List<Producer<String>> producers = new ArrayList<>();
        for (var topic : List.of(context.sibling("left"), context.sibling("right"))) {
            consumers.add(topic.subscribe(SubscriptionType.Shared));
            producers.add(topic.producer().create());
            topic.send(null, Collections.nCopies(concurrency * MESSAGES / 2, "x".repeat(1024)).toArray(String[]::new));
        }
        for (Scanner driver = new Scanner(System.in); driver.hasNextLine();) {
            long end = System.nanoTime() + TimeUnit.SECONDS.toNanos(Long.parseLong(driver.nextLine()));
            AtomicLong commits = new AtomicLong();
            List<Thread> threads = new ArrayList<>();
            for (int thread = 0; thread < concurrency; thread++) {
                threads.add(start(() -> {
                    while (System.nanoTime() < end) {
                        move(context, consumers.get(0), producers.get(1));
                        move(context, consumers.get(1), producers.get(0));
                        commits.addAndGet(2);
                    }
                }));
            }
            for (Thread thread : threads) {
                thread.join();
            }
            System.out.println(commits);
        }
        System.exit(0);
    }
}
