import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.pulsar.client.admin.PulsarAdminException;
import org.apache.pulsar.common.policies.data.ScalableSubscriptionType;

/** Cases for the administration of topics. Each gets the name of a scalable topic that does not exist. */
public final class Topics {
    private Topics() {}

    private interface Call {
        void run() throws PulsarAdminException;
    }

    private static int status(Call call) {
        try {
            call.run();
            return 204;
        } catch (PulsarAdminException failure) {
            return failure.getStatusCode();
        }
    }

    public static Object lifecycle(Clients clients, String topic) throws Exception {
        var topics = clients.admin.scalableTopics();
        var properties = Map.of("case", "lifecycle");
        var results = new ArrayList<Object>();
        results.add(status(() -> topics.getMetadata(topic)));
        results.add(status(() -> topics.createScalableTopic(topic, 0)));
        topics.createScalableTopic(topic, 2, properties);
        results.add(status(() -> topics.createScalableTopic(topic, 2)));
        var metadata = topics.getMetadata(topic);
        results.addAll(List.of(metadata.getEpoch(), metadata.getNextSegmentId(), metadata.getProperties()));
        metadata.getSegments().values().forEach(it -> results.add(it.getState() + " to " + it.getHashRange().getEnd()));
        results.add(topics.listScalableTopicsByProperties("public/default", properties).equals(List.of(topic)));
        topics.deleteScalableTopic(topic);
        results.add(topics.listScalableTopics("public/default").contains(topic));
        results.add(status(() -> topics.deleteScalableTopic(topic)));
        return results;
    }

    public static Object subscriptions(Clients clients, String topic) throws Exception {
        var topics = clients.admin.scalableTopics();
        topics.createScalableTopic(topic, 2);
        clients.send(topic, 0, 10);
        var results = new ArrayList<Object>();
        for (int attempt = 0; attempt < 2; attempt++) {
            results.add(status(() -> topics.createSubscription(topic, "queue", ScalableSubscriptionType.QUEUE)));
        }
        results.add(read(clients, topic, 10));
        topics.clearBacklog(topic, "queue");
        clients.send(topic, 10, 20);
        results.add(read(clients, topic, 10));
        topics.seekSubscription(topic, "queue", 1);
        results.add(read(clients, topic, 20));
        results.add(status(() -> topics.deleteSubscription(topic, "queue")));
        return results;
    }

    private static String read(Clients clients, String topic, int count) throws Exception {
        try (var consumer = clients.queue().topic(topic).subscribe()) {
            return Clients.describe(Clients.receive(consumer::receive, count));
        }
    }

    /** The consumers of a namespace get an existing and a new topic, and only those that have a property. */
    public static Object namespace(Clients clients, String topic) throws Exception {
        var topics = clients.admin.scalableTopics();
        var properties = Map.of("case", "namespace");
        topics.createScalableTopic(topic, 1, properties);
        topics.createScalableTopic(topic + "-other", 1);
        clients.send(topic + "-other", 100, 110);
        clients.send(topic, 0, 10);
        try (var queue = clients.queue().namespace("public/default", properties).subscribe();
                var stream = clients.stream("a").namespace("public/default", properties).subscribe()) {
            var results = new ArrayList<String>();
            results.add(Clients.describe(Clients.receive(queue::receive, 10)));
            results.add(Clients.describe(Clients.receive(stream::receive, 10)));
            topics.createScalableTopic(topic + "-new", 2, properties);
            clients.send(topic + "-new", 10, 20);
            results.add(Clients.describe(Clients.receive(queue::receive, 10)));
            results.add(Clients.describe(Clients.receive(stream::receive, 10)));
            return results;
        }
    }

    public static Object split(Clients clients, String topic) throws Exception {
        clients.admin.scalableTopics().createScalableTopic(topic, 1);
        return status(() -> clients.admin.scalableTopics().splitSegment(topic, 0));
    }

    /** Running consumers read the messages that a new producer sends to added partitions. */
    public static Object growth(Clients clients, String scalable) throws Exception {
        String topic = scalable.replace("topic:", "persistent:");
        clients.admin.topics().createPartitionedTopic(topic, 1);
        try (var queue = clients.queue().topic(topic).subscribe(); var stream = clients.stream("a").topic(topic).subscribe()) {
            clients.admin.topics().updatePartitionedTopic(topic, 3);
            clients.send(topic, 0, 100);
            return List.of(
                    Clients.describe(Clients.receive(queue::receive, 100)),
                    Clients.describe(Clients.receive(stream::receive, 100)));
        }
    }
}
