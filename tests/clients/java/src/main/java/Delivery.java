import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.apache.pulsar.client.api.Consumer;
import org.apache.pulsar.client.api.ConsumerBuilder;
import org.apache.pulsar.client.api.Message;
import org.apache.pulsar.client.api.MessageId;
import org.apache.pulsar.client.api.Producer;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.client.api.SubscriptionType;

/** Drives the official Java client for tests/e2e/pulsar/test_delivery.py, which describes the cases. */
public final class Delivery {
    private Delivery() {}

    public static void main(String[] args) throws IOException {
        try (PulsarClient client = PulsarClient.builder().serviceUrl(args[1]).build()) {
            switch (args[0]) {
                case "batches" -> batches(client, args[2]);
                case "oversized" -> oversized(client, args[2]);
                default -> throw new IllegalArgumentException(args[0]);
            }
        }
    }

    /** Reports that the client is ready and waits for a line on standard input. */
    private static void pause() throws IOException {
        System.out.println("ready");
        System.in.read();
    }

    private static List<Message<byte[]>> receive(Consumer<byte[]> consumer, int count) throws IOException {
        List<Message<byte[]>> messages = new ArrayList<>();
        while (messages.size() < count) {
            Message<byte[]> message = consumer.receive(30, TimeUnit.SECONDS);
            messages.add(Objects.requireNonNull(message, "received " + messages.size() + " of " + count));
        }
        return messages;
    }

    /** The client groups these into one bit set per batch, which does not show the size of the batch. */
    private static void acknowledge(Consumer<byte[]> consumer, List<Message<byte[]>> messages) {
        messages.stream().map(consumer::acknowledgeAsync).toList().forEach(CompletableFuture::join);
    }

    private static void publishBatch(Producer<byte[]> producer) throws IOException {
        for (byte n = 0; n < 10; n++) {
            producer.sendAsync(new byte[] {n});
        }
        producer.flush();
    }

    private static void batches(PulsarClient client, String topic) throws IOException {
        ConsumerBuilder<byte[]> builder = client.newConsumer().topic(topic).subscriptionName("s")
                .subscriptionType(SubscriptionType.Shared).receiverQueueSize(10)
                .enableBatchIndexAcknowledgment(true).isAckReceiptEnabled(true)
                .negativeAckRedeliveryDelay(100, TimeUnit.MILLISECONDS);
        Producer<byte[]> producer =
                client.newProducer().topic(topic).batchingMaxPublishDelay(1, TimeUnit.HOURS).create();
        Consumer<byte[]> consumer = builder.subscribe();
        for (int batch = 0; batch < 3; batch++) {
            publishBatch(producer);
        }
        List<Message<byte[]>> all = receive(consumer, 30);
        acknowledge(consumer, all.stream().filter(message -> message.getData()[0] != 0).toList());
        all.stream().filter(message -> message.getData()[0] == 0).forEach(consumer::negativeAcknowledge);
        receive(consumer, 3);
        consumer.close();
        consumer = builder.subscribe();
        acknowledge(consumer, receive(consumer, 3));
        publishBatch(producer);
        acknowledge(consumer, receive(consumer, 10));
        pause();
    }

    private static void oversized(PulsarClient client, String topic) throws IOException {
        Producer<byte[]> producer =
                client.newProducer().topic(topic).enableBatching(false).sendTimeout(0, TimeUnit.SECONDS).create();
        pause();
        CompletableFuture<MessageId> large = producer.sendAsync(new byte[1 << 20]);
        if (large.handle((id, error) -> error == null).join()) {
            throw new IllegalStateException("the oversized message was accepted");
        }
        producer.send(new byte[5]);
    }
}
