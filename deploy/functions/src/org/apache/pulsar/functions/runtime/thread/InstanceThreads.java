package org.apache.pulsar.functions.runtime.thread;

import java.util.Optional;
import org.apache.pulsar.client.api.ClientBuilder;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.functions.instance.InstanceConfig;
import org.apache.pulsar.functions.runtime.Runtime;
import org.apache.pulsar.functions.secretsprovider.ClearTextSecretsProvider;
import org.apache.pulsar.functions.utils.functioncache.FunctionCacheManager;
import org.apache.pulsar.functions.utils.functioncache.FunctionCacheManagerImpl;
import org.apache.pulsar.functions.worker.ConnectorsManager;
import org.apache.pulsar.functions.worker.FunctionsManager;
import org.apache.pulsar.functions.worker.WorkerConfig;

/** Creates Pulsar's thread runtime with a given client. It is in Pulsar's package, because that constructor is not public. */
public final class InstanceThreads {
    private final ThreadGroup group = new ThreadGroup("functions");
    private final FunctionCacheManager classLoaders = new FunctionCacheManagerImpl(InstanceThreads.class.getClassLoader());
    private final WorkerConfig config;
    private final ConnectorsManager connectors;
    private final FunctionsManager functions;

    public InstanceThreads(WorkerConfig config, ConnectorsManager connectors, FunctionsManager functions) {
        this.config = config;
        this.connectors = connectors;
        this.functions = functions;
    }

    public Runtime create(InstanceConfig instance, String code, String transform, ClientBuilder builder, PulsarClient client) {
        return new ThreadRuntime(instance, classLoaders, group, code, transform, client, builder, null,
                config.getStateStorageProviderImplementation(), config.getStateStorageServiceUrl(),
                new ClearTextSecretsProvider(), null, config.getNarExtractionDirectory(),
                Optional.of(connectors), Optional.of(functions));
    }

    public void close() {
        classLoaders.close();
    }
}
