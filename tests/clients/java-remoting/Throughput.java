import java.util.HashMap;
import java.util.Map;
import java.util.Random;
import java.util.Scanner;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendCallback;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.message.Message;

/** The load of the benchmark, with the input and output of the program of this name for gRPC. */
public final class Throughput implements SendCallback {
    /** The limit of unanswered sends or, with consumers, of messages that they have not received. */
    private static final int WINDOW = 256;
    /** Each message to this topic has its own key. */
    private static final String KEYED_TOPIC = "keyed";

    private final Semaphore window = new Semaphore(WINDOW);
    private final DefaultMQProducer producer;
    private final String topic;
    private final byte[] body;
    private final boolean consumed;
    private volatile Object failure;

    private Throughput(Clients clients, String topic, int size, int consumers) throws Exception {
        this.topic = topic;
        body = new byte[size];
        new Random(1).nextBytes(body);
        producer = clients.producer(topic);
        consumed = consumers > 0;
        if (consumed) {
            var consumer = clients.pushConsumer(topic);
            consumer.subscribe(topic, "*");
            // RocketMQ would start at the end of a queue that was empty when it was asked.
            consumer.setConsumeFromWhere(org.apache.rocketmq.common.consumer.ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
                window.release(messages.size());
                return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
            });
            consumer.start();
        }
    }

    public static void main(String[] args) throws Exception {
        Map<String, Throughput> loads = new HashMap<>();
        try (Scanner input = new Scanner(System.in)) {
            while (input.hasNextLine()) {
                String[] run = input.nextLine().split(" ");
                String key = run[0] + run[1];
                if (!loads.containsKey(key)) {
                    loads.put(key, new Throughput(new Clients(run[0]), run[1], Integer.parseInt(run[2]), Integer.parseInt(run[3])));
                }
                System.out.println("messages " + loads.get(key).run(Double.parseDouble(run[4])));
            }
        } catch (Exception error) {
            error.printStackTrace();
        }
        Runtime.getRuntime().halt(0);
    }

    private long run(double seconds) throws Exception {
        long count = 0;
        for (long end = System.nanoTime() + (long) (seconds * 1e9); count < WINDOW || System.nanoTime() < end; count++) {
            acquire(1);
            Message message = new Message(topic, body);
            if (topic.equals(KEYED_TOPIC)) {
                message.setKeys("order-" + count);
            }
            producer.send(message, this);
        }
        acquire(WINDOW);
        window.release(WINDOW);
        return count;
    }

    private void acquire(int permits) throws InterruptedException {
        if (!window.tryAcquire(permits, 60, TimeUnit.SECONDS) || failure != null) {
            throw new IllegalStateException("a request failed or a message is missing: " + failure);
        }
    }

    @Override
    public void onSuccess(SendResult result) {
        if (result.getSendStatus() != SendStatus.SEND_OK) {
            failure = result;
        }
        window.release(consumed ? 0 : 1);
    }

    @Override
    public void onException(Throwable error) {
        failure = error;
    }
}
