package transactions;

import static org.apache.pulsar.client.api.SubscriptionType.Exclusive;
import static transactions.Context.SUBSCRIPTION;
import static transactions.Context.askDriver;
import static transactions.Context.await;
import static transactions.Context.eventually;
import static transactions.Context.expect;
import static transactions.Context.receive;
import static transactions.Context.refused;

import java.util.List;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import org.apache.pulsar.client.admin.PulsarAdminException;
import org.apache.pulsar.client.admin.PulsarAdminException.NotFoundException;
import org.apache.pulsar.client.api.MessageId;
import org.apache.pulsar.client.api.MessageIdAdv;
import org.apache.pulsar.client.api.transaction.Transaction;
import org.apache.pulsar.client.api.transaction.TxnID;
import org.apache.pulsar.common.stats.PositionInPendingAckStats.State;

/** Every call of the admin client's transactions() API, and the command line. */
final class AdminCases {
    private static String position(MessageId id) {
        return ((MessageIdAdv) id).getLedgerId() + ":" + ((MessageIdAdv) id).getEntryId();
    }

    static void coordinators(Context test) throws Exception {
        var api = test.admin().transactions();
        TxnID id = test.begin().getTxnID();
        int coordinator = (int) id.getMostSigBits();
        var all = api.listTransactionCoordinators();
        expect(all.stream().filter(it -> it.getId() == coordinator).count(), 1L, "coordinators with the transaction's id");
        expect(all.get(0).getBrokerServiceUrl().startsWith("pulsar://"), true, "a service URL in " + all);
        expect(api.getCoordinatorStats().size(), all.size(), "coordinators with stats");
        var stats = api.getCoordinatorStatsById(coordinator);
        expect(stats.state, "Ready", "the coordinator's state");
        expect(stats.ongoingTxnSize > 0 && stats.leastSigBits >= id.getLeastSigBits(), true, id + " is counted in " + stats);
        var log = api.getCoordinatorInternalStats(coordinator, true).transactionLogStats;
        expect(log.managedLedgerName != null && log.managedLedgerInternalStats != null, true, "the log has a name and stats");
    }

    static void buffer(Context test) throws Exception {
        var api = test.admin().transactions();
        MessageId visible = test.send(null, "a");
        Transaction transaction = test.begin();
        MessageId first = test.send(transaction, "b");
        test.send(transaction, "c");
        var inBuffer = api.getTransactionInBufferStats(transaction.getTxnID(), test.topic());
        expect(inBuffer.startPosition, position(first), "the start position");
        expect(inBuffer.aborted, false, "aborted while open");
        var stats = api.getTransactionBufferStats(test.topic(), true, true);
        expect(List.of(stats.state, stats.maxReadPosition, stats.ongoingTxnSize), List.of("Ready", position(visible), 1L), "buffer");
        await(transaction.abort());
        expect(api.getTransactionInBufferStats(transaction.getTxnID(), test.topic()).aborted, true, "aborted");
        stats = api.getTransactionBufferStats(test.topic());
        expect(List.of(stats.ongoingTxnSize, stats.totalAbortedTransactions), List.of(0L, 1L), "open and aborted");
        expect(api.getTransactionBufferInternalStats(test.topic(), false).snapshotType, "Single", "the snapshot type");
        refused(api.getTransactionBufferStatsAsync(test.topic() + "-missing"), NotFoundException.class);
    }

    private static State state(Context test, MessageId message) throws Exception {
        MessageIdAdv id = (MessageIdAdv) message;
        return test.admin().transactions()
                .getPositionStatsInPendingAck(test.topic(), SUBSCRIPTION, id.getLedgerId(), id.getEntryId(), null).state;
    }

    static void pendingAcks(Context test) throws Exception {
        var api = test.admin().transactions();
        try (var consumer = test.subscribe(Exclusive)) {
            test.send(null, "a", "b");
            var ids = receive(consumer, "a", "b");
            Transaction individual = test.begin();
            await(consumer.acknowledgeAsync(ids.get(0), individual));
            expect(state(test, ids.get(0)), State.PendingAck, "an acknowledged message");
            expect(state(test, ids.get(1)), State.NotInPendingAck, "another message");
            var stats = api.getPendingAckStats(test.topic(), SUBSCRIPTION, true);
            expect(List.of(stats.state, stats.ongoingTxnSize), List.of("Ready", 1L), "pending acknowledgements");
            await(individual.commit());
            eventually(() -> state(test, ids.get(0)), State.MarkDelete, "the message after the commit");
            Transaction cumulative = test.begin();
            await(consumer.acknowledgeCumulativeAsync(ids.get(1), cumulative));
            expect(api.getTransactionInPendingAckStats(cumulative.getTxnID(), test.topic(), SUBSCRIPTION).cumulativeAckPosition,
                    position(ids.get(1)), "the cumulative position");
            var log = api.getPendingAckInternalStats(test.topic(), SUBSCRIPTION, false).pendingAckLogStats;
            expect(log.managedLedgerName != null && log.managedLedgerInternalStats != null, true, "the log has a name and stats");
        }
    }

    static void findAndAbort(Context test) throws Exception {
        var api = test.admin().transactions();
        try (var consumer = test.subscribe(Exclusive)) {
            test.send(null, "a");
            Transaction transaction = test.begin();
            TxnID id = transaction.getTxnID();
            await(consumer.acknowledgeAsync(receive(consumer, "a").get(0), transaction));
            MessageId first = test.send(transaction, "aborted");
            test.send(null, "b");
            var metadata = api.getTransactionMetadata(id);
            expect(List.of(metadata.txnId, metadata.status, metadata.owner), List.of(id.toString(), "OPEN", "ann"), "metadata");
            expect(metadata.timeoutAt, TimeUnit.MINUTES.toMillis(10), "timeoutAt, which is a duration");
            expect(metadata.producedPartitions.get(test.topic()).startPosition, position(first), "the start position");
            expect(metadata.ackedPartitions.get(test.topic()).keySet(), Set.of(SUBSCRIPTION), "subscriptions");
            expect(api.getSlowTransactions(0, TimeUnit.SECONDS).get(id.toString()), metadata, "the listed transaction");
            expect(api.getSlowTransactionsByCoordinatorId((int) id.getMostSigBits(), 0, TimeUnit.SECONDS).get(id.toString()),
                    metadata, "the transaction in its coordinator's list");
            expect(api.getSlowTransactions(1, TimeUnit.HOURS).keySet(), Set.of(), "transactions older than an hour");
            api.abortTransaction(id);
            expect(test.read(false), List.of("a", "b"), "messages after the abort");
            TxnID unknown = new TxnID(id.getMostSigBits(), id.getLeastSigBits() + 1_000_000);
            refused(api.getTransactionMetadataAsync(unknown), NotFoundException.class);
        }
    }

    static void commandLine(Context test) throws Exception {
        try (var consumer = test.subscribe(Exclusive)) {
            test.send(null, "a");
            Transaction transaction = test.begin();
            await(consumer.acknowledgeAsync(receive(consumer, "a").get(0), transaction));
            test.send(transaction, "aborted");
            test.send(null, "b");
            askDriver("abort " + transaction.getTxnID() + " " + test.topic());
            expect(test.read(false), List.of("a", "b"), "messages after the abort");
        }
    }

    static void scale(Context test) throws Exception {
        var api = test.admin().transactions();
        int before = api.listTransactionCoordinators().size();
        api.scaleTransactionCoordinators(before + 1);
        expect(api.listTransactionCoordinators().size(), before + 1, "coordinators");
        refused(api.scaleTransactionCoordinatorsAsync(before), PulsarAdminException.class);
    }
}
