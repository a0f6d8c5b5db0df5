import com.datastax.oss.pulsar.jms.PulsarMessageConsumer;
import jakarta.jms.Message;
import jakarta.jms.Session;
import java.util.List;
import java.util.Map;

/** Server-side selectors on queues and topics. */
public final class Selectors {
    private static final String EVEN = "n % 2 = 0";
    private static final String ODD = "n % 2 = 1";

    private Selectors() {}

    public static void rejectedMessagesStayInTheQueue(Client client) throws Exception {
        var session = client.session();
        var even = session.createConsumer(client.queue, EVEN);
        Client.send(session, client.queue, Check.range(0, 24, 1));
        Check.receives(even, Check.range(0, 24, 2));
        client.awaitBacklog(client.queue, 12);
        client.admin().unload(client.queue.getQueueName());
        Check.equal(false, Check.receives(session.createConsumer(client.queue), Check.range(1, 24, 2)).getJMSRedelivered());
        client.awaitBacklog(client.queue, 0);
    }

    public static void longSelectors(Client client) throws Exception {
        var session = client.session();
        var even = session.createConsumer(client.queue, EVEN + " OR text = '" + "x".repeat(8000) + "'");
        Client.send(session, client.queue, Check.range(0, 4, 1));
        Check.receives(even, 0, 2);
    }

    public static void idleConsumerDoesNotStarveOthers(Client client) throws Exception {
        client.settings.put("consumerConfig", Map.of("receiverQueueSize", 4));
        var session = client.session();
        var idle = session.createConsumer(client.queue, EVEN);
        Check.equal(null, idle.receiveNoWait());
        client.sendBatches(client.queue, Check.range(0, 300, 1));
        var odd = session.createConsumer(client.queue, ODD);
        Check.receives(odd, Check.range(1, 300, 2));
        Check.receives(idle, Check.range(0, 300, 2));
        Check.equal(0L, ((PulsarMessageConsumer) odd).getSkippedMessages());
        client.awaitBacklog(client.queue, 0);
    }

    public static void overlappingSelectorsShareBatches(Client client) throws Exception {
        var session = client.session();
        var consumers = List.of(session.createConsumer(client.queue, EVEN), session.createConsumer(client.queue, "n % 3 = 0"),
                session.createConsumer(client.queue));
        client.sendBatches(client.queue, Check.range(0, 60, 1));
        Check.share(consumers, Check.range(0, 60, 1));
        client.awaitBacklog(client.queue, 0);
    }

    public static void batchIndexAcknowledgementsCoverOnlyTheirMessages(Client client) throws Exception {
        client.settings.put("consumerConfig",
                Map.of("batchIndexAckEnabled", true, "ackReceiptEnabled", true, "acknowledgementsGroupTimeMicros", 0));
        var session = client.session();
        client.sendBatches(client.queue, Check.range(0, Client.BATCH, 1));
        for (int number : Check.range(1, Client.BATCH, 2)) {
            try (var odd = session.createConsumer(client.queue, ODD)) {
                Check.receives(odd, number);
            }
        }
        Check.receives(session.createConsumer(client.queue), 0, 2, 4);
        client.awaitBacklog(client.queue, 0);
    }

    public static void unacknowledgedMessagesGoToAnotherMatchingConsumer(Client client) throws Exception {
        var session = client.session(Session.CLIENT_ACKNOWLEDGE);
        Client.send(session, client.queue, 0, 1, 2, 3);
        Check.receives(session.createConsumer(client.queue, EVEN), 0, 2);
        var high = client.session().createConsumer(client.queue, "n >= 2");
        Check.receives(high, 3);
        session.close();
        Check.receives(high, 2);
        Check.receives(client.session().createConsumer(client.queue), 0, 1);
    }

    public static void delayedMessageWaitsForItsTimeAndItsConsumer(Client client) throws Exception {
        var session = client.session();
        var producer = session.createProducer(client.queue);
        producer.setDeliveryDelay(500);
        long start = System.currentTimeMillis();
        producer.send(Client.numbered(session, 0));
        producer.send(Client.numbered(session, 1));
        Check.receives(session.createConsumer(client.queue, ODD), 1);
        Check.that(System.currentTimeMillis() >= start + 500, "delivered early");
        Check.receives(session.createConsumer(client.queue, EVEN), 0);
    }

    public static void messageIsSelectedByItsId(Client client) throws Exception {
        client.factory().getAdmin().createQueue(client.queue, 2, false, null);
        var session = client.session();
        for (var queue : List.of(client.queue, session.createQueue(Client.unique()))) {
            Client.send(session, queue, 0, 1);
            Message wanted = Client.numbered(session, 2);
            session.createProducer(queue).send(wanted);
            Check.receives(session.createConsumer(queue, "JMSMessageID = '" + wanted.getJMSMessageID() + "'"), 2);
        }
    }

    public static void topicSubscriptionsDropRejectedMessages(Client client) throws Exception {
        var session = client.session();
        var topic = client.topic;
        session.createDurableConsumer(topic, "durable", ODD, false).close();
        var plain = session.createConsumer(topic, EVEN);
        var shared = List.of(session.createSharedConsumer(topic, "shared", ODD), session.createSharedConsumer(topic, "shared", ODD));
        Client.send(session, topic, 0, 1, 2, 3);
        client.sendBatches(topic, Check.range(4, 16, 1));
        Check.receives(plain, Check.range(0, 16, 2));
        Check.receives(session.createDurableConsumer(topic, "durable", ODD, false), Check.range(1, 16, 2));
        Check.share(shared, Check.range(1, 16, 2));
        client.awaitBacklog(topic, 0);
    }

    public static void subscriptionSelectorAppliesToAllConsumers(Client client) throws Exception {
        var admin = client.factory().getAdmin();
        admin.createQueue(client.queue, 0, true, "n < 0");
        admin.setQueueSubscriptionSelector(client.queue, true, "n >= 4");
        var session = client.session();
        Client.send(session, client.queue, Check.range(0, 8, 1));
        Check.receives(session.createConsumer(client.queue, EVEN), 4, 6);
        Check.receives(session.createConsumer(client.queue), 5, 7);
        client.awaitBacklog(client.queue, 0);
    }

    public static void subscriptionSelectorChangesUnderConsumers(Client client) throws Exception {
        client.settings.put("consumerConfig",
                Map.of("batchIndexAckEnabled", true, "ackReceiptEnabled", true, "acknowledgementsGroupTimeMicros", 0));
        var admin = client.factory().getAdmin();
        admin.createQueue(client.queue, 0, true, ODD);
        var session = client.session();
        client.sendBatches(client.queue, Check.range(0, Client.BATCH, 1));
        var consumer = session.createConsumer(client.queue);
        Check.receives(consumer, 1);
        admin.setQueueSubscriptionSelector(client.queue, true, "n > 0 AND n <> 11");
        Check.receives(consumer, 3);
        consumer.close();
        // The first batch keeps its numbering, so its last message is neither lost nor mistaken for another.
        client.admin().unload(client.queue.getQueueName());
        consumer = session.createConsumer(client.queue);
        Check.receives(consumer, 5);
        admin.setQueueSubscriptionSelector(client.queue, true, "n <> 13");
        Client.send(session, client.queue, 11, 12, 13, 14);
        Check.receives(consumer, 11, 12, 14);
        client.awaitBacklog(client.queue, 0);
    }

    public static void expiredMessagesLeaveTheQueue(Client client) throws Exception {
        client.settings.remove("jms.useServerSideFiltering");
        var session = client.session();
        session.createConsumer(client.queue).close();
        var producer = session.createProducer(client.queue);
        for (int number = 0; number < 5; number++) {
            // The client ignores setTimeToLive.
            producer.send(Client.numbered(session, number), producer.getDeliveryMode(), producer.getPriority(), 100);
        }
        Client.send(session, client.queue, 5);
        Thread.sleep(200);
        var consumer = session.createConsumer(client.queue);
        Check.receives(consumer, 5);
        client.awaitBacklog(client.queue, 0);
        Check.equal(0L, ((PulsarMessageConsumer) consumer).getSkippedMessages());
    }

    public static void expiredMessagesOfABatchDoNotRepeatTheOthers(Client client) throws Exception {
        client.settings.remove("jms.useServerSideFiltering");
        client.session().createConsumer(client.queue).close();
        client.evenTimeToLiveMs = 100;
        client.sendBatches(client.queue, Check.range(0, Client.BATCH, 1));
        Thread.sleep(200);
        var consumer = client.session().createConsumer(client.queue);
        Check.receives(consumer, Check.range(1, Client.BATCH, 2));
        client.awaitBacklog(client.queue, 0);
    }

    public static void unselectedMessagesAreDroppedOnRequest(Client client) throws Exception {
        client.settings.put("jms.acknowledgeRejectedMessages", true);
        var session = client.session();
        var low = session.createConsumer(client.queue, "n < 2");
        var even = session.createConsumer(client.queue, "n >= 2 AND " + EVEN);
        // A queue's consumer connects at its first receive.
        Check.equal(null, low.receive(1));
        Check.equal(null, even.receive(1));
        Client.send(session, client.queue, Check.range(0, 6, 1));
        client.sendBatches(client.queue, Check.range(6, 6 + Client.BATCH, 1));
        Check.receives(low, 0, 1);
        Check.receives(even, Check.range(2, 6 + Client.BATCH, 2));
        client.awaitBacklog(client.queue, 0);
    }

    public static void ownMessagesAreDroppedByTheBroker(Client client) throws Exception {
        client.settings.put("jms.enableClientSideEmulation", true);
        var session = client.session();
        var consumer = session.createConsumer(client.topic, EVEN, true);
        Client.send(session, client.topic, 0, 1);
        Client.send(client.session(), client.topic, 2, 3, 4);
        Check.receives(consumer, 2, 4);
        Check.equal(0L, ((PulsarMessageConsumer) consumer).getSkippedMessages());
    }

    public static void unusableSelectorsAreRefused(Client client) throws Exception {
        var session = client.session();
        Check.refused("GM-2024", () -> session.createConsumer(client.topic, "JMSXDeliveryCount > 1"));
        session.createSharedConsumer(client.topic, "shared", EVEN);
        Check.refused("GM-2024", () -> session.createSharedConsumer(client.topic, "shared", ODD));
    }
}
