package geminga.functions;

import java.lang.reflect.Field;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.MessageDigest;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import javax.naming.AuthenticationException;
import javax.servlet.http.HttpServletRequest;
import javax.servlet.http.HttpServletResponse;
import org.apache.commons.io.FileUtils;
import org.apache.pulsar.broker.ServiceConfiguration;
import org.apache.pulsar.broker.authentication.AuthenticationService;
import org.apache.pulsar.client.admin.PulsarAdmin;
import org.apache.pulsar.client.admin.PulsarAdminException;
import org.apache.pulsar.client.admin.Topics;
import org.apache.pulsar.client.api.MessageId;
import org.apache.pulsar.client.impl.auth.AuthenticationToken;
import org.apache.pulsar.functions.proto.Function.Assignment;
import org.apache.pulsar.functions.proto.Function.FunctionDetails;
import org.apache.pulsar.functions.proto.Function.Instance;
import org.apache.pulsar.functions.worker.ErrorNotifier;
import org.apache.pulsar.functions.worker.FunctionRuntimeInfo;
import org.apache.pulsar.functions.worker.FunctionRuntimeManager;
import org.apache.pulsar.functions.worker.PulsarWorkerService;
import org.apache.pulsar.functions.worker.WorkerConfig;
import org.apache.pulsar.functions.worker.rest.WorkerServer;
import org.apache.pulsar.functions.worker.scheduler.RoundRobinScheduler;
import org.eclipse.jetty.server.ServerConnector;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import picocli.CommandLine;

/** Starts Pulsar's function worker without ZooKeeper and BookKeeper. The brokers store its packages and state. */
public final class Main {
    private static final Logger LOG = LoggerFactory.getLogger(Main.class);
    private static final String TENANT = "geminga-functions";
    private static final String NAMESPACE = TENANT + "/workers";
    private static final String SECRET_HEADER = "X-Geminga-Worker-Secret";
    private static final long CHECK_INTERVAL_MS = 3000;

    private Main() {}

    public static void main(String[] arguments) {
        Options options = new Options();
        try {
            if (new CommandLine(options).parseArgs(arguments).isUsageHelpRequested()) {
                CommandLine.usage(new Options(), System.out);
                return;
            }
            options.check();
            run(options);
        } catch (CommandLine.ParameterException | IllegalArgumentException | Brokers.Failure error) {
            System.err.println("error: " + error.getMessage());
        } catch (Exception error) {
            LOG.error("the worker cannot continue", error);
        }
        System.exit(1);
    }

    /** Returns only after a fatal error. */
    private static void run(Options options) throws Exception {
        Brokers brokers = new Brokers(options);
        String cluster = brokers.get("/admin/v2/brokers/configuration/runtime").path("clusterName").asText();
        createNamespace(brokers, cluster);
        String secret = brokers.call("POST", "/admin/v2/worker/secret", null).asText();
        WorkerClients clients = new WorkerClients(brokers);
        PulsarWorkerService service = new PulsarWorkerService(clients);
        Platform.install(new Platform(options, brokers, new Identities(brokers, secret), service));

        Path files = Files.createTempDirectory("geminga-functions.");
        WorkerConfig config = config(options, cluster, files);
        try (PulsarAdmin admin = clients.newPulsarAdmin(options.http, config)) {
            createElection(admin.topics(), config.getClusterCoordinationTopic());
        }
        service.init(config, null, true);
        AuthenticationService onlyBrokers = accepting(secret);
        ErrorNotifier errors = ErrorNotifier.getDefaultImpl();
        WorkerServer server = new WorkerServer(service, onlyBrokers);
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            server.stop();
            service.stop();
            FileUtils.deleteQuietly(files.toFile());
        }));
        service.start(onlyBrokers, null, errors);
        connector(server, options).setHost(options.bind);
        server.start();
        Executors.newSingleThreadScheduledExecutor().scheduleWithFixedDelay(
                () -> retryFailedStarts(service.getFunctionRuntimeManager()),
                CHECK_INTERVAL_MS, CHECK_INTERVAL_MS, TimeUnit.MILLISECONDS);
        System.out.printf("ready: %s://%s:%d%n", options.usesTls() ? "https" : "http", options.advertisedHost, options.port);
        errors.waitForError();
    }

    /** The tenant has no administrators, because a write to its topics could start any code. */
    private static void createNamespace(Brokers brokers, String cluster) throws Exception {
        brokers.create("/admin/v2/tenants/" + TENANT, Map.of("allowedClusters", List.of(cluster)));
        brokers.create("/admin/v2/namespaces/" + NAMESPACE, Map.of(
                "retention_policies", Map.of("retentionTimeInMinutes", -1, "retentionSizeInMB", -1),
                "inactive_topic_policies", Map.of("deleteWhileInactive", false)));
    }

    /** Pulsar would create the subscription itself, but fails if another worker does so at the same time. */
    private static void createElection(Topics topics, String topic) throws PulsarAdminException {
        try {
            topics.createNonPartitionedTopic(topic);
        } catch (PulsarAdminException.ConflictException exists) {
            LOG.debug("the topic of the election exists");
        }
        try {
            topics.createSubscription(topic, "participants", MessageId.earliest);
        } catch (PulsarAdminException.ConflictException exists) {
            LOG.debug("the subscription of the election exists");
        }
    }

    private static WorkerConfig config(Options options, String cluster, Path files) {
        List<String> anyUrl = List.of("(https?|file):.*");
        WorkerConfig config = new WorkerConfig()
                .setWorkerHostname(options.advertisedHost)
                .setPulsarServiceUrl(options.url)
                .setPulsarWebServiceUrl(options.http)
                // Workers call each other through the brokers.
                .setFunctionWebServiceUrl(options.http)
                .setNumHttpServerThreads(64)
                .setPulsarFunctionsCluster(cluster)
                .setPulsarFunctionsNamespace(NAMESPACE)
                .setFunctionMetadataTopicName("metadata")
                .setUseCompactedMetadataTopic(true)
                .setFunctionAssignmentTopicName("assignments")
                .setClusterCoordinationTopicName("coordinate")
                .setSchedulerClassName(RoundRobinScheduler.class.getName())
                .setAssignmentWriteMaxRetries(60)
                .setFailureCheckFreqMs(CHECK_INTERVAL_MS)
                .setInstanceLivenessCheckFreqMs(CHECK_INTERVAL_MS)
                .setRescheduleTimeoutMs(options.rescheduleAfterMs)
                .setFunctionRuntimeFactoryClassName(Instances.class.getName())
                .setStateStorageProviderImplementation(StateProvider.class.getName())
                .setStateStorageServiceUrl(options.http)
                .setFunctionsWorkerEnablePackageManagement(true)
                // The brokers take such a URL only from a super user.
                .setAdditionalEnabledFunctionsUrlPatterns(anyUrl)
                .setAdditionalEnabledConnectorUrlPatterns(anyUrl)
                .setDownloadDirectory(files.resolve("packages").toString())
                .setNarExtractionDirectory(files.toString())
                .setFunctionsDirectory(files.resolve("functions").toString())
                .setConnectorsDirectory(options.connectors.toString())
                .setAuthenticationEnabled(true);
        config.getProperties().put("brokerClient_serviceUrlQuarantineInitDurationMs", WorkerClients.QUARANTINE_MS.toString());
        config.getProperties().put("brokerClient_serviceUrlQuarantineMaxDurationMs", WorkerClients.QUARANTINE_MS.toString());
        if (options.tokenFile != null) {
            config.setBrokerClientAuthenticationPlugin(AuthenticationToken.class.getName())
                    .setBrokerClientAuthenticationParameters(options.tokenFile.toUri().toString());
        }
        if (options.caFile != null) {
            config.setBrokerClientTrustCertsFilePath(options.caFile.toString());
        }
        return options.usesTls() ? withTls(config, options) : config.setWorkerPort(options.port);
    }

    /** The worker ignores its TLS port without the deprecated switch. */
    @SuppressWarnings("deprecation")
    private static WorkerConfig withTls(WorkerConfig config, Options options) {
        return config.setTlsEnabled(true)
                .setWorkerPortTls(options.port)
                .setTlsCertificateFilePath(options.certFile.toString())
                .setTlsKeyFilePath(options.keyFile.toString());
    }

    private static AuthenticationService accepting(String secret) throws Exception {
        return new AuthenticationService(new ServiceConfiguration()) {
            @Override
            public boolean authenticateHttpRequest(HttpServletRequest request, HttpServletResponse response)
                    throws AuthenticationException {
                byte[] given = String.valueOf(request.getHeader(SECRET_HEADER)).getBytes(StandardCharsets.UTF_8);
                if (!MessageDigest.isEqual(secret.getBytes(StandardCharsets.UTF_8), given)) {
                    throw new AuthenticationException("send this request to a broker");
                }
                return true;
            }
        };
    }

    /** Pulsar has no setting for the address, and would listen on all. */
    private static ServerConnector connector(WorkerServer server, Options options) throws ReflectiveOperationException {
        Field field = WorkerServer.class.getDeclaredField(options.usesTls() ? "httpsConnector" : "httpConnector");
        field.setAccessible(true);
        return (ServerConnector) field.get(server);
    }

    /** Pulsar restarts an instance that has died, but not one whose start failed, for example while a broker was down. */
    private static void retryFailedStarts(FunctionRuntimeManager manager) {
        synchronized (manager) {
            for (FunctionRuntimeInfo info : manager.getFunctionRuntimeInfos().values()) {
                Instance instance = info.getFunctionInstance();
                FunctionDetails function = instance.getFunctionMetaData().getFunctionDetails();
                Assignment current = manager.findFunctionAssignment(
                        function.getTenant(), function.getNamespace(), function.getName(), instance.getInstanceId());
                // A stop changes the assignment, but leaves the failure.
                if (info.getStartupException() == null || current == null || !current.getInstance().equals(instance)) {
                    continue;
                }
                try {
                    info.setStartupException(null);
                    manager.restartFunctionInstance(
                            function.getTenant(), function.getNamespace(), function.getName(), instance.getInstanceId(), null);
                } catch (Exception error) {
                    info.setStartupException(error);
                }
            }
        }
    }
}
