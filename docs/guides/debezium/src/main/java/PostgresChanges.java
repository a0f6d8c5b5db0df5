import io.debezium.engine.ChangeEvent;
import io.debezium.engine.DebeziumEngine;
import io.debezium.engine.format.Json;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Properties;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.connect.storage.MemoryOffsetBackingStore;
import org.apache.pulsar.functions.api.Record;
import org.apache.pulsar.io.core.PushSource;
import org.apache.pulsar.io.core.SourceContext;

/** Publishes the changes of a PostgreSQL database as JSON. The source's settings are passed to Debezium. */
public final class PostgresChanges extends PushSource<String> {
    /** Each instance has its own class loader, and so its own value. */
    private static volatile SourceContext context;
    private DebeziumEngine<ChangeEvent<String, String>> engine;

    @Override
    public void open(Map<String, Object> config, SourceContext opened) {
        context = opened;
        Properties settings = new Properties();
        settings.put("name", context.getSourceName());
        settings.put("topic.prefix", context.getSourceName());
        settings.put("connector.class", "io.debezium.connector.postgresql.PostgresConnector");
        settings.put("plugin.name", "pgoutput");
        settings.put("offset.storage", OffsetInState.class.getName());
        settings.put("offset.flush.interval.ms", "0");
        settings.put("converter.schemas.enable", "false");
        settings.put("tombstones.on.delete", "false");
        config.forEach((key, value) -> settings.put(key, value.toString()));
        engine = DebeziumEngine.create(Json.class).using(settings).notifying(this::publish)
                .using((succeeded, message, error) -> {
                    if (!succeeded) {
                        notifyError(new IOException(message, error));
                    }
                }).build();
        new Thread(engine, "debezium").start();
    }

    private void publish(List<ChangeEvent<String, String>> events, DebeziumEngine.RecordCommitter<ChangeEvent<String, String>> committer)
            throws InterruptedException {
        List<Change> changes = events.stream().map(event -> new Change(event, new CompletableFuture<>())).toList();
        changes.forEach(this::consume);
        for (Change change : changes) {
            change.awaitReceipt();
            committer.markProcessed(change.event());
        }
        committer.markBatchFinished();
    }

    @Override
    public void close() throws IOException {
        engine.close();
    }

    private record Change(ChangeEvent<String, String> event, CompletableFuture<Void> receipt) implements Record<String> {
        @Override
        public Optional<String> getKey() {
            return Optional.ofNullable(event.key());
        }

        @Override
        public String getValue() {
            return event.value();
        }

        @Override
        public void ack() {
            receipt.complete(null);
        }

        @Override
        public void fail() {
            receipt.completeExceptionally(new IOException("a change was not stored"));
        }

        /** After a failure the instance restarts from the stored offset. */
        void awaitReceipt() throws InterruptedException {
            try {
                receipt.get();
            } catch (ExecutionException error) {
                throw new IllegalStateException(error.getCause());
            }
        }
    }

    /** Keeps the position in the database's log in the source's state. This connector has only one. */
    public static final class OffsetInState extends MemoryOffsetBackingStore {
        @Override
        public void start() {
            super.start();
            ByteBuffer offset = context.getState("offset");
            if (offset != null) {
                data.put(context.getState("offset-key"), offset);
            }
        }

        @Override
        protected void save() {
            data.forEach((key, offset) -> {
                context.putState("offset-key", key);
                context.putState("offset", offset);
            });
        }

        @Override
        public Set<Map<String, Object>> connectorPartitions(String connector) {
            return Set.of();
        }
    }
}
