import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Map;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientException;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.MessageListener;
import org.apache.rocketmq.client.apis.consumer.PushConsumer;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.message.MessageBuilder;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.ProducerBuilder;

/** Builds the clients of one server. */
final class Clients {
    /** An invisible time that does not end during a run. */
    static final Duration LONG = Duration.ofMinutes(10);

    private static final ClientServiceProvider PROVIDER = ClientServiceProvider.loadService();

    private final ClientConfiguration configuration;

    Clients(String endpoints, boolean tls, Duration requestTimeout) {
        this(ClientConfiguration.newBuilder().setEndpoints(endpoints).enableSsl(tls).setRequestTimeout(requestTimeout).build());
    }

    Clients(ClientConfiguration configuration) {
        this.configuration = configuration;
    }

    /** Without this, the client's threads would keep a program alive after it has failed. */
    static void exitOnUncaughtException() {
        Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
    }

    static MessageBuilder message(String topic, String body) {
        return PROVIDER.newMessageBuilder().setTopic(topic).setBody(body.getBytes(StandardCharsets.UTF_8));
    }

    static String body(MessageView message) {
        return StandardCharsets.UTF_8.decode(message.getBody()).toString();
    }

    ProducerBuilder producer(String... topics) {
        return PROVIDER.newProducerBuilder().setClientConfiguration(configuration).setTopics(topics);
    }

    SimpleConsumer simpleConsumer(String topic, String group, FilterExpression filter) throws ClientException {
        return PROVIDER.newSimpleConsumerBuilder()
                .setClientConfiguration(configuration)
                .setConsumerGroup(group)
                .setSubscriptionExpressions(Map.of(topic, filter))
                .setAwaitDuration(Duration.ofSeconds(1))
                .build();
    }

    PushConsumer pushConsumer(String topic, String group, FilterExpression filter, MessageListener listener)
            throws ClientException {
        return PROVIDER.newPushConsumerBuilder()
                .setClientConfiguration(configuration)
                .setConsumerGroup(group)
                .setSubscriptionExpressions(Map.of(topic, filter))
                .setConsumptionThreadCount(4)
                .setMessageListener(listener)
                .build();
    }
}
