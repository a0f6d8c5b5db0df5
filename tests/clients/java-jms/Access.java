import jakarta.jms.JMSException;

/** Single operations, which the runner tries with different roles. */
public final class Access {
    private static final String NAME = "guarded";

    private Access() {}

    public static void send(Client client) throws JMSException {
        var session = client.session();
        Client.send(session, session.createQueue(NAME), 0);
    }

    public static void browse(Client client) throws JMSException {
        var session = client.session();
        Check.browses(session.createBrowser(session.createQueue(NAME)), 0);
    }

    public static void receive(Client client) throws JMSException {
        var session = client.session();
        Check.receives(session.createConsumer(session.createQueue(NAME), "n = 0"), 0);
    }
}
