package geminga.functions;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Proxy;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Function;
import org.apache.pulsar.client.admin.PulsarAdmin;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.functions.worker.PulsarWorkerService;
import org.apache.pulsar.functions.worker.WorkerConfig;
import org.apache.pulsar.functions.worker.WorkerUtils;

/** Creates the worker's own clients. */
record WorkerClients(Brokers brokers) implements PulsarWorkerService.PulsarClientCreator {
    /** How long a client avoids a broker that has failed. By default that is a minute or more, even when the others are down. */
    static final Long QUARANTINE_MS = 3000L;
    /** These parts of Pulsar's admin client send files always to the same host of its URL, even if that is down. */
    private static final Set<String> WITHOUT_FAILOVER = Set.of("packages", "functions");

    @Override
    public PulsarAdmin newPulsarAdmin(String url, WorkerConfig config) {
        Map<String, PulsarAdmin> byUrl = new ConcurrentHashMap<>();
        Function<String, PulsarAdmin> create = target -> WorkerUtils.getPulsarAdminClient(
                target, config.getBrokerClientAuthenticationPlugin(), config.getBrokerClientAuthenticationParameters(),
                config.getBrokerClientTrustCertsFilePath(), false, true, config);
        InvocationHandler handler = (proxy, method, arguments) -> {
            if (method.getName().equals("close")) {
                byUrl.values().forEach(PulsarAdmin::close);
                return null;
            }
            String target = WITHOUT_FAILOVER.contains(method.getName()) ? brokers.answeringUrl() : url;
            try {
                return method.invoke(byUrl.computeIfAbsent(target, create), arguments);
            } catch (InvocationTargetException error) {
                throw error.getCause();
            }
        };
        return (PulsarAdmin) Proxy.newProxyInstance(getClass().getClassLoader(), new Class<?>[] {PulsarAdmin.class}, handler);
    }

    @Override
    public PulsarClient newPulsarClient(String url, WorkerConfig config) {
        return WorkerUtils.getPulsarClient(
                url, config.getBrokerClientAuthenticationPlugin(), config.getBrokerClientAuthenticationParameters(),
                null, config.getBrokerClientTrustCertsFilePath(), false, true, config);
    }
}
