import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.pulsar.client.api.v5.Producer;
import org.apache.pulsar.client.api.v5.PulsarClientException;
import org.apache.pulsar.client.api.v5.StreamConsumer;

/** A producer and two stream consumers that run while the test kills brokers. */
public final class Traffic {
    private static final AtomicInteger SENT = new AtomicInteger();
    private static final AtomicInteger RECEIVED = new AtomicInteger();
    private static final List<CompletableFuture<Void>> THREADS = new ArrayList<>();
    /** The next number of each key, and the consumer that has the key. */
    private static final Map<Integer, Integer> NEXT = new HashMap<>();
    private static final Map<Integer, String> READERS = new HashMap<>();
    private static volatile boolean isStopping;

    private Traffic() {}

    public static Object start(Clients clients, String topic) throws Exception {
        var pool = Executors.newCachedThreadPool();
        for (var consumer : List.of(clients.stream("a").topic(topic).subscribe(), clients.stream("b").topic(topic).subscribe())) {
            THREADS.add(CompletableFuture.runAsync(() -> consume(consumer), pool));
        }
        var producer = clients.producer(topic);
        THREADS.add(CompletableFuture.runAsync(() -> produce(producer), pool));
        return "started";
    }

    private static void produce(Producer<Integer> producer) {
        while (!isStopping) {
            int start = SENT.getAndAdd(50);
            Clients.send(producer, start, start + 50);
        }
    }

    private static void consume(StreamConsumer<Integer> consumer) {
        try {
            while (true) {
                var message = consumer.receive(Duration.ofSeconds(1));
                if (message != null) {
                    check(consumer.consumerName(), message.value());
                    consumer.acknowledgeCumulative(message.id());
                }
            }
        } catch (PulsarClientException failure) {
            throw new IllegalStateException(failure);
        }
    }

    /** A message may be repeated after a kill, but none may be skipped, and no key may change its consumer. */
    private static synchronized void check(String consumer, int number) {
        int key = number % Clients.KEYS;
        int next = NEXT.getOrDefault(key, key);
        if (number > next || !READERS.computeIfAbsent(key, unused -> consumer).equals(consumer)) {
            throw new IllegalStateException(consumer + " got " + number + "; " + READERS.get(key) + " expected " + next);
        }
        if (number == next) {
            NEXT.put(key, next + Clients.KEYS);
            RECEIVED.incrementAndGet();
        }
    }

    /** Waits for messages that are sent from now on, and commits a transaction. */
    public static Object progress(Clients clients, String topic) throws Exception {
        awaitReceived(SENT.get() + 500);
        var transaction = clients.client.newTransaction();
        transaction.commit();
        return transaction.state();
    }

    public static Object stop(Clients clients, String topic) throws Exception {
        isStopping = true;
        THREADS.get(THREADS.size() - 1).join();
        awaitReceived(SENT.get());
        return "read by " + READERS.values().stream().distinct().sorted().toList();
    }

    private static void awaitReceived(int count) throws InterruptedException {
        long deadline = System.nanoTime() + Clients.TIMEOUT.toNanos();
        while (RECEIVED.get() < count) {
            THREADS.forEach(thread -> thread.getNow(null));
            if (System.nanoTime() > deadline) {
                throw new IllegalStateException("received " + RECEIVED + " of " + count);
            }
            Thread.sleep(10);
        }
    }
}
