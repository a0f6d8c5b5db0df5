package geminga.functions;

import com.fasterxml.jackson.databind.JsonNode;
import java.nio.ByteBuffer;
import java.util.Base64;
import java.util.concurrent.CompletableFuture;
import org.apache.pulsar.functions.api.StateStoreContext;
import org.apache.pulsar.functions.api.state.StateValue;
import org.apache.pulsar.functions.instance.state.DefaultStateStore;

/** The state of one function, which all its instances share. A change is durable when its call returns. */
record State(Brokers brokers, String tenant, String namespace, String name) implements DefaultStateStore {
    private String path() {
        return "/admin/v3/functionState/%s/%s/%s".formatted(Brokers.encode(tenant), Brokers.encode(namespace), Brokers.encode(name));
    }

    private CompletableFuture<JsonNode> send(String method, String key, Object body) {
        return brokers.send(method, path() + "/value?key=" + Brokers.encode(key), body);
    }

    private CompletableFuture<Void> change(String method, String key, Object body) {
        return send(method, key, body).thenApply(answer -> null);
    }

    void clear() {
        brokers.delete(path());
    }

    @Override
    public String fqsn() {
        return tenant + "/" + namespace + "/" + name;
    }

    @Override
    public void init(StateStoreContext context) {}

    @Override
    public void close() {}

    @Override
    public CompletableFuture<StateValue> getStateValueAsync(String key) {
        return send("GET", key, null).thenApply(stored -> stored.isNull() ? null : new StateValue(
                Base64.getDecoder().decode(stored.get("value").asText()),
                stored.get("version").asLong(),
                stored.get("isCounter").asBoolean()));
    }

    @Override
    public CompletableFuture<ByteBuffer> getAsync(String key) {
        return getStateValueAsync(key).thenApply(stored -> stored == null ? null : ByteBuffer.wrap(stored.getValue()));
    }

    /** As in Pulsar's default store, the value starts at position 0, so the caller need not flip the buffer. */
    @Override
    public CompletableFuture<Void> putAsync(String key, ByteBuffer value) {
        if (value == null) {
            return deleteAsync(key);
        }
        byte[] bytes = new byte[value.limit()];
        value.get(0, bytes);
        return change("PUT", key, bytes);
    }

    @Override
    public CompletableFuture<Void> deleteAsync(String key) {
        return change("DELETE", key, null);
    }

    @Override
    public CompletableFuture<Void> incrCounterAsync(String key, long amount) {
        return change("POST", key, amount);
    }

    @Override
    public CompletableFuture<Long> getCounterAsync(String key) {
        return getAsync(key).thenApply(value -> {
            if (value != null && value.remaining() != Long.BYTES) {
                throw new IllegalStateException("the key " + key + " has a value that is not a counter");
            }
            return value == null ? 0 : value.getLong();
        });
    }

    @Override
    public StateValue getStateValue(String key) {
        return Brokers.await(getStateValueAsync(key));
    }

    @Override
    public ByteBuffer get(String key) {
        return Brokers.await(getAsync(key));
    }

    @Override
    public void put(String key, ByteBuffer value) {
        Brokers.await(putAsync(key, value));
    }

    @Override
    public void delete(String key) {
        Brokers.await(deleteAsync(key));
    }

    @Override
    public void incrCounter(String key, long amount) {
        Brokers.await(incrCounterAsync(key, amount));
    }

    @Override
    public long getCounter(String key) {
        return Brokers.await(getCounterAsync(key));
    }
}
