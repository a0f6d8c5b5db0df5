import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.stream.Collectors;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.MessageSelector;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;

/** The cases for consumers. */
final class ConsumerCases {
    private ConsumerCases() {}

    private static List<String> poll(DefaultLitePullConsumer consumer, int count) throws Exception {
        List<String> bodies = new ArrayList<>();
        Case.await("messages arrive", () -> {
            consumer.poll(200).forEach(message -> bodies.add(message.getQueueOffset() + "=" + Clients.body(message)));
            return bodies.size() >= count;
        });
        return bodies;
    }

    @SuppressWarnings("deprecation")
    static void offsets(Case test) throws Exception {
        DefaultMQProducer producer = test.producer();
        MessageQueue queue = producer.send(List.of(test.message("a"), test.message("b"), test.message("c"))).getMessageQueue();
        Thread.sleep(50);
        long between = System.currentTimeMillis();
        Thread.sleep(50);
        producer.send(test.message("d"));
        Case.await("the last message is stored", () -> producer.maxOffset(queue) == 4);
        test.report("first", producer.minOffset(queue));
        for (long time : List.of(0L, between, between + 3_600_000)) {
            test.report("by time", producer.searchOffset(queue, time));
        }
        DefaultLitePullConsumer consumer = test.clients.pullConsumer(test.topic);
        consumer.setAutoCommit(false);
        consumer.start();
        consumer.assign(List.of(queue));
        test.report("all", poll(consumer, 4));
        consumer.seek(queue, 1);
        test.report("after a seek", poll(consumer, 3));
        test.reportOutcome("seek past the end", () -> {
            consumer.seek(queue, 5);
            return "ok";
        });
        int committed = 0;
        for (int offset : List.of(3, 1, 4)) {
            var next = test.clients.pullConsumer(test.topic + "-committing");
            next.setAutoCommit(false);
            next.subscribe(test.topic, "*");
            next.start();
            test.report("from offset " + committed, poll(next, 4 - committed));
            next.getOffsetStore().updateOffset(queue, offset, false);
            next.getOffsetStore().updateConsumeOffsetToBroker(queue, offset, false);
            next.shutdown();
            committed = offset;
        }
    }

    @SuppressWarnings("deprecation")
    private static long queuesOf(DefaultMQPushConsumer consumer, String topic) {
        var queues = consumer.getDefaultMQPushConsumerImpl().getRebalanceImpl().getProcessQueueTable().keySet();
        return queues.stream().filter(queue -> queue.getTopic().equals(topic)).count();
    }

    private static void send(Case test, DefaultMQProducer producer, int first, int end) throws Exception {
        for (int number = first; number < end; number++) {
            producer.send(test.message(Integer.toString(number)), Case.BY_NUMBER, number);
        }
    }

    static void clustering(Case test) throws Exception {
        DefaultMQProducer producer = test.producer();
        List<DefaultMQPushConsumer> consumers = List.of(test.subscriber("group", test.topic), test.subscriber("group", test.topic));
        BlockingQueue<MessageExt> first = Case.start(consumers.get(0));
        // Otherwise it could have two queues on its way to four.
        Case.await("the first has all queues", () -> queuesOf(consumers.get(0), test.topic) == 4);
        List<BlockingQueue<MessageExt>> received = List.of(first, Case.start(consumers.get(1)));
        Case.await("the queues are shared", () -> consumers.stream().allMatch(it -> queuesOf(it, test.topic) == 2));
        send(test, producer, 10, 18);
        List<MessageExt> all = Case.drain(received.get(0), 4);
        all.addAll(Case.drain(received.get(1), 4));
        test.report("shared", Case.sortedBodies(all));
        consumers.get(0).shutdown();
        send(test, producer, 18, 22);
        test.report("after one has left", Case.sortedBodies(Case.drain(received.get(1), 4)));
        consumers.get(1).shutdown();
        send(test, producer, 22, 26);
        test.report("after a restart", Case.sortedBodies(Case.drain(Case.start(test.subscriber("group", test.topic)), 4)));
    }

    static void broadcasting(Case test) throws Exception {
        DefaultMQProducer producer = test.producer();
        send(test, producer, 0, 2);
        List<BlockingQueue<MessageExt>> received = new ArrayList<>();
        for (int number = 0; number < 2; number++) {
            var consumer = test.subscriber("group", test.topic);
            // The enum has moved between releases.
            var setter = consumer.getClass().getMethod("setMessageModel", consumer.getMessageModel().getClass());
            setter.invoke(consumer, consumer.getMessageModel().getClass().getField("BROADCASTING").get(null));
            received.add(Case.start(consumer));
            Case.await("it has the queues", () -> queuesOf(consumer, test.topic) == 2);
        }
        send(test, producer, 2, 6);
        for (var messages : received) {
            test.report("received", Case.sortedBodies(Case.drain(messages, 4)));
        }
    }

    static void filters(Case test) throws Exception {
        DefaultMQProducer producer = test.producer();
        for (int number = 0; number < 6; number++) {
            Message message = test.message(Integer.toString(number));
            message.setTags("tag" + number % 3);
            message.setKeys("key" + number);
            message.putUserProperty("n", Integer.toString(number));
            producer.send(message);
        }
        Map<String, MessageSelector> selectors = new TreeMap<>(Map.of(
                "tags", MessageSelector.byTag("tag0 || tag2"),
                "sql", MessageSelector.bySql("(TAGS IN ('tag0', 'tag1') AND n BETWEEN 1 AND 4) OR KEYS = 'key5'")));
        for (var selector : selectors.entrySet()) {
            var consumer = test.clients.pushConsumer(test.topic + selector.getKey());
            consumer.subscribe(test.topic, selector.getValue());
            test.report(selector.getKey(), Case.sortedBodies(Case.drain(Case.start(consumer), 4)));
        }
        var invalid = test.clients.pushConsumer(test.topic);
        invalid.subscribe(test.topic, MessageSelector.bySql("n >"));
        test.reportOutcome("invalid", () -> Case.start(invalid));
    }

    private static void reportDeadLetter(Case test, DefaultMQProducer producer) throws Exception {
        String topic = "%DLQ%" + test.topic + "-group";
        Case.await("the dead letter is stored", () -> {
            try {
                return SendCases.end(producer, producer.fetchPublishMessageQueues(topic).get(0)) > 0;
            } catch (org.apache.rocketmq.client.exception.MQClientException missing) {
                return false;
            }
        });
        Case.drain(Case.start(test.subscriber("dead", topic)), 1).forEach(it -> test.report("dead letter", test.describe(it)));
    }

    static void retries(Case test) throws Exception {
        DefaultMQProducer producer = test.producer();
        producer.send(test.labelled("poison"));
        BlockingQueue<String> attempts = new LinkedBlockingQueue<>();
        var consumer = test.subscriber("group", test.topic);
        consumer.setMaxReconsumeTimes(2);
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            attempts.add(test.describe(messages.get(0)));
            context.setDelayLevelWhenNextConsume(1);
            return ConsumeConcurrentlyStatus.RECONSUME_LATER;
        });
        consumer.start();
        Case.drain(attempts, 3).forEach(attempt -> test.report("attempt", attempt));
        reportDeadLetter(test, producer);
    }

    static void orderly(Case test) throws Exception {
        DefaultMQProducer producer = test.producer();
        send(test, producer, 0, 8);
        BlockingQueue<Map.Entry<Integer, String>> attempts = new LinkedBlockingQueue<>();
        var consumer = test.subscriber("group", test.topic);
        consumer.setMaxReconsumeTimes(2);
        consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
            String attempt = Clients.body(messages.get(0)) + "#" + messages.get(0).getReconsumeTimes();
            attempts.add(Map.entry(messages.get(0).getQueueId(), attempt));
            context.setSuspendCurrentQueueTimeMillis(50);
            boolean fails = attempt.startsWith("3#") || Set.of("2#0", "2#1").contains(attempt);
            return fails ? ConsumeOrderlyStatus.SUSPEND_CURRENT_QUEUE_A_MOMENT : ConsumeOrderlyStatus.SUCCESS;
        });
        consumer.start();
        test.report("by queue", Case.drain(attempts, 12).stream().collect(
                Collectors.groupingBy(Map.Entry::getKey, TreeMap::new, Collectors.mapping(Map.Entry::getValue, Collectors.toList()))));
        reportDeadLetter(test, producer);
    }
}
