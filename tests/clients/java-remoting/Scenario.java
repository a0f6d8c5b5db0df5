import java.util.LinkedHashMap;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;

/** Runs all cases at once and prints results that do not depend on timing. Arguments: name servers, topic prefix. */
public final class Scenario {
    private interface Steps {
        void run(Case test) throws Exception;
    }

    private final ExecutorService threads = Executors.newCachedThreadPool();
    private final Map<Case, Future<?>> running = new LinkedHashMap<>();

    private Scenario() {}

    public static void main(String[] args) throws Exception {
        Clients clients = new Clients(args[0]);
        String prefix = args[1];
        Scenario scenario = new Scenario();
        scenario.start(new Case(clients, prefix + "sends", 0), SendCases::kinds);
        scenario.start(new Case(clients, prefix + "refusals", 2), SendCases::refusals);
        scenario.start(new Case(clients, prefix + "delays", 1), SendCases::delays);
        scenario.start(new Case(clients, prefix + "transactions", 1), SendCases::transactions);
        scenario.start(new Case(clients, prefix + "offsets", 1), ConsumerCases::offsets);
        scenario.start(new Case(clients, prefix + "clustering", 4), ConsumerCases::clustering);
        scenario.start(new Case(clients, prefix + "broadcasting", 2), ConsumerCases::broadcasting);
        scenario.start(new Case(clients, prefix + "filters", 1), ConsumerCases::filters);
        scenario.start(new Case(clients, prefix + "retries", 1), ConsumerCases::retries);
        scenario.start(new Case(clients, prefix + "orderly", 2), ConsumerCases::orderly);
        for (Case test : scenario.running.keySet()) {
            try {
                scenario.running.get(test).get();
            } catch (ExecutionException error) {
                error.printStackTrace();
                test.report("FAILED", error.getCause());
            }
            test.results.forEach(result -> System.out.println("result " + test.topic.substring(prefix.length()) + ": " + result));
        }
        Runtime.getRuntime().halt(0);
    }

    private void start(Case test, Steps steps) {
        running.put(test, threads.submit(() -> {
            steps.run(test);
            return null;
        }));
    }
}
