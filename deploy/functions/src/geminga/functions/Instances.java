package geminga.functions;

import java.util.Map;
import java.util.Optional;
import java.util.concurrent.TimeUnit;
import org.apache.pulsar.client.api.ClientBuilder;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.client.api.SizeUnit;
import org.apache.pulsar.client.impl.auth.AuthenticationBasic;
import org.apache.pulsar.functions.auth.FunctionAuthProvider;
import org.apache.pulsar.functions.instance.AuthenticationConfig;
import org.apache.pulsar.functions.instance.InstanceConfig;
import org.apache.pulsar.functions.proto.Function.FunctionDetails;
import org.apache.pulsar.functions.proto.Function.ProcessingGuarantees;
import org.apache.pulsar.functions.runtime.Runtime;
import org.apache.pulsar.functions.runtime.RuntimeCustomizer;
import org.apache.pulsar.functions.runtime.RuntimeFactory;
import org.apache.pulsar.functions.runtime.thread.InstanceThreads;
import org.apache.pulsar.functions.secretsproviderconfigurator.SecretsProviderConfigurator;
import org.apache.pulsar.functions.worker.ConnectorsManager;
import org.apache.pulsar.functions.worker.FunctionsManager;
import org.apache.pulsar.functions.worker.WorkerConfig;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** Runs each instance as a thread, with a client that logs in as its function. Pulsar's own factory shares the worker's. */
public final class Instances implements RuntimeFactory {
    private static final Logger LOG = LoggerFactory.getLogger(Instances.class);
    private static final int USER_NAME_MAX = 128;

    private final Platform platform = Platform.get();
    private InstanceThreads threads;

    @Override
    public void initialize(WorkerConfig config, AuthenticationConfig authentication, SecretsProviderConfigurator secrets,
            ConnectorsManager connectors, FunctionsManager functions, Optional<FunctionAuthProvider> authProvider,
            Optional<RuntimeCustomizer> customizer) {
        threads = new InstanceThreads(config, connectors, functions);
    }

    @Override
    public void doAdmissionChecks(FunctionDetails function) {
        if (function.getRuntime() != FunctionDetails.Runtime.JAVA) {
            throw new IllegalArgumentException("this worker runs only Java");
        }
        if (Identities.user(function.getNamespace(), function.getName()).length() > USER_NAME_MAX) {
            throw new IllegalArgumentException("the names of the function and its namespace exceed 118 characters together");
        }
        if (function.getComponentType() == FunctionDetails.ComponentType.FUNCTION
                && function.getProcessingGuarantees() == ProcessingGuarantees.EFFECTIVELY_ONCE) {
            LOG.warn("{}: effectively-once with deduplication keeps only one output of each batch of inputs", function.getName());
        }
    }

    @Override
    public Runtime createContainer(InstanceConfig instance, String code, String codeName, String transform,
            String transformName, Long healthCheckInterval) {
        if (code.equals(transform)) {
            throw new IllegalArgumentException("a sink and its transform function cannot both be downloaded. Install one of them");
        }
        return new InstanceWithClient(
                () -> client(instance.getFunctionDetails()),
                (builder, client) -> threads.create(instance, code, transform, builder, client));
    }

    @Override
    public Optional<FunctionAuthProvider> getAuthProvider() {
        return Optional.of(new AfterLastRun(platform));
    }

    private ClientBuilder client(FunctionDetails function) throws Exception {
        Options options = platform.options();
        ClientBuilder builder = PulsarClient.builder()
                .serviceUrl(options.url)
                .serviceUrlQuarantineInitDuration(WorkerClients.QUARANTINE_MS, TimeUnit.MILLISECONDS)
                .serviceUrlQuarantineMaxDuration(WorkerClients.QUARANTINE_MS, TimeUnit.MILLISECONDS)
                .ioThreads(1)
                .memoryLimit(64, SizeUnit.MEGA_BYTES)
                .enableTlsHostnameVerification(true);
        if (options.caFile != null) {
            builder.tlsTrustCertsFilePath(options.caFile.toString());
        }
        if (options.tokenFile != null) {
            Map<String, String> login = platform.identities().ensure(function.getTenant(), function.getNamespace(), function.getName());
            builder.authentication(AuthenticationBasic.class.getName(), login);
        }
        return builder;
    }

    @Override
    public void close() {
        threads.close();
    }
}
