import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.Random;
import java.util.Scanner;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicReference;
import org.apache.rocketmq.client.apis.ClientException;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.message.Message;
import org.apache.rocketmq.client.apis.producer.Producer;

/**
 * The load of the benchmark. It serves all runs, so that the client's code is compiled only once.
 *
 * <p>Each input line is a run: {@code ENDPOINTS TOPIC SIZE CONSUMERS SECONDS}. The answer is the number of messages, all of which
 * were acknowledged to the producer and, if there are consumers, by a consumer. The group has the name of the topic.
 */
public final class Throughput {
    /** The limit of unanswered sends or, with consumers, of messages that they have not acknowledged. */
    private static final int WINDOW = 256;

    private final Semaphore window = new Semaphore(WINDOW);
    private final AtomicReference<Throwable> failure = new AtomicReference<>();
    private final Producer producer;
    private final Message message;
    private final boolean consumed;

    private Throughput(String endpoints, String topic, int size, int consumers) throws ClientException {
        Clients clients = new Clients(endpoints, false, Duration.ofSeconds(60));
        byte[] body = new byte[size];
        new Random(1).nextBytes(body);
        producer = clients.producer(topic).build();
        message = Clients.message(topic, "x").setBody(body).build();
        consumed = consumers > 0;
        for (int number = 0; number < consumers; number++) {
            receive(clients.simpleConsumer(topic, topic, FilterExpression.SUB_ALL));
        }
    }

    public static void main(String[] args) throws Exception {
        Clients.exitOnUncaughtException();
        Map<String, Throughput> loads = new HashMap<>();
        for (Scanner input = new Scanner(System.in); input.hasNextLine(); ) {
            String[] run = input.nextLine().split(" ");
            String key = run[0] + run[1];
            if (!loads.containsKey(key)) {
                loads.put(key, new Throughput(run[0], run[1], Integer.parseInt(run[2]), Integer.parseInt(run[3])));
            }
            System.out.println("messages " + loads.get(key).run(Double.parseDouble(run[4])));
        }
        Runtime.getRuntime().halt(0);
    }

    private long run(double seconds) throws InterruptedException {
        long count = 0;
        for (long end = System.nanoTime() + (long) (seconds * 1e9); count < WINDOW || System.nanoTime() < end; count++) {
            acquire(1);
            producer.sendAsync(message).thenRun(() -> window.release(consumed ? 0 : 1)).exceptionally(this::fail);
        }
        acquire(WINDOW);
        window.release(WINDOW);
        return count;
    }

    private void acquire(int permits) throws InterruptedException {
        if (!window.tryAcquire(permits, 60, TimeUnit.SECONDS) || failure.get() != null) {
            throw new IllegalStateException("a request failed or a message is missing", failure.get());
        }
    }

    private void receive(SimpleConsumer consumer) {
        consumer.receiveAsync(32, Clients.LONG).thenAccept(messages -> {
            receive(consumer);
            messages.forEach(received -> consumer.ackAsync(received).thenRun(window::release).exceptionally(this::fail));
        }).exceptionally(this::fail);
    }

    private Void fail(Throwable error) {
        failure.compareAndSet(null, error);
        return null;
    }
}
