import java.util.concurrent.CompletableFuture;
import org.apache.pulsar.client.api.MessageId;
import org.apache.pulsar.client.api.Producer;
import org.apache.pulsar.client.api.ProducerBuilder;
import org.apache.pulsar.client.api.PulsarClient;

/** Prints the messages per second that one producer gets stored. Arguments: the service URL and the seconds to send for. */
public final class DefaultProducer {
    private DefaultProducer() {}

    public static void main(String[] arguments) throws Exception {
        try (PulsarClient client = PulsarClient.builder().serviceUrl(arguments[0]).build()) {
            // The only setting: without it, a send fails while the client's memory is full.
            ProducerBuilder<byte[]> builder = client.newProducer().blockIfQueueFull(true);
            Producer<byte[]> producer = builder.topic("default-producer").create();
            producer.send(new byte[1024]);
            long start = System.nanoTime();
            long count = 0;
            CompletableFuture<MessageId> last = null;
            for (; System.nanoTime() - start < Long.parseLong(arguments[1]) * 1_000_000_000L; count++) {
                last = producer.sendAsync(new byte[1024]);
            }
            last.get();
            System.out.println(count * 1e9 / (System.nanoTime() - start));
        }
    }
}
