import jakarta.jms.Message;
import jakarta.jms.Session;
import java.util.List;
import java.util.Map;

/** Queues, topics, subscriptions and browsers. */
public final class Destinations {
    private Destinations() {}

    public static void queueKeepsMessagesAndSharesThem(Client client) throws Exception {
        var session = client.session();
        Client.send(session, client.queue, 0, 1, 2);
        var first = session.createConsumer(client.queue);
        Check.receives(first, 0, 1, 2);
        var second = client.session().createConsumer(client.queue);
        Check.equal(null, second.receiveNoWait());
        Client.send(session, client.queue, Check.range(3, 20, 1));
        Check.share(List.of(first, second), Check.range(3, 20, 1));
        client.awaitBacklog(client.queue, 0);
    }

    public static void bodiesSurviveInTheSimplifiedApi(Client client) throws Exception {
        try (var context = client.factory().createContext()) {
            var stream = context.createStreamMessage();
            stream.writeLong(5);
            context.createProducer().send(client.queue, "text").send(client.queue, new byte[] {7})
                    .send(client.queue, Map.<String, Object>of("k", 1)).send(client.queue, Long.valueOf(9)).send(client.queue, stream);
            var consumer = context.createConsumer(client.queue);
            Check.equal("text", consumer.receiveBody(String.class, Check.TIMEOUT_MS));
            Check.equal((byte) 7, consumer.receiveBody(byte[].class, Check.TIMEOUT_MS)[0]);
            Check.equal(Map.of("k", 1), consumer.receiveBody(Map.class, Check.TIMEOUT_MS));
            Check.equal(9L, consumer.receiveBody(Long.class, Check.TIMEOUT_MS));
            Check.equal(5L, ((jakarta.jms.StreamMessage) consumer.receive(Check.TIMEOUT_MS)).readLong());
        }
    }

    public static void recoverRedelivers(Client client) throws Exception {
        var session = client.session(Session.CLIENT_ACKNOWLEDGE);
        var consumer = session.createConsumer(client.queue);
        Client.send(session, client.queue, 0);
        Check.equal(false, Check.receives(consumer, 0).getJMSRedelivered());
        session.recover();
        Message again = Check.receives(consumer, 0);
        Check.equal(2, again.getIntProperty("JMSXDeliveryCount"));
        again.acknowledge();
        client.awaitBacklog(client.queue, 0);
    }

    public static void topicReachesEveryCurrentSubscriber(Client client) throws Exception {
        var session = client.session();
        Client.send(session, client.topic, 0);
        var all = session.createConsumer(client.topic);
        var noLocal = session.createConsumer(client.topic, null, true);
        Client.send(session, client.topic, 1);
        Client.send(client.session(), client.topic, 2);
        Check.receives(all, 1, 2);
        Check.receives(noLocal, 2);
    }

    public static void durableSubscriptionLastsUntilUnsubscribed(Client client) throws Exception {
        var session = client.session();
        session.createDurableConsumer(client.topic, "durable").close();
        Client.send(session, client.topic, 0, 1);
        try (var consumer = session.createDurableConsumer(client.topic, "durable")) {
            Check.receives(consumer, 0, 1);
        }
        session.unsubscribe("durable");
        Check.equal(List.of(), client.admin().getSubscriptions(client.topic.getTopicName()));
    }

    public static void sharedSubscriptionsDeliverEachMessageOnce(Client client) throws Exception {
        var session = client.session();
        var topic = client.topic;
        session.createSharedDurableConsumer(topic, "durable").close();
        Client.send(session, topic, 0);
        var plain = List.of(session.createSharedConsumer(topic, "plain"), session.createSharedConsumer(topic, "plain"));
        var durable = List.of(session.createSharedDurableConsumer(topic, "durable"), session.createSharedDurableConsumer(topic, "durable"));
        Client.send(session, topic, Check.range(1, 12, 1));
        Check.share(plain, Check.range(1, 12, 1));
        Check.share(durable, Check.range(0, 12, 1));
    }

    public static void browserSeesAQueueThatNeverHadAConsumer(Client client) throws Exception {
        var session = client.session();
        Check.browses(session.createBrowser(client.queue));
        Client.send(session, client.queue, 0, 1, 2, 3);
        Check.browses(session.createBrowser(client.queue), 0, 1, 2, 3);
        Check.browses(session.createBrowser(client.queue, "n > 1"), 2, 3);
        Check.receives(session.createConsumer(client.queue), 0);
        client.awaitBacklog(client.queue, 3);
        Check.browses(session.createBrowser(client.queue), 1, 2, 3);
    }

    public static void browserSeesAllPartitionsAndBatches(Client client) throws Exception {
        client.admin().createPartitionedTopic(client.queue.getQueueName(), 3);
        client.sendBatches(client.queue, Check.range(0, 12, 1));
        Check.browses(client.session().createBrowser(client.queue), Check.range(0, 12, 1));
    }

    public static void replyArrivesOnATemporaryTopic(Client client) throws Exception {
        var session = client.session();
        var replies = session.createTemporaryTopic();
        try (var consumer = session.createConsumer(replies)) {
            Message request = Client.numbered(session, 0);
            request.setJMSReplyTo(replies);
            session.createProducer(client.queue).send(request);
            var server = client.session();
            Client.send(server, Check.next(server.createConsumer(client.queue)).getJMSReplyTo(), 1);
            Check.receives(consumer, 1);
        }
    }

    public static void temporaryQueueIsDeleted(Client client) throws Exception {
        var session = client.session();
        var queue = session.createTemporaryQueue();
        try (var consumer = session.createConsumer(queue)) {
            Check.equal(null, consumer.receiveNoWait());
        }
        Check.that(client.admin().getList("public/default").contains(queue.getQueueName()), "the queue is missing");
        queue.delete();
        Check.that(!client.admin().getList("public/default").contains(queue.getQueueName()), "the queue still exists");
    }

    public static void adminDescribesAQueue(Client client) throws Exception {
        var admin = client.factory().getAdmin();
        admin.createQueue(client.queue, 2, false, null);
        Client.send(client.session(), client.queue, 0);
        Check.receives(client.session().createConsumer(client.queue), 0);
        Check.that(admin.describe(client.queue).isQueue(), "not described as a queue");
    }
}
