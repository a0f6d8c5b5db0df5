import com.rabbitmq.client.amqp.AmqpException;
import com.rabbitmq.client.amqp.Connection;
import com.rabbitmq.client.amqp.Consumer;
import com.rabbitmq.client.amqp.ConsumerBuilder;
import com.rabbitmq.client.amqp.Environment;
import com.rabbitmq.client.amqp.Management;
import com.rabbitmq.client.amqp.Message;
import com.rabbitmq.client.amqp.Publisher;
import com.rabbitmq.client.amqp.Requester;
import com.rabbitmq.client.amqp.Responder;
import com.rabbitmq.client.amqp.impl.AmqpEnvironmentBuilder;
import java.nio.charset.StandardCharsets;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;

/** RabbitMQ's client: declarations, a retry, a pause, a stream with a filter, and a request with its reply. */
final class RabbitApp {
    private RabbitApp() {}

    private static byte[] bytes(String text) {
        return text.getBytes(StandardCharsets.UTF_8);
    }

    private static String text(Message message) {
        return new String(message.body(), StandardCharsets.UTF_8);
    }

    private static void publish(Publisher publisher, Message message) throws Exception {
        CompletableFuture<Publisher.Status> status = new CompletableFuture<>();
        publisher.publish(message, context -> status.complete(context.status()));
        Clients.expect(Publisher.Status.ACCEPTED, status.get(Clients.TIMEOUT_S, TimeUnit.SECONDS));
    }

    static void run(String host, int port, String name) throws Exception {
        try (Environment environment = new AmqpEnvironmentBuilder().build();
                Connection connection = environment.connectionBuilder().host(host).port(port).build()) {
            useQueue(connection, name);
            useStream(connection, name + "-stream");
            call(connection);
        }
    }

    private static void useQueue(Connection connection, String name) throws Exception {
        Management management = connection.management();
        management.exchange(name).type(Management.ExchangeType.TOPIC).declare();
        management.queue(name).quorum().deliveryLimit(5).queue().declare();
        management.binding().sourceExchange(name).destinationQueue(name).key("a.*").argument("k", "v").bind();
        BlockingQueue<String> seen = new LinkedBlockingQueue<>();
        Consumer consumer = connection.consumerBuilder().queue(name).messageHandler((context, message) -> {
            Object retry = message.annotation("x-retry");
            if (retry == null) {
                context.requeue(Map.of("x-retry", "again"));
            } else {
                context.accept();
                seen.add(text(message) + " " + retry);
            }
        }).build();
        Publisher publisher = connection.publisherBuilder().exchange(name).key("a.b").build();
        publish(publisher, publisher.message(bytes("task")));
        Clients.expect("task again", seen.poll(Clients.TIMEOUT_S, TimeUnit.SECONDS));
        consumer.pause();
        publish(publisher, publisher.message(bytes("paused")));
        consumer.unpause();
        Clients.expect("paused again", seen.poll(Clients.TIMEOUT_S, TimeUnit.SECONDS));
        consumer.close();

        publish(publisher, publisher.message(bytes("purged")));
        Clients.expect(1L, management.queuePurge(name).messageCount());
        management.unbind().sourceExchange(name).destinationQueue(name).key("a.*").argument("k", "v").unbind();
        CompletableFuture<Publisher.Status> status = new CompletableFuture<>();
        publisher.publish(publisher.message(bytes("lost")), context -> status.complete(context.status()));
        Clients.expect(Publisher.Status.RELEASED, status.get(Clients.TIMEOUT_S, TimeUnit.SECONDS));
        management.queueDelete(name);
        management.exchangeDelete(name);
        try {
            management.queueInfo(name);
            throw new AssertionError("the queue still exists");
        } catch (AmqpException.AmqpEntityDoesNotExistException expected) {
            Clients.expect(true, expected.getMessage().contains(name));
        }
    }

    private static void useStream(Connection connection, String name) throws Exception {
        connection.management().queue(name).type(Management.QueueType.STREAM).declare();
        Publisher publisher = connection.publisherBuilder().queue(name).build();
        for (int number = 0; number < 3; number++) {
            publish(publisher, publisher.message(bytes("event " + number)).property("n", number));
        }
        CompletableFuture<String> first = new CompletableFuture<>();
        ConsumerBuilder builder = connection.consumerBuilder().queue(name);
        builder.stream().offset(ConsumerBuilder.StreamOffsetSpecification.FIRST).filter().sql("n > 1");
        builder.messageHandler((context, message) -> {
            context.accept();
            first.complete(text(message));
        }).build();
        Clients.expect("event 2", first.get(Clients.TIMEOUT_S, TimeUnit.SECONDS));
    }

    private static void call(Connection connection) throws Exception {
        String requests = connection.management().queue().exclusive(true).declare().name();
        Responder responder = connection.responderBuilder().requestQueue(requests)
                .handler((context, request) -> context.message(bytes("hello " + text(request)))).build();
        Requester requester = connection.requesterBuilder().requestAddress().queue(requests).requester().build();
        Message reply = requester.publish(requester.message(bytes("world"))).get(Clients.TIMEOUT_S, TimeUnit.SECONDS);
        Clients.expect("hello world", text(reply));
        requester.close();
        responder.close();
    }
}
