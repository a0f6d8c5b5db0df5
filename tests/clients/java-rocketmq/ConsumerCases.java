import java.time.Duration;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.message.MessageBuilder;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.Producer;
import org.apache.rocketmq.client.apis.producer.SendReceipt;

/** The cases for invisible time, retries and dead letters, with both consumers. */
final class ConsumerCases {
    private static final Duration SECOND = Duration.ofSeconds(1);

    private ConsumerCases() {}

    static void invisibleTime(Case test) throws Exception {
        SimpleConsumer consumer = test.consumer();
        test.producer().send(test.labelled("job"));
        long began = System.currentTimeMillis();
        MessageView first = Case.next(consumer, SECOND);
        MessageView second = Case.next(consumer, Clients.LONG);
        test.report("not early", System.currentTimeMillis() - began >= SECOND.toMillis());
        test.report("attempts", List.of(Case.attempt(first), Case.attempt(second)));
        test.report("redelivered", Case.describe(second));
        test.report("same id", first.getMessageId().equals(second.getMessageId()));
        // A handle's time counts from the response, so it can still be valid just after the redelivery.
        Thread.sleep(SECOND.toMillis());
        test.reportOutcome("acknowledgement with an expired handle", () -> consumer.ack(first));
        test.reportOutcome("change with an expired handle", () -> consumer.changeInvisibleDuration(first, SECOND));
        test.report("while invisible", Case.sortedBodies(Case.drain(consumer, 0)));
        consumer.changeInvisibleDuration(second, SECOND);
        MessageView third = Case.next(consumer, Clients.LONG);
        test.report("after shortening", Case.attempt(third));
        consumer.changeInvisibleDuration(third, Clients.LONG.multipliedBy(2));
        test.reportOutcome("acknowledgement after extending", () -> consumer.ack(third));
    }

    static void simpleRetries(Case test) throws Exception {
        SimpleConsumer consumer = test.consumer();
        SimpleConsumer deadLetters = test.deadLetters(consumer.getConsumerGroup());
        SendReceipt receipt = test.producer().send(test.labelled("poison"));
        for (int attempt = 0; attempt < 3; attempt++) {
            test.report("delivered", Case.attempt(Case.next(consumer, SECOND)));
        }
        // The request that would get the fourth attempt moves the message.
        List<MessageView> dead = List.of();
        for (int round = 0; round < 60 && dead.isEmpty(); round++) {
            consumer.receive(1, SECOND).forEach(message -> test.report("delivered", Case.attempt(message)));
            dead = deadLetters.receive(1, Clients.LONG);
        }
        test.report("dead letter", Case.describe(dead.get(0)));
        test.report("same id", dead.get(0).getMessageId().equals(receipt.getMessageId()));
    }

    static void fifoBlocking(Case test) throws Exception {
        SimpleConsumer consumer = test.consumer();
        Producer producer = test.producer();
        for (String body : List.of("first", "second")) {
            producer.send(test.message(body).setMessageGroup("account").build());
        }
        MessageView first = Case.next(consumer, Clients.LONG);
        test.report("delivered", Case.describe(first));
        test.report("while it is in flight", Case.sortedBodies(Case.drain(consumer, 0)));
        consumer.changeInvisibleDuration(first, SECOND);
        test.report("after its invisible time", Case.drain(consumer, 2).stream().map(Case::attempt).toList());
    }

    static void push(Case test) throws Exception {
        BlockingQueue<String> events = new LinkedBlockingQueue<>();
        String group = test.group("group");
        for (int member = 0; member < 2; member++) {
            test.clients.pushConsumer(test.topic, group, new FilterExpression("even"), message -> {
                events.add(Case.attempt(message));
                return ConsumeResult.SUCCESS;
            });
        }
        Producer producer = test.producer();
        for (int number = 10; number < 30; number++) {
            producer.send(test.message("" + number).setTag(number % 2 == 0 ? "even" : "odd").build());
        }
        test.report("two members with a filter", Case.drain(events, 10).stream().sorted().toList());
    }

    static void pushRetries(Case test, boolean fifo) throws Exception {
        BlockingQueue<String> events = new LinkedBlockingQueue<>();
        String group = test.group("group");
        SimpleConsumer deadLetters = test.deadLetters(group);
        test.clients.pushConsumer(test.topic, group, FilterExpression.SUB_ALL, message -> {
            String event = Case.attempt(message);
            events.add(event);
            return event.startsWith("poison") || event.equals("flaky#1") ? ConsumeResult.FAILURE : ConsumeResult.SUCCESS;
        });
        Producer producer = test.producer();
        for (String body : List.of("flaky", "poison", "good")) {
            MessageBuilder message = test.message(body).setTag("t").addProperty("shop", "7");
            producer.send((fifo ? message.setMessageGroup("account") : message).build());
        }
        test.report("dead letter", Case.describe(Case.next(deadLetters, Clients.LONG)));
        List<String> attempts = Case.drain(events, 6);
        test.report("attempts", fifo ? attempts : attempts.stream().sorted().toList());
    }
}
