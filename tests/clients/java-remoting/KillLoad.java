import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/**
 * Sends and receives all four kinds of messages until a line arrives, and prints the events that the program of this name for gRPC
 * prints. Each group has two consumers. Normal messages fail once in a while, and so pass through the retry topic.
 */
public final class KillLoad implements TransactionListener {
    private static final List<String> KINDS = List.of("NORMAL", "FIFO", "DELAY", "TRANSACTION");
    private static final int SENDERS = 3;
    private static final long DELAY_MS = 1000;

    private final Map<String, LocalTransactionState> decisions = new ConcurrentHashMap<>();
    private volatile boolean sending = true;

    private KillLoad() {}

    public static void main(String[] args) throws Exception {
        Clients clients = new Clients(args[0]);
        KillLoad load = new KillLoad();
        var producer = clients.producer("senders", load);
        // A repeated send would store a second half message, which gets the same decision.
        producer.setRetryTimesWhenSendFailed(0);
        List<Thread> senders = new ArrayList<>();
        for (String kind : KINDS) {
            String topic = args[1] + "-" + kind;
            for (int number = 0; number < SENDERS; number++) {
                int sender = number;
                senders.add(new Thread(() -> load.send(producer, topic, kind, sender)));
            }
            consume(clients, topic, kind);
            consume(clients, topic, kind);
        }
        senders.forEach(Thread::start);
        System.in.read();
        load.sending = false;
        for (Thread sender : senders) {
            sender.join();
        }
        System.out.println("stopped");
    }

    private static void consume(Clients clients, String topic, String kind) throws Exception {
        var consumer = clients.pushConsumer(topic);
        consumer.subscribe(topic, "*");
        if (kind.equals("FIFO")) {
            consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
                System.out.println("received " + Clients.body(messages.get(0)));
                return ConsumeOrderlyStatus.SUCCESS;
            });
        } else {
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
                MessageExt message = messages.get(0);
                if (kind.equals("NORMAL") && message.getReconsumeTimes() == 0 && Clients.body(message).endsWith("7")) {
                    context.setDelayLevelWhenNextConsume(1);
                    return ConsumeConcurrentlyStatus.RECONSUME_LATER;
                }
                boolean isEarly = kind.equals("DELAY") && System.currentTimeMillis() < message.getBornTimestamp() + DELAY_MS;
                System.out.println((isEarly ? "early " : "received ") + Clients.body(message));
                return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
            });
        }
        consumer.start();
    }

    private void send(DefaultMQProducer producer, String topic, String kind, int sender) {
        for (int number = 0; sending; ) {
            String body = kind + " " + sender + " " + number;
            Message message = Clients.message(topic, body);
            try {
                Thread.sleep(40);
                if (kind.equals("TRANSACTION")) {
                    producer.sendMessageInTransaction(message, number++);
                    continue;
                }
                if (kind.equals("DELAY")) {
                    message.setDelayTimeLevel(1);
                }
                producer.send(message, Case.BY_NUMBER, sender);
                System.out.println("acknowledged " + body);
                number++;
            } catch (Exception error) {
                decisions.putIfAbsent(body, LocalTransactionState.ROLLBACK_MESSAGE);
            }
        }
    }

    /** Rolls back one message in three, and leaves one decision in five to a check-back. */
    @Override
    public LocalTransactionState executeLocalTransaction(Message message, Object number) {
        boolean commits = (int) number % 3 != 0;
        var decision = commits ? LocalTransactionState.COMMIT_MESSAGE : LocalTransactionState.ROLLBACK_MESSAGE;
        decisions.put(Clients.body(message), decision);
        System.out.println((commits ? "acknowledged " : "rolled-back ") + Clients.body(message));
        return (int) number % 5 == 0 ? LocalTransactionState.UNKNOW : decision;
    }

    @Override
    public LocalTransactionState checkLocalTransaction(MessageExt half) {
        return decisions.getOrDefault(Clients.body(half), LocalTransactionState.UNKNOW);
    }
}
