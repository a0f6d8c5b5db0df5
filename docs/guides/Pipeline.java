import java.util.ArrayList;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import org.apache.pulsar.client.admin.PulsarAdmin;
import org.apache.pulsar.client.api.Consumer;
import org.apache.pulsar.client.api.Message;
import org.apache.pulsar.client.api.Producer;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.client.api.Schema;
import org.apache.pulsar.client.api.SubscriptionType;
import org.apache.pulsar.client.api.transaction.Transaction;

/** Turns each order into exactly one invoice, although one order is processed twice. Arguments: service URL and HTTP URL. */
public class Pipeline {
    static void process(PulsarClient client, Consumer<String> orders, Producer<String> invoices, Message<String> order)
            throws Exception {
        Transaction transaction = client.newTransaction().withTransactionTimeout(30, TimeUnit.SECONDS).build().get();
        try {
            invoices.newMessage(transaction).value("invoice " + order.getValue()).sendAsync().get();
            orders.acknowledgeAsync(order.getMessageId(), transaction).get();
            transaction.commit().get();
        } catch (ExecutionException failure) {
            transaction.abort(); // If this fails too, the timeout aborts it.
            orders.negativeAcknowledge(order);
        }
    }

    static Consumer<String> subscribe(PulsarClient client, String topic) throws Exception {
        return client.newConsumer(Schema.STRING).topic(topic).subscriptionName("billing")
                .subscriptionType(SubscriptionType.Shared).enableBatchIndexAcknowledgment(true).subscribe();
    }

    static Producer<String> producer(PulsarClient client, String topic) throws Exception {
        return client.newProducer(Schema.STRING).topic(topic).sendTimeout(0, TimeUnit.SECONDS).create();
    }

    public static void main(String[] args) throws Exception {
        String suffix = UUID.randomUUID().toString().substring(0, 8);
        try (PulsarClient client = PulsarClient.builder().serviceUrl(args[0]).enableTransaction(true).build();
                PulsarAdmin admin = PulsarAdmin.builder().serviceHttpUrl(args[1]).build()) {
            Consumer<String> orders = subscribe(client, "orders-" + suffix);
            Consumer<String> results = subscribe(client, "invoices-" + suffix);
            admin.topicPolicies().setDeduplicationStatus("invoices-" + suffix, true);
            Producer<String> shop = producer(client, "orders-" + suffix);
            Producer<String> invoices = producer(client, "invoices-" + suffix);
            List<String> received = new ArrayList<>();
            for (String number : List.of("1", "2", "3")) {
                shop.send(number);
                Message<String> order = orders.receive();
                process(client, orders, invoices, order);
                if (number.equals("2")) {
                    process(client, orders, invoices, order); // As a second worker would after a redelivery.
                }
                received.add(results.receive().getValue());
            }
            System.out.println("4 invoices sent, received " + received);
            if (!received.equals(List.of("invoice 1", "invoice 2", "invoice 3"))) {
                throw new AssertionError("wrong: expected one invoice per order");
            }
        }
    }
}
