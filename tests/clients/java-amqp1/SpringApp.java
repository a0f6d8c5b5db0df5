import com.rabbitmq.client.amqp.Environment;
import com.rabbitmq.client.amqp.impl.AmqpEnvironmentBuilder;
import java.nio.charset.StandardCharsets;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.springframework.amqp.core.BindingBuilder;
import org.springframework.amqp.core.DirectExchange;
import org.springframework.amqp.core.Queue;
import org.springframework.amqp.rabbitmq.client.RabbitAmqpAdmin;
import org.springframework.amqp.rabbitmq.client.RabbitAmqpTemplate;
import org.springframework.amqp.rabbitmq.client.SingleAmqpConnectionFactory;
import org.springframework.amqp.rabbitmq.client.listener.RabbitAmqpListenerContainer;

/** Spring's admin, template and listener container. */
final class SpringApp {
    private SpringApp() {}

    private static <T> T await(CompletableFuture<T> future) throws Exception {
        return future.get(Clients.TIMEOUT_S, TimeUnit.SECONDS);
    }

    static void run(String host, int port, String name) throws Exception {
        try (Environment environment = new AmqpEnvironmentBuilder().build()) {
            SingleAmqpConnectionFactory factory = new SingleAmqpConnectionFactory(environment).setHost(host).setPort(port);
            RabbitAmqpAdmin admin = new RabbitAmqpAdmin(factory);
            Queue queue = new Queue(name);
            DirectExchange exchange = new DirectExchange(name);
            admin.declareQueue(queue);
            admin.declareExchange(exchange);
            admin.declareBinding(BindingBuilder.bind(queue).to(exchange).with("key"));

            RabbitAmqpTemplate template = new RabbitAmqpTemplate(factory);
            Clients.expect(true, await(template.convertAndSend(name, "key", "first")));
            Clients.expect("first", await(template.receiveAndConvert(name)));
            CompletableFuture<Object> reply = template.convertSendAndReceive(name, "key", "ping");
            Clients.expect(true, await(template.receiveAndReply(name, (String request) -> request + " pong")));
            Clients.expect("ping pong", await(reply));

            CompletableFuture<String> heard = new CompletableFuture<>();
            RabbitAmqpListenerContainer container = new RabbitAmqpListenerContainer(factory);
            container.setQueueNames(name);
            container.setupMessageListener(message -> heard.complete(new String(message.getBody(), StandardCharsets.UTF_8)));
            container.afterPropertiesSet();
            container.start();
            await(template.convertAndSend(name, "second"));
            Clients.expect("second", await(heard));
            container.stop();
            template.destroy();
            factory.destroy();
        }
    }
}
