import java.time.Duration;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.StaticSessionCredentialsProvider;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.message.MessageView;

/** Sends and receives a message over TLS with both ways to pass a token. The arguments are the endpoints, namespace and token. */
public final class Login {
    private Login() {}

    public static void main(String[] args) throws Exception {
        Clients.exitOnUncaughtException();
        Clients byAccessKey = clients(args[0], args[1], new StaticSessionCredentialsProvider(args[2], "unused"));
        Clients bySecurityToken = clients(args[0], args[1], new StaticSessionCredentialsProvider("unused", "unused", args[2]));
        byAccessKey.producer("orders").build().send(Clients.message("orders", "secret").build());
        SimpleConsumer consumer = bySecurityToken.simpleConsumer("orders", "group", FilterExpression.SUB_ALL);
        MessageView message = Case.next(consumer, Clients.LONG);
        consumer.ack(message);
        System.out.println("received " + Clients.body(message));
        Runtime.getRuntime().halt(0);
    }

    private static Clients clients(String endpoints, String namespace, StaticSessionCredentialsProvider credentials) {
        return new Clients(ClientConfiguration.newBuilder()
                .setEndpoints(endpoints)
                .setNamespace(namespace)
                .setCredentialProvider(credentials)
                .setRequestTimeout(Duration.ofSeconds(60))
                .build());
    }
}
