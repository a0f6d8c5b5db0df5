package geminga.functions;

import org.apache.pulsar.functions.worker.PulsarWorkerService;

/** What the classes that Pulsar creates by name need from the launcher. */
record Platform(Options options, Brokers brokers, Identities identities, PulsarWorkerService service) {
    private static volatile Platform current;

    static void install(Platform platform) {
        current = platform;
    }

    static Platform get() {
        return current;
    }

    void removeStateAndUser(String tenant, String namespace, String function) {
        new State(brokers, tenant, namespace, function).clear();
        if (options.tokenFile != null) {
            identities.remove(tenant, namespace, function);
        }
    }
}
