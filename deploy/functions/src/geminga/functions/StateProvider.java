package geminga.functions;

import org.apache.pulsar.functions.api.StateStore;
import org.apache.pulsar.functions.instance.state.StateStoreProvider;

/** Keeps the state of functions in the brokers. */
public final class StateProvider implements StateStoreProvider {
    private final Platform platform = Platform.get();

    @Override
    @SuppressWarnings("unchecked")
    public <T extends StateStore> T getStateStore(String tenant, String namespace, String name) {
        return (T) new State(platform.brokers(), tenant, namespace, name);
    }

    /** Pulsar calls this before it answers a deletion. Instances may still run, so {@link AfterLastRun} repeats it. */
    @Override
    public void cleanUp(String tenant, String namespace, String name) {
        platform.removeStateAndUser(tenant, namespace, name);
    }

    @Override
    public void close() {}
}
