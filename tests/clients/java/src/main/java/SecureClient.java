import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.TimeUnit;
import org.apache.pulsar.client.api.Authentication;
import org.apache.pulsar.client.api.AuthenticationFactory;
import org.apache.pulsar.client.api.Consumer;
import org.apache.pulsar.client.api.Producer;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.client.api.PulsarClientException;
import org.apache.pulsar.client.api.Schema;

/** The official Java client over TLS, with a token and with a certificate. Run by test_tls.py. */
public class SecureClient {
    static PulsarClient connect(String url, Path dir, Authentication authentication) throws Exception {
        return PulsarClient.builder().serviceUrl(url).authentication(authentication)
                .tlsTrustCertsFilePath(dir.resolve("ca.pem").toString()).enableTlsHostnameVerification(true).build();
    }

    static void roundTrip(PulsarClient client, String topic) throws Exception {
        try (Consumer<String> consumer = client.newConsumer(Schema.STRING).topic(topic).subscriptionName("s").subscribe();
                Producer<String> producer = client.newProducer(Schema.STRING).topic(topic).create()) {
            String text = "x".repeat(1 << 20);
            producer.send(text);
            if (!text.equals(consumer.receive(20, TimeUnit.SECONDS).getValue())) {
                throw new AssertionError("the message changed");
            }
            consumer.unsubscribe();
        }
    }

    public static void main(String[] args) throws Exception {
        Path dir = Path.of(args[0]);
        String token = Files.readString(dir.resolve("app.token"));
        for (String url : List.of(args[1], args[2])) {
            Authentication certificate =
                    AuthenticationFactory.TLS(dir.resolve("app.pem").toString(), dir.resolve("app.key").toString());
            for (Authentication authentication : List.of(AuthenticationFactory.token(token), certificate)) {
                try (PulsarClient client = connect(url, dir, authentication)) {
                    roundTrip(client, "shop/orders/java");
                }
            }
        }
        try (PulsarClient client = connect(args[1], dir, AuthenticationFactory.token(token))) {
            client.newProducer().topic("public/default/java").create();
            throw new AssertionError("a producer without a grant was accepted");
        } catch (PulsarClientException.AuthorizationException expected) {
            System.out.println("refused without a grant: " + expected.getMessage());
        }
    }
}
