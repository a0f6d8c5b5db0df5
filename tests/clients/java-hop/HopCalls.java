import com.rabbitmq.http.client.Client;
import com.rabbitmq.http.client.domain.BindingInfo;
import com.rabbitmq.http.client.domain.ExchangeInfo;
import com.rabbitmq.http.client.domain.OutboundMessage;
import com.rabbitmq.http.client.domain.PolicyInfo;
import com.rabbitmq.http.client.domain.QueueInfo;
import com.rabbitmq.http.client.domain.UserPermissions;
import java.net.URI;
import java.util.List;
import java.util.Map;
import java.util.function.BooleanSupplier;

/** Makes Hop's calls, and prints what does not depend on the server. results.txt has RabbitMQ's lines. */
final class HopCalls {
    private static final String HOST = "hop";

    private HopCalls() {}

    public static void main(String[] arguments) throws Exception {
        var client = new Client(URI.create(arguments[0]).toURL(), "guest", "guest");
        client.createVhost(HOST);
        client.updatePermissions(HOST, "guest", new UserPermissions(".*", ".*", ".*"));
        server(client);
        users(client);
        topology(client);
        messages(client);
        connections(client);
        client.deleteVhost(HOST);
        show("deleted virtual host", client.getVhost(HOST));
        System.exit(0);
    }

    private static void show(String name, Object value) {
        System.out.println("result " + name + ": " + value);
    }

    /** RabbitMQ's statistics are late. */
    private static void await(BooleanSupplier condition) throws InterruptedException {
        while (!condition.getAsBoolean()) {
            Thread.sleep(100);
        }
    }

    private static void server(Client client) {
        show("alive", client.alivenessTest(HOST));
        show("user", client.whoAmI().getName() + " " + client.whoAmI().getTags());
        String node = client.getOverview().getNode();
        show("node", client.getNode(node).isRunning() && !client.getNodes().isEmpty());
        show("cluster has a name", !client.getClusterName().getName().isEmpty());
        show("extensions are listed", client.getExtensions() != null);
        show("absent", List.of(client.getOperatorPolicies(), client.getVhostLimits(), client.getTopicPermissions()));
    }

    private static void users(Client client) {
        client.createUser("hop user", "secret".toCharArray(), List.of("management"));
        client.updateUser("hop user", null, List.of("monitoring"));
        show("tags", client.getUser("hop user").getTags());
        client.updatePermissions(HOST, "hop user", new UserPermissions("^r", "^w", "^c"));
        var permissions = client.getPermissions(HOST, "hop user");
        show("permissions", List.of(permissions.getRead(), permissions.getWrite(), permissions.getConfigure()));
        show("permission counts", List.of(client.getPermissionsIn(HOST).size(), client.getPermissionsOf("hop user").size()));
        client.clearPermissions(HOST, "hop user");
        client.deleteUser("hop user");
        show("deleted user", client.getUser("hop user"));
    }

    private static void topology(Client client) {
        client.declareExchange(HOST, "orders", new ExchangeInfo("topic", true, false));
        client.declareExchange(HOST, "audit", new ExchangeInfo("fanout", true, false));
        client.declareQueue(HOST, "a queue", new QueueInfo(true, false, false));
        for (String key : List.of("order.*", "order.#", "a b", "a+b", "a/b", "100%", "")) {
            client.bindQueue(HOST, "a queue", "orders", key);
            client.bindExchange(HOST, "audit", "orders", key);
        }
        show("keys", keys(client.getQueueBindingsBetween(HOST, "orders", "a queue")));
        show("bindings", List.of(client.getBindingsBySource(HOST, "orders").size(), client.getQueueBindings(HOST, "a queue").size()));
        for (String key : List.of("order.*", "order.#", "a b", "a/b")) {
            client.unbindQueue(HOST, "a queue", "orders", key);
            client.unbindExchange(HOST, "audit", "orders", key);
        }
        show("left to the queue", keys(client.getQueueBindingsBetween(HOST, "orders", "a queue")));
        show("left to the exchange", keys(client.getExchangeBindingsByDestination(HOST, "audit")));
        client.declarePolicy(HOST, "short", new PolicyInfo("^b", 1, "queues", Map.of("max-length", 9)));
        show("policy", client.getPolicies(HOST).get(0).getDefinition());
        client.deletePolicy(HOST, "short");
        client.deleteExchange(HOST, "audit");
        show("deleted exchange", client.getExchange(HOST, "audit"));
        show("exported", client.getDefinitions().getQueues().stream().anyMatch(it -> it.getName().equals("a queue")));
    }

    private static List<String> keys(List<BindingInfo> bindings) {
        return bindings.stream().map(it -> it.getRoutingKey() + "=" + it.getPropertiesKey()).sorted().toList();
    }

    private static void messages(Client client) throws InterruptedException {
        for (String key : List.of("a+b", "a+b", "nowhere")) {
            show("routed", client.publish(HOST, "orders", key, new OutboundMessage().payload("text")));
        }
        await(() -> client.getQueue(HOST, "a queue").getMessagesReady() == 2);
        show("message", client.get(HOST, "a queue").getPayload());
        client.purgeQueue(HOST, "a queue");
        show("purged", client.get(HOST, "a queue"));
        client.deleteQueue(HOST, "a queue");
        show("queues", client.getQueues(HOST));
    }

    /** The test has opened one connection with one channel. */
    private static void connections(Client client) throws InterruptedException {
        await(() -> !client.getChannels().isEmpty() && !client.getConnections().isEmpty());
        String name = client.getConnections().get(0).getName();
        show("connection", client.getConnection(name).getUser() + " " + client.getChannels(name).size());
        show("of the user", client.getConnectionsOfUser("guest").size());
        client.closeAllConnectionsOfUser("guest");
        await(() -> client.getConnections().isEmpty());
    }
}
