import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import org.apache.pulsar.client.api.v5.Checkpoint;
import org.apache.pulsar.client.api.v5.CheckpointConsumerBuilder;
import org.apache.pulsar.client.api.v5.Message;
import org.apache.pulsar.client.api.v5.StreamConsumer;
import org.apache.pulsar.client.api.v5.config.BackoffPolicy;
import org.apache.pulsar.client.api.v5.config.DeadLetterPolicy;
import org.apache.pulsar.client.api.v5.schema.Schema;

/** Cases for each kind of consumer. Each gets a new topic. */
public final class Consumers {
    private Consumers() {}

    public static Object queue(Clients clients, String topic) throws Exception {
        try (var consumer = clients.queue().topic(topic).subscribe()) {
            clients.send(topic, 0, 100);
            var messages = Clients.receive(consumer::receive, 100);
            messages.forEach(message -> consumer.acknowledge(message.id()));
            return List.of(Clients.describe(messages), consumer.topic().split(":")[0]);
        }
    }

    public static Object deadLetter(Clients clients, String topic) throws Exception {
        String target = topic.replaceFirst("\\w+:", "topic:") + "-failed";
        var policy = DeadLetterPolicy.builder().maxRedeliverCount(1).deadLetterTopic(target).build();
        var backoff = BackoffPolicy.exponential(Duration.ofMillis(10), Duration.ofMillis(100));
        try (var consumer = clients.queue().topic(topic).deadLetterPolicy(policy).negativeAckRedeliveryBackoff(backoff).subscribe();
                var failed = clients.client.newQueueConsumer(Schema.bytes()).topic(target).subscriptionName("s").subscribe()) {
            clients.send(topic, 0, 1);
            var results = new ArrayList<Object>();
            for (int attempt = 0; attempt < 2; attempt++) {
                var message = consumer.receive(Clients.TIMEOUT);
                results.add(message.redeliveryCount());
                consumer.negativeAcknowledge(message.id());
            }
            results.add(failed.receive(Clients.TIMEOUT).properties().get("REAL_SUBSCRIPTION"));
            return results;
        }
    }

    /** The second consumer continues after the first one's acknowledgement. */
    public static Object stream(Clients clients, String topic) throws Exception {
        var results = new ArrayList<String>();
        for (int start = 0; start < 200; start += 100) {
            try (var consumer = clients.stream("from-" + start).topic(topic).subscribe()) {
                clients.send(topic, start, start + 100);
                var messages = Clients.receive(consumer::receive, 100);
                consumer.acknowledgeCumulative(messages.get(99).id());
                results.add(Clients.describe(messages));
            }
        }
        return results;
    }

    /** Two consumers divide the keys. When one leaves, the other gets them all. */
    public static Object streamGroup(Clients clients, String topic) throws Exception {
        try (var first = clients.stream("a").topic(topic).subscribe()) {
            var all = new ArrayList<Message<Integer>>();
            int ofSecond = 0;
            try (var second = clients.stream("b").topic(topic).subscribe()) {
                clients.send(topic, 0, 100);
                long deadline = System.nanoTime() + Clients.TIMEOUT.toNanos();
                while (all.size() < 100 && System.nanoTime() < deadline) {
                    poll(first, all);
                    ofSecond += poll(second, all);
                }
            }
            clients.send(topic, 100, 200);
            all.addAll(Clients.receive(first::receive, 100));
            return List.of(Clients.describe(all), ofSecond > 0 && ofSecond < 100 ? "divided" : "not divided");
        }
    }

    private static int poll(StreamConsumer<Integer> consumer, List<Message<Integer>> all) throws Exception {
        var message = consumer.receive(Duration.ofMillis(5));
        if (message == null) {
            return 0;
        }
        all.add(message);
        consumer.acknowledgeCumulative(message.id());
        return 1;
    }

    private static CheckpointConsumerBuilder<Integer> from(Clients clients, String topic, Checkpoint start) {
        return clients.client.newCheckpointConsumer(Schema.int32()).topic(topic).startPosition(start);
    }

    public static Object checkpoint(Clients clients, String topic) throws Exception {
        var all = new ArrayList<Message<Integer>>();
        byte[] stored;
        try (var consumer = from(clients, topic, Checkpoint.earliest()).create()) {
            clients.send(topic, 0, 100);
            all.addAll(Clients.receive(consumer::receive, 37));
            stored = consumer.checkpoint().toByteArray();
        }
        try (var resumed = from(clients, topic, Checkpoint.fromByteArray(stored)).create();
                var latest = from(clients, topic, Checkpoint.latest()).create()) {
            all.addAll(Clients.receive(resumed::receive, 63));
            clients.send(topic, 100, 110);
            return List.of(Clients.describe(all), Clients.describe(Clients.receive(latest::receive, 10)));
        }
    }

    public static Object checkpointGroup(Clients clients, String topic) throws Exception {
        try (var consumer = from(clients, topic, Checkpoint.earliest()).consumerGroup("group").create()) {
            clients.send(topic, 0, 100);
            return Clients.describe(Clients.receive(consumer::receive, 100));
        }
    }

    /** An aborted transaction sends 1. A committed one acknowledges 0 and sends 2, which a later consumer gets first. */
    public static Object transaction(Clients clients, String topic) throws Exception {
        var aborted = clients.client.newTransaction();
        var committed = clients.client.newTransaction();
        try (var consumer = clients.queue().topic(topic).subscribe(); var producer = clients.producer(topic)) {
            Clients.send(producer, 0, 1);
            var input = consumer.receive(Clients.TIMEOUT);
            producer.newMessage().transaction(aborted).key("key-0").value(1).send();
            aborted.abort();
            consumer.acknowledge(input.id(), committed);
            producer.newMessage().transaction(committed).key("key-0").value(2).send();
            committed.commit();
        }
        try (var consumer = clients.queue().topic(topic).subscribe()) {
            return List.of(aborted.state(), committed.state(), Clients.describe(Clients.receive(consumer::receive, 1)));
        }
    }

    public static Object abortedAcknowledgement(Clients clients, String topic) throws Exception {
        try (var consumer = clients.queue().topic(topic).subscribe()) {
            clients.send(topic, 0, 1);
            var transaction = clients.client.newTransaction();
            consumer.acknowledge(consumer.receive(Clients.TIMEOUT).id(), transaction);
            transaction.abort();
            return Clients.describe(Clients.receive(consumer::receive, 1));
        }
    }
}
