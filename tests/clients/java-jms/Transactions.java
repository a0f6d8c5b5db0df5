import jakarta.jms.Destination;
import jakarta.jms.MessageConsumer;
import jakarta.jms.Session;
import java.util.List;

/** Transacted sessions. */
public final class Transactions {
    private Transactions() {}

    public static void onlyCommittedSendsAreDelivered(Client client) throws Exception {
        var consumer = client.session().createConsumer(client.queue);
        var session = client.session(Session.SESSION_TRANSACTED);
        Client.send(session, client.queue, 0, 1);
        session.rollback();
        try (var closed = client.session(Session.SESSION_TRANSACTED)) {
            Client.send(closed, client.queue, 2);
        }
        Client.send(session, client.queue, 3, 4);
        Check.equal(null, consumer.receive(100));
        session.commit();
        Check.browses(session.createBrowser(client.queue), 3, 4);
        Check.receives(consumer, 3, 4);
    }

    public static void receiveAndSendAreAtomic(Client client) throws Exception {
        var output = client.session().createConsumer(client.topic);
        var session = client.session(Session.SESSION_TRANSACTED);
        var input = session.createConsumer(client.queue);
        Client.send(client.session(), client.queue, 0);
        Check.receives(input, 0);
        Client.send(session, client.topic, 1);
        session.rollback();
        Check.equal(true, Check.receives(input, 0).getJMSRedelivered());
        Client.send(session, client.topic, 2);
        session.commit();
        Check.receives(output, 2);
        client.awaitBacklog(client.queue, 0);
    }

    public static void nonDurableSubscriberTakesPart(Client client) throws Exception {
        var session = client.session(Session.SESSION_TRANSACTED);
        rollBackThenCommit(client, session, client.topic, session.createConsumer(client.topic));
    }

    public static void sharedSubscriberTakesPart(Client client) throws Exception {
        var session = client.session(Session.SESSION_TRANSACTED);
        rollBackThenCommit(client, session, client.topic, session.createSharedConsumer(client.topic, "shared"));
    }

    public static void durableSubscriberTakesPart(Client client) throws Exception {
        var session = client.session(Session.SESSION_TRANSACTED);
        rollBackThenCommit(client, session, client.topic, session.createDurableConsumer(client.topic, "durable"));
    }

    private static void rollBackThenCommit(Client client, Session session, Destination from, MessageConsumer consumer) throws Exception {
        Client.send(client.session(), from, 0, 1);
        Check.receives(consumer, 0, 1);
        session.rollback();
        Check.receives(consumer, 0, 1);
        session.commit();
        client.awaitBacklog(from, 0);
    }

    public static void selectorsCommitTheirPartsOfABatch(Client client) throws Exception {
        var session = client.session(Session.SESSION_TRANSACTED);
        var even = session.createConsumer(client.queue, "n % 2 = 0");
        client.sendBatches(client.queue, Check.range(0, Client.BATCH, 1));
        Check.receives(even, 0);
        session.commit();
        Check.receives(even, 2, 4);
        session.rollback();
        Check.receives(even, 2);
        session.commit();
        even.close();
        Check.share(List.of(session.createConsumer(client.queue)), 1, 3, 4, 5);
        session.commit();
        client.awaitBacklog(client.queue, 0);
    }
}
