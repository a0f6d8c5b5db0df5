import java.util.Arrays;
import java.util.Comparator;
import java.util.List;
import java.util.Random;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.SendCallback;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.common.compression.CompressionType;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageAccessor;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;

/** The cases for producers. */
final class SendCases {
    private SendCases() {}

    /** Returns null if this release of the client lacks the method. */
    private static Object callIfPresent(Object target, String name, Object... arguments) throws Exception {
        var method = Arrays.stream(target.getClass().getMethods()).filter(it -> it.getName().equals(name)).findFirst();
        return method.isEmpty() ? null : method.get().invoke(target, arguments);
    }

    static void kinds(Case test) throws Exception {
        DefaultMQProducer producer = test.producer();
        SendResult first = producer.send(test.labelled("first"), Case.BY_NUMBER, 2);
        MessageQueue queue = first.getMessageQueue();
        test.report("synchronous", Case.describe(first));
        test.report("batch", Case.describe(producer.send(List.of(test.labelled("batch 1"), test.message("batch 2")), queue)));
        var asynchronous = new CompletableFuture<SendResult>();
        producer.send(test.message("asynchronous"), queue, new SendCallback() {
            @Override
            public void onSuccess(SendResult result) {
                asynchronous.complete(result);
            }

            @Override
            public void onException(Throwable error) {
                asynchronous.completeExceptionally(error);
            }
        });
        test.report("asynchronous", Case.describe(asynchronous.get()));
        for (CompressionType type : CompressionType.values()) {
            callIfPresent(producer, "setCompressType", type);
            producer.send(test.message("compressed ".repeat(1000)), queue);
        }
        producer.sendOneway(test.message("one-way"), queue);
        Case.await("the last message is stored", () -> SendCases.end(producer, queue) == 8);
        var consumer = test.subscriber("group", test.topic);
        List<MessageExt> received = Case.drain(Case.start(consumer), 8);
        received.sort(Comparator.comparing(MessageExt::getQueueOffset));
        received.forEach(message -> test.report("received", test.describe(message)));
        test.report("id of the result", received.get(0).getMsgId().equals(first.getMsgId()));
        test.report("queues", consumer.fetchSubscribeMessageQueues(test.topic).size());
    }

    @SuppressWarnings("deprecation")
    static long end(DefaultMQProducer producer, MessageQueue queue) throws Exception {
        return producer.maxOffset(queue);
    }

    static void refusals(Case test) throws Exception {
        DefaultMQProducer producer = test.producer();
        MessageQueue queue = producer.send(test.message("x"), Case.BY_NUMBER, 0).getMessageQueue();
        test.reportOutcome("missing queue", () -> producer.send(test.message("x"), new MessageQueue(test.topic, queue.getBrokerName(), 9)));
        byte[] random = new byte[6 << 20];
        new Random(1).nextBytes(random);
        producer.setMaxMessageSize(random.length);
        test.reportOutcome("large body", () -> producer.send(new Message(test.topic, random), queue));
        Message message = test.message("x");
        message.putUserProperty("large", "x".repeat(40_000));
        test.reportOutcome("large property", () -> producer.send(message, queue));
        test.reportOutcome("invalid time", () -> producer.send(timed(test, "x", "TIMER_DELIVER_MS", "soon"), queue));
        test.reportOutcome("route of a missing topic", () -> producer.fetchPublishMessageQueues("missing"));
        test.report("stored", end(producer, queue));
    }

    private static Message timed(Case test, String body, String property, Object value) {
        Message message = test.message(body);
        MessageAccessor.putProperty(message, property, value.toString());
        return message;
    }

    static void delays(Case test) throws Exception {
        DefaultMQProducer producer = test.producer();
        producer.send(test.message("ready"));
        BlockingQueue<MessageExt> received = Case.start(test.subscriber("group", test.topic));
        Case.drain(received, 1);
        SendResult distant = producer.send(timed(test, "in an hour", "TIMER_DELAY_SEC", 3600));
        Object handle = callIfPresent(distant, "getRecallHandle");
        if (handle != null) {
            test.report("id of the recall", distant.getMsgId().equals(callIfPresent(producer, "recallMessage", test.topic, handle)));
        }
        Message leveled = test.labelled("second level");
        leveled.setDelayTimeLevel(2);
        for (Message message : List.of(leveled, timed(test, "after a delay", "TIMER_DELAY_MS", 5000))) {
            long start = System.currentTimeMillis();
            producer.send(message);
            for (MessageExt due : Case.drain(received, 1)) {
                test.report("received", test.describe(due));
                test.report("not early", due.getStoreTimestamp() >= start + 4000);
            }
        }
        long time = System.currentTimeMillis() + 2000;
        producer.send(timed(test, "at a time", "TIMER_DELIVER_MS", time));
        test.report("not early", Case.drain(received, 1).stream().map(it -> it.getStoreTimestamp() >= time - 1000).toList());
    }

    static void transactions(Case test) throws Exception {
        BlockingQueue<String> checked = new LinkedBlockingQueue<>();
        var producer = test.clients.producer(test.topic, new TransactionListener() {
            @Override
            public LocalTransactionState executeLocalTransaction(Message message, Object decision) {
                return (LocalTransactionState) decision;
            }

            @Override
            public LocalTransactionState checkLocalTransaction(MessageExt half) {
                if (!Clients.body(half).startsWith("checked")) {
                    return LocalTransactionState.UNKNOW;
                }
                checked.add(test.describe(half));
                return Clients.body(half).endsWith("commit") ? LocalTransactionState.COMMIT_MESSAGE : LocalTransactionState.ROLLBACK_MESSAGE;
            }
        });
        Message decided = test.labelled("commit");
        decided.putUserProperty("CHECK_IMMUNITY_TIME_IN_SECONDS", "60");
        SendResult result = producer.sendMessageInTransaction(decided, LocalTransactionState.COMMIT_MESSAGE);
        // These offsets are those in the server's own queue of half messages.
        test.report("result", Case.describe(result).replaceFirst("offset=\\d+", "offset=N"));
        producer.sendMessageInTransaction(test.message("rollback"), LocalTransactionState.ROLLBACK_MESSAGE);
        Case.await("the commit is stored", () -> end(producer, result.getMessageQueue()) == 1);
        BlockingQueue<MessageExt> received = Case.start(test.subscriber("group", test.topic));
        Case.drain(received, 1).forEach(message -> test.report("committed", test.describe(message)));
        for (String body : List.of("checked rollback", "checked commit")) {
            producer.sendMessageInTransaction(test.labelled(body), LocalTransactionState.UNKNOW);
            test.report("check", Case.drain(checked, 1).get(0).replaceFirst("offset=\\d+", "offset=N"));
            checked.clear();
        }
        Case.drain(received, 1).forEach(message -> test.report("committed by a check", test.describe(message)));
    }
}
