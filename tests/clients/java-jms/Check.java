import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.QueueBrowser;
import java.util.ArrayList;
import java.util.Enumeration;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.Callable;
import java.util.stream.IntStream;

/** Assertions. A case shows that a message is not delivered by expecting a later one in its place. */
final class Check {
    static final long TIMEOUT_MS = 1000 * Long.parseLong(System.getenv().getOrDefault("GEMINGA_TEST_TIMEOUT_S", "60"));

    private Check() {}

    static void that(boolean condition, String problem) {
        if (!condition) {
            throw new AssertionError(problem);
        }
    }

    static void equal(Object expected, Object actual) {
        that(Objects.equals(expected, actual), "expected " + expected + ", got " + actual);
    }

    static void eventually(String what, Callable<Boolean> condition) throws Exception {
        eventually(what, TIMEOUT_MS, condition);
    }

    static void eventually(String what, long timeoutMs, Callable<Boolean> condition) throws Exception {
        long deadline = System.nanoTime() + timeoutMs * 1_000_000;
        while (!condition.call()) {
            that(System.nanoTime() < deadline, "timed out waiting until " + what);
            Thread.sleep(20);
        }
    }

    static void refused(String reason, Callable<?> action) throws Exception {
        try {
            action.call();
        } catch (JMSException error) {
            that(error.toString().contains(reason), "expected " + reason + ", got " + error);
            return;
        }
        throw new AssertionError("not refused with " + reason);
    }

    static int[] range(int first, int end, int step) {
        return IntStream.iterate(first, n -> n < end, n -> n + step).toArray();
    }

    static Message next(MessageConsumer consumer) throws JMSException {
        Message message = consumer.receive(TIMEOUT_MS);
        that(message != null, "no message arrived");
        return message;
    }

    /** Returns the last of the messages. */
    static Message receives(MessageConsumer consumer, int... numbers) throws JMSException {
        Message message = null;
        for (int number : numbers) {
            message = next(consumer);
            equal(number, message.getIntProperty("n"));
        }
        return message;
    }

    /** The consumers together receive each of the numbers once, in any order. */
    static void share(List<MessageConsumer> consumers, int... numbers) throws Exception {
        List<Integer> received = new ArrayList<>();
        eventually("all messages have arrived", () -> {
            for (MessageConsumer consumer : consumers) {
                for (Message message = consumer.receiveNoWait(); message != null; message = consumer.receiveNoWait()) {
                    received.add(message.getIntProperty("n"));
                }
            }
            return received.size() >= numbers.length;
        });
        sameNumbers(numbers, received);
    }

    static void browses(QueueBrowser browser, int... numbers) throws JMSException {
        List<Integer> seen = new ArrayList<>();
        for (Enumeration<?> messages = browser.getEnumeration(); messages.hasMoreElements();) {
            seen.add(((Message) messages.nextElement()).getIntProperty("n"));
        }
        browser.close();
        sameNumbers(numbers, seen);
    }

    private static void sameNumbers(int[] ascending, List<Integer> actual) {
        equal(IntStream.of(ascending).boxed().toList(), actual.stream().sorted().toList());
    }
}
