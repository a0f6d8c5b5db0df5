import java.util.Objects;

/** Runs a small application with each Java client of AMQP 1.0. The arguments are the host, the port and a unique name. */
public final class Clients {
    static final long TIMEOUT_S = 30;

    private Clients() {}

    static void expect(Object expected, Object actual) {
        if (!Objects.equals(expected, actual)) {
            throw new AssertionError("expected " + expected + ", got " + actual);
        }
    }

    public static void main(String[] arguments) {
        try {
            String host = arguments[0];
            int port = Integer.parseInt(arguments[1]);
            RabbitApp.run(host, port, arguments[2] + "-rabbit");
            SpringApp.run(host, port, arguments[2] + "-spring");
            QpidApps.runProton(host, port, arguments[2] + "-proton");
            QpidApps.runJms(host, port, arguments[2] + "-jms");
        } catch (Exception | AssertionError error) {
            error.printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }
}
