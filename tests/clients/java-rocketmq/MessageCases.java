import java.net.InetAddress;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Random;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.stream.IntStream;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.Producer;
import org.apache.rocketmq.client.apis.producer.RecallReceipt;
import org.apache.rocketmq.client.apis.producer.SendReceipt;
import org.apache.rocketmq.client.apis.producer.Transaction;
import org.apache.rocketmq.client.apis.producer.TransactionResolution;

/** The cases for the four message types. */
final class MessageCases {
    private MessageCases() {}

    static void normal(Case test) throws Exception {
        try (Producer producer = test.producer(); SimpleConsumer consumer = test.consumer()) {
            long before = System.currentTimeMillis();
            SendReceipt receipt = producer.send(
                    test.message("full").setTag("new").setKeys("k1", "k2").addProperty("shop", "a b=c").build());
            MessageView full = Case.drain(consumer, 1).get(0);
            test.report("all fields", Case.describe(full));
            test.report("attempt", full.getDeliveryAttempt());
            test.report("id of the receipt", full.getMessageId().equals(receipt.getMessageId()));
            test.report("born time", before <= full.getBornTimestamp() && full.getBornTimestamp() <= System.currentTimeMillis());
            test.report("born host", full.getBornHost().equals(InetAddress.getLocalHost().getHostName()));
            test.report("delivery time", full.getDeliveryTimestamp());
            test.report("has a recall handle", !receipt.getRecallHandle().isEmpty());
            test.reportOutcome("second acknowledgement", () -> consumer.ack(full));

            producer.send(test.message("bare").build());
            test.report("no optional fields", Case.describe(Case.next(consumer, Clients.LONG)));

            byte[] random = new byte[100_000];
            new Random(1).nextBytes(random);
            producer.send(test.message("x").setBody(random).addProperty("\u57ce\u5e02", "Z\u00fcrich").build());
            MessageView large = Case.next(consumer, Clients.LONG);
            test.report("large binary body", large.getBody().equals(ByteBuffer.wrap(random)));
            test.report("Unicode property", "Z\u00fcrich".equals(large.getProperties().get("\u57ce\u5e02")));

            IntStream.range(10, 30).mapToObj(number -> producer.sendAsync(test.message("" + number).build()))
                    .toList().forEach(CompletableFuture::join);
            test.report("asynchronous", Case.sortedBodies(Case.drain(consumer, 20)));
        }
    }

    static void fifo(Case test) throws Exception {
        Producer producer = test.producer();
        SimpleConsumer consumer = test.consumer();
        for (int number = 0; number < 24; number++) {
            producer.send(test.message("" + number).setMessageGroup("account-" + number % 3).build());
        }
        Map<String, List<String>> byGroup = new TreeMap<>();
        for (MessageView message : Case.drain(consumer, 24)) {
            byGroup.computeIfAbsent(message.getMessageGroup().orElseThrow(), key -> new ArrayList<>()).add(Case.attempt(message));
        }
        byGroup.forEach(test::report);
    }

    static void timed(Case test) throws Exception {
        Producer producer = test.producer();
        SimpleConsumer consumer = test.consumer();
        long due = System.currentTimeMillis() + 3000;
        producer.send(test.message("in an hour").setDeliveryTimestamp(due + 3_600_000).build());
        producer.send(test.message("soon").setTag("timer").setDeliveryTimestamp(due).build());
        MessageView soon = Case.next(consumer, Clients.LONG);
        // RocketMQ rounds the time down to a second.
        test.report("not early", System.currentTimeMillis() >= due - 1000);
        test.report("delivered", Case.describe(soon));
        test.report("attempt", soon.getDeliveryAttempt());
        test.report("keeps its delivery time", soon.getDeliveryTimestamp().equals(Optional.of(due)));
        producer.send(test.message("overdue").setDeliveryTimestamp(due - 60_000).build());
        test.report("time in the past", Case.sortedBodies(Case.drain(consumer, 1)));
    }

    static void recall(Case test) throws Exception {
        Producer producer = test.producer();
        SimpleConsumer consumer = test.consumer();
        // The recall must finish before the message is due, so this first waits until the topic is in use.
        producer.send(test.message("first").setDeliveryTimestamp(System.currentTimeMillis()).build());
        Case.next(consumer, Clients.LONG);
        long due = System.currentTimeMillis() + 8000;
        SendReceipt recalled = producer.send(test.message("recalled").setDeliveryTimestamp(due).build());
        RecallReceipt receipt = producer.recallMessage(test.topic, recalled.getRecallHandle());
        SendReceipt kept = producer.send(test.message("kept").setDeliveryTimestamp(due).build());
        test.report("id of the receipt", receipt.getMessageId().equals(recalled.getMessageId()));
        test.reportOutcome("second recall", () -> producer.recallMessage(test.topic, recalled.getRecallHandle()));
        test.report("delivered", Case.sortedBodies(Case.drain(consumer, 1)));
        test.reportOutcome("recall after delivery", () -> producer.recallMessage(test.topic, kept.getRecallHandle()));
    }

    static void transaction(Case test) throws Exception {
        Producer producer = test.producer();
        SimpleConsumer consumer = test.consumer();
        producer.send(test.message("undecided").build(), producer.beginTransaction());
        Transaction rolledBack = producer.beginTransaction();
        producer.send(test.message("rolled back").build(), rolledBack);
        rolledBack.rollback();
        Transaction committed = producer.beginTransaction();
        SendReceipt receipt = producer.send(
                test.message("committed").setTag("paid").setKeys("k").addProperty("shop", "7").build(), committed);
        test.report("before the commit", Case.sortedBodies(Case.drain(consumer, 0)));
        committed.commit();
        for (MessageView message : Case.drain(consumer, 1)) {
            test.report("after the commit", Case.describe(message));
            test.report("id of the receipt", message.getMessageId().equals(receipt.getMessageId()));
        }
    }

    static void checkBack(Case test) throws Exception {
        Set<String> seen = ConcurrentHashMap.newKeySet();
        BlockingQueue<String> checked = new LinkedBlockingQueue<>();
        Producer producer = test.clients.producer(test.topic).setTransactionChecker(half -> {
            boolean first = seen.add(Clients.body(half));
            if (first) {
                checked.add(Case.describe(half));
            }
            return switch (Clients.body(half)) {
                case "rollback" -> TransactionResolution.ROLLBACK;
                case "unknown-at-first" -> first ? TransactionResolution.UNKNOWN : TransactionResolution.COMMIT;
                default -> TransactionResolution.COMMIT;
            };
        }).build();
        SimpleConsumer consumer = test.consumer();
        for (String body : List.of("rollback", "commit", "unknown-at-first")) {
            producer.send(test.labelled(body), producer.beginTransaction());
        }
        Case.drain(checked, 3).stream().sorted().forEach(half -> test.report("checked", half));
        test.report("delivered", Case.sortedBodies(Case.drain(consumer, 2)));
    }

    static void refusals(Case test) throws Exception {
        Producer producer = test.producer();
        SimpleConsumer consumer = test.consumer();
        test.reportOutcome("FIFO message", () -> producer.send(test.message("x").setMessageGroup("g").build()));
        test.reportOutcome("timed message", () -> producer.send(test.message("x").setDeliveryTimestamp(1).build()));
        test.reportOutcome("half message", () -> producer.send(test.message("x").build(), producer.beginTransaction()));
        test.reportOutcome("large body", () -> producer.send(test.message("x".repeat(6 << 20)).build()));
        test.reportOutcome("large property", () -> producer.send(test.message("x").addProperty("p", "x".repeat(20_000)).build()));
        test.reportOutcome("long invisible time", () -> consumer.receive(1, Duration.ofDays(1)));
        test.report("delivered", Case.sortedBodies(Case.drain(consumer, 0)));
    }
}
