package app;

import java.util.List;
import java.util.Set;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.spring.annotation.ConsumeMode;
import org.apache.rocketmq.spring.annotation.RocketMQMessageListener;
import org.apache.rocketmq.spring.annotation.RocketMQTransactionListener;
import org.apache.rocketmq.spring.core.RocketMQListener;
import org.apache.rocketmq.spring.core.RocketMQLocalTransactionListener;
import org.apache.rocketmq.spring.core.RocketMQLocalTransactionState;
import org.apache.rocketmq.spring.core.RocketMQTemplate;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.messaging.Message;
import org.springframework.messaging.support.MessageBuilder;
import org.springframework.stereotype.Component;

/** An application on the Spring starter with its defaults. Its listeners start before their topics exist. */
@SpringBootApplication
public class SpringApp {
    private static final BlockingQueue<String> ORDERS = new LinkedBlockingQueue<>();
    private static final BlockingQueue<String> STEPS = new LinkedBlockingQueue<>();

    /** A message's body. */
    public record Order(String item, int count) {}

    /** Fails once for a flaky order. */
    @Component
    @RocketMQMessageListener(topic = "orders", consumerGroup = "billing", selectorExpression = "eu")
    public static class Billing implements RocketMQListener<Order> {
        private final Set<String> seen = ConcurrentHashMap.newKeySet();

        @Override
        public void onMessage(Order order) {
            if (seen.add(order.item()) && order.item().equals("flaky")) {
                throw new IllegalStateException("try again");
            }
            ORDERS.add(order.item() + " " + order.count());
        }
    }

    /** Consumes in order. */
    @Component
    @RocketMQMessageListener(topic = "steps", consumerGroup = "tracking", consumeMode = ConsumeMode.ORDERLY)
    public static class Tracking implements RocketMQListener<String> {
        @Override
        public void onMessage(String step) {
            STEPS.add(step);
        }
    }

    /** Takes the decision from the argument, and commits when it is asked. */
    @RocketMQTransactionListener
    @SuppressWarnings("rawtypes")
    public static class Decisions implements RocketMQLocalTransactionListener {
        @Override
        public RocketMQLocalTransactionState executeLocalTransaction(Message message, Object decision) {
            return (RocketMQLocalTransactionState) decision;
        }

        @Override
        public RocketMQLocalTransactionState checkLocalTransaction(Message message) {
            return RocketMQLocalTransactionState.COMMIT;
        }
    }

    private static Message<Order> order(String item) {
        return MessageBuilder.withPayload(new Order(item, 2)).build();
    }

    private static void print(BlockingQueue<String> events, int count) throws InterruptedException {
        for (int number = 0; number < count; number++) {
            System.out.println("result " + (events == STEPS ? number + " " : "") + events.poll(120, TimeUnit.SECONDS));
        }
    }

    public static void main(String[] args) throws Exception {
        try (var context = SpringApplication.run(SpringApp.class, args)) {
            RocketMQTemplate template = context.getBean(RocketMQTemplate.class);
            template.convertAndSend("orders:eu", new Order("plain", 1));
            template.convertAndSend("orders:us", new Order("filtered", 1));
            template.syncSend("orders:eu", order("flaky"));
            template.syncSend("orders:eu", List.of(order("first of a batch"), order("second of a batch")));
            template.syncSendDelayTimeSeconds("orders:eu", order("delayed"), 2);
            for (var decision : RocketMQLocalTransactionState.values()) {
                template.sendMessageInTransaction("orders:eu", order(decision.name()), decision);
            }
            for (String step : List.of("created", "paid", "shipped")) {
                template.syncSendOrderly("steps", step, "order-1");
            }
            print(ORDERS, 7);
            print(STEPS, 3);
        }
        System.exit(0);
    }
}
