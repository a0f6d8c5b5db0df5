import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.stream.IntStream;
import org.apache.rocketmq.client.apis.ClientException;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.message.Message;
import org.apache.rocketmq.client.apis.message.MessageBuilder;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.Producer;
import org.apache.rocketmq.client.apis.producer.Transaction;
import org.apache.rocketmq.client.apis.producer.TransactionResolution;

/**
 * Sends and consumes all four message types while the parent process kills brokers.
 *
 * <p>The arguments are the endpoints and a prefix. Each type has a topic and a group called PREFIX-TYPE. The program prints
 * one line per event, {@code EVENT TYPE SENDER NUMBER}. After a line on its input it stops sending, but goes on consuming.
 */
public final class KillLoad {
    private static final List<String> TYPES = List.of("NORMAL", "FIFO", "DELAY", "TRANSACTION");
    private static final int SENDERS = 3;
    private static final long PAUSE_MS = 10;

    private final Map<String, TransactionResolution> unconfirmed = new ConcurrentHashMap<>();
    private final String prefix;
    private final Producer producer;
    private volatile boolean sending = true;

    private KillLoad(Clients clients, String prefix) throws ClientException {
        this.prefix = prefix;
        producer = clients.producer(TYPES.stream().map(this::topic).toArray(String[]::new))
                .setTransactionChecker(half -> unconfirmed.getOrDefault(Clients.body(half), TransactionResolution.UNKNOWN))
                .build();
    }

    public static void main(String[] args) throws Exception {
        Clients.exitOnUncaughtException();
        Clients clients = new Clients(args[0], false, Duration.ofSeconds(20));
        KillLoad load = new KillLoad(clients, args[1]);
        ExecutorService threads = Executors.newCachedThreadPool();
        List<Future<?>> senders = new ArrayList<>();
        for (String type : TYPES) {
            String topic = load.topic(type);
            clients.pushConsumer(topic, topic, FilterExpression.SUB_ALL, KillLoad::process);
            SimpleConsumer simple = clients.simpleConsumer(topic, topic, FilterExpression.SUB_ALL);
            threads.submit(() -> consume(simple));
            IntStream.range(0, SENDERS).forEach(sender -> senders.add(threads.submit(() -> load.send(type, sender))));
        }
        Scanner input = new Scanner(System.in);
        input.nextLine();
        load.sending = false;
        for (Future<?> sender : senders) {
            sender.get();
        }
        System.out.println("stopped");
        input.hasNextLine();
        Runtime.getRuntime().halt(0);
    }

    private String topic(String type) {
        return prefix + "-" + type;
    }

    private static ConsumeResult process(MessageView message) {
        boolean early = System.currentTimeMillis() < message.getDeliveryTimestamp().orElse(0L);
        System.out.println((early ? "early " : "received ") + Clients.body(message));
        return ConsumeResult.SUCCESS;
    }

    private static Void consume(SimpleConsumer consumer) throws InterruptedException {
        while (true) {
            succeeds(() -> {
                for (MessageView message : consumer.receive(8, Duration.ofSeconds(10))) {
                    process(message);
                    consumer.ack(message);
                }
            });
        }
    }

    private Void send(String type, int sender) throws Exception {
        for (int number = 0; sending; Thread.sleep(PAUSE_MS)) {
            String body = type + " " + sender + " " + number;
            MessageBuilder message = Clients.message(topic(type), body);
            if (type.equals("FIFO")) {
                message.setMessageGroup("sender-" + sender);
            } else if (type.equals("DELAY")) {
                message.setDeliveryTimestamp(System.currentTimeMillis() + 2000);
            }
            if (type.equals("TRANSACTION")) {
                transact(message.build(), body, number++);
            } else if (succeeds(() -> producer.send(message.build()))) {
                System.out.println("acknowledged " + body);
                number++;
            }
        }
        return null;
    }

    /** Rolls back one message in three and each failed send, and leaves one decision in five to a check-back. */
    private void transact(Message message, String body, int number) throws Exception {
        Transaction transaction = producer.beginTransaction();
        boolean stored = succeeds(() -> producer.send(message, transaction));
        boolean commit = stored && number % 3 != 0;
        System.out.println((commit ? "acknowledged " : "rolled-back ") + body);
        unconfirmed.put(body, commit ? TransactionResolution.COMMIT : TransactionResolution.ROLLBACK);
        // A confirmed decision must hold without a check-back, so the checker no longer knows it.
        if (stored && number % 5 != 0 && succeeds(commit ? transaction::commit : transaction::rollback)) {
            unconfirmed.remove(body);
        }
    }

    private static boolean succeeds(Case.Action action) throws InterruptedException {
        try {
            action.run();
            return true;
        } catch (Exception error) {
            System.err.println(error);
            Thread.sleep(200);
            return false;
        }
    }
}
