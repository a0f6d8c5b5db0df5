import java.time.Duration;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;

/** Runs all cases at once against the endpoints in the argument, and prints results that do not depend on timing. */
public final class Scenario {
    private interface Steps {
        void run(Case test) throws Exception;
    }

    private final ExecutorService threads = Executors.newCachedThreadPool();
    private final Map<Case, Future<?>> running = new LinkedHashMap<>();

    private Scenario() {}

    public static void main(String[] args) throws Exception {
        Clients.exitOnUncaughtException();
        Clients tls = new Clients(args[0], true, Duration.ofSeconds(60));
        Clients plain = new Clients(args[0], false, Duration.ofSeconds(60));
        Scenario scenario = new Scenario();
        scenario.start(new Case(tls, "normal", "NORMAL"), MessageCases::normal);
        scenario.start(new Case(plain, "fifo", "FIFO"), MessageCases::fifo);
        scenario.start(new Case(plain, "timed", "DELAY"), MessageCases::timed);
        scenario.start(new Case(plain, "recall", "DELAY"), MessageCases::recall);
        scenario.start(new Case(plain, "transaction", "TRANSACTION"), MessageCases::transaction);
        scenario.start(new Case(plain, "check-back", "TRANSACTION"), MessageCases::checkBack);
        scenario.start(new Case(plain, "refusals", "NORMAL"), MessageCases::refusals);
        scenario.start(new Case(plain, "filters", "NORMAL"), FilterCases::run);
        scenario.start(new Case(plain, "invisible", "NORMAL"), ConsumerCases::invisibleTime);
        scenario.start(new Case(plain, "simple-retries", "NORMAL"), ConsumerCases::simpleRetries);
        scenario.start(new Case(plain, "fifo-blocking", "FIFO"), ConsumerCases::fifoBlocking);
        scenario.start(new Case(tls, "push", "NORMAL"), ConsumerCases::push);
        scenario.start(new Case(plain, "push-retries", "NORMAL"), test -> ConsumerCases.pushRetries(test, false));
        scenario.start(new Case(plain, "push-fifo", "FIFO"), test -> ConsumerCases.pushRetries(test, true));
        scenario.printResults();
        // Closing a push consumer would wait for its long polls.
        Runtime.getRuntime().halt(0);
    }

    private void start(Case test, Steps steps) {
        running.put(test, threads.submit(() -> {
            steps.run(test);
            return null;
        }));
    }

    private void printResults() throws InterruptedException {
        for (Case test : running.keySet()) {
            try {
                running.get(test).get();
            } catch (ExecutionException error) {
                error.printStackTrace();
                test.report("FAILED", error.getCause());
            }
            test.results.forEach(result -> System.out.println("result " + test.topic + ": " + result));
        }
    }
}
