package transactions;

import static org.apache.pulsar.client.api.SubscriptionType.Exclusive;
import static org.apache.pulsar.client.api.SubscriptionType.Shared;
import static transactions.Context.SUBSCRIPTION;
import static transactions.Context.askDriver;
import static transactions.Context.await;
import static transactions.Context.eventually;
import static transactions.Context.expect;
import static transactions.Context.receive;
import static transactions.Context.receiveNothing;
import static transactions.Context.refused;

import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.concurrent.TimeUnit;
import org.apache.pulsar.client.admin.LongRunningProcessStatus.Status;
import org.apache.pulsar.client.api.MessageId;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.client.api.PulsarClientException.TransactionConflictException;
import org.apache.pulsar.client.api.SubscriptionType;
import org.apache.pulsar.client.api.transaction.Transaction;
import org.apache.pulsar.client.api.transaction.TransactionCoordinatorClient;
import org.apache.pulsar.client.api.transaction.TransactionCoordinatorClientException.InvalidTxnStatusException;
import org.apache.pulsar.client.api.transaction.TransactionCoordinatorClientException.TransactionNotFoundException;
import org.apache.pulsar.client.api.transaction.TxnID;
import org.apache.pulsar.client.impl.PulsarClientImpl;

/** What producers, consumers and readers observe of transactions. */
final class ClientCases {
    /** Sends requests that a Transaction object would refuse by itself. */
    static TransactionCoordinatorClient coordinator(PulsarClient client) {
        return ((PulsarClientImpl) client).getTcClient();
    }

    static void severalTopics(Context test) throws Exception {
        test.admin().topics().createPartitionedTopic(test.topic() + "-more", 2);
        var topics = List.of(test, test.sibling("-more-partition-0"), test.sibling("-more-partition-1"));
        Transaction aborted = test.begin();
        Transaction committed = test.begin();
        for (var topic : topics) {
            topic.send(committed, "first");
            topic.sendBatch(aborted, "aborted", "aborted");
            topic.sendBatch(committed, "second", "third");
        }
        await(aborted.abort());
        await(committed.commit());
        for (var topic : topics) {
            try (var consumer = topic.subscribe(Shared)) {
                consumer.acknowledge(receive(consumer, "first", "second", "third"));
                topic.expectBacklog(0);
            }
        }
    }

    static void readCommitted(Context test) throws Exception {
        try (var consumer = test.subscribe(Exclusive)) {
            test.send(null, "before");
            Transaction open = test.begin();
            test.send(open, "open");
            test.send(null, "plain");
            test.commit("committed");
            receive(consumer, "before");
            receiveNothing(consumer);
            expect(test.read(false), List.of("before"), "a reader's messages");
            await(open.commit());
            receive(consumer, "open", "plain", "committed");
        }
    }

    static void timeout(Context test) throws Exception {
        var output = test.sibling("-output");
        try (var consumer = test.subscribe(Shared); var results = output.subscribe(Shared);
                var producer = output.producer().create()) {
            test.commit("input");
            output.commit("before");
            MessageId input = receive(consumer, "input").get(0);
            Transaction expiring = await(test.client().newTransaction().withTransactionTimeout(10, TimeUnit.SECONDS).build());
            await(consumer.acknowledgeAsync(input, expiring));
            producer.newMessage(expiring).value("expired").send();
            producer.send("after");
            receive(results, "before", "after");
            receive(consumer, "input");
            refused(coordinator(test.client()).commitAsync(expiring.getTxnID()),
                    TransactionNotFoundException.class, InvalidTxnStatusException.class);
        }
    }

    static void ackConflicts(Context test) throws Exception {
        try (var consumer = test.subscribe(Shared)) {
            test.send(null, "contested", "acknowledged");
            var ids = receive(consumer, "contested", "acknowledged");
            Transaction winner = test.begin();
            await(consumer.acknowledgeAsync(ids.get(0), winner));
            refused(consumer.acknowledgeAsync(ids.get(0), test.begin()), TransactionConflictException.class);
            consumer.acknowledge(ids.get(1));
            test.expectBacklog(1);
            refused(consumer.acknowledgeAsync(ids.get(1), test.begin()), TransactionConflictException.class);
            await(winner.commit());
            test.expectBacklog(0);
            refused(consumer.acknowledgeAsync(ids.get(0), test.begin()), TransactionConflictException.class);
        }
    }

    static void batchIndexAcks(Context test) throws Exception {
        try (var consumer = test.subscribe(Shared)) {
            test.sendBatch(null, "a", "b", "c");
            var ids = receive(consumer, "a", "b", "c");
            test.expectBacklog(1);
            Transaction committed = test.begin();
            Transaction aborted = test.begin();
            await(consumer.acknowledgeAsync(ids.get(0), committed));
            await(consumer.acknowledgeAsync(ids.get(1), aborted));
            await(consumer.acknowledgeAsync(ids.get(2), committed));
            // Pulsar 4.2.4 misses this conflict.
            refused(consumer.acknowledgeAsync(ids.get(1), test.begin()), TransactionConflictException.class);
            await(committed.commit());
            await(aborted.abort());
            MessageId again = receive(consumer, "b").get(0);
            receiveNothing(consumer);
            refused(consumer.acknowledgeAsync(ids.get(0), test.begin()), TransactionConflictException.class);
            Transaction last = test.begin();
            await(consumer.acknowledgeAsync(again, last));
            await(last.commit());
            test.expectBacklog(0);
        }
    }

    static void cumulativeAcks(Context test) throws Exception {
        try (var consumer = test.subscribe(Exclusive)) {
            test.send(null, "a");
            test.sendBatch(null, "b", "c", "d");
            var ids = receive(consumer, "a", "b", "c", "d");
            Transaction aborted = test.begin();
            await(consumer.acknowledgeCumulativeAsync(ids.get(0), aborted));
            refused(consumer.acknowledgeCumulativeAsync(ids.get(3), test.begin()), TransactionConflictException.class);
            await(aborted.abort());
        }
        try (var consumer = test.subscribe(Exclusive)) {
            var ids = receive(consumer, "a", "b", "c", "d");
            Transaction committed = test.begin();
            await(consumer.acknowledgeCumulativeAsync(ids.get(0), committed));
            await(consumer.acknowledgeCumulativeAsync(ids.get(2), committed));
            await(committed.commit());
            test.expectBacklog(1);
        }
        try (var consumer = test.subscribe(Exclusive)) {
            receive(consumer, "d");
        }
    }

    static void redelivery(Context test, SubscriptionType type) throws Exception {
        try (var consumer = test.subscribe(type)) {
            test.send(null, "a", "b");
            var ids = receive(consumer, "a", "b");
            Transaction committed = test.begin();
            Transaction aborted = test.begin();
            await(consumer.acknowledgeAsync(ids.get(0), committed));
            await(consumer.acknowledgeAsync(ids.get(1), aborted));
            await(committed.commit());
            test.expectBacklog(1);
            await(aborted.abort());
            consumer.acknowledge(receive(consumer, "b"));
            test.expectBacklog(0);
        }
    }

    static void abortedTail(Context test) throws Exception {
        test.abort("aborted");
        expect(test.read(false), List.of(), "a topic with only an aborted message");
        test.commit("a");
        test.sendBatch(null, "b", "c");
        test.abort("aborted", "aborted");
        expect(test.read(false), List.of("a", "b", "c"), "a topic that ends with aborted messages");
    }

    static void peek(Context test) throws Exception {
        test.subscribe(Shared).close();
        test.abort("aborted");
        test.commit("a");
        test.abort("aborted");
        test.send(null, "b");
        test.send(test.begin(), "open");
        var peeked = test.admin().topics().peekMessages(test.topic(), SUBSCRIPTION, 10).stream();
        expect(peeked.map(it -> new String(it.getData(), StandardCharsets.UTF_8)).toList(), List.of("a", "b"), "peeked");
    }

    static void compaction(Context test) throws Exception {
        test.commit("a1", "b1");
        test.abort("a-aborted", "c-aborted");
        test.commit("b2");
        Transaction open = test.begin();
        test.send(open, "b-open");
        test.admin().topics().triggerCompaction(test.topic());
        eventually(() -> test.admin().topics().compactionStatus(test.topic()).status, Status.SUCCESS, "compaction");
        await(open.abort());
        expect(test.read(true), List.of("a1", "b2"), "the compacted view");
    }

    static void offload(Context test) throws Exception {
        var topics = test.admin().topics();
        test.commit("a");
        test.abort("aborted");
        test.commit("b");
        topics.unload(test.topic());
        topics.triggerOffload(test.topic(), test.send(null, "c"));
        eventually(() -> topics.getInternalStats(test.topic()).ledgers.get(0).offloaded, true, "offloaded");
        topics.unload(test.topic());
        expect(test.read(false), List.of("a", "b", "c"), "messages from the object store");
    }

    static void foreignAndUnknownIds(Context test) throws Exception {
        Transaction transaction = test.begin();
        TxnID id = transaction.getTxnID();
        test.send(transaction, "a");
        var other = coordinator(test.otherRole());
        refused(other.abortAsync(id), TransactionNotFoundException.class);
        refused(other.commitAsync(id), TransactionNotFoundException.class);
        refused(other.addPublishPartitionToTxnAsync(id, List.of(test.topic())), TransactionNotFoundException.class);
        refused(other.addSubscriptionToTxnAsync(id, test.topic(), SUBSCRIPTION), TransactionNotFoundException.class);
        TxnID unknown = new TxnID(id.getMostSigBits(), id.getLeastSigBits() + 1_000_000);
        refused(coordinator(test.client()).commitAsync(unknown), TransactionNotFoundException.class);
        expect(test.read(false), List.of(), "messages before the owner's commit");
        await(transaction.commit());
        expect(test.read(false), List.of("a"), "messages after the owner's commit");
    }

    /** Ended transactions keep their outcome across the restart, and open ones can still end either way. */
    static void restart(Context test) throws Exception {
        var input = test.sibling("-input");
        Transaction committedLater = test.begin();
        Transaction abortedLater = test.begin();
        List<MessageId> ids;
        test.abort("aborted");
        test.commit("a");
        test.send(abortedLater, "aborted later");
        test.send(committedLater, "b");
        try (var consumer = input.subscribe(Shared)) {
            input.send(null, "x", "y", "z");
            ids = receive(consumer, "x", "y", "z");
            Transaction committed = test.begin();
            await(consumer.acknowledgeAsync(ids.get(0), committed));
            await(consumer.acknowledgeAsync(ids.get(1), committedLater));
            await(consumer.acknowledgeAsync(ids.get(2), abortedLater));
            await(committed.commit());
        }
        askDriver("restart");
        expect(test.read(false), List.of("a"), "messages after the restart");
        try (var consumer = input.subscribe(Shared)) {
            for (MessageId id : ids) {
                refused(consumer.acknowledgeAsync(id, test.begin()), TransactionConflictException.class);
            }
        }
        await(committedLater.commit());
        await(abortedLater.abort());
        askDriver("restart");
        expect(test.read(false), List.of("a", "b"), "messages after the second restart");
        try (var consumer = input.subscribe(Shared)) {
            receive(consumer, "z");
        }
    }
}
