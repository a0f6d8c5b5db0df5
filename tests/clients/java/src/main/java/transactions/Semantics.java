package transactions;

import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import org.apache.pulsar.client.admin.PulsarAdmin;
import org.apache.pulsar.client.api.AuthenticationFactory;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.client.api.SubscriptionType;
import org.apache.pulsar.common.policies.data.AuthAction;
import org.apache.pulsar.common.policies.data.RetentionPolicies;

/**
 * Runs the short cases for test_transactions.py. The arguments are the service URL, the HTTP URL, a pattern for the names of the
 * cases, and the tokens of a super user and of the roles ann and bob.
 */
public final class Semantics {
    interface Case {
        void run(Context test) throws Exception;
    }

    private static Map<String, Case> concurrentCases() {
        Map<String, Case> cases = new LinkedHashMap<>();
        cases.put("timeout", ClientCases::timeout);
        cases.put("several-topics", ClientCases::severalTopics);
        cases.put("read-committed", ClientCases::readCommitted);
        cases.put("ack-conflicts", ClientCases::ackConflicts);
        cases.put("batch-index-acks", ClientCases::batchIndexAcks);
        cases.put("cumulative-acks", ClientCases::cumulativeAcks);
        for (SubscriptionType type : SubscriptionType.values()) {
            cases.put("redelivery-" + type, test -> ClientCases.redelivery(test, type));
        }
        cases.put("aborted-tail", ClientCases::abortedTail);
        cases.put("peek", ClientCases::peek);
        cases.put("compaction", ClientCases::compaction);
        cases.put("offload", ClientCases::offload);
        cases.put("foreign-and-unknown-ids", ClientCases::foreignAndUnknownIds);
        cases.put("admin-coordinators", AdminCases::coordinators);
        cases.put("admin-buffer", AdminCases::buffer);
        cases.put("admin-pending-acks", AdminCases::pendingAcks);
        return cases;
    }

    private static PulsarClient connect(String url, String token) throws Exception {
        return PulsarClient.builder().serviceUrl(url).authentication(AuthenticationFactory.token(token)).enableTransaction(true)
                .maxBackoffInterval(1, TimeUnit.SECONDS).operationTimeout(Context.TIMEOUT_S, TimeUnit.SECONDS).build();
    }

    private static boolean passes(String name, Case test, Context namespace) {
        try {
            test.run(namespace.sibling(name));
            System.err.println("ok    " + name);
            return true;
        } catch (Exception | AssertionError error) {
            System.err.println("FAIL  " + name);
            error.printStackTrace();
            return false;
        }
    }

    public static void main(String[] args) throws Exception {
        Context.exitOnFailure();
        PulsarAdmin admin = PulsarAdmin.builder().serviceHttpUrl(args[1]).authentication(AuthenticationFactory.token(args[3])).build();
        String namespace = "public/transactions-" + ProcessHandle.current().pid();
        admin.namespaces().createNamespace(namespace);
        admin.namespaces().setRetention(namespace, new RetentionPolicies(-1, -1));
        for (String role : List.of("ann", "bob")) {
            admin.namespaces().grantPermissionOnNamespace(namespace, role, Set.of(AuthAction.produce, AuthAction.consume));
        }
        var context = new Context(
                connect(args[0], args[4]), connect(args[0], args[5]), admin, "persistent://" + namespace + "/");
        // The later cases see or affect the whole server, so each runs alone.
        List<Map<String, Case>> rounds = List.of(concurrentCases(), Map.of("admin-abort", AdminCases::findAndAbort),
                Map.of("admin-scale", AdminCases::scale), Map.of("command-line", AdminCases::commandLine),
                Map.of("restart", ClientCases::restart));
        var threads = Executors.newFixedThreadPool(6);
        int passed = 0;
        int selected = 0;
        for (var round : rounds) {
            List<Callable<Boolean>> tasks = new ArrayList<>();
            round.keySet().stream().filter(name -> name.matches(args[2]))
                    .forEach(name -> tasks.add(() -> passes(name, round.get(name), context)));
            selected += tasks.size();
            for (var result : threads.invokeAll(tasks)) {
                passed += result.get() ? 1 : 0;
            }
        }
        System.out.println(passed + " of " + selected + " cases passed");
        System.exit(passed == selected && selected > 0 ? 0 : 1);
    }
}
