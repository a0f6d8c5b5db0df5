import com.datastax.oss.pulsar.jms.PulsarConnectionFactory;
import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.Queue;
import jakarta.jms.Session;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.IntStream;

/**
 * Traffic during which the runner kills brokers. Persistent and transacted senders fill a queue, and two transacted
 * consumers with selectors move its messages to a second queue. No number is sent twice, so none may arrive twice.
 */
public final class Load {
    private static final int GROUP = 4;
    private static final int STEPS = 10;
    /** A transaction that a failed session leaves open holds up its queues until it times out after a minute. */
    private static final long TIMEOUT_MS = 120_000 + Check.TIMEOUT_MS;
    private static Load current;

    private final Client client;
    private final Queue output;
    private final AtomicInteger nextNumber = new AtomicInteger();
    private final Set<Integer> acknowledged = ConcurrentHashMap.newKeySet();
    private final Set<Integer> rolledBack = ConcurrentHashMap.newKeySet();
    private final Set<int[]> transactions = ConcurrentHashMap.newKeySet();
    private final List<Worker> senders = List.of(
            new Worker(Session.AUTO_ACKNOWLEDGE, this::sendPersistent), new Worker(Session.SESSION_TRANSACTED, this::sendTransacted));
    private final List<Worker> movers = List.of(
            new Worker(Session.SESSION_TRANSACTED, (session, worker) -> move(session, worker, "n % 2 = 0")),
            new Worker(Session.SESSION_TRANSACTED, (session, worker) -> move(session, worker, "n % 2 = 1 OR n % 3 = 0")));

    private interface Job {
        void run(Session session, Worker worker) throws Exception;
    }

    /** Runs a job, and starts it again with a new connection factory after a failure. */
    private final class Worker extends Thread {
        final AtomicInteger steps = new AtomicInteger();
        volatile boolean running = true;
        private final int mode;
        private final Job job;

        Worker(int mode, Job job) {
            this.mode = mode;
            this.job = job;
        }

        @Override
        public void run() {
            while (running) {
                try (var factory = new PulsarConnectionFactory(client.settings); var connection = factory.createConnection()) {
                    connection.start();
                    job.run(connection.createSession(mode), this);
                } catch (Exception error) {
                    System.err.println("reconnecting after " + error);
                    LockSupport.parkNanos(500_000_000);
                }
            }
        }

        void finish() throws InterruptedException {
            running = false;
            join();
        }
    }

    private Load(Client client) throws JMSException {
        this.client = client;
        output = client.session().createQueue(Client.unique());
        client.settings.put("maxBackoffIntervalNanos", 1_000_000_000L);
        client.settings.put("producerConfig", Map.of("batchingEnabled", true));
        client.factory().getAdmin().createQueue(client.queue, 4, false, null);
        client.factory().getAdmin().createQueue(output, 0, false, null);
    }

    public static void start(Client client) throws Exception {
        current = new Load(client);
        current.workers().forEach(Thread::start);
    }

    public static void awaitProgress(Client client) throws Exception {
        for (Worker worker : current.workers()) {
            int target = worker.steps.get() + STEPS;
            Check.eventually("every worker makes progress", TIMEOUT_MS, () -> worker.steps.get() >= target);
        }
    }

    public static String verify(Client client) throws Exception {
        return current.check(current.drain(client));
    }

    private List<Worker> workers() {
        List<Worker> all = new ArrayList<>(senders);
        all.addAll(movers);
        return all;
    }

    private int[] nextGroup() throws InterruptedException {
        Thread.sleep(30);
        int first = nextNumber.getAndAdd(GROUP);
        return Check.range(first, first + GROUP, 1);
    }

    private void sendPersistent(Session session, Worker worker) throws Exception {
        while (worker.running) {
            int[] numbers = nextGroup();
            if (worker.steps.get() % 2 == 0) {
                Client.send(session, client.queue, numbers);
            } else {
                Client.sendAsync(session, client.queue, numbers);
            }
            IntStream.of(numbers).forEach(acknowledged::add);
            worker.steps.incrementAndGet();
        }
    }

    private void sendTransacted(Session session, Worker worker) throws Exception {
        while (worker.running) {
            int[] numbers = nextGroup();
            IntStream.of(numbers).forEach(rolledBack::add);
            Client.send(session, client.queue, numbers);
            if (worker.steps.get() % 3 == 0) {
                session.rollback();
            } else {
                // If the commit fails, its outcome is unknown.
                IntStream.of(numbers).forEach(rolledBack::remove);
                transactions.add(numbers);
                session.commit();
                IntStream.of(numbers).forEach(acknowledged::add);
            }
            worker.steps.incrementAndGet();
        }
    }

    private void move(Session session, Worker worker, String selector) throws JMSException {
        var consumer = session.createConsumer(client.queue, selector);
        while (worker.running) {
            int moved = 0;
            for (Message message; moved < 5 && (message = consumer.receive(50)) != null; moved++) {
                Client.send(session, output, message.getIntProperty("n"));
            }
            if (moved > 0) {
                session.commit();
                worker.steps.incrementAndGet();
            }
        }
    }

    /** The senders outrun the movers on a slow machine, so the timeout starts again whenever the backlog has halved. */
    private void awaitEmptyQueue(Client reader) throws Exception {
        var admin = reader.admin();
        Callable<Long> backlog =
                () -> admin.getPartitionedStats(client.queue.getQueueName(), false).getSubscriptions().get("jms-queue").getMsgBacklog();
        for (long left = backlog.call(); left > 0; left /= 2) {
            long target = left / 2;
            Check.eventually("the first queue has at most " + target + " messages", TIMEOUT_MS, () -> backlog.call() <= target);
        }
    }

    private List<Integer> drain(Client reader) throws Exception {
        for (Worker sender : senders) {
            sender.finish();
        }
        awaitEmptyQueue(reader);
        for (Worker mover : movers) {
            mover.finish();
        }
        var session = reader.session();
        Client.send(session, output, -1);
        var consumer = session.createConsumer(output);
        List<Integer> received = new ArrayList<>();
        for (int n; (n = consumer.receive(TIMEOUT_MS).getIntProperty("n")) >= 0;) {
            received.add(n);
        }
        return received;
    }

    private String check(List<Integer> received) {
        Set<Integer> distinct = Set.copyOf(received);
        Check.that(distinct.containsAll(acknowledged), "lost: " + acknowledged.stream().filter(n -> !distinct.contains(n)).toList());
        Check.that(rolledBack.stream().noneMatch(distinct::contains), "a rolled-back message was delivered");
        Check.that(received.size() == distinct.size(), (received.size() - distinct.size()) + " duplicates");
        for (int[] numbers : transactions) {
            Check.that(IntStream.of(numbers).filter(distinct::contains).count() % GROUP == 0, "partial transaction at " + numbers[0]);
        }
        return acknowledged.size() + " acknowledged messages arrived once, and none of " + rolledBack.size() + " rolled back";
    }
}
